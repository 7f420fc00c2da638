//! Acquires and releases fallback slots, each of which entitles a holder to a share of a shard's reserves.
//!
//! A slot is requested with a lease, or separately. A holder that uses one shard also takes slots on the others, where the
//! keys of an outage may be.
//!
//! Invariant: a slot is requested only under a rule with a reserve, and released only once this holder can no longer
//! use it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::LeaseSettings;
use leasehold_lease::{FallbackSlotRequest, LIFETIME_DEFAULT, LeaseReply, LeaseRequest, MilliRate};
use leasehold_limit::rules::Scope;
use leasehold_limit::{Algorithm, Limit};
use leasehold_model::{BootTime, Key, Nanos, RequestId, ShardId};
use leasehold_placement::Shards;
use leasehold_shard::{LimitSpec, Settled};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio::time::{Instant, timeout_at};

use super::{Holder, LeasePolicy};
use crate::{Grant, Upstream, UpstreamAnswer, UpstreamRequest};

/// After this timeout, the next check on the shard requests a slot again.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay before retrying a shard that had no free slot.
const RETRY_DELAY: Nanos = Nanos::from_secs(10);

/// Tracks slot requests. At most one per shard is in flight.
#[derive(Debug)]
pub(super) struct SlotRequests {
    session: u128,
    requests: Mutex<Requests>,
    answered: Notify,
}

#[derive(Debug, Default)]
struct Requests {
    next_seq: u64,
    in_flight: BTreeMap<ShardId, InFlight>,
    /// The earliest retry time of each shard that has answered.
    retry_at: BTreeMap<ShardId, BootTime>,
    /// When to look again for other shards without a slot, by `edges` and by whether that includes other regions.
    next_scan: BTreeMap<(u16, bool), BootTime>,
    /// The last key for which a slot was requested on each shard. The release needs it, because requests are routed by
    /// key.
    routing_keys: BTreeMap<ShardId, (Key, LeasePolicy)>,
}

#[derive(Clone, Copy, Debug)]
struct InFlight {
    seq: u64,
    sent: BootTime,
}

impl SlotRequests {
    pub(super) fn new(session: u128) -> Self {
        Self { session, requests: Mutex::default(), answered: Notify::new() }
    }

    /// Allocates a request id, unless the shard has a request in flight or its retry time has not come.
    fn begin(&self, shard: ShardId, now: BootTime) -> Option<(RequestId, Settled)> {
        let mut requests = self.requests.lock();
        let is_too_early = requests.retry_at.get(&shard).is_some_and(|&until| now < until);
        if is_too_early || requests.in_flight.contains_key(&shard) {
            return None;
        }
        let seq = requests.next_seq;
        requests.next_seq += 1;
        requests.in_flight.insert(shard, InFlight { seq, sent: now });
        let below = requests.in_flight.values().map(|ask| ask.seq).min().unwrap_or(requests.next_seq);
        let session = self.session;
        Some((RequestId { session, seq }, Settled { session, below }))
    }

    /// Completes a request. Returns its shard and send time.
    fn end(&self, id: RequestId) -> Option<(ShardId, BootTime)> {
        let mut requests = self.requests.lock();
        let (&shard, &InFlight { sent, .. }) =
            requests.in_flight.iter().find(|(_, ask)| ask.seq == id.seq)?;
        requests.in_flight.remove(&shard);
        self.answered.notify_one();
        Some((shard, sent))
    }

    /// Allocates an id and a routing key for the release on each shard where a slot was requested.
    fn prepare_releases(&self) -> (Vec<(RequestId, Key, LeasePolicy)>, Settled) {
        let (mut requests, session) = (self.requests.lock(), self.session);
        let settled = Settled { session, below: requests.next_seq };
        let mut all = Vec::new();
        for (key, policy) in std::mem::take(&mut requests.routing_keys).into_values() {
            all.push((RequestId { session, seq: requests.next_seq }, key, policy));
            requests.next_seq += 1;
        }
        (all, settled)
    }

    fn begin_scan(&self, kind: (u16, bool), now: BootTime) -> bool {
        let mut requests = self.requests.lock();
        let next_scan = requests.next_scan.entry(kind).or_insert(now);
        let is_due = *next_scan <= now;
        if is_due {
            *next_scan = BootTime(now.0.saturating_add(RETRY_DELAY.0));
        }
        is_due
    }

    fn delay_retry(&self, shard: ShardId, until: BootTime) {
        self.requests.lock().retry_at.insert(shard, until);
    }
}

impl<U: Upstream> Holder<U> {
    /// Adds a slot request to a lease request, if its rule has a reserve. Its slots are numbered below `edges`.
    pub(super) fn add_slot_request(&self, ask: &mut UpstreamRequest) {
        if ask.terms.has_reserve_or_overshoot() && !self.reserves.is_released() {
            ask.ask.slot = FallbackSlotRequest::Below(ask.terms.edges);
            let (key, policy) = (ask.ask.key, LeasePolicy { spec: Arc::clone(&ask.spec), terms: ask.terms });
            self.fallback_slots.requests.lock().routing_keys.insert(self.upstream.shard(key), (key, policy));
        }
    }

