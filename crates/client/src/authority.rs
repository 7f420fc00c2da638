//! Decides checks from local leases, and forwards the rest to the counters' owners.
//!
//! Invariant: tokens taken from a lease are put back unless the request is admitted. Checks with a request id, shapers
//! and limits that never lease are always decided by the owner.

mod cold;
mod decision;
mod heat;
mod local;
mod several;

use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{Authority, LocalReply, Proposal, ProposeError, Proposed, Terms};
use leasehold_lease::recall::{Notice, Pace};
use leasehold_lease::{
    Answer, CellHandle, CounterEstimate, KeyCell, Leased, Paid, Settings as WalletSettings,
};
use leasehold_limit::check::Source;
use leasehold_limit::rules::Lease;
use leasehold_limit::{Decision, Limit, Operation};
use leasehold_model::{BootTime, Key, ShardId, Stamp};
use leasehold_shard::{Acquire, Acquired, Command, Demand, LimitSpec, Reply, Settled};
use tokio::time::Instant;
use tracing::Instrument as _;

use crate::counts::Meters;
use crate::holder::{CheckState, Holder, LeasePolicy, Spent, SubLeaseState, WaitLimit, WaitResult};
use crate::reserves::ReserveDemand;
use crate::{Clock, Counts, NoGrant, Upstream, UpstreamAsk};
use decision::{denied, denied_by, taken};
use heat::Heat;

/// How a [`LeaseAuthority`] behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AuthoritySettings {
    /// The timeout for requests without a deadline.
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
    holder: Holder<U>,
    heat: Heat,
    meters: Meters,
    timeout: Duration,
}

/// How a proposal is decided.
#[derive(Clone, Copy, Debug)]
enum Path {
    /// By its owners alone.
    Exact,
    /// From local leases, and by one request to the owners for the rest.
    Several,
    /// By its owner, because the key is not hot enough for a lease.
    Cold { demand: Demand },
    /// From a lease, which is requested if need be.
    Single { demand: Demand, cost: u64 },
}

impl<U: Upstream> LeaseAuthority<U> {
    /// Starts without leases. A process must use a single `clock`.
    ///
    /// # Panics
    /// Outside a tokio runtime, because it spawns a background task.
    #[must_use]
    pub fn start(upstream: Arc<U>, clock: Arc<dyn Clock>, settings: AuthoritySettings) -> Self {
        let AuthoritySettings { patience, wallet } = settings;
        Self {
            holder: Holder::start(upstream, clock, wallet),
            heat: Heat::default(),
            meters: Meters::default(),
            timeout: patience,
        }
    }

    /// The connection to the owners.
    pub fn upstream(&self) -> &U {
        self.holder.upstream()
    }

