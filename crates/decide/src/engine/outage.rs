//! What the engine does about unreachable owners: skip those known to be down, and decide their limits by fallback.
//!
//! Invariant: a fallback is charged last, and only if every reachable limit has admitted the request.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::Decision;
use leasehold_limit::check::Request;
use leasehold_limit::late::{GRACE, WhenLate, is_sent_overdue};
use leasehold_model::{Key, Nanos, RequestId, Stamp};
use leasehold_shard::Demand;
use tokio::time::{Instant, sleep};

use super::pending_costs::PendingGuard;
use super::{Engine, PlanStatus, salted_by_operation};
use crate::best_effort::BestEffortCounters;
use crate::breaker::Probe;
use crate::deadline::Deadline;
use crate::plan::{Plan, Planner};
use crate::retry_table::RetryTable;
use crate::{Authority, CheckError, Host, Proposal};

/// A failure that took less than this, and less than half its timeout, needs no breaker: the authority already fails fast.
const SLOW_FAILURE: Duration = Duration::from_millis(100);
const PENDING_POLL: Duration = Duration::from_millis(1);
/// Further overdue checks go uncounted, so that large batches cannot fill the owners' queues.
const OVERDUE_CHECKS_MAX: usize = 512;

/// The `best_effort` counters with their clock, which starts at wall time and never steps.
#[derive(Debug)]
pub(super) struct BestEffort {
    pub(super) counters: BestEffortCounters,
    origin: (Instant, Stamp),
    /// What fallback reserves admitted under request ids.
    paid_from_reserves: RetryTable<RetryKey, Vec<Option<Decision>>>,
}

/// A request's id, and its cost on each counter.
type RetryKey = (RequestId, Vec<(Key, u64)>);

impl BestEffort {
    pub(super) fn stamp(&self, at: Instant) -> Stamp {
        self.origin.1.after(Nanos::from(at.saturating_duration_since(self.origin.0)))
    }
}

impl<A: Authority, H: Host> Engine<A, H> {
    pub(super) fn best_effort(&self) -> &BestEffort {
        self.best_effort.get_or_init(|| BestEffort {
            counters: BestEffortCounters::new(self.host.retry_window()),
            origin: (Instant::now(), Stamp(self.host.wall().0)),
            paid_from_reserves: RetryTable::new(self.host.retry_window()),
        })
    }

    /// The counters of the plan that are not worth waiting for.
    pub(super) fn keys_with_owner_down(
        &self,
        planner: &Planner<'_>,
        plan: &Plan,
        deadline: Deadline,
    ) -> Vec<Key> {
        // Rules that were loaded without the cluster's key secret derive other counter keys, so no owner may be asked.
        if self.host.is_offline(planner.book) {
            return plan.demands().iter().map(|demand| demand.key).collect();
        }
        let records_usage = plan.records_usage();
        // Reports and refunds go on past their deadline, so they survive a short outage.
        let outlasts_outage = records_usage
            && (planner.options.report_or_refund.is_some()
                || planner.request.request_id.is_some()
                || plan.usage_to_send_in_outage().next().is_some());
        // A disconnected sidecar fails at once, so no breaker opens. It would keep any refund for its next connection.
        let is_disconnected = records_usage && !outlasts_outage && self.authority.is_disconnected();
        if !self.breaker.is_probing() && !is_disconnected {
            return Vec::new();
        }
        let now = Instant::now();
        let is_open = |demand: &&Demand| is_disconnected || self.is_breaker_open(demand.key, deadline, now);
        // Leases never decide a request with an id.
        let is_down = |demand: &&Demand| {
            planner.request.request_id.is_some()
                || !self.authority.decides_locally(demand, plan.limits(), plan.terms())
        };
        // A check whose owner is up does not wait for that usage.
        let is_reachable_check = |demand: &Demand| {
            !demand.operation(plan.limits()).is_unconditional() && !demand.ask.is_peek() && !is_open(&demand)
        };
        if outlasts_outage && !plan.demands().iter().any(is_reachable_check) {
            return Vec::new();
        }
        plan.demands().iter().filter(is_open).filter(is_down).map(|demand| demand.key).collect()
    }

    /// Sends a plan's reports and refunds without waiting, if a `best_effort` counter stands in for one of their owners. Checks
    /// are then decided at once, and would overlook usage that waits for its timeout. Returns whether it did.
    pub(super) fn record_in_background(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        deadline: Deadline,
    ) -> bool {
        let is_open = |key| self.is_breaker_open(key, deadline, Instant::now());
        if !self.breaker.is_probing() || !plan.keys_with_best_effort_usage().any(is_open) {
            return false;
        }
        plan.reduce_to_unconditional();
        let id = planner.request.request_id.map(|id| salted_by_operation(id, planner));
        self.propose_in_background(plan.take_proposal(id), deadline);
        true
    }

