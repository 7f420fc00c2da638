//! Hashes of content: the fingerprint of a command under an id, and the hash of all state.
//!
//! Invariant: every variable-length part is preceded by its length and every variant by its number, so that different
//! contents feed different bytes; nothing depends on the platform or the compiler.

use std::hash::Hasher as _;

use leasehold_lease::LeaseReply;
use leasehold_lease::ledger::{HolderRecord, LeaseRecord, LedgerRecord, SlotRecord, Totals};
use leasehold_limit::{Algorithm, CalendarUnit, CommitMode, Decision, Operation, RetryAfter, State, Window};
use leasehold_model::{Key, RequestId, Stamp};
use siphasher::sip128::{Hasher128 as _, SipHasher13};

use crate::{Acquire, LeaderPermissions, LeaseCommand, LimitSpec, Refund, Refusal, Reply, View};

/// Feeds numbers to SipHash-1-3.
struct Feed(SipHasher13);

impl Feed {
    fn new() -> Self {
        Self(SipHasher13::new())
    }

    fn u64(&mut self, n: u64) {
        self.0.write(&n.to_le_bytes());
    }

    fn u128(&mut self, n: u128) {
        self.0.write(&n.to_le_bytes());
    }

    fn len(&mut self, n: usize) {
        self.u64(u64::try_from(n).unwrap_or(u64::MAX));
    }

    fn bytes(&mut self, bytes: &[u8]) {
        self.len(bytes.len());
        self.0.write(bytes);
    }

    fn key(&mut self, key: Key) {
        self.u64(key.high);
        self.u64(key.low);
    }

    fn id(&mut self, id: RequestId) {
        self.u128(id.session);
        self.u64(id.seq);
    }
}

/// SipHash-1-3 of bytes under the zero key: it detects corruption, not tampering.
#[must_use]
pub fn checksum(bytes: &[u8]) -> u64 {
    let mut checksum = Checksum::default();
    checksum.update(bytes);
    checksum.finish()
}

/// The [`checksum`] of bytes that come in pieces.
#[derive(Debug, Default)]
pub struct Checksum(siphasher::sip::SipHasher13);

impl Checksum {
    /// Adds the next piece.
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    /// The checksum of all pieces so far.
    #[must_use]
    pub fn finish(&self) -> u64 {
        self.0.finish()
    }
}

/// Hashes an acquire's keys and costs. Limits and shadow flags are excluded, so a retry after a rule change still gets
/// its first answer if it matches the same counters.
pub(crate) fn fingerprint_acquire(limits: &[LimitSpec], acquire: &Acquire) -> u64 {
    let mut feed = Feed::new();
    feed.u64(0);
    feed.len(acquire.demands.len());
    for demand in &acquire.demands {
        // The low half of a copy's key differs between regions, and a retry may arrive in any.
        let is_copy = demand.spec(limits).is_some_and(|spec| spec.limit.region_copy().is_some());
        feed.key(if is_copy { Key { low: 0, ..demand.key } } else { demand.key });
        feed.u64(demand.ask.min);
        feed.u64(demand.ask.max);
    }
    // The caller chooses these two; the other operations follow from the rules.
    for (index, demand) in acquire.demands.iter().enumerate() {
        let operation = demand.operation(limits);
        if operation.is_report_or_refund() {
            feed.len(index);
            feed.u64(u64::from(operation == Operation::Refund));
        }
    }
    feed.0.finish()
}

/// Hashes a refund's items.
pub(crate) fn fingerprint_refund(refund: &Refund) -> u64 {
    let mut feed = Feed::new();
    feed.u64(1);
    feed.len(refund.items.len());
    for item in &refund.items {
        feed.key(item.key);
        feed.u64(item.cost);
        feed.u64(item.charged_at.0);
    }
    feed.0.finish()
}

/// Hashes a lease request without its usage report, which can grow between retries.
pub(crate) fn fingerprint_lease(lease: &LeaseCommand) -> u64 {
    let ask = &lease.ask;
    let mut feed = Feed::new();
    feed.u64(2);
    feed.u128(ask.edge.0);
    feed.key(ask.key);
    feed.u64(ask.need);
    feed.u64(ask.want);
    feed.0.finish()
}