    /// Clears cached denials and returns leases after a rule change.
    pub fn rules_changed(&self) {
        self.holder.rules_changed();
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

    /// As a broker, answers the lease request of another holder (a child) from local leases, waiting until `deadline`
    /// at most. A retry gets the same response until [`Self::child_settled`] covers it.
    ///
    /// # Errors
    /// The owner is unreachable, or this holder is full or draining.
    pub async fn lend(&self, ask: UpstreamAsk, deadline: Instant) -> Result<Leased, NoGrant> {
        let UpstreamAsk { id, spec, terms, ask } = ask;
        match self.holder.lend(id, &ask, &LeasePolicy { spec, terms }, deadline) {
            SubLeaseState::Answered(leased) => Ok(leased),
            SubLeaseState::Waiting(answer) => answer.await.ok().flatten().ok_or(NoGrant::Unreachable),
            SubLeaseState::NoRoom => Err(NoGrant::Overloaded),
        }
    }

    /// Drops cached responses to requests that a child will not retry.
    pub fn child_settled(&self, settled: Settled) {
        self.holder.child_settled(settled);
    }

    /// Counts live sub-leases, and the children that hold them. Scans every key, so use it only for metrics.
    pub fn sub_leases(&self) -> (usize, usize) {
        self.holder.sub_leases()
    }

    /// Counts shards on which this holder requested a fallback slot and has none: all of a rule's `edges` slots are
    /// taken, or it has sent that shard no request for most of an hour.
    pub fn shards_without_share(&self) -> u64 {
        u64::try_from(self.holder.shards_without_share()).unwrap_or(u64::MAX)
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
    pub(crate) fn spend(&self, key: Key, cell: KeyCell<'_>, cost: u64) -> Spent {
        let now = self.holder.now();
        let spent = Spent::from(cell, cost, now);
        self.note(key, &spent, now);
        spent
    }

    pub(crate) fn is_leasable(&self, key: Key, limit: &Limit, terms: &Terms) -> bool {
        // A leader's lease from itself would waste tokens in a crash, so limits that commit first
        // do not take one.
        let may_lease_own = || limit.writes_behind(1) && self.is_leased_only_when_hot(key, terms);
        terms.lease == Lease::Auto && limit.lends() && (may_lease_own() || !self.upstream().is_here(key))
    }

    /// Whether the owner is so near that a key with few requests is better served without the wallet.
    fn is_leased_only_when_hot(&self, key: Key, terms: &Terms) -> bool {
        !terms.sets_aside() && self.upstream().is_near(key)
    }

    /// The demand's cost, if a lease may pay it.
    fn leased_cost(&self, demand: &Demand, limits: &[LimitSpec], terms: &[Terms]) -> Option<u64> {
        let (spec, terms) = limit_of(demand, limits, terms)?;
        let cost = demand.ask.max;
        // A cost above the capacity goes to the owner, which answers that it can never succeed.
        let fits = demand.ask.min == cost && cost <= spec.limit.cap();
        (fits && self.is_leasable(demand.key, &spec.limit, terms)).then_some(cost)
    }

    /// Counts a cell's decision, and notifies the wallet if the cell is running low.
    #[inline]
    fn note(&self, key: Key, spent: &Spent, now: BootTime) {
        match spent {
            Spent::Taken { low, .. } => {
                self.meters.decided(Source::Lease);
                if *low {
                    self.holder.low(key, now);
                }
            }
            Spent::Denied(_) => self.meters.decided(Source::DenyCache),
            Spent::Miss => {}
        }
    }

    fn path(&self, Proposal { batch, terms }: &Proposal) -> Path {
        let Some(Command::Acquire(acquire)) = batch.commands.first() else { return Path::Exact };
        let limits = &batch.limits;
        // `several` may submit a request twice, which would record its usage twice.
        if acquire.id.is_some() || limits.iter().any(|spec| spec.limit.operation().is_unconditional()) {
            return Path::Exact;
        }
        let leased = |demand: &Demand| self.leased_cost(demand, limits, terms).filter(|&cost| cost > 0);
        let [demand] = acquire.demands[..] else {
            let is_leased = acquire.demands.iter().any(|demand| leased(demand).is_some());
            return if is_leased { Path::Several } else { Path::Exact };
        };
        let Some((cost, (spec, terms))) = leased(&demand).zip(limit_of(&demand, limits, terms)) else {
            return Path::Exact;
        };
        // A lease request may be granted in part, which wastes those tokens. Its retry time is also
        // for one token, not for `cost`.
        let is_large = cost > 1 && Pace::of(&spec.limit) == Pace::Slow;
        if self.holder.cell(demand.key).is_none() && self.is_leased_only_when_hot(demand.key, terms) {
            Path::Cold { demand }
        } else if is_large {
            Path::Several
        } else {
            Path::Single { demand, cost }
        }
    }

    /// One demand: from the cell, or by waiting for the wallet.
    async fn single(
        &self,
        proposal: Proposal,
        demand: Demand,
        cost: u64,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let now = self.holder.now();
        let (spec, terms) =
            limit_of(&demand, &proposal.batch.limits, &proposal.terms).expect("a leased demand has a limit");
        let limit = &spec.limit;
        if let Some(spent) = self.holder.spend(demand.key, cost, now) {
            self.note(demand.key, &spent, now);
            match spent {
                Spent::Taken { left, known: CounterEstimate { beside, reset_after }, .. } => {
                    let decision = taken(limit, cost, left.saturating_add(beside), reset_after);
                    return Ok(proposed(&demand, decision, Source::Lease));
                }
                Spent::Denied(denial) => {
                    return Ok(proposed(&demand, denied(limit, cost, denial), Source::DenyCache));
                }
                Spent::Miss => {}
            }
        }
        let policy = LeasePolicy { spec: Arc::new(spec.clone()), terms: *terms };
        self.wait(proposal, demand, policy, cost, deadline).await
    }

    async fn wait(
        &self,
        proposal: Proposal,
        demand: Demand,
        policy: LeasePolicy,
        cost: u64,
        deadline: Instant,
    ) -> Result<Proposed, ProposeError> {
        let wait_limit =
            if self.upstream().away().is_some() { WaitLimit::None } else { WaitLimit::Until(deadline) };
        let started = self.holder.now();
        let result = match self.holder.check(demand.key, &policy, cost, wait_limit) {
            CheckState::NoRoom => return self.exact(proposal, deadline).await,
            CheckState::Answered(answer) => Some(WaitResult::Answer(answer)),
            CheckState::Waiting(wait) => {
                let wanted = self.reserve_demand(&demand, &policy.spec, policy.terms);
                // An owner in this region answers in time, and knows what remains.
                if !self.upstream().is_near(demand.key)
                    && let Some(decision) = self.holder.reserves().try_overshoot(wanted, started)
                {
                    wait.detach();
                    self.meters.decided(Source::Fallback);
                    return Ok(proposed(&demand, decision, Source::Fallback));
                }
                let result = wait.until(deadline).await;
                self.meters.waited(self.holder.now().since(started));
                if policy.terms.sets_aside() {
                    // A broker's responses carry no fallback slot.
                    self.holder.ensure_fallback_slot(demand.key, &policy);
                }
                result
            }
        };
        // The owner has not seen this cost, so it has recalled nothing for it. A cached denial shows that it would not.
        if cost > 1
            && matches!(result, Some(WaitResult::Answer(Answer::Denied { asked: true, .. })))
            && !matches!(self.holder.spend(demand.key, 0, self.holder.now()), Some(Spent::Denied(_)))
            && let Ok(proposed) = self.several(&proposal, deadline).await
        {
            return Ok(proposed);
        }
        self.reply_from(&demand, &policy.spec.limit, cost, result)
    }

    /// Converts the wallet's result, or `None` for a timeout, to a reply.
    fn reply_from(
        &self,
        demand: &Demand,
        limit: &Limit,
        cost: u64,
        result: Option<WaitResult>,
    ) -> Result<Proposed, ProposeError> {
        let (decision, source) = match result {
            Some(WaitResult::Answer(Answer::Taken { paid, remaining, reset_after })) => {
                let source = match paid {
                    Paid::Owner => Source::Owner,
                    Paid::Lease => Source::Lease,
                };
                (taken(limit, cost, remaining, reset_after), source)
            }
            Some(WaitResult::Answer(Answer::Denied { retry_after, reset_after, asked })) => {
                let CounterEstimate { beside, .. } = self.holder.known(demand.key, self.holder.now());
                let source = if asked { Source::Owner } else { Source::DenyCache };
                (denied_by(limit, cost, beside, retry_after, reset_after), source)
            }
            Some(WaitResult::Refused(refusal)) => return Ok(Proposed::by_owner(Reply::Refused(refusal))),
            Some(WaitResult::Overloaded) => {
                return Err(ProposeError::Overloaded("the counter's owner is overloaded"));
            }
            Some(WaitResult::Answer(Answer::Undecided)) | None => {
                self.meters.undecided(1);
                return Err(ProposeError::Unreachable);
            }
        };
        self.meters.decided(source);
        Ok(proposed(demand, decision, source))
    }

    /// Forwards a command to its owners.
    async fn exact(&self, proposal: Proposal, deadline: Instant) -> Result<Proposed, ProposeError> {
        let demands = match proposal.batch.commands.first() {
            Some(Command::Acquire(acquire)) => acquire.demands.len(),
            Some(Command::Lease(_) | Command::Refund(_) | Command::Reset(_)) | None => 0,
        };
        let credited = credited(&proposal);
        if self.upstream().away().is_some() {
            self.meters.undecided(demands);
            return Err(ProposeError::Unreachable);
        }
        self.meters.exact();
        self.ensure_fallback_slots(&proposal);
        let reply = self.upstream().propose(proposal, deadline).await;
        // The owner's notice may arrive after this caller's next check.
        for key in credited.into_iter().filter(|_| reply.is_ok()) {
            self.holder.notify(Notice::Credit { key_high: key.high });
        }
        match &reply {
            Ok(Reply::Acquired(_)) => (0..demands).for_each(|_| self.meters.decided(Source::Owner)),
            Ok(_) | Err(ProposeError::Overloaded(_)) => {}
            Err(ProposeError::Unreachable) => self.meters.undecided(demands),
        }
        reply.map(Proposed::by_owner)
    }

    /// Requests fallback slots for forwarded checks, so that they too have a reserve during an outage.
    fn ensure_fallback_slots(&self, proposal: &Proposal) {
        let Proposal { batch, terms } = proposal;
        if !terms.iter().any(Terms::sets_aside) {
            return;
        }
        let Some(Command::Acquire(acquire)) = batch.commands.first() else { return };
        for demand in &acquire.demands {
            if let Some((spec, terms)) = limit_of(demand, &batch.limits, terms)
                && terms.sets_aside()
            {
                self.holder.ensure_fallback_slot(
                    demand.key,
                    &LeasePolicy { spec: Arc::new(spec.clone()), terms: *terms },
                );
            }
        }
    }

    fn reserve_demand<'a>(&self, demand: &Demand, spec: &'a LimitSpec, terms: Terms) -> ReserveDemand<'a> {
        ReserveDemand {
            shard: self.upstream().shard(demand.key),
            key: demand.key,
            limit: &spec.limit,
            terms,
            cost: demand.ask.max,
            shadow: demand.shadow,
        }
    }