    /// Charges a check in the background if it fails open, and its time has run out in this process. Returns whether it did.
    pub(super) fn charge_if_overdue(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        deadline: Deadline,
    ) -> bool {
        let (now, options) = (Instant::now(), planner.options);
        let has_given_up = options.budget == Some(Duration::ZERO);
        let passes = deadline.left(now).is_zero()
            && !has_given_up
            && options.report_or_refund.is_none()
            && !(plan.only_peeks() || plan.has_holds() || plan.is_refused())
            && is_sent_overdue(plan.limits().iter().map(|spec| &spec.limit), Duration::ZERO)
            && !self.is_refused_by_best_effort(plan);
        if !passes || self.overdue_checks.len() >= OVERDUE_CHECKS_MAX {
            return false;
        }
        let id = planner.request.request_id.map(|id| salted_by_operation(id, planner));
        let (authority, proposal) = (Arc::clone(&self.authority), plan.take_proposal(id));
        self.overdue_checks.spawn(async move { authority.propose(proposal, Some(now + GRACE)).await });
        true
    }

    pub(super) fn is_breaker_open(&self, key: Key, deadline: Deadline, now: Instant) -> bool {
        self.breaker.is_open(self.authority.shard(key), deadline.left(now), now)
    }

    fn propose_in_background(&self, proposal: Proposal, deadline: Deadline) {
        let authority = Arc::clone(&self.authority);
        tokio::spawn(async move { authority.propose(proposal, deadline.0).await });
    }

    /// Decides the `down` counters by fallback and the rest by their owners.
    pub(super) async fn decide_in_partial_outage(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        down: &[Key],
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        let mut fallback = planner.plan()?;
        fallback.retain(|key| down.contains(key));
        let has_id = planner.request.request_id.is_some();
        if !has_id && let Some(reports) = fallback.reports() {
            self.propose_in_background(reports, deadline);
        }
        let _pending = self.await_pending_costs(planner.request, &fallback, deadline).await;
        self.spend_reserve(&mut fallback, planner.request, planner.request.request_id, false);
        let is_refused = self.is_refused_by_best_effort(&fallback);
        let reachable = || {
            let mut plan = planner.plan()?;
            if has_id {
                plan.bind_id();
            }
            plan.retain(|key| !down.contains(key));
            plan.copy_outcomes_from(&fallback);
            if is_refused {
                plan.refuse();
            }
            Ok(plan)
        };
        *plan = reachable()?;
        // A router may divide a cost among shares, which changes the request's digest.
        let has_shares = plan.limits().iter().any(|spec| spec.limit.region_share().is_some());
        if has_id && (has_shares || !self.authority.accepts_parts()) {
            let status = self.decide_without_charging(plan, deadline).await?;
            return Ok(if plan.is_admitted() { PlanStatus::Unreachable } else { status });
        }
        let status = self.decide_within_key_limit(plan, reachable, planner, deadline).await?;
        if status == PlanStatus::Done && plan.is_admitted() {
            self.spend_reserve(&mut fallback, planner.request, planner.request.request_id, true);
            plan.copy_outcomes_from(&fallback);
        }
        Ok(status)
    }

    /// Whether some limits can stay charged while others are late: those that fail closed, or leases under a short timeout.
    pub(super) fn may_be_charged_in_part(&self, plan: &Plan, deadline: Deadline) -> bool {
        let is_leased = |demand| self.authority.is_leased(demand, plan.limits(), plan.terms());
        plan.fails_closed()
            || (plan.demands().len() > 1
                && plan.when_late(deadline.left(Instant::now())) == WhenLate::Charge
                && plan.demands().iter().any(is_leased))
    }

    /// Leases, and limits that fail closed, may be charged without a late `best_effort` limit only if its local counter will have room.
    pub(super) async fn decide_beside_best_effort(
        &self,
        planner: &Planner<'_>,
        plan: &mut Plan,
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        // If all limits fail open, the counters decide at the deadline. A request that they admit then must stay charged.
        let at = deadline.0.filter(|_| !plan.fails_closed()).unwrap_or_else(Instant::now);
        let pending =
            self.pending_costs.try_add(plan.demands(), |costs| self.refusal_beside(plan, costs, at));
        let Err((key, refusal)) = pending else {
            return self.decide_within_key_limit(plan, || planner.plan(), planner, deadline).await;
        };
        let rolling_back = &Planner { fails_closed: true, ..*planner };
        let mut unsent = mem::replace(plan, rolling_back.plan()?);
        let status =
            self.decide_within_key_limit(plan, || rolling_back.plan(), rolling_back, deadline).await?;
        let is_plain_check =
            planner.request.request_id.is_none() && !unsent.records_usage() && !unsent.has_holds();
        // It is rolled back, so it would go uncounted if it passed on tokens that the pending requests have left.
        if status == PlanStatus::Unreachable
            && is_plain_check
            && !unsent.fails_closed()
            && self.refusal_beside(&unsent, &BTreeMap::new(), at.min(Instant::now())).is_none()
        {
            unsent.record_outdated_refusal(key, refusal);
            *plan = unsent;
            return Ok(PlanStatus::Done);
        }
        Ok(status)
    }

