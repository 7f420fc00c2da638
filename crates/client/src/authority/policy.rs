//! Which counters are leased, and which checks wait for a lease.
//!
//! A lease costs commits and can waste tokens, so it has to save more than the owner's answers from memory would cost.
//!
//! A *slow* limit refills fewer than 50 tokens a second. An owner *is near* if it is in this region.
//! A key is *hot* if it gets enough requests to be worth a lease, and *quiet* otherwise. A near owner decides quiet keys.

use std::sync::Arc;

use leasehold_decide::{LeaseSettings, Proposal};
use leasehold_lease::CounterEstimate;
use leasehold_lease::recall::RefillSpeed;
use leasehold_limit::late::{self, WhenLate};
use leasehold_limit::rules::Lease;
use leasehold_limit::{Decision, Limit};
use leasehold_model::{Key, Nanos};
use leasehold_shard::{Acquire, Demand, LimitSpec};
use tokio::time::Instant;

use super::decision::admission;
use super::{LeaseAuthority, limit_of};
use crate::Upstream;
use crate::holder::{LeasePolicy, Spent};

/// A large cost, or a slow limit that is long, small or checked beside others, is leased only with room for this many requests.
/// A smaller lease saves little, and a request that waits for its recall is late and holds the other limits' tokens.
const LEASED_REQUESTS_MIN: u64 = 64;
/// A cost is *large* if its limit takes longer than this to refill it. The limit is then slow in requests, if not in tokens.
const LARGE_COST_REFILL: Nanos = Nanos::from_millis(20);
/// A counter that has the tokens of this period is not overloaded, however large its limit is.
const AMPLE_SUPPLY: Nanos = Nanos::from_secs(5);

impl<U: Upstream> LeaseAuthority<U> {
    pub(crate) fn is_leasable(&self, key: Key, limit: &Limit, terms: &LeaseSettings) -> bool {
        let owner_is_this_process = || self.upstream().is_here(key);
        // A leader's lease from itself would waste tokens in a crash, so limits that commit first
        // do not take one.
        let may_lease_own = || limit.fits_allowance(1) && self.upstream().is_near(key);
        terms.lease == Lease::Auto && limit.is_leasable() && (may_lease_own() || !owner_is_this_process())
    }

    /// Whether the owner decides all of a demand's admissions, and only denials are cached. No request waits for the
    /// recall of a shadow rule's tokens, so leases would make a quota count refusals early.
    fn is_shadow_quota(&self, demand: &Demand, limit: &Limit) -> bool {
        demand.shadow && RefillSpeed::of(limit) == RefillSpeed::Slow && self.upstream().is_near(demand.key)
    }

