//! Decides checks from local leases, and forwards the rest to the counters' owners.
//!
//! Invariant: tokens taken from a lease are put back unless the request is admitted. Checks with a request id, shapers
//! and limits that never lease are always decided by the owner.

mod check;
mod counted;
mod decision;
mod heat;
mod local;
mod policy;
mod queued;
mod rule_changes;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{Authority, LeaseSettings, LocalReply, Proposal, ProposalReply, ProposeError};
use leasehold_lease::recall::Notice;
use leasehold_lease::{CellHandle, KeyCell, LeaseId, LeaseReply, LeaseRequest, Settings as WalletSettings};
use leasehold_limit::check::Source;
use leasehold_limit::{Decision, Limit, Operation};
use leasehold_model::future::box_in_place;
use leasehold_model::{BootTime, Key, ShardId, Stamp};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply, Settled};
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::counts::Meters;
use crate::holder::{Holder, LeasePolicy, Spent};
use crate::reserves::ReserveDemand;
use crate::upstream::outlasts_deadline;
use crate::{Clock, Counts, LeaseError, LocalDecision, Upstream, UpstreamRequest};

use decision::{is_retry_time_known, retry_time};
use heat::HotKeyDetector;
use rule_changes::RulesSeen;

/// A longer timeout counts as this one, because its deadline could overflow the clock.
pub(crate) const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 86_400);

/// How a [`LeaseAuthority`] behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthoritySettings {
    /// The timeout for requests without a deadline, after which a rule's `on_unavailable` decides.
    pub patience: Duration,
    /// Lease sizes, lifetimes and bounds.
    pub wallet: WalletSettings,
}

impl Default for AuthoritySettings {
    fn default() -> Self {
        Self { patience: Duration::from_secs(1), wallet: WalletSettings::default() }
    }
}

/// Spends leases, and asks its upstream for the rest.
#[derive(Debug)]
pub struct LeaseAuthority<U: Upstream> {
    holder: Arc<Holder<U>>,
    _driver: AbortOnDropHandle<()>,
    hot_keys: HotKeyDetector,
    meters: Meters,
    timeout: Duration,
    rules: RulesSeen,
}

impl<U: Upstream> LeaseAuthority<U> {
    /// Starts without leases. A process must use a single `clock`.
    ///
    /// # Panics
    /// Outside a tokio runtime, because it spawns a background task.
    #[must_use]
    pub fn start(upstream: Arc<U>, clock: Arc<dyn Clock>, settings: AuthoritySettings) -> Self {
        let AuthoritySettings { patience, wallet } = settings;
        let (holder, driver) = Holder::start(upstream, clock, wallet);
        Self {
            holder,
            _driver: driver,
            hot_keys: HotKeyDetector::default(),
            meters: Meters::default(),
            timeout: patience.min(TIMEOUT_MAX),
            rules: RulesSeen::default(),
        }
    }

    /// The connection to the owners.
    pub fn upstream(&self) -> &U {
        self.holder.upstream()
    }

    /// Acts on an owner's notice, and returns the recalls to pass on to the children that hold sub-leases.
    pub fn notify(&self, notice: Notice) -> Vec<Notice> {
        self.holder.notify(notice)
    }

    /// Returns all leases and takes no new ones, so that owners decide every later check. The result says whether they
    /// confirmed the return by `deadline`; leases that were not returned expire.
    pub async fn return_all(&self, deadline: Instant) -> bool {
        self.holder.return_all(deadline).await
    }

    /// As [`Self::return_all`], but keeps the fallback slots for the requests that are still to be answered.
    pub async fn return_leases(&self, deadline: Instant) -> bool {
        self.holder.return_leases(deadline).await
    }

    /// Releases the fallback slots after [`Self::return_leases`]. Those that are not released by `deadline` expire.
    pub async fn release_slots(&self, deadline: Instant) {
        self.holder.release_slots(deadline).await;
    }

    /// As a broker, answers the lease request of another holder (a child) from local leases, waiting until `deadline`
    /// at most. A retry gets the same response until [`Self::child_settled`] covers it.
    ///
    /// # Errors
    /// The owner is unreachable or has rejected the request, or this holder is full or draining.
    pub async fn sub_lease(&self, ask: UpstreamRequest, deadline: Instant) -> Result<LeaseReply, LeaseError> {
        self.try_sub_lease(ask, deadline).await.unwrap_or(Err(LeaseError::Overloaded))
    }

