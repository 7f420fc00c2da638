//! Acquires and releases fallback slots, each of which entitles a holder to a share of a shard's reserves.
//!
//! A slot is requested with a lease, or separately for rules that never lease.
//!
//! Invariant: a slot is requested only under a rule with a reserve, and released only once this holder can no longer
//! use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_lease::{LIFETIME_DEFAULT, LeaseAsk, Leased, MilliRate, SlotAsk};
use leasehold_model::{BootTime, Key, Nanos, RequestId, ShardId};
use leasehold_shard::Settled;
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

use super::{Shared, Way};
use crate::{Grant, Upstream, UpstreamAnswer, UpstreamAsk};

/// After this timeout, the next check on the shard requests a slot again.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// Delay before retrying a shard that had no free slot.
const REST: Nanos = Nanos::from_secs(10);

/// Tracks slot requests. At most one per shard is in flight.
#[derive(Debug)]
pub(super) struct Numbers {
    session: u128,
    asks: Mutex<Asks>,
    answered: Notify,
}

#[derive(Debug, Default)]
struct Asks {
    next: u64,
    under_way: BTreeMap<ShardId, Ask>,
    /// The earliest retry time of each shard that has answered.
    resting: BTreeMap<ShardId, BootTime>,
    /// The last key for which a slot was requested on each shard. The release needs it, because requests are routed by
    /// key.
    wanted: BTreeMap<ShardId, (Key, Way)>,
}

#[derive(Clone, Copy, Debug)]
struct Ask {
    seq: u64,
    sent: BootTime,
}

impl Numbers {
    pub(super) fn new(session: u128) -> Self {
        Self { session, asks: Mutex::default(), answered: Notify::new() }
    }

    /// Allocates a request id, unless the shard has a request in flight or its retry time has not come.
    fn begin(&self, shard: ShardId, now: BootTime) -> Option<(RequestId, Settled)> {
        let mut asks = self.asks.lock();
        let rests = asks.resting.get(&shard).is_some_and(|&until| now < until);
        if rests || asks.under_way.contains_key(&shard) {
            return None;
        }
        let seq = asks.next;
        asks.next += 1;
        asks.under_way.insert(shard, Ask { seq, sent: now });
        let below = asks.under_way.values().map(|ask| ask.seq).min().unwrap_or(asks.next);
        let session = self.session;
        Some((RequestId { session, seq }, Settled { session, below }))
    }

    /// Completes a request. Returns its shard and send time.
    fn end(&self, id: RequestId) -> Option<(ShardId, BootTime)> {
        let mut asks = self.asks.lock();
        let (&shard, &Ask { sent, .. }) = asks.under_way.iter().find(|(_, ask)| ask.seq == id.seq)?;
        asks.under_way.remove(&shard);
        self.answered.notify_one();
        Some((shard, sent))
    }

    /// Allocates an id and a routing key for the release on each shard where a slot was requested.
    fn end_all(&self) -> (Vec<(RequestId, Key, Way)>, Settled) {
        let (mut asks, session) = (self.asks.lock(), self.session);
        let settled = Settled { session, below: asks.next };
        let mut all = Vec::new();
        for (key, way) in std::mem::take(&mut asks.wanted).into_values() {
            all.push((RequestId { session, seq: asks.next }, key, way));
            asks.next += 1;
        }
        (all, settled)
    }

    fn rest(&self, shard: ShardId, until: BootTime) {
        self.asks.lock().resting.insert(shard, until);
    }
}

impl<U: Upstream> Shared<U> {
    /// Adds a slot request to a lease request, if its rule has a reserve.
    pub(super) fn want_number(&self, ask: &mut UpstreamAsk) {
        if ask.terms.sets_aside() && !self.set_aside.is_given_up() {
            ask.ask.slot = SlotAsk::Below(ask.terms.edges);
            let (key, way) = (ask.ask.key, Way { spec: Arc::clone(&ask.spec), terms: ask.terms });
            self.numbers.asks.lock().wanted.insert(self.upstream.shard(key), (key, way));
        }
    }

    /// Requests a slot on the key's shard, unless this holder has one.
    pub(super) fn keep_number(&self, key: Key, way: &Way) {
        let (shard, now) = (self.upstream.shard(key), self.clock.boot());
        if self.set_aside.is_given_up() || self.set_aside.is_numbered(shard, way.terms.edges, now) {
            return;
        }
        let Some((id, settled)) = self.numbers.begin(shard, now) else { return };
        let mut ask = self.bare_ask(id, key, way.clone(), SlotAsk::NONE);
        self.want_number(&mut ask);
        self.upstream.lease(vec![ask], settled, Instant::now() + ANSWER_MAX, &self.answers);
    }

    /// Releases all slots for a successor to use, after waiting until `latest` for slot requests in flight. Slots that
    /// are not released by `deadline` expire.
    pub(super) async fn release_numbers(&self, latest: Instant, deadline: Instant) {
        if self.upstream.away().is_some() {
            return;
        }
        self.set_aside.give_up();
        let is_asking = || !self.numbers.asks.lock().under_way.is_empty();
        while is_asking() && timeout_at(latest, self.numbers.answered.notified()).await.is_ok() {}
        let (all, settled) = self.numbers.end_all();
        let (answers, mut answered) = mpsc::unbounded_channel();
        let asked = all.len();
        for (id, key, way) in all {
            self.upstream.lease(
                vec![self.bare_ask(id, key, way, SlotAsk::Release)],
                settled,
                deadline,
                &answers,
            );
        }
        for _ in 0..asked {
            let _ = timeout_at(deadline, answered.recv()).await;
        }
    }

    /// Counts shards on which a slot was requested and no usable one is held.
    pub(super) fn unnumbered(&self) -> usize {
        let (wanted, now) = (self.numbers.asks.lock().wanted.clone(), self.clock.boot());
        wanted
            .iter()
            .filter(|(shard, (_, way))| !self.set_aside.is_numbered(**shard, way.terms.edges, now))
            .count()
    }

    /// A lease request for zero tokens.
    fn bare_ask(&self, id: RequestId, key: Key, Way { spec, terms }: Way, slot: SlotAsk) -> UpstreamAsk {
        let ask = LeaseAsk {
            edge: self.upstream.edge(),
            key,
            need: 0,
            want: 0,
            rate: MilliRate(0),
            lifetime: LIFETIME_DEFAULT,
            usage: Vec::new(),
            slot,
        };
        UpstreamAsk { id, spec, terms, ask }
    }

    /// Handles the response to a slot request. Returns `false` for any other response.
    pub(super) fn numbered(&self, answer: &UpstreamAnswer) -> bool {
        if answer.id.session != self.numbers.session {
            return false;
        }
        let Some((shard, sent)) = self.numbers.end(answer.id) else { return true };
        let Ok(Grant { leased: Leased { slot, .. }, slot_parts }) = answer.outcome else { return true };
        let now = self.clock.boot();
        if let Some(slot) = slot {
            self.set_aside.slot(shard, slot, slot_parts, sent, now);
        }
        self.numbers.rest(shard, BootTime(now.0.saturating_add(REST.0)));
        true
    }
}