    /// The demand's limit and lease settings, if a lease may decide it: its cost must be a fixed number of tokens, not a range.
    pub(super) fn leasable_limit<'a>(
        &self,
        demand: &Demand,
        limits: &'a [LimitSpec],
        terms: &'a [LeaseSettings],
    ) -> Option<(&'a LimitSpec, &'a LeaseSettings)> {
        let (spec, terms) = limit_of(demand, limits, terms)?;
        let cost = demand.ask.max;
        // A cost above the capacity goes to the owner, which answers that it can never succeed.
        let fits = demand.ask.min == cost && cost <= spec.limit.cap();
        (fits && self.is_leasable(demand.key, &spec.limit, terms)).then_some((spec, terms))
    }

    /// As [`Self::leasable_limit`], but `None` for a cost of 0, which spends nothing.
    pub(super) fn spendable_limit<'a>(
        &self,
        demand: &Demand,
        limits: &'a [LimitSpec],
        terms: &'a [LeaseSettings],
    ) -> Option<(&'a LimitSpec, &'a LeaseSettings)> {
        self.leasable_limit(demand, limits, terms).filter(|_| demand.ask.max > 0)
    }

    /// The only demand of a leasable acquire, if it is to wait for a lease rather than go to its owner.
    pub(super) fn queues_for_lease(
        &self,
        acquire: &Acquire,
        proposal: &Proposal,
        deadline: Instant,
    ) -> Option<(Demand, LeasePolicy)> {
        let [demand] = acquire.demands[..] else { return None };
        let (spec, terms) = limit_of(&demand, &proposal.batch.limits, &proposal.terms)?;
        let is_slow = RefillSpeed::of(&spec.limit) == RefillSpeed::Slow;
        // A check that times out in the wallet's queue is not charged, and would fail open even if its limit is used up.
        let may_be_late = || {
            (is_slow || spec.limit.when_late() == WhenLate::Charge)
                && late::is_short(deadline.saturating_duration_since(Instant::now()))
        };
        let is_quiet = (!self.holder.has_cell(demand.key)
            || may_be_late()
            || self.is_cheaper_at_owner(demand.key, &spec.limit))
            && self.upstream().is_near(demand.key);
        // A lease request may be granted in part, so a larger cost can take two round trips. Its retry time is for one token.
        let is_large = demand.ask.max > 1 && (is_slow || self.upstream().is_near(demand.key));
        (!is_quiet && !is_large && !self.is_shadow_quota(&demand, &spec.limit))
            .then(|| (demand, LeasePolicy { spec: Arc::new(spec.clone()), terms: *terms }))
    }

    /// Whether a check that its cell cannot serve should go to the owner, which answers from memory or after one commit,
    /// while a lease can take several. It should while such checks are rare. Once the counter is nearly empty, it always should
    /// under a slow limit, and never under others, whose lease requests bring fair shares.
    fn is_cheaper_at_owner(&self, key: Key, limit: &Limit) -> bool {
        let now = self.holder.now();
        let CounterEstimate { beside: remaining, .. } = self.holder.estimate(key, now);
        let is_rare = limit.fits_allowance(1) && !self.hot_keys.is_very_hot(key, now);
        match (RefillSpeed::of(limit) == RefillSpeed::Slow, limit.writes_behind(1)) {
            (true, true) => is_rare || remaining <= limit.allowance(),
            (true, false) => is_rare || remaining < LEASED_REQUESTS_MIN,
            (false, _) => is_rare && remaining > limit.allowance(),
        }
    }

    /// Counts a check that timed out as demand for a lease. The checks of a busy counter wait for each other's commits, so on
    /// a slow disk none may be answered until it is leased.
    pub(super) fn count_timed_out(
        &self,
        demand: &Demand,
        Proposal { batch, terms }: &Proposal,
        demands_in_request: usize,
    ) {
        if let Some((spec, terms)) = self.spendable_limit(demand, &batch.limits, terms)
            && self.upstream().is_near(demand.key)
        {
            // The lease's reply corrects the guess that an unknown counter is full.
            let CounterEstimate { beside, reset_after } = self.holder.estimate(demand.key, self.holder.now());
            let remaining = if self.holder.has_cell(demand.key) { beside } else { spec.limit.cap() };
            let decision = admission(&spec.limit, demand.ask.max, remaining, reset_after);
            self.record_demand(demand, (spec, terms), &decision, demands_in_request);
        }
    }

    /// Whether a near owner has too little left for a lease to save much. The demand's cost must not be 0.
    pub(super) fn has_few_requests_left(&self, demand: &Demand, decision: &Decision) -> bool {
        decision.remaining / demand.ask.max < LEASED_REQUESTS_MIN && self.upstream().is_near(demand.key)
    }

    /// Tells the wallet of a leasable counter that its owner has denied, or that is worth a lease. A quiet key costs no memory.
    pub(super) fn inform_wallet(
        &self,
        demand: &Demand,
        (spec, terms): (&LimitSpec, &LeaseSettings),
        decision: &Decision,
        demands_in_request: usize,
    ) {
        let is_left_to_owner = decision.allowed
            && is_large_cost(&spec.limit, demand.ask.max)
            && self.has_few_requests_left(demand, decision);
        if !is_left_to_owner {
            self.record_demand(demand, (spec, terms), decision, demands_in_request);
        } else if self.holder.has_cell(demand.key) {
            // A wallet that saw only the refusals would ask for a fair share.
            self.holder.pause_leasing(demand.key);
            self.record_demand(demand, (spec, terms), decision, demands_in_request);
        }
    }

    /// As [`Self::inform_wallet`], whatever the cost is.
    fn record_demand(
        &self,
        demand: &Demand,
        (spec, terms): (&LimitSpec, &LeaseSettings),
        decision: &Decision,
        demands_in_request: usize,
    ) {
        let (key, limit, cost) = (demand.key, &spec.limit, demand.ask.max);
        let is_nearly_empty = || {
            (demands_in_request > 1 || limit.uncommitted_max() == 0)
                && RefillSpeed::of(limit) == RefillSpeed::Slow
                && self.has_few_requests_left(demand, decision)
        };
        // Without a lease, a quiet holder that was refused would go on competing with a flood for each token.
        let needs_share = || {
            RefillSpeed::of(limit) != RefillSpeed::Slow
                && decision.remaining <= limit.cap() / 2
                && limit.refill_time(decision.remaining) < AMPLE_SUPPLY
                && self.holder.has_cell(key)
        };
        // Only misses are counted, and a larger cost misses at the end of a lease without queueing for the next. Once the lease is
        // gone, a cost within the allowance has to become hot again.
        let has_missed_lease = || {
            cost > 1
                && self.holder.spend(key, 0, self.holder.now()).is_some_and(|spent| {
                    matches!(spent, Spent::Taken { left: 1.., .. }) || !limit.fits_allowance(cost)
                })
        };
        let is_quiet = || {
            self.upstream().is_near(key)
                && !self.hot_keys.count_and_is_hot(key, limit, cost, self.holder.now())
                && !needs_share()
                && !has_missed_lease()
        };
        if decision.allowed && is_nearly_empty() {
            // On a slow disk, a check that fails closed can pass only by a lease.
            if limit.when_late() == WhenLate::Charge
                && decision.remaining < LEASED_REQUESTS_MIN
                && self.holder.has_cell(key)
            {
                self.holder.pause_leasing(key);
            }
            return;
        }
        if decision.allowed && (self.is_shadow_quota(demand, limit) || is_quiet()) {
            return;
        }
        let policy = LeasePolicy { spec: Arc::new(spec.clone()), terms: *terms };
        self.holder.record_owner_decision(key, &policy, cost, decision);
    }
}

fn is_large_cost(limit: &Limit, cost: u64) -> bool {
    cost > 1 && RefillSpeed::of(limit) != RefillSpeed::Slow && limit.refill_time(cost) > LARGE_COST_REFILL
}