    /// As [`Self::sub_lease`], but `None` if this holder is full or draining. The owner can then take the request.
    pub async fn try_sub_lease(
        &self,
        ask: UpstreamRequest,
        deadline: Instant,
    ) -> Option<Result<LeaseReply, LeaseError>> {
        let UpstreamRequest { id, spec, terms, ask } = ask;
        let is_replaced = self.is_of_replaced_rules(&spec);
        self.holder.sub_lease(id, &ask, &LeasePolicy { spec, terms }, is_replaced, deadline).await
    }

    /// Drops cached responses to requests that a child will not retry.
    pub fn child_settled(&self, settled: Settled) {
        self.holder.child_settled(settled);
    }

    /// Whether this holder has granted that sub-lease, and still awaits reports of it.
    pub fn has_sub_lease(&self, key: Key, sub_lease: LeaseId) -> bool {
        self.holder.has_sub_lease(key, sub_lease)
    }

    /// Applies the usage reports of a child's request that somebody else answers.
    pub fn apply_child_report(&self, report: &LeaseRequest) {
        self.holder.apply_child_report(report);
    }

    /// Recalls the sub-leases of limits that refill slowly, and returns the notices to pass on to the children.
    pub fn recall_sub_leases(&self) -> Vec<Notice> {
        self.holder.recall_sub_leases()
    }

    /// Counts live sub-leases, and the children that hold them. Scans every key, so use it only for metrics.
    pub fn sub_leases(&self) -> (usize, usize) {
        self.holder.sub_leases()
    }

    /// Counts shards on which this holder requested a fallback slot and has none: all of a rule's `edges` slots are
    /// taken, or it has used no such rule for most of an hour.
    pub fn shards_without_share(&self) -> u64 {
        u64::try_from(self.holder.shards_without_slot()).unwrap_or(u64::MAX)
    }

    /// Statistics since startup.
    pub fn counts(&self) -> Counts {
        let (totals, keys) = self.holder.totals();
        self.meters.read(totals, keys)
    }

    /// A key's cell, if the key is held.
    pub(crate) fn cell(&self, key: Key) -> Option<CellHandle> {
        self.holder.cell(key)
    }

    /// Spends from a cell that was looked up before.
    #[inline]
    pub(crate) fn spend(&self, key: Key, limit: &Limit, cell: KeyCell<'_>, cost: u64) -> LocalDecision {
        let now = self.holder.now();
        let spent = Spent::from(cell, cost, now);
        let decision = match spent {
            Spent::Taken { left, .. } => LocalDecision::Allowed { left },
            // A cost above the capacity has no retry time.
            Spent::Denied(denial) if cost <= limit.cap() && is_retry_time_known(limit, cost) => {
                LocalDecision::Denied { retry_after: retry_time(limit, cost, denial) }
            }
            Spent::Denied(_) | Spent::Miss => return LocalDecision::Unknown,
        };
        self.record_spend(key, &spent, now);
        decision
    }

    /// Counts a cell's decision, and notifies the wallet if the cell is running low.
    #[inline]
    fn record_spend(&self, key: Key, spent: &Spent, now: BootTime) {
        match spent {
            Spent::Taken { is_running_low, .. } => {
                self.meters.decided(Source::Lease);
                if *is_running_low {
                    self.holder.report_low_water(key, now);
                }
            }
            Spent::Denied(_) => self.meters.decided(Source::DenyCache),
            Spent::Miss => {}
        }
    }