/// Everything in the shard that can influence an answer, in canonical order.
pub(crate) fn state_hash(shard: &View) -> u128 {
    let mut feed = Feed::new();
    feed.u64(shard.head.last.0);
    let sweep_cursor = shard.head.cursor;
    feed.key(sweep_cursor);
    feed.len(shard.head.limits.len());
    for stored_limit in &shard.head.limits {
        // When its counters were converted from a different limit.
        feed.u64(stored_limit.carried.0);
        feed_spec(&mut feed, &stored_limit.spec);
    }
    feed.len(shard.table.len());
    for counter in shard.table.iter() {
        feed.key(counter.key);
        feed.u64(u64::from(shard.limit_positions.of(counter.limit)));
        feed_state(&mut feed, counter.state.get());
    }
    feed.len(shard.replies.values().count());
    for remembered in shard.replies.values() {
        feed.id(remembered.id);
        feed.u64(remembered.at.0);
        feed.u64(remembered.fingerprint);
        feed.u64(remembered.tenant.0);
        feed_reply(&mut feed, &remembered.reply);
    }
    feed_ledger(&mut feed, &shard.head.ledger);
    feed_standing(&mut feed, &shard.head.standing);
    // The state of replication between regions, flattened to integers, limits and cached replies.
    if let Some(encoded) = shard.replication.encode() {
        encoded.words.iter().for_each(|&word| feed.u64(word));
        encoded.limits.iter().for_each(|spec| feed_spec(&mut feed, spec));
        encoded.replies.iter().for_each(|remembered| feed_reply(&mut feed, &remembered.reply));
    }
    feed.0.finish128().as_u128()
}

/// Feeds nothing for a shard without write-behind, which hashes as it does in older programs.
fn feed_standing(feed: &mut Feed, standing: &LeaderPermissions) {
    if *standing != LeaderPermissions::default() {
        optional(standing.lease.map(|lease| lease.holder)).into_iter().for_each(|n| feed.u64(n));
        feed.u64(standing.lease.map_or(0, |lease| lease.until.0));
        standing.takeovers.iter().for_each(|takeover| feed.u64(takeover.0));
    }
    if let Some(refill) = standing.refill {
        // `refill_raised` is when the refill rate last rose.
        [refill.regions.into(), refill.rate.percent().into(), refill.until.0, standing.refill_raised.0]
            .into_iter()
            .for_each(|n| feed.u64(n));
    }
}

fn feed_spec(feed: &mut Feed, spec: &LimitSpec) {
    feed.u64(spec.tenant.0);
    feed.u64(spec.version.0);
    feed.u64(spec.since.0);
    feed.u64(spec.limit.n());
    feed.u64(spec.limit.period().0);
    // The limit has write-behind turned off.
    if spec.limit.commit_mode() == CommitMode::WriteThrough {
        feed.u64(8);
    }
    if let Some(share) = spec.limit.region_share() {
        [9, share.region(), share.regions()].into_iter().for_each(|n| feed.u64(n.into()));
    }
    if let Some(copy) = spec.limit.region_copy() {
        [10, copy.region(), copy.regions()].into_iter().for_each(|n| feed.u64(n.into()));
        feed.bytes(copy.consistency().name().as_bytes());
    }
    match spec.limit.algorithm() {
        Algorithm::TokenBucket { burst } => [0, *burst].map(|n| feed.u64(n)),
        Algorithm::LeakyBucket { burst } => [1, *burst].map(|n| feed.u64(n)),
        Algorithm::Shaper { queue } => [2, *queue].map(|n| feed.u64(n)),
        Algorithm::FixedWindow(Window::Epoch) => [3, 0].map(|n| feed.u64(n)),
        Algorithm::FixedWindow(Window::Calendar { unit, zone }) => {
            let fed = spec
                .limit
                .billing_day()
                .map_or([4, unit_number(*unit)], |day| [7, u64::from(day)])
                .map(|n| feed.u64(n));
            feed.bytes(zone.name().as_bytes());
            fed
        }
        Algorithm::SlidingLog => [5, 0].map(|n| feed.u64(n)),
        Algorithm::SlidingCounter => [6, 0].map(|n| feed.u64(n)),
    };
}

const fn unit_number(unit: CalendarUnit) -> u64 {
    match unit {
        CalendarUnit::Minute => 0,
        CalendarUnit::Hour => 1,
        CalendarUnit::Day => 2,
        CalendarUnit::Week => 3,
        CalendarUnit::Month => 4,
        CalendarUnit::Year => 5,
    }
}

