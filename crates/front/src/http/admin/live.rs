//! The stream behind the status page: every panel as it changes, and every event as it happens.
//!
//! `GET /v1/live` sends server-sent events. A message named `overview`, `cluster`, `traffic`, `regions`, `leases` or `keys`
//! carries what the route of that name answers, and comes at first and whenever that has changed, as often as [`PANELS`]
//! says at most; where the route answers a problem, it carries that as `{"problem": {...}}`. A message named `event` carries
//! one event, with its number as `id`: the last 100 at first, or those after `Last-Event-ID`. `overview` changes every
//! second, so that who hears nothing for some seconds has lost the stream.

use std::convert::Infallible;
use std::future;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::response::sse::Event;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::StreamExt;
use futures_util::stream::{self, Stream};
use http::HeaderMap;
use serde_json::{Value, json};
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior, interval};

use super::super::problem::Problem;
use super::super::routes::get_only;
use super::events::{feed, last_event_id};
use super::limits::Limits;
use super::stream::{Streams, stream};
use super::{cluster, panels, usage};
use crate::events::EVENTS_DEFAULT;
use crate::leases::LEASES_DEFAULT;
use crate::top_keys::{TOP_KEYS_DEFAULT, TopKeysQuery};
use crate::traffic::TRAFFIC_DEFAULT;
use crate::{Admin, Decider};

/// A part of the page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Panel {
    Overview,
    Cluster,
    Traffic,
    Regions,
    Leases,
    Keys,
}

/// Each with how often it is looked at. Those that ask other nodes for more are looked at less often.
const PANELS: [(Panel, Duration); 6] = [
    (Panel::Overview, Duration::from_secs(1)),
    (Panel::Cluster, Duration::from_secs(1)),
    (Panel::Traffic, Duration::from_secs(5)),
    (Panel::Regions, Duration::from_secs(5)),
    (Panel::Leases, Duration::from_secs(2)),
    (Panel::Keys, Duration::from_secs(5)),
];

/// The route.
pub(super) fn routes<D: Decider + Admin>(streams: &Streams) -> Router<Arc<D>> {
    let (streams, told) = (streams.clone(), Arc::default());
    let live = move |State(admin): State<Arc<D>>, headers: HeaderMap| {
        future::ready(live(&streams, &told, &admin, &headers))
    };
    Router::new().route("/v1/live", get(live).fallback(get_only))
}

type Messages = Pin<Box<dyn Stream<Item = Result<Event, Infallible>> + Send>>;

fn live<D: Admin>(
    streams: &Streams,
    told: &Arc<Told>,
    admin: &Arc<D>,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let newest = admin.events(0, 0).newest;
    let after = last_event_id(headers).unwrap_or_else(|| newest.saturating_sub(EVENTS_DEFAULT.into()));
    let events: Messages = Box::pin(feed(Arc::clone(admin), after));
    let panels = (0..PANELS.len())
        .map(|place| -> Messages { Box::pin(watch(Arc::clone(admin), Arc::clone(told), place)) });
    let all = stream::select_all(panels.chain([events]));
    Ok(stream(streams, all.take_until(ended(admin.event_news())))?.into_response())
}

/// Ends when the process stops.
async fn ended(mut news: watch::Receiver<u64>) {
    while news.changed().await.is_ok() {}
}

/// What was told last of each panel, for all streams: a page more asks other nodes for nothing more.
#[derive(Default)]
struct Told {
    panels: [Mutex<Last>; PANELS.len()],
    limits: Limits,
}

/// A message's text, and when it was made.
type Last = Option<(Instant, Arc<str>)>;

impl Told {
    /// What is told now of the panel at this place.
    async fn now<D: Admin>(&self, place: usize, admin: &D) -> Arc<str> {
        let (panel, every) = PANELS[place];
        let mut last = self.panels[place].lock().await;
        // A little less than a tick, so that a stream alone has something new at each.
        if let Some((at, text)) = &*last
            && at.elapsed() < every.mul_f32(0.9)
        {
            return Arc::clone(text);
        }
        let text: Arc<str> = panel.json(admin, &self.limits).await.to_string().into();
        *last = Some((Instant::now(), Arc::clone(&text)));
        text
    }
}

struct Watch<D> {
    admin: Arc<D>,
    told: Arc<Told>,
    place: usize,
    tick: Interval,
    sent: Arc<str>,
}

/// A panel's message now, and whenever it has changed.
fn watch<D: Admin>(
    admin: Arc<D>,
    told: Arc<Told>,
    place: usize,
) -> impl Stream<Item = Result<Event, Infallible>> + Send {
    let (panel, every) = PANELS[place];
    let mut tick = interval(every);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let watch = Watch { admin, told, place, tick, sent: Arc::from("") };
    stream::unfold(watch, move |mut watch| async move {
        loop {
            watch.tick.tick().await;
            let text = watch.told.now(watch.place, &*watch.admin).await;
            if text != watch.sent {
                let message = Event::default().event(panel.name()).data(&text);
                watch.sent = text;
                return Some((Ok(message), watch));
            }
        }
    })
}

impl Panel {
    const fn name(self) -> &'static str {
        match self {
            Self::Overview => "overview",
            Self::Cluster => "cluster",
            Self::Traffic => "traffic",
            Self::Regions => "regions",
            Self::Leases => "leases",
            Self::Keys => "keys",
        }
    }

    /// What its route answers.
    async fn json<D: Admin>(self, admin: &D, limits: &Limits) -> Value {
        let told = match self {
            Self::Overview => Ok(panels::overview_of(admin).await),
            Self::Cluster => admin.cluster(false).await.map(|status| cluster::status_json(&status)),
            Self::Traffic => Ok(panels::traffic_of(admin, limits, TRAFFIC_DEFAULT, false).await),
            Self::Regions => panels::regions_of(admin).await,
            Self::Leases => {
                admin.leases(None, LEASES_DEFAULT).await.map(|status| usage::leases_json(&status))
            }
            Self::Keys => {
                let most = TOP_KEYS_DEFAULT;
                let query = TopKeysQuery { domain: None, most, show_values: false, this_node: false };
                admin.top_keys(query).await.map(|status| usage::top_keys_json(&status, false))
            }
        };
        told.unwrap_or_else(|error| json!({ "problem": Problem::from(error) }))
    }
}