    /// Waits, for most of the timeout, while requests in flight may use up the fallback. It would then refuse this request
    /// after the owners have charged it.
    async fn await_pending_costs(
        &self,
        request: &Request<'_>,
        fallback: &Plan,
        deadline: Deadline,
    ) -> Option<PendingGuard<'_>> {
        let fits = |costs: &BTreeMap<Key, u64>| {
            let mut plan = fallback.with_added_costs(costs);
            self.spend_reserve(&mut plan, request, None, false);
            plan.is_admitted() && self.refusal_beside(&plan, costs, Instant::now()).is_none()
        };
        let for_owners = deadline.left(Instant::now()) / 4;
        let can_run_out = (fallback.has_reserve() || fallback.has_best_effort()) && !fallback.only_peeks();
        while can_run_out && deadline.left(Instant::now()) > for_owners && fits(&BTreeMap::new()) {
            if let Ok(added) =
                self.pending_costs.try_add(fallback.demands(), |costs| (!fits(costs)).then_some(()))
            {
                return Some(added);
            }
            sleep(PENDING_POLL).await;
        }
        None
    }

    /// The plan of a request that no owner decides.
    pub(super) fn plan_without_owners(&self, planner: &Planner<'_>) -> Result<Plan, CheckError> {
        let mut plan = planner.plan()?;
        if plan.has_reserve() && (!plan.is_refused() || plan.is_dry_run()) {
            let charge = !plan.is_dry_run() && !self.is_refused_by_best_effort(&plan);
            self.spend_reserve(&mut plan, planner.request, planner.request.request_id, charge);
        }
        Ok(plan)
    }

    /// Starts probing the shards of a request that timed out, on all or some of them.
    pub(super) fn start_probing(&self, plan: &Plan, started: Instant, deadline: Deadline) {
        if started.elapsed() < SLOW_FAILURE.min(deadline.left(started) / 2) {
            return;
        }
        for demand in plan.demands() {
            let index = usize::try_from(demand.limit).expect("it was an index");
            let probe = Probe::new(demand.key, &plan.limits()[index], plan.terms()[index]);
            self.breaker.start_probing(&self.authority, self.authority.shard(demand.key), probe, started);
        }
    }

    /// A retry gets the decisions that admitted its first attempt.
    fn spend_reserve(&self, plan: &mut Plan, request: &Request<'_>, id: Option<RequestId>, charge: bool) {
        let Some(active) = plan.has_reserve().then(|| self.host.active()).flatten() else { return };
        let (mut acquire, limits) = (plan.as_reserve_demands(), plan.reserve_limits(&active.book, request));
        if plan.is_consumption() {
            let peeks = self.authority.preview_stand_in(&acquire, &limits, plan.terms());
            plan.take_what_is_left(&mut acquire, &peeks);
        }
        let decide = if charge { A::stand_in } else { A::preview_stand_in };
        let decide = || decide(&self.authority, &acquire, &limits, plan.terms());
        let decisions = id.map_or_else(decide, |id| {
            let key = (id, acquire.demands.iter().map(|demand| (demand.key, demand.ask.max)).collect());
            let (now, paid) =
                (self.best_effort().stamp(Instant::now()), &self.best_effort().paid_from_reserves);
            if let Some(earlier) = paid.get(&key, now) {
                return earlier;
            }
            let decisions = decide();
            if decisions.iter().flatten().any(|decision| decision.granted > 0) {
                paid.insert(key, decisions.clone(), now);
            }
            decisions
        });
        plan.record_reserve_decisions(&decisions);
    }

    fn is_refused_by_best_effort(&self, plan: &Plan) -> bool {
        // Hits are counted whatever the verdict is, and a used-up quota need not refuse the request.
        plan.has_checks() && self.refusal_beside(plan, &BTreeMap::new(), Instant::now()).is_some()
    }

    /// A `best_effort` counter that would refuse the plan after the `pending` costs of other requests.
    fn refusal_beside(
        &self,
        plan: &Plan,
        pending: &BTreeMap<Key, u64>,
        at: Instant,
    ) -> Option<(Key, Decision)> {
        let best_effort = plan.has_best_effort().then(|| self.best_effort())?;
        plan.best_effort_refusal(&best_effort.counters, pending, best_effort.stamp(at))
    }
}
