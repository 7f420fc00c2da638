//! The state machine of one shard, used by Raft replicas, standalone nodes and the simulator.
//!
//! Invariant: `apply` is pure, deterministic and total, so equal logs give equal state hashes. A snapshot holds
//! everything that affects answers except the resource limits, which replicas must get with every batch
//! ([`Batch::bounds`]).
//!
//! A counter is *fresh* when it behaves like one that was never used. Only fresh counters are evicted.

mod apply;
mod carried;
mod clock;
mod clock_origin;
mod command;
mod covered_limits;
mod directory;
mod evaluate;
mod hash;
mod intern;
mod lease;
mod lease_listing;
mod limit_list;
mod lockout;
mod pack;
mod pages;
mod refill;
mod renamed;
mod replication;
mod replies;
mod request_ids;
mod review;
mod snapshot;
mod standing;
mod sweep;
mod table;
mod transfers;
mod uncommitted;

pub use clock::SlewingClock;
pub use clock_origin::{Anchor, ClockOrigin};
pub use command::{
    Acquire, Acquired, Batch, Bounds, Command, DECISIONS_PER_REPLY, Demand, LeaseCommand, LimitSpec, Refund,
    RefundItem, Refusal, Reply, Reset, Settled,
};
pub use hash::{Checksum, checksum};
pub use intern::StoredLimit;
pub use lease_listing::{LeaseListing, LeaseStats, ListedLease};
pub use limit_list::limit_index;
pub use refill::RefillLease;
// Replication between regions. `Topology` places a shard among them, `Streams` is its leader's traffic with
// them, and `Encoded` is their state or a message as plain values.
pub use replication::{
    Encoded, Exchange, Frame, Replication, Streams, Topology, hold_key, hold_number, is_pending,
    may_pass_after_wait, pending_retry,
};
pub use replies::CachedReply;
pub use request_ids::{REFUND_SALT, REPORT_SALT, ROUTED_REFUND_SALT, refusal_id};
// A `View` freezes the state for saving, and a `Loader` reads it back. The `Head` is all but its counters and
// replies.
pub use snapshot::{Head, Loader, RestoreError, Snapshot, SnapshotCounter, View};
pub use standing::{Charge, Entry, LeaderPermissions, STANDING_LEASE, StandingLease, Usage};
pub use transfers::{Transfer, Transfers};
pub use uncommitted::{QueuedCommand, Uncommitted};

pub use renamed::*;

use leasehold_lease::Ledger;
use leasehold_limit::State;
use leasehold_model::{Key, MonotonicTime, RequestId, Stamp};

use intern::InternedLimits;
use replies::Replies;
use table::Table;

/// One shard's counters, leases, reply cache and clock.
#[derive(Debug)]
pub struct Shard {
    bounds: Bounds,
    time: MonotonicTime,
    table: Table,
    limits: InternedLimits,
    replies: Replies,
    /// A counter is kept while it has outstanding tokens.
    ledger: Ledger,
    /// The standing lease, recent takeovers and the refill lease.
    leader_permissions: LeaderPermissions,
    /// What the shard stores about other regions.
    replication: Replication,
    /// Where the eviction scan continues.
    cursor: Key,
    /// A statistic, which affects no decision.
    evicted: u64,
    /// Tokens that other regions admitted beyond a limit. Also only a statistic.
    overshoot: u64,
}

impl Shard {
    /// An empty shard that keeps within `bounds`.
    #[must_use]
    pub fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            time: MonotonicTime::default(),
            table: Table::new(),
            limits: InternedLimits::default(),
            replies: Replies::default(),
            ledger: Ledger::default(),
            leader_permissions: LeaderPermissions::default(),
            cursor: Key::MIN,
            evicted: 0,
            overshoot: 0,
            replication: Replication::default(),
        }
    }

    /// Applies the commands in order at `max(at, last)`, and returns one reply each.
    ///
    /// Batch boundaries do not matter for commands with the same timestamp. An empty batch advances time and evicts
    /// fresh counters. A counter keeps the newest limit that it was charged under, which also decides requests with an
    /// older version. A newer limit applies from when it [took effect](LimitSpec::since), and is stored on the next
    /// charge.
    pub fn apply(&mut self, batch: &Batch, at: Stamp) -> Vec<Reply> {
        let at = self.time.advance(at);
        if let Some(bounds) = batch.bounds {
            self.bounds = bounds;
        }
        for settled in &batch.settled {
            self.replies.settle(settled.session, settled.below);
        }
        if batch.commands.is_empty() {
            self.tick(at);
        }
        // Regional shares refill at the rate of the shard's refill lease.
        let limits = self.with_refill_rate(&batch.limits);
        let replies = batch.commands.iter().map(|command| self.command(&limits, command, at)).collect();
        self.finish_replication(batch, at);
        replies
    }

    /// What `acquire` would be answered at `at`, without taking, recording or moving time.
    #[must_use]
    pub fn preview(&self, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> Reply {
        self.evaluate_acquire(&self.with_refill_rate(limits), acquire, self.time.read(at), None)
            .map_or_else(|reply| reply, apply::EvaluatedAcquire::into_reply)
    }

    /// The reply to an acquire that would change nothing and so needs no log entry: a peek, an uncached denial or a
    /// cached reply.
    ///
    /// `None` for the refusal of a full tenant: applying that one makes the sweep look for room.
    #[must_use]
    pub fn settled(&self, limits: &[LimitSpec], acquire: &Acquire, at: Stamp) -> Option<Reply> {
        match self.evaluate_acquire(&self.with_refill_rate(limits), acquire, self.time.read(at), None) {
            Err(reply) => apply::unless_tenant_full(reply),
            Ok(evaluated) => evaluated.changes_nothing().then(|| evaluated.into_reply()),
        }
    }

    /// The latest timestamp applied.
    #[must_use]
    pub fn last(&self) -> Stamp {
        self.time.last()
    }

    /// The number of stored counters.
    #[must_use]
    pub fn keys(&self) -> usize {
        self.table.len()
    }

    /// The number of cached replies.
    #[must_use]
    pub fn replies(&self) -> usize {
        self.replies.len()
    }

    /// The cached reply for a request id.
    #[must_use]
    pub fn cached_reply(&self, id: RequestId) -> Option<&CachedReply> {
        self.replies.unexpired(id, self.last(), self.bounds.retry_window)
    }

    /// Whether the shard has any time-dependent state.
    #[must_use]
    pub fn has_time_dependent_state(&self) -> bool {
        self.keys() > 0
            || self.replies() > 0
            || self.leader_permissions.lease.is_some()
            || !self.leader_permissions.takeovers.is_empty()
            || !self.replication.is_idle()
            // Write-behind records of long and small limits expire too.
            || !self.replication.covered_limits.is_empty()
    }

    /// A counter as it is stored, and the limit it was last charged under. For operators and tests.
    #[must_use]
    pub fn counter(&self, key: Key) -> Option<(&StoredLimit, State)> {
        let counter = self.table.get(key)?;
        Some((self.limits.get(counter.limit), counter.state.into_owned()))
    }

    /// Counters dropped so far, by this process, because they equalled fresh ones.
    #[must_use]
    pub fn evicted(&self) -> u64 {
        self.evicted
    }

    /// A hash of everything that can influence an answer: equal on replicas that applied the same commands, restored from
    /// a snapshot or not. Walks everything: some 40 ms at a million counters. Under a lock, take a
    /// [view](Self::view) and hash that outside.
    #[must_use]
    pub fn state_hash(&self) -> u128 {
        self.view().state_hash()
    }
}
