//! Claims: tokens of a strict counter that one region asks the others not to spend.
//!
//! A claim charges nothing, and is withdrawn when it is no longer used. With R regions, it serves
//! costs above 1/R of what is left, the last units of a limit, and leases.
//!
//! Invariant: a region spends only the part of its claim that is *stable*: known to be applied in
//! every region. The size of claims decides which region waits, and cannot cause overshoot.
//!
//! A [`Guard`] is a region's record of one strict counter. Its *side* is the regions that it reaches during a
//! partition, and the others are *excluded*.

use leasehold_limit::TokenRequest;
use leasehold_model::{Nanos, Stamp};

use super::codec::codec;
use super::event::Change;
use super::guard::{Guard, GuardContext, Regions};

/// A claim is kept this long after its last request. A refused caller is told to retry within a second.
const KEPT_FOR: Nanos = Nanos::from_millis(1_500);

/// A request that has to wait within this time of an unserved one is taken for its retry.
const RETRY_GAP_MAX: Nanos = Nanos::from_secs(6);

/// How long an announcement is valid. It covers a lease, and bounds how long a lost region's claim blocks the others.
const LIFETIME: Nanos = Nanos::from_secs(8);

/// The longest claim on the last units of a limit, or for an unserved caller. It spares a lone caller the round trip when it returns.
const IDLE_LIFETIME_MAX: Nanos = Nanos::from_secs(3_600);

/// A region stops using its claim one part in this many early, for the rate error of clocks.
const DRIFT_DIVISOR: u64 = 100;

/// Recent demand is halved this often.
const HALF_LIFE: Nanos = Nanos::from_millis(250);

/// A lone claim includes this much refill, which arrives while it becomes stable.
const REFILL_AHEAD: Nanos = Nanos::from_millis(500);

/// What a region announces.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Claim {
    /// The claimed tokens, including those that the region has leased out.
    pub(super) units: u64,
    /// The cost of one request. 0: the region wants nothing more.
    need: u64,
    /// Lower goes first: a retry that missed its claim, the caller that has waited longest, then the region that was served last.
    rank: u64,
    /// Zero: the claim's expiry stays as it is.
    pub(super) lasts: Nanos,
    /// The regions outside the sender's side of a partition.
    pub(super) excluded: Regions,
}

/// This region's own demand and claim.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct OwnClaim {
    /// Claimed and not leased, stable or not.
    units: u64,
    /// The latest expiry among announcements that are no longer listed as unstable.
    confirmed_until: Stamp,
    need: u64,
    /// Recent demand, halved every [`HALF_LIFE`].
    recent: u64,
    requested_at: Stamp,
    /// When a request last began to wait.
    waited_at: Stamp,
    is_waiting: bool,
    /// The last wait has not ended in an admission.
    is_unserved: bool,
    /// If the last request was a retry: how long its caller had been away. Its claim is kept that much longer.
    retry_gap: Nanos,
    claiming_since: Option<Stamp>,
}

codec!(Claim { units, need, rank, lasts, excluded });
codec!(OwnClaim {
    units,
    confirmed_until,
    need,
    recent,
    requested_at,
    waited_at,
    is_waiting,
    is_unserved,
    retry_gap,
    claiming_since
});

impl Claim {
    pub(super) const fn is_waiting(&self) -> bool {
        self.need > 0 && self.rank <= u64::MAX / 2
    }
}

impl OwnClaim {
    /// Notes that an announcement which is valid until `until` has become stable.
    pub(super) fn confirm(&mut self, until: Stamp) {
        self.confirmed_until = self.confirmed_until.max(until);
    }

    /// Notes a request that has to wait for a claim of `units`.
    pub(super) fn wait_for(&mut self, units: u64, at: Stamp) {
        let retry_gap = if self.expects_retry(at) { at.since(self.requested_at) } else { Nanos::ZERO };
        self.note(0, at);
        if !self.is_waiting {
            (self.need, self.waited_at, self.retry_gap) = (0, at, retry_gap);
            (self.is_waiting, self.is_unserved) = (true, true);
        }
        self.need = self.need.max(units);
        self.claiming_since.get_or_insert(at);
    }

    /// Ends the wait without an admission in this region.
    pub(super) const fn end_wait(&mut self) {
        (self.is_waiting, self.is_unserved) = (false, false);
    }

    /// Resumes the wait of a retry whose charge is rolled back. It may have lacked only another counter's claim.
    pub(super) fn roll_back(&mut self, charged_at: Stamp) {
        if self.retry_gap > Nanos::ZERO && self.requested_at == charged_at {
            (self.is_waiting, self.is_unserved) = (true, true);
        }
    }

    /// Whether [`Self::wait_for`] would change nothing that matters.
    pub(super) fn is_waiting_for(&self, units: u64, at: Stamp) -> bool {
        self.is_waiting && self.need >= units && at.since(self.requested_at) < HALF_LIFE
    }