    /// The proposal's acquire, if a lease may pay any of its demands.
    fn leasable<'a>(&self, Proposal { batch, terms }: &'a Proposal) -> Option<&'a Acquire> {
        let acquire = acquire_of(batch)?;
        // The lease path may submit a check twice, which would record unconditional usage twice.
        let is_exact =
            acquire.id.is_some() || batch.limits.iter().any(|spec| spec.limit.operation().is_unconditional());
        let is_leasable = |demand| self.spendable_limit(demand, &batch.limits, terms).is_some();
        (!is_exact && acquire.demands.iter().any(is_leasable)).then_some(acquire)
    }

    async fn decide(&self, proposal: Proposal, deadline: Instant) -> Result<ProposalReply, ProposeError> {
        let _outdates_limits = self.outdate_limits_if_rules_change(&proposal);
        // The `Count` demands of envoyproxy/ratelimit files are decided independently of each other.
        match self.independent_counts(&proposal) {
            Some(counts) => box_in_place(|| self.decide_counts(counts, deadline)).await,
            None => self.decide_together(proposal, deadline).await,
        }
    }

    /// Decides a command whose demands are all charged, or none.
    async fn decide_together(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let Some(acquire) = self.leasable(&proposal) else {
            return self.forward_to_owners(proposal, deadline).await;
        };
        match self.queues_for_lease(acquire, &proposal, deadline) {
            // Boxed, so that the future of a quiet key's request does not carry its size.
            Some((demand, policy)) => {
                box_in_place(|| self.await_lease(proposal, demand, policy, deadline)).await
            }
            None => self.check(&proposal, deadline).await,
        }
    }

    /// Forwards a command to its owners.
    async fn forward_to_owners(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> Result<ProposalReply, ProposeError> {
        let demands = demands_of(&proposal.batch).len();
        let reset_or_refunded_keys = reset_or_refunded_keys(&proposal);
        if self.upstream().away().is_some() {
            if let Some(usage) = usage_to_keep(proposal) {
                // It waits for the next connection, but its caller does not.
                let _ = self.upstream().propose(usage, Instant::now()).await;
            }
            self.meters.undecided(demands);
            return Err(ProposeError::Unreachable);
        }
        self.meters.sent_to_owner();
        self.ensure_fallback_slots(&proposal);
        let reply = self.upstream().propose(proposal, deadline).await;
        // Drop their cached denials now: the owner's notice may arrive after this caller's next check.
        for key in reset_or_refunded_keys.into_iter().filter(|_| reply.is_ok()) {
            self.holder.notify(Notice::Credit { key_high: key.high });
        }
        match &reply {
            Ok(Reply::Acquired(_)) => (0..demands).for_each(|_| self.meters.decided(Source::Owner)),
            Ok(_) | Err(ProposeError::Overloaded(_)) => {}
            Err(ProposeError::Unreachable) => self.meters.undecided(demands),
        }
        reply.map(ProposalReply::by_owner)
    }

    /// Requests fallback slots for forwarded checks, so that they too have a reserve during an outage.
    fn ensure_fallback_slots(&self, Proposal { batch, terms }: &Proposal) {
        if !terms.iter().any(LeaseSettings::has_reserve_or_overshoot) {
            return;
        }
        for demand in demands_of(batch) {
            if let Some((spec, terms)) = limit_of(demand, &batch.limits, terms)
                && terms.has_reserve_or_overshoot()
            {
                self.holder.ensure_fallback_slot(
                    demand.key,
                    &LeasePolicy { spec: Arc::new(spec.clone()), terms: *terms },
                );
            }
        }
    }

    fn reserve_demand<'a>(
        &self,
        demand: &Demand,
        spec: &'a LimitSpec,
        terms: LeaseSettings,
    ) -> ReserveDemand<'a> {
        ReserveDemand {
            shard: self.upstream().shard(demand.key),
            key: demand.key,
            limit: &spec.limit,
            reserve_version: spec.version,
            terms,
            cost: demand.ask.max,
            shadow: demand.shadow,
        }
    }

    /// Empty if a demand has no limit.
    fn reserve_demands<'a>(
        &self,
        acquire: &Acquire,
        limits: &'a [LimitSpec],
        terms: &'a [LeaseSettings],
    ) -> Vec<ReserveDemand<'a>> {
        let on_reserve = |demand| {
            limit_of(demand, limits, terms).map(|(spec, terms)| self.reserve_demand(demand, spec, *terms))
        };
        acquire.demands.iter().map(on_reserve).collect::<Option<_>>().unwrap_or_default()
    }

    fn deadline_or_default(&self, deadline: Option<Instant>) -> Instant {
        deadline.unwrap_or_else(|| Instant::now() + self.timeout)
    }
}

impl<U: Upstream> Authority for LeaseAuthority<U> {
    fn patience(&self) -> Option<Duration> {
        Some(self.timeout)
    }

