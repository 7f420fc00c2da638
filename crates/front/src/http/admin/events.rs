//! Admin routes that list and stream events.
//!
//! `GET /v1/events?after=SEQ&limit=100` returns the events after that sequence number, oldest first:
//!
//! ```json
//! {
//!   "events": [{
//!     "seq": 1796083200412, "at_unix_ms": 1796083215007, "kind": "leader_changed", "severity": "info",
//!     "node": "b", "shard": 3, "took_ms": 412, "text": "shard 3 is led by b after a; nobody led it for 412 ms"
//!   }],
//!   "oldest": 1796083200001, "newest": 1796083200412
//! }
//! ```
//!
//! - `seq` increases by one per event, and also increases across restarts. The last 2,000 events are retained, so a caller
//!   whose `after` is below `oldest - 1` has missed some. Without events, `oldest` and `newest` are 0.
//! - `kind` is an [`EventKind`](crate::events::EventKind), and `severity` is `info` or `warn`.
//! - `node` and `shard` name what is affected, and `took_ms` is the duration of the condition that the event ends. Each is
//!   `null` if it does not apply. No event contains a counter key or attribute value.
//!
//! Each node reports only the events that it observed.
//!
//! `GET /v1/events/stream?after=SEQ` sends the same objects as server-sent events, with `seq` as their `id`. The
//! `Last-Event-ID` header overrides `after`; with neither, only new events are sent. A keep-alive comment is sent every 10
//! s, and the stream ends when the process stops.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::{self, Ready};
use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::sse;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use futures_util::stream::{self, Stream};
use http::HeaderMap;
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::watch;

use super::super::problem::Problem;
use super::super::routes::{get_only, json};
use super::stream::{StreamPermits, stream};
use crate::events::{EVENTS_DEFAULT, EVENTS_MAX, Event, EventsStatus};
use crate::{Admin, Decider};

/// Events that a stream reads from the event log at a time.
const BATCH: u32 = 100;

pub(super) fn routes<D: Decider + Admin>(streams: &StreamPermits) -> Router<Arc<D>> {
    let streams = streams.clone();
    let follow =
        move |admin, headers: HeaderMap, query| future::ready(follow::<D>(&streams, admin, &headers, query));
    Router::new()
        .route("/v1/events", get(events::<D>).fallback(get_only))
        .route("/v1/events/stream", get(follow).fallback(get_only))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct EventsQuery {
    after: Option<u64>,
    limit: Option<u32>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FollowQuery {
    after: Option<u64>,
}

fn events<D: Admin>(
    State(admin): State<Arc<D>>,
    query: Result<Query<EventsQuery>, QueryRejection>,
) -> Ready<Result<Response, Problem>> {
    let response = query
        .map_err(|_| Problem::field("query", "it takes after=NUMBER and limit=NUMBER"))
        .and_then(|Query(EventsQuery { after, limit })| {
            let limit = super::usage::check_limit(limit, EVENTS_DEFAULT, EVENTS_MAX)?;
            Ok(json(&events_json(&admin.events(after.unwrap_or_default(), limit))))
        });
    future::ready(response)
}

fn follow<D: Admin>(
    streams: &StreamPermits,
    State(admin): State<Arc<D>>,
    headers: &HeaderMap,
    query: Result<Query<FollowQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let Query(FollowQuery { after }) = query.map_err(|_| Problem::field("query", "it takes after=NUMBER"))?;
    let after = last_event_id(headers).or(after).unwrap_or_else(|| admin.events(0, 0).newest);
    Ok(stream(streams, event_feed(admin, after))?.into_response())
}

/// The last event that a reconnecting client received.
pub(super) fn last_event_id(headers: &HeaderMap) -> Option<u64> {
    headers.get("last-event-id")?.to_str().ok()?.trim().parse().ok()
}

/// Streams all past and future events with a sequence number above `after`.
pub(super) fn event_feed<D: Admin>(
    admin: Arc<D>,
    after: u64,
) -> impl Stream<Item = Result<sse::Event, Infallible>> + Send + use<D> {
    let newest_seq = admin.event_news();
    let feed = Feed { admin, newest_seq, after, buffered: VecDeque::new() };
    stream::unfold(feed, |mut feed| async move {
        let event = feed.next().await?;
        let id = event.seq.to_string();
        Some((Ok(sse::Event::default().event("event").id(id).data(event_json(&event).to_string())), feed))
    })
}

struct Feed<D> {
    admin: Arc<D>,
    newest_seq: watch::Receiver<u64>,
    after: u64,
    buffered: VecDeque<Event>,
}

impl<D: Admin> Feed<D> {
    /// Returns `None` when the process stops.
    async fn next(&mut self) -> Option<Event> {
        loop {
            if let Some(event) = self.buffered.pop_front() {
                self.after = event.seq;
                return Some(event);
            }
            self.newest_seq.mark_unchanged();
            self.buffered = self.admin.events(self.after, BATCH).events.into();
            if self.buffered.is_empty() {
                self.newest_seq.changed().await.ok()?;
            }
        }
    }
}

fn events_json(status: &EventsStatus) -> Value {
    json!({
        "events": status.events.iter().map(event_json).collect::<Vec<_>>(),
        "oldest": status.oldest,
        "newest": status.newest,
    })
}

pub(super) fn event_json(event: &Event) -> Value {
    json!({
        "seq": event.seq,
        "at_unix_ms": event.at_unix_ms(),
        "kind": event.kind.name(),
        "severity": event.kind.severity().name(),
        "node": event.node,
        "shard": event.shard,
        "took_ms": event.took.map(leasehold_model::Nanos::millis_ceil),
        "text": event.text,
    })
}