fn feed_state(feed: &mut Feed, state: &State) {
    match state {
        State::Bucket(bucket) => {
            feed.u64(0);
            feed.u128(bucket.used);
            feed.u64(bucket.at.0);
        }
        State::Queue(queue) => {
            feed.u64(1);
            let queued_time = queue.ahead;
            feed.u128(queued_time);
            feed.u64(queue.at.0);
        }
        State::Window(window) => [2, window.start.0, window.count].into_iter().for_each(|n| feed.u64(n)),
        State::Log(log) => {
            feed.u64(3);
            feed.len(log.entries().len());
            log.entries().iter().flat_map(|&(Stamp(at), units)| [at, units]).for_each(|n| feed.u64(n));
        }
        State::Counter(counter) => {
            [4, counter.window, counter.previous, counter.current].into_iter().for_each(|n| feed.u64(n));
        }
    }
}

fn feed_ledger(feed: &mut Feed, record: &LedgerRecord) {
    let next_lease_id = record.next;
    feed.u64(next_lease_id);
    let Totals { granted, spent, returned, lapsed, live, gates } = record.totals;
    [granted, spent, returned, lapsed, live].into_iter().for_each(|n| feed.u128(n));
    feed.u64(gates);
    feed.len(record.leases.len());
    for &LeaseRecord { key, id, edge, granted, spent, returned, granted_at, expires } in &record.leases {
        feed.key(key);
        feed.u128(edge.0);
        [id.0, granted, spent, returned, granted_at.0, expires.0].into_iter().for_each(|n| feed.u64(n));
    }
    feed.len(record.holders.len());
    for &HolderRecord { key, edge, rate, until } in &record.holders {
        feed.key(key);
        feed.u128(edge.0);
        [rate.0, until.0].into_iter().for_each(|n| feed.u64(n));
    }
    feed.len(record.slots.len());
    for &SlotRecord { edge, slot, until } in &record.slots {
        feed.u128(edge.0);
        [u64::from(slot), until.0].into_iter().for_each(|n| feed.u64(n));
    }
}

fn feed_reply(feed: &mut Feed, reply: &Reply) {
    match reply {
        Reply::Acquired(acquired) => {
            feed.u64(0);
            feed.u64(u64::from(acquired.admitted));
            feed.u64(acquired.at.0);
            feed.len(acquired.decisions.len());
            acquired.decisions.iter().for_each(|decision| feed_decision(feed, decision));
        }
        Reply::Refunded(units) => {
            feed.u64(1);
            feed.len(units.len());
            units.iter().for_each(|&n| feed.u64(n));
        }
        Reply::Reset(had_usage) => [2, u64::from(*had_usage)].into_iter().for_each(|n| feed.u64(n)),
        Reply::Refused(refusal) => {
            let (number, tenant) = match refusal {
                Refusal::KeysFull(tenant) => (3, tenant.0),
                Refusal::RepliesFull(tenant) => (4, tenant.0),
                Refusal::RequestIdReused => (5, 0),
                Refusal::Malformed => (6, 0),
            };
            [number, tenant].into_iter().for_each(|n| feed.u64(n));
        }
        Reply::Leased(leased) => feed_leased(feed, leased),
    }
}

fn feed_leased(feed: &mut Feed, leased: &LeaseReply) {
    let [has_lease, lease] = optional(leased.lease.map(|lease| lease.0));
    let [gates, gate] = optional(leased.gate.map(|gate| gate.0));
    let [retry, retry_in] = retry(leased.retry_after);
    let [has_slot, slot] = optional(leased.slot.map(u64::from));
    [
        7,
        has_lease,
        lease,
        leased.granted,
        // The tokens that were charged immediately instead of leased.
        leased.sync,
        leased.lifetime.0,
        gates,
        gate,
        retry,
        retry_in,
        leased.remaining,
        leased.reset_after.0,
        has_slot,
        slot,
        leased.at.0,
    ]
    .into_iter()
    .for_each(|n| feed.u64(n));
}

fn feed_decision(feed: &mut Feed, decision: &Decision) {
    let [retry, retry_in] = retry(decision.retry_after);
    let [waits, wait] = optional(decision.wait.map(|wait| wait.0));
    [
        u64::from(decision.allowed),
        decision.granted,
        decision.remaining,
        retry,
        retry_in,
        decision.reset_after.0,
        decision.next_unit_after.0,
        waits,
        wait,
    ]
    .into_iter()
    .for_each(|n| feed.u64(n));
}

fn optional(n: Option<u64>) -> [u64; 2] {
    [u64::from(n.is_some()), n.unwrap_or(0)]
}

const fn retry(after: Option<RetryAfter>) -> [u64; 2] {
    match after {
        None => [0, 0],
        Some(RetryAfter::In(wait)) => [1, wait.0],
        Some(RetryAfter::Never) => [2, 0],
    }
}