    fn try_local(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Option<LocalReply> {
        // A traced request is proposed, which gives it a span.
        if leasehold_observe::trace::is_traced() {
            return None;
        }
        self.decide_at_once(demands, limits, terms)
    }

    async fn propose(
        &self,
        proposal: Proposal,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        let span = leasehold_observe::child!("wallet", leasehold.source = tracing::field::Empty);
        let deadline = self.deadline_or_default(deadline);
        // Pinned first, because `instrument` would copy the future.
        let proposed = pin!(self.decide(proposal, deadline)).instrument(span.clone()).await;
        if !span.is_none() {
            span.record("leasehold.source", source_name(&proposed));
        }
        proposed
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        self.dry_run(limits, terms, acquire, self.deadline_or_default(deadline)).await
    }

    fn shard(&self, key: Key) -> ShardId {
        self.upstream().shard(key)
    }

    fn accepts_parts(&self) -> bool {
        self.upstream().accepts_parts()
    }

    fn decides_locally(&self, demand: &Demand, limits: &[LimitSpec], terms: &[LeaseSettings]) -> bool {
        let decides = self.peek(demand, limits, terms).is_some();
        self.meters.undecided(usize::from(!decides));
        decides
    }

    fn is_leased(&self, demand: &Demand, limits: &[LimitSpec], terms: &[LeaseSettings]) -> bool {
        self.peek(demand, limits, terms).is_some_and(|(decision, _)| decision.allowed)
    }

    /// Decides from the fallback reserves.
    fn stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        let decisions =
            self.holder.reserves().fallback(&self.reserve_demands(acquire, limits, terms), self.holder.now());
        decisions.iter().flatten().for_each(|_| self.meters.decided(Source::Fallback));
        decisions
    }

    fn preview_stand_in(
        &self,
        acquire: &Acquire,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Vec<Option<Decision>> {
        self.holder.reserves().preview(&self.reserve_demands(acquire, limits, terms), self.holder.now())
    }

    fn is_disconnected(&self) -> bool {
        self.upstream().away().is_some()
    }

    /// Always healthy: without its owners, a holder still answers by each rule's failure mode.
    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

/// The one command of a proposal's batch, if it is an acquire.
fn acquire_of(batch: &Batch) -> Option<&Acquire> {
    if let Some(Command::Acquire(acquire)) = batch.commands.first() { Some(acquire) } else { None }
}

fn demands_of(batch: &Batch) -> &[Demand] {
    acquire_of(batch).map_or(&[], |acquire| &acquire.demands)
}

/// A demand's limit and lease settings. A proposal has both for each; a broken one is refused by its owner.
fn limit_of<'a>(
    demand: &Demand,
    limits: &'a [LimitSpec],
    terms: &'a [LeaseSettings],
) -> Option<(&'a LimitSpec, &'a LeaseSettings)> {
    let index = usize::try_from(demand.limit).ok()?;
    limits.get(index).zip(terms.get(index))
}

/// The reports and refunds of a proposal that cannot be sent now, without the checks beside them.
fn usage_to_keep(mut proposal: Proposal) -> Option<Proposal> {
    let Batch { limits, commands, .. } = &mut proposal.batch;
    let Some(Command::Acquire(Acquire { id, demands, .. })) = commands.first_mut() else { return None };
    let all = demands.len();
    demands.retain(|demand| demand.operation(limits).is_report_or_refund());
    let is_kept = !demands.is_empty()
        && demands.iter().all(|demand| demand.spec(limits).is_some_and(outlasts_deadline));
    // Under an id, a part would make the caller's retry count as another request.
    (is_kept && (id.is_none() || demands.len() == all)).then_some(proposal)
}

fn reset_or_refunded_keys(Proposal { batch, .. }: &Proposal) -> Vec<Key> {
    match batch.commands.first() {
        Some(Command::Reset(reset)) => reset.keys.clone(),
        Some(Command::Refund(refund)) => refund.items.iter().map(|item| item.key).collect(),
        Some(Command::Acquire(acquire)) => {
            let is_refund = |demand: &&Demand| {
                matches!(demand.operation(&batch.limits), Operation::Refund | Operation::Settle { .. })
            };
            acquire.demands.iter().filter(is_refund).map(|demand| demand.key).collect()
        }
        Some(Command::Lease(_)) | None => Vec::new(),
    }
}

/// The decision's source, as a span attribute.
fn source_name(proposed: &Result<ProposalReply, ProposeError>) -> &'static str {
    match proposed {
        Ok(ProposalReply { sources, .. }) => match sources[..] {
            [] => "owner",
            [source] => source.name(),
            [..] => "several",
        },
        Err(ProposeError::Unreachable) => "nobody",
        Err(ProposeError::Overloaded(_)) => "overloaded",
    }
}

/// The timestamp of local decisions. The shard's clock is not available here, and no refund depends on it.
const NO_TIMESTAMP: Stamp = Stamp::ZERO;