    /// Requests the missing slots for a key and its rule's other keys.
    pub(crate) fn ensure_fallback_slot(&self, key: Key, policy: &LeasePolicy) {
        self.ensure_slot_on_shard_of(key, policy);
        self.ensure_all_slots(key, &policy.spec, policy.terms);
    }

    /// Requests the missing slots on all shards, at most once in [`RETRY_DELAY`]. That includes the key's own, because a broker's
    /// leases renew none.
    pub(super) fn ensure_all_slots(&self, key: Key, spec: &LimitSpec, terms: LeaseSettings) {
        // Otherwise the slots of another region are for its own processes.
        let has_single_owner = terms.scope == Scope::Global && !spec.limit.is_multi_writer();
        if !terms.has_reserve_or_overshoot()
            || !self.fallback_slots.begin_scan((terms.edges, has_single_owner), self.clock.boot())
        {
            return;
        }
        // The requests name no real counter. A plain regional limit keeps nodes from redirecting them to a region's copy.
        let Ok(limit) = Limit::new(Algorithm::SlidingCounter, 1, RETRY_DELAY) else { return };
        let policy = LeasePolicy {
            spec: Arc::new(LimitSpec { limit, ..*spec }),
            terms: LeaseSettings { scope: Scope::Region, ..terms },
        };
        let one_per_shard =
            (0..Shards::MAX).map(|shard| (ShardId(shard), Key { high: 0, low: shard.into() }));
        let own = self.upstream.shard(key);
        for (shard, other) in one_per_shard.take_while(|&(shard, other)| self.upstream.shard(other) == shard)
        {
            if shard == own || has_single_owner || self.upstream.is_near(other) {
                self.ensure_slot_on_shard_of(other, &policy);
            }
        }
    }

    fn ensure_slot_on_shard_of(&self, key: Key, policy: &LeasePolicy) {
        let (shard, now) = (self.upstream.shard(key), self.clock.boot());
        if self.reserves.is_released() || self.reserves.has_slot(shard, policy.terms.edges, now) {
            return;
        }
        let Some((id, settled)) = self.fallback_slots.begin(shard, now) else { return };
        let mut ask = self.slot_request(id, key, policy.clone(), FallbackSlotRequest::NONE);
        self.add_slot_request(&mut ask);
        self.upstream.lease(vec![ask], settled, Instant::now() + RESPONSE_TIMEOUT, &self.answers);
    }

    /// Releases all slots for a successor to use, after waiting until `in_flight_deadline` for slot requests in flight. Slots that
    /// are not released by `deadline` expire.
    pub(super) async fn release_slots_after(&self, in_flight_deadline: Instant, deadline: Instant) {
        if self.upstream.away().is_some() {
            return;
        }
        self.reserves.release();
        let has_in_flight = || !self.fallback_slots.requests.lock().in_flight.is_empty();
        while has_in_flight()
            && timeout_at(in_flight_deadline, self.fallback_slots.answered.notified()).await.is_ok()
        {}
        let (all, settled) = self.fallback_slots.prepare_releases();
        let (answers, mut answered) = mpsc::unbounded_channel();
        let releases = all.len();
        for (id, key, policy) in all {
            self.upstream.lease(
                vec![self.slot_request(id, key, policy, FallbackSlotRequest::Release)],
                settled,
                deadline,
                &answers,
            );
        }
        for _ in 0..releases {
            let _ = timeout_at(deadline, answered.recv()).await;
        }
    }

    /// Counts shards on which a slot was requested and no usable one is held.
    pub(crate) fn shards_without_slot(&self) -> usize {
        let (routing_keys, now) =
            (self.fallback_slots.requests.lock().routing_keys.clone(), self.clock.boot());
        routing_keys
            .iter()
            .filter(|(shard, (_, policy))| !self.reserves.has_slot(**shard, policy.terms.edges, now))
            .count()
    }

    /// A lease request for zero tokens.
    fn slot_request(
        &self,
        id: RequestId,
        key: Key,
        LeasePolicy { spec, terms }: LeasePolicy,
        slot: FallbackSlotRequest,
    ) -> UpstreamRequest {
        let ask = LeaseRequest {
            edge: self.upstream.edge(),
            key,
            need: 0,
            want: 0,
            rate: MilliRate(0),
            lifetime: LIFETIME_DEFAULT,
            usage: Vec::new(),
            slot,
        };
        UpstreamRequest { id, spec, terms, ask }
    }

    /// Handles the response to a slot request. Returns `false` for any other response.
    pub(super) fn handle_slot_response(&self, answer: &UpstreamAnswer) -> bool {
        if answer.id.session != self.fallback_slots.session {
            return false;
        }
        let Some((shard, sent)) = self.fallback_slots.end(answer.id) else { return true };
        let Ok(Grant { leased: LeaseReply { slot, .. }, slot_parts }) = answer.outcome else { return true };
        let now = self.clock.boot();
        if let Some(slot) = slot {
            // This holder gets `1 / slot_parts` of the slot's share.
            self.reserves.record_slot(shard, slot, slot_parts, sent, now);
        }
        self.fallback_slots.delay_retry(shard, BootTime(now.0.saturating_add(RETRY_DELAY.0)));
        true
    }
}
