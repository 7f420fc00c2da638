//! The stream behind the status page: every panel as it changes, and every event as it happens.
//!
//! `GET /v1/live` sends server-sent events:
//! - `overview`, `cluster`, `traffic`, `regions`, `leases` and `keys` carry the response of the matching route, or
//!   `{"problem": {...}}` if it fails. Each is sent at the start and on change, at most as often as [`PANELS`] allows.
//!   `overview` changes every second, so it doubles as a heartbeat.
//! - `event` carries one event, with its sequence number as `id`. The stream starts with the last 100 events, or with those
//!   after `Last-Event-ID`.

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
use super::events::{event_feed, last_event_id};
use super::limits::LimitTextCache;
use super::stream::{StreamPermits, stream};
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

/// Refresh intervals. Panels that cost other nodes more work refresh less often.
const PANELS: [(Panel, Duration); 6] = [
    (Panel::Overview, Duration::from_secs(1)),
    (Panel::Cluster, Duration::from_secs(1)),
    (Panel::Traffic, Duration::from_secs(5)),
    (Panel::Regions, Duration::from_secs(5)),
    (Panel::Leases, Duration::from_secs(2)),
    (Panel::Keys, Duration::from_secs(5)),
];

pub(super) fn routes<D: Decider + Admin>(streams: &StreamPermits) -> Router<Arc<D>> {
    let (streams, cache) = (streams.clone(), Arc::default());
    let live = move |State(admin): State<Arc<D>>, headers: HeaderMap| {
        future::ready(live(&streams, &cache, &admin, &headers))
    };
    Router::new().route("/v1/live", get(live).fallback(get_only))
}

type Messages = Pin<Box<dyn Stream<Item = Result<Event, Infallible>> + Send>>;

fn live<D: Admin>(
    streams: &StreamPermits,
    cache: &Arc<PanelCache>,
    admin: &Arc<D>,
    headers: &HeaderMap,
) -> Result<Response, Problem> {
    let newest = admin.events(0, 0).newest;
    let after = last_event_id(headers).unwrap_or_else(|| newest.saturating_sub(EVENTS_DEFAULT.into()));
    let events: Messages = Box::pin(event_feed(Arc::clone(admin), after));
    let panels = (0..PANELS.len())
        .map(|index| -> Messages { Box::pin(watch(Arc::clone(admin), Arc::clone(cache), index)) });
    let all = stream::select_all(panels.chain([events]));
    let newest_event_seq = admin.event_news();
    Ok(stream(streams, all.take_until(process_stopped(newest_event_seq)))?.into_response())
}

async fn process_stopped(mut newest: watch::Receiver<u64>) {
    while newest.changed().await.is_ok() {}
}

/// The latest JSON of each panel. All streams share it, so another open page adds no load on other nodes.
#[derive(Default)]
struct PanelCache {
    panels: [Mutex<CachedPanel>; PANELS.len()],
    /// Each rule's limit as text, such as `5/min`, for the traffic panel.
    limits: LimitTextCache,
}

/// When a panel was rendered, and its JSON.
type CachedPanel = Option<(Instant, Arc<str>)>;

impl PanelCache {
    /// The JSON of `PANELS[index]`, rendered again if it is stale.
    async fn get<D: Admin>(&self, index: usize, admin: &D) -> Arc<str> {
        let (panel, period) = PANELS[index];
        let mut last = self.panels[index].lock().await;
        // Expires slightly early, so that a single stream gets fresh data at every tick.
        if let Some((at, text)) = &*last
            && at.elapsed() < period.mul_f32(0.9)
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
    cache: Arc<PanelCache>,
    index: usize,
    tick: Interval,
    sent: Arc<str>,
}

/// A panel's message now, and whenever it has changed.
fn watch<D: Admin>(
    admin: Arc<D>,
    cache: Arc<PanelCache>,
    index: usize,
) -> impl Stream<Item = Result<Event, Infallible>> + Send {
    let (panel, period) = PANELS[index];
    let mut tick = interval(period);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let watch = Watch { admin, cache, index, tick, sent: Arc::from("") };
    stream::unfold(watch, move |mut watch| async move {
        loop {
            watch.tick.tick().await;
            let text = watch.cache.get(watch.index, &*watch.admin).await;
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

    /// The response of the matching route.
    async fn json<D: Admin>(self, admin: &D, limits: &LimitTextCache) -> Value {
        let result = match self {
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
        result.unwrap_or_else(|error| json!({ "problem": Problem::from(error) }))
    }
}