    /// Whether requests wait for the claim, or may do so beside one that was just served.
    pub(super) fn has_waiters(&self, at: Stamp) -> bool {
        (self.is_waiting && self.is_active(at)) || at.since(self.waited_at) < HALF_LIFE
    }

    /// Notes a lease request that wanted `wanted` units and got `granted`.
    pub(super) fn lease(&mut self, wanted: u64, granted: u64, at: Stamp) {
        self.note(granted, at);
        self.units = self.units.saturating_sub(granted);
        (self.recent, self.need) = (self.recent.max(wanted), self.need.max(1));
        self.claiming_since.get_or_insert(at);
    }

    /// Sets the cost of a request to one token, because the last admission combined many requests.
    pub(super) const fn assume_cost_of_one(&mut self) {
        if !self.is_waiting {
            self.need = 1;
        }
    }

    /// Whether it is to be updated as time passes.
    pub(super) fn is_active(&self, at: Stamp) -> bool {
        let extension = if self.is_unserved { self.retry_gap } else { Nanos::ZERO };
        self.claiming_since.is_some() && at < self.requested_at.after(KEPT_FOR).after(extension)
    }

    /// Whether an unserved caller may still return.
    pub(super) fn expects_retry(&self, at: Stamp) -> bool {
        self.is_unserved && at.since(self.requested_at) < RETRY_GAP_MAX
    }

    fn note(&mut self, units: u64, at: Stamp) {
        let halvings = (at.0 / HALF_LIFE.0).saturating_sub(self.requested_at.0 / HALF_LIFE.0);
        self.is_waiting &= self.is_active(at);
        self.recent = (self.recent >> halvings.min(63)).saturating_add(units);
        self.requested_at = at;
    }

    const fn rank(&self) -> u64 {
        match (self.is_waiting, self.retry_gap) {
            (true, Nanos::ZERO) => self.waited_at.0 / 2,
            // A caller that tries the regions in turn would otherwise always queue behind the claims that it left
            // in the others. Ties go by region, so that all counters of a request favour the same one.
            (true, _) => 0,
            (false, _) => u64::MAX - self.waited_at.0 / 2,
        }
    }
}

impl Guard {
    /// The claimed tokens that are stable and not leased out.
    pub(super) fn stable_claim_units(&self, context: GuardContext<'_>) -> u64 {
        if self.claim_valid_for(context) == Nanos::ZERO {
            return 0;
        }
        self.unstable_within_side(context)
            .fold(self.own_claim.units, |units, events| units.saturating_sub(events.claim_increase))
    }

    /// How long the other regions are known to respect this region's claim.
    pub(super) fn claim_valid_for(&self, context: GuardContext<'_>) -> Nanos {
        let stable = self.unstable_events.iter().filter(|events| self.is_stable(events, context));
        stable.fold(self.own_claim.confirmed_until, |until, events| until.max(events.until)).since(context.at)
    }

    /// Takes admitted units out of the claim, and returns how many it did not cover. `context` is after the charge.
    pub(super) fn spend(&mut self, units: u64, context: GuardContext<'_>) -> u64 {
        let (claimed, regions_on_side) =
            (self.stable_claim_units(context).min(units), self.regions_on_side());
        let (available, own) = (self.available(context), &mut self.own_claim);
        own.note(units, context.at);
        own.units -= claimed;
        if !own.is_waiting {
            own.retry_gap = Nanos::ZERO;
        }
        if units >= own.need || !own.is_waiting {
            (own.need, own.is_waiting, own.is_unserved) = (units, false, false);
        }
        // `available` is what this side's regions have left together.
        // Claim ahead if the same request, or a burst like this one, would have to wait.
        let expected = if own.recent > units { own.recent.saturating_mul(2) } else { units };
        if expected > available / regions_on_side {
            own.claiming_since.get_or_insert(context.at);
        }
        units - claimed
    }

    /// Whether several regions have competed for the counter for so long that waiting is unlikely to help.
    pub(super) fn is_contended(&self, context: GuardContext<'_>) -> bool {
        self.rivals(context.own_region).next().is_some()
            && self.own_claim.claiming_since.is_some_and(|since| context.at.since(since) > KEPT_FOR)
    }