    fn until(&self, deadline: Option<Instant>) -> Instant {
        deadline.unwrap_or_else(|| Instant::now() + self.timeout)
    }
}

impl<U: Upstream> Authority for LeaseAuthority<U> {
    fn patience(&self) -> Option<Duration> {
        Some(self.timeout)
    }

    fn try_local(&self, demands: &[Demand], limits: &[LimitSpec], terms: &[Terms]) -> Option<LocalReply> {
        // A traced request is proposed, which gives it a span.
        if leasehold_observe::trace::is_traced() {
            return None;
        }
        self.spend_held(demands, limits, terms).or_else(|| self.cold_locally(demands, limits, terms))
    }

    async fn propose(&self, proposal: Proposal, deadline: Option<Instant>) -> Result<Proposed, ProposeError> {
        let span = leasehold_observe::child!("wallet", leasehold.source = tracing::field::Empty);
        let deadline = self.until(deadline);
        // The paths of leased keys are boxed, so that the future of a cold key's request does not carry their size.
        let proposed = match self.path(&proposal) {
            Path::Exact => self.exact(proposal, deadline).instrument(span.clone()).await,
            Path::Cold { demand } => self.cold(proposal, demand, deadline).instrument(span.clone()).await,
            Path::Several => Box::pin(self.several(&proposal, deadline)).instrument(span.clone()).await,
            Path::Single { demand, cost } => {
                Box::pin(self.single(proposal, demand, cost, deadline)).instrument(span.clone()).await
            }
        };
        if !span.is_none() {
            span.record("leasehold.source", source_name(&proposed));
        }
        proposed
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[Terms],
        acquire: &Acquire,
        deadline: Option<Instant>,
    ) -> Result<Proposed, ProposeError> {
        self.dry_run(limits, terms, acquire, self.until(deadline)).await
    }

