//! One region in the simulations of regional shares: a shard, its leader and its clock.

use std::sync::Arc;
use std::time::Duration;

use leasehold_control::FeatureLevels;
use leasehold_limit::{CommitMode, Limit, RegionShare, TokenRequest};
use leasehold_model::{Key, Nanos, RefillRate, RulesVersion, Stamp, TenantId};
use leasehold_router::{Leader, Next, Replica, Submitted};
use leasehold_shard::{
    Acquire, Batch, Bounds, Command, Demand, Entry, LimitSpec, RefillLease, Reply, Shard, Transfer,
};

/// Who waits for a reply.
#[derive(Clone, Debug)]
pub(super) enum ReplyTo {
    /// A caller, identified by a number that the simulation chooses.
    Caller(usize),
    /// The leader of the region with this index, which sent the transfer.
    Region(usize, Box<Transfer>),
}

pub(super) struct Region {
    pub(super) spec: LimitSpec,
    /// How far the region's clock is behind simulated time.
    lag_ns: u64,
    leader: Leader<ReplyTo>,
    shard: Shard,
    term: u64,
    in_flight: Option<Arc<Entry>>,
    replies: Vec<(ReplyTo, Reply)>,
}

impl Region {
    pub(super) fn new(limit: &Limit, share: RegionShare, lag_ns: u64) -> Self {
        let limit = limit
            .clone()
            .with_commit_mode(CommitMode::WriteBehind)
            .with_region_share(share)
            .expect("the limit divides");
        Self {
            spec: LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit },
            lag_ns,
            leader: Leader::new(Bounds::default(), 0, Arc::default()),
            shard: Shard::new(Bounds::default()),
            term: 1,
            in_flight: None,
            replies: Vec::new(),
        }
    }

    /// Converts one of the region's timestamps to simulated time.
    pub(super) const fn simulated_ns(&self, at: Stamp) -> u64 {
        at.0 + self.lag_ns
    }

    /// Converts simulated time to the region's timestamp.
    pub(super) const fn stamp(&self, now_ns: u64) -> Stamp {
        Stamp(now_ns - self.lag_ns)
    }

    /// How fast its shares refill, in percent.
    pub(super) fn refill_percent(&self, now_ns: u64) -> u64 {
        let rate = |lease: RefillLease| {
            if lease.has_expired(self.stamp(now_ns)) { RefillRate::FLOOR } else { lease.rate }
        };
        // `standing()` holds the refill lease. `FLOOR` is the rate that a region may use without one.
        self.shard.standing().refill.map_or(RefillRate::FLOOR, rate).percent().into()
    }

    pub(super) const fn set_refill(&mut self, lease: Option<RefillLease>) {
        self.leader.set_refill(lease);
    }

    pub(super) const fn tick(&mut self) {
        self.leader.tick();
    }

    pub(super) fn submit(&mut self, now_ns: u64, spec: LimitSpec, command: Command, reply_to: &ReplyTo) {
        let batch = Arc::new(Batch { limits: vec![spec], commands: vec![command], ..Batch::default() });
        let submitted = self.with_leader(now_ns, |leader, replica| {
            leader.submit(replica, batch, Duration::MAX, || reply_to.clone())
        });
        if let Submitted::Done(Ok(replies)) = submitted {
            self.replies.extend(replies.into_iter().map(|reply| (reply_to.clone(), reply)));
        }
    }

    /// Charges the usage that the region `from` transfers to this share.
    pub(super) fn charge_transfer(&mut self, now_ns: u64, from: usize, transfer: Transfer) {
        let (spec, command) = (transfer.spec.clone(), acquire(transfer.key, transfer.ask));
        self.submit(now_ns, spec, command, &ReplyTo::Region(from, Box::new(transfer)));
    }

    pub(super) fn finish_transfer(&mut self, now_ns: u64, transfer: &Transfer, reply: Option<&Reply>) {
        self.with_leader(now_ns, |leader, replica| leader.transferred(replica, transfer, reply));
    }

    pub(super) fn poll(&mut self, now_ns: u64) -> Next {
        let next = self.with_leader(now_ns, Leader::poll);
        self.collect_replies();
        if let Next::Propose(entry) = &next {
            self.in_flight = Some(Arc::clone(entry));
        }
        next
    }

    pub(super) fn commit(&mut self) {
        let Some(entry) = self.in_flight.take() else { return };
        let replies = self.shard.apply_entry(&entry);
        self.leader.applied(&self.shard, FeatureLevels::SUPPORTED.max, replies, Nanos::ZERO);
        self.collect_replies();
    }

    fn collect_replies(&mut self) {
        for (reply_to, replies) in self.leader.take_finished() {
            self.replies.extend(replies.into_iter().flatten().map(|reply| (reply_to.clone(), reply)));
        }
    }

    /// The node loses its leadership and wins it again. The entry in flight may have been `committed`.
    pub(super) fn new_term(&mut self, committed: bool) {
        if let Some(entry) = self.in_flight.take().filter(|_| committed) {
            self.shard.apply_entry(&entry);
        }
        self.leader.failed(leasehold_router::AttemptError::Unknown);
        self.leader.step_down();
        self.leader.take_finished();
        self.term += 1;
    }

    pub(super) fn take_replies(&mut self) -> Vec<(ReplyTo, Reply)> {
        self.leader.take_notices();
        std::mem::take(&mut self.replies)
    }

    pub(super) fn take_transfers(&mut self) -> Vec<Transfer> {
        self.leader.take_transfers()
    }

    fn with_leader<R>(
        &mut self,
        now_ns: u64,
        work: impl FnOnce(&mut Leader<ReplyTo>, Replica<'_>) -> R,
    ) -> R {
        let (at, level) = (self.stamp(now_ns), FeatureLevels::SUPPORTED.max);
        work(
            &mut self.leader,
            Replica { shard: &self.shard, term: self.term, at, level, spans_regions: true },
        )
    }
}

pub(super) fn acquire(key: Key, ask: TokenRequest) -> Command {
    Command::Acquire(Acquire {
        demands: vec![Demand { key, limit: 0, ask, shadow: false }],
        ..Acquire::default()
    })
}