    /// Resizes this region's claim, and returns its announcement if the others need one. `has_room`: the shard can keep it for an
    /// unserved caller.
    pub(super) fn resize_claim(
        &mut self,
        context: GuardContext<'_>,
        reset_after: Nanos,
        has_room: bool,
    ) -> Option<Change> {
        let (at, announced) = (context.at, self.claims[context.own_region]);
        let is_alone = self.rivals(context.own_region).next().is_none();
        let claims_last_units = is_alone && self.own_claim.need == 1 && context.left < self.regions_on_side();
        let is_active = self.own_claim.is_active(at);
        let kept_until = self.kept_for_caller_until().filter(|&until| is_alone && at < until);
        if !is_active && ((!claims_last_units && kept_until.is_none()) || announced.until <= at) {
            self.own_claim.claiming_since = None;
        }
        // A cost that no longer fits must not keep smaller ones from their claim.
        let fits = self.own_claim.need <= context.left.saturating_add(context.leased).max(1);
        self.own_claim.is_waiting &= is_active && fits;

        let (target, own) =
            (self.target(context, is_alone, is_active || kept_until.is_some()), &mut self.own_claim);
        let may_grow = is_active && (own.requested_at == at || own.units < own.need);
        let claim_increase = if may_grow { target.saturating_sub(own.units) } else { 0 };
        let mut lowered = own.units.saturating_sub(target);
        own.units = own.units + claim_increase - lowered;
        for events in self.unstable_events.iter_mut().rev() {
            let cancelled = lowered.min(events.claim_increase);
            (events.claim_increase, lowered) = (events.claim_increase - cancelled, lowered - cancelled);
        }

        let (need, rank) = if own.claiming_since.is_some() { (own.need, own.rank()) } else { (0, 0) };
        let lifetime = if claims_last_units {
            let with_drift = reset_after.0.saturating_add(reset_after.0 / (DRIFT_DIVISOR - 1));
            Nanos(with_drift.saturating_add(LIFETIME.0)).min(IDLE_LIFETIME_MAX)
        } else {
            LIFETIME
        };
        // A long claim is unusable long before it expires at the others.
        let usable_until =
            self.unstable_events.iter().fold(own.confirmed_until, |until, events| until.max(events.until));
        let left = announced.until.min(usable_until).since(at);
        let renews = own.units > 0 && own.requested_at == at && left.0 < lifetime.0 / 4 * 3;
        let lasts = match kept_until {
            _ if claim_increase > 0 || renews => lifetime,
            Some(until) if has_room && !is_active && own.units > 0 && announced.until < until => {
                until.since(at)
            }
            Some(_) | None => Nanos::ZERO,
        };
        let units = own.units.saturating_add(context.leased);
        if units == 0 {
            // The others may now forget the claim, and its expiry with it.
            own.confirmed_until = Stamp::ZERO;
            self.unstable_events.iter_mut().for_each(|events| events.until = Stamp::ZERO);
        }
        let claim = Claim { units, need, rank, lasts, excluded: self.excluded() };
        (claim != Claim { lasts: Nanos::ZERO, ..announced.claim }).then_some(Change::Claim {
            claim,
            claim_increase,
            replaces_earlier_claim: announced.claim != Claim::default(),
        })
    }

    /// Until when a claim is kept for an unserved caller: as long as its cost would have counted, so that the claim of a lost
    /// region blocks the others no longer than an admission.
    fn kept_for_caller_until(&self) -> Option<Stamp> {
        let (OwnClaim { need, requested_at, is_unserved, .. }, limit) = (self.own_claim, &self.spec.limit);
        let counted_for =
            || limit.decide(&limit.fresh(), requested_at, TokenRequest::exactly(need)).reset_after;
        is_unserved.then(|| requested_at.after(counted_for().min(IDLE_LIFETIME_MAX)))
    }

    /// Each claimant gets one request's cost by rank, and an equal part of three quarters of the rest. The last quarter is for
    /// regions without a claim.
    fn target(&self, context: GuardContext<'_>, is_alone: bool, is_wanted: bool) -> u64 {
        let own = &self.own_claim;
        if own.claiming_since.is_none() {
            return 0;
        }
        let mut claimants: Vec<_> =
            self.rivals(context.own_region).map(|(region, claim)| (claim.rank, region, claim.need)).collect();
        claimants.push((own.rank(), context.own_region, own.need));
        claimants.sort_unstable();
        let refill = self.spec.limit.refill_in(REFILL_AHEAD).filter(|_| is_alone).unwrap_or(0);
        let mut pool = self.unclaimed_outside(context).saturating_add(refill);
        let mut base = 0;
        for &(_, region, need) in &claimants {
            if need <= pool {
                pool -= need;
                base = if region == context.own_region { need } else { base };
            }
        }
        // A full bucket keeps no refill. If this region were lost, a claim on its whole burst would leave the others nothing.
        let pool =
            pool.min(self.spec.limit.cap().saturating_sub(context.leased.saturating_add(base)).max(refill));
        let extra = ((pool - pool / 4) / claimants.len() as u64).min(own.recent.saturating_mul(2));
        let last_units = if is_alone && own.need == 1 { self.regions_on_side() - 1 } else { 0 };
        if base > 0 && is_wanted { (base + extra).max(last_units) } else { last_units }
    }

    /// The other reachable regions that want tokens.
    fn rivals(&self, own: usize) -> impl Iterator<Item = (usize, &Claim)> {
        self.claims_within_side(own).filter(|(_, claim)| claim.need > 0)
    }
}

/// Until when the sender of a claim may use it.
pub(super) fn usable_until(claim: &Claim, sent_at: Stamp) -> Stamp {
    sent_at.after(Nanos(claim.lasts.0 - claim.lasts.0 / DRIFT_DIVISOR))
}