    fn shard(&self, key: Key) -> ShardId {
        self.upstream().shard(key)
    }

    fn decides_locally(&self, demand: &Demand, limits: &[LimitSpec], terms: &[Terms]) -> bool {
        let decides = self.peek(demand, limits, terms).is_some();
        self.meters.undecided(usize::from(!decides));
        decides
    }

    fn stand_in(&self, acquire: &Acquire, limits: &[LimitSpec], terms: &[Terms]) -> Vec<Option<Decision>> {
        let wanted: Option<Vec<_>> = acquire
            .demands
            .iter()
            .map(|demand| {
                limit_of(demand, limits, terms).map(|(spec, terms)| self.reserve_demand(demand, spec, *terms))
            })
            .collect();
        let Some(wanted) = wanted else { return Vec::new() };
        let decisions = self.holder.reserves().fallback(&wanted, self.holder.now());
        decisions.iter().flatten().for_each(|_| self.meters.decided(Source::Fallback));
        decisions
    }

    /// Always healthy: without its owners, a holder still answers by each rule's failure mode.
    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

/// A demand's limit and terms. A proposal has both for each; a broken one is refused by its owner.
fn limit_of<'a>(
    demand: &Demand,
    limits: &'a [LimitSpec],
    terms: &'a [Terms],
) -> Option<(&'a LimitSpec, &'a Terms)> {
    let index = usize::try_from(demand.limit).ok()?;
    limits.get(index).zip(terms.get(index))
}

/// The counters that a proposal resets or refunds.
fn credited(Proposal { batch, .. }: &Proposal) -> Vec<Key> {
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

/// The answer to a single demand.
fn proposed(demand: &Demand, decision: Decision, source: Source) -> Proposed {
    let acquired =
        Acquired { admitted: decision.allowed || demand.shadow, at: NO_TIMESTAMP, decisions: vec![decision] };
    Proposed { reply: Reply::Acquired(acquired), sources: vec![source] }
}

/// The decision's source, as a span attribute.
fn source_name(proposed: &Result<Proposed, ProposeError>) -> &'static str {
    match proposed {
        Ok(Proposed { sources, .. }) => match sources[..] {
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
