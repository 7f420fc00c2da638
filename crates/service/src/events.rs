//! A ring buffer of the process's recent events, which operators can read and follow.
//!
//! Invariants: the newest [`EVENTS_KEPT`] are kept, recording never waits for a reader, and sequence numbers increase.

use std::collections::VecDeque;

use leasehold_front::events::{Event, EventKind, EventsStatus};
use leasehold_model::{Nanos, WallTime};
use parking_lot::Mutex;
use tokio::sync::watch;

/// The ring's capacity. Losing a node with many shards produces a few hundred events at once.
pub const EVENTS_KEPT: usize = 2_000;

/// An event to record. The log adds its sequence number and time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NewEvent {
    kind: EventKind,
    node: Option<String>,
    shard: Option<u32>,
    took: Option<Nanos>,
    text: String,
}

/// The ring buffer and its subscribers.
#[derive(Debug)]
pub struct EventLog {
    ring: Mutex<Ring>,
}

#[derive(Debug)]
struct Ring {
    events: VecDeque<Event>,
    newest: u64,
    /// Publishes the newest sequence number. `None` once the log is closed.
    notifier: Option<watch::Sender<u64>>,
}

impl NewEvent {
    /// `text` must not contain a key or an attribute value.
    #[must_use]
    pub fn new(kind: EventKind, text: impl Into<String>) -> Self {
        Self { kind, node: None, shard: None, took: None, text: text.into() }
    }

    /// Sets the name of the node that the event is about.
    #[must_use]
    pub fn node(self, name: impl Into<String>) -> Self {
        Self { node: Some(name.into()), ..self }
    }

    /// Sets the shard that the event is about.
    #[must_use]
    pub fn shard(self, shard: Option<u32>) -> Self {
        Self { shard, ..self }
    }

    /// Sets the duration of the condition that this event ends.
    #[must_use]
    pub fn took(self, took: Nanos) -> Self {
        Self { took: Some(took), ..self }
    }
}

impl EventLog {
    /// Sequence numbers start from the start time `at` in milliseconds, so they keep increasing across restarts.
    #[must_use]
    pub fn new(at: WallTime) -> Self {
        let newest = at.0 / 1_000_000;
        let ring = Ring { events: VecDeque::new(), newest, notifier: Some(watch::Sender::new(newest)) };
        Self { ring: Mutex::new(ring) }
    }

    /// Records what happened at `at`.
    pub fn record(&self, at: WallTime, event: NewEvent) {
        let NewEvent { kind, node, shard, took, text } = event;
        let mut ring = self.ring.lock();
        ring.newest += 1;
        let event = Event { seq: ring.newest, at, kind, node, shard, took, text };
        if ring.events.len() >= EVENTS_KEPT {
            ring.events.pop_front();
        }
        ring.events.push_back(event);
        if let Some(notifier) = &ring.notifier {
            notifier.send_replace(ring.newest);
        }
    }

    /// Up to `events_max` events after sequence number `after`, oldest first. A number from the future starts at the oldest.
    pub fn after(&self, after: u64, events_max: u32) -> EventsStatus {
        let ring = self.ring.lock();
        let after = if after > ring.newest { 0 } else { after };
        let begin = ring.events.partition_point(|event| event.seq <= after);
        let events_max = usize::try_from(events_max).unwrap_or(usize::MAX);
        EventsStatus {
            events: ring.events.range(begin..).take(events_max).cloned().collect(),
            oldest: ring.events.front().map_or(0, |event| event.seq),
            newest: ring.events.back().map_or(0, |event| event.seq),
        }
    }

    /// The newest event that matches `wanted`.
    pub fn last(&self, wanted: impl Fn(&Event) -> bool) -> Option<Event> {
        self.ring.lock().events.iter().rev().find(|event| wanted(event)).cloned()
    }

    /// Subscribes to the newest sequence number. The channel closes with the log.
    pub fn subscribe(&self) -> watch::Receiver<u64> {
        let ring = self.ring.lock();
        ring.notifier.as_ref().map_or_else(|| watch::channel(ring.newest).1, watch::Sender::subscribe)
    }

    /// The former name of [`Self::subscribe`].
    #[deprecated(note = "use `subscribe`")]
    pub fn news(&self) -> watch::Receiver<u64> {
        self.subscribe()
    }

    /// Ends all subscriptions, at shutdown.
    pub fn close(&self) {
        self.ring.lock().notifier = None;
    }
}

#[cfg(test)]
mod tests;
