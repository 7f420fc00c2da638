//! Tracks a bucket's lowest usage since each of its recent reservations. That is the most that a settlement may credit: with
//! less usage than that, the bucket would have been full, and its refill lost.
//!
//! The bucket is observed at each reservation, settlement and refund, and at each charge from another region. In between it is
//! assumed to have had no charges, which can only reduce a credit. The observations are stored as a sliding log beside the
//! bucket, whose entries are the rises from one to the next.

use leasehold_limit::{Algorithm, Limit, LogState, Operation, State};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp};

use super::dated_credit::Usage;
use super::reservation::hold_key;
use crate::{Acquired, Demand, LimitSpec, Shard};

/// Derives the key of the log.
const LOG_SALT: u64 = u64::from_be_bytes(*b"lowwater");
/// Beyond this many observations, the smallest rise is dated later.
const STEPS_MAX: u8 = 128;

/// Times, each with the lowest usage from then to the last. Both ascend.
#[derive(Debug, Default)]
pub(super) struct LowestUsage(Vec<(Stamp, u64)>);

impl LowestUsage {
    fn from_log(log: &LogState) -> Self {
        let mut usage = 0_u64;
        let step = |&(at, rise): &(Stamp, u64)| {
            usage = usage.saturating_add(rise);
            (at, usage)
        };
        let mut steps: Vec<_> = log.entries().iter().map(step).collect();
        if let Some((_, last)) = steps.last_mut() {
            *last = last.saturating_sub(1);
        }
        Self(steps)
    }

    /// A log has no empty entries, so the last one has an extra token that keeps its time.
    fn into_log(mut self) -> LogState {
        if let Some((_, last)) = self.0.last_mut() {
            *last = last.saturating_add(1);
        }
        self.0.dedup_by_key(|&mut (_, usage)| usage);
        self.0.retain(|&(_, usage)| usage > 0);
        let rise = |steps: &[(Stamp, u64)], index: usize| {
            steps[index].1 - index.checked_sub(1).map_or(0, |before| steps[before].1)
        };
        while self.0.len() > STEPS_MAX.into()
            && let Some(smallest) = (0..self.0.len() - 1).min_by_key(|&index| rise(&self.0, index))
        {
            self.0.remove(smallest);
        }
        (0..self.0.len()).map(|index| (self.0[index].0, rise(&self.0, index))).collect()
    }

    /// Adds an observation of `usage`, of which `charged` is new.
    pub(super) fn observe(
        &mut self,
        at: Stamp,
        (usage, charged): (u64, u64),
        refill_in: impl Fn(Nanos) -> u64,
    ) {
        let Some(&(last_at, last)) = self.0.last() else { return self.0.push((at, usage)) };
        let lowest = last.saturating_sub(refill_in(at.since(last_at))).min(usage.saturating_sub(charged));
        self.0.pop_if(|_| last_at >= at);
        self.0.iter_mut().for_each(|(_, usage)| *usage = lowest.min(*usage));
        self.0.push((at.max(last_at), usage));
    }

    /// As [`Self::observe`], with a step where the charge was made, unless a later one exists. Its settlement then lowers no
    /// earlier step.
    fn observe_late(
        &mut self,
        charged_at: Stamp,
        at: Stamp,
        (usage, charged): (u64, u64),
        refill_in: impl Fn(Nanos) -> u64,
    ) {
        let last = self.0.last().copied().filter(|&(last_at, _)| last_at < charged_at && charged_at < at);
        self.observe(at, (usage, charged), &refill_in);
        if let Some((last_at, last)) = last {
            let lowest = last.saturating_add(charged).saturating_sub(refill_in(at.since(last_at))).min(usage);
            self.0.insert(self.0.len() - 1, (charged_at, lowest));
        }
    }

    /// Takes `units` off the usage from `since` on.
    fn credit(&mut self, units: u64, since: Stamp) {
        let first = self.0.partition_point(|&(at, _)| at <= since).saturating_sub(1);
        let (earlier, later) = self.0.split_at_mut(first);
        later.iter_mut().for_each(|(_, usage)| *usage = usage.saturating_sub(units));
        let lowest = later.first().map_or(0, |&(_, usage)| usage);
        earlier.iter_mut().for_each(|(_, usage)| *usage = lowest.min(*usage));
    }

    /// The lowest usage since a reservation of `estimate`. Until an observation, it is at least what is left of that.
    pub(super) fn since(&self, reserved_at: Stamp, estimate: u64, refill_in: impl Fn(Nanos) -> u64) -> u64 {
        let lowest = |&(at, usage): &(Stamp, u64)| match at <= reserved_at {
            true => usage,
            false => usage.min(estimate.saturating_sub(refill_in(at.since(reserved_at)))),
        };
        self.0.iter().map(lowest).max().unwrap_or(0)
    }
}

/// What a bucket refills in this time, to the nearest token. A usage less a refill is then off by less than one.
pub(super) fn rounded_refill(limit: &Limit, span: Nanos) -> u64 {
    limit.refill_in(Nanos(span.0.saturating_mul(2))).unwrap_or(0).div_ceil(2)
}

impl LimitSpec {
    /// Whether it is the limit of a log of a bucket's lowest usage, whose entries are no charges.
    #[must_use]
    pub fn tracks_lowest_usage(&self) -> bool {
        self.version == RulesVersion(0)
            && *self.limit.algorithm() == Algorithm::SlidingLog
            && self.limit.n() == STEPS_MAX.into()
    }
}

impl Shard {
    /// The observations of a bucket. There are none until a reservation is made while it has other usage.
    pub(super) fn lowest_usage(&self, key: Key, at: Stamp) -> Option<LowestUsage> {
        let log_key = hold_key(key, LOG_SALT);
        self.tenant_if_in_use(log_key, at)?;
        let State::Log(log) = self.table.get(log_key)?.state.into_owned() else { return None };
        Some(LowestUsage::from_log(&log))
    }

    /// A bucket's rounded usage, without the tokens that are leased and may come back.
    pub(super) fn unleased_usage(&self, key: Key, spec: &LimitSpec, at: Stamp) -> u64 {
        let (limit, state) = self.read_counter(key, spec, at);
        let usage = rounded_refill(limit, limit.fresh_at(&state).since(at));
        usage.saturating_sub(self.ledger.outstanding(key, at).units())
    }

    /// Observes each bucket of a new reservation.
    pub(crate) fn observe_reservation(
        &mut self,
        limits: &[LimitSpec],
        demands: &[Demand],
        acquired: &Acquired,
    ) {
        let holds = demands.iter().filter(|demand| demand.operation(limits) == Operation::Hold);
        let Some(ttl) = holds.filter_map(|hold| Some(hold.spec(limits)?.limit.period())).max() else {
            return;
        };
        for (demand, decision) in
            demands.iter().zip(&acquired.decisions).filter(|(_, decision)| decision.granted > 0)
        {
            if let Some(spec) = demand.spec(limits)
                && matches!(spec.limit.fresh(), State::Bucket(_))
                && let Some(stored) = self.stored_spec(demand.key)
                && let Some(mut lowest) = self.lowest_usage(demand.key, acquired.at).or_else(|| {
                    (decision.granted < spec.limit.usage_after(decision)).then(LowestUsage::default)
                })
            {
                let usage = (self.unleased_usage(demand.key, spec, acquired.at), decision.granted);
                lowest.observe(acquired.at, usage, |span| rounded_refill(&stored.limit, span));
                self.store_lowest_usage(demand.key, spec, lowest, decision.reset_after.min(ttl));
            }
        }
    }

    /// Observes a bucket after another region's charge, which may be a reservation.
    pub(super) fn observe_import(&mut self, key: Key, spec: &LimitSpec, charge: Usage, at: Stamp) {
        if matches!(spec.limit.fresh(), State::Bucket(_))
            && let Some(mut lowest) = self.lowest_usage(key, at)
            && let Some(stored) = self.stored_spec(key)
        {
            let usage = (self.unleased_usage(key, spec, at), charge.units);
            lowest.observe_late(charge.at, at, usage, |span| rounded_refill(&stored.limit, span));
            self.store_lowest_usage(key, spec, lowest, Nanos::ZERO);
        }
    }

    /// Observes a bucket after a settlement or refund has credited `units`. A settlement corrects the usage as of its reservation.
    pub(super) fn observe_credit(
        &mut self,
        key: Key,
        spec: &LimitSpec,
        units: u64,
        reserved_at: Option<Stamp>,
        at: Stamp,
    ) {
        let operation = spec.limit.operation();
        if units > 0
            && (operation.hold().is_some() || operation == Operation::Refund)
            && let Some(mut lowest) = self.lowest_usage(key, at)
            && let Some(stored) = self.stored_spec(key)
        {
            let before = self.unleased_usage(key, spec, at).saturating_add(units);
            lowest.observe(at, (before, 0), |span| rounded_refill(&stored.limit, span));
            lowest.credit(units, reserved_at.unwrap_or(at));
            self.store_lowest_usage(key, spec, lowest, Nanos::ZERO);
        }
    }

    /// The log lasts for as long as the bucket takes to refill, or `needed_for` if it is in debt. Its period never shrinks.
    fn store_lowest_usage(&mut self, key: Key, spec: &LimitSpec, lowest: LowestUsage, needed_for: Nanos) {
        let (log_key, at) = (hold_key(key, LOG_SALT), self.last());
        let in_use = self.tenant_if_in_use(log_key, at).and_then(|_| self.stored_spec(log_key));
        let refill = spec.limit.refill_time(spec.limit.cap());
        // Rounded up, because the shard stores each distinct limit once.
        let rounded = Nanos(needed_for.0.checked_next_power_of_two().unwrap_or(u64::MAX));
        let period = if needed_for > refill { rounded } else { refill };
        let log =
            spec.side_log(STEPS_MAX.into(), in_use.map_or(period, |log| period.max(log.limit.period())));
        self.change_counter(log_key, &log, at, |_, state, _| *state = State::Log(lowest.into_log()));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each step waits, and then reserves or settles. A token is refilled each nanosecond.
        #[test]
        fn settlements_leave_the_usage_of_the_true_costs(steps in prop::collection::vec((1..30_u64, 0..80_u64, 0..9_usize), 1..60)) {
            let (mut lowest, mut usage, mut now) = (LowestUsage::default(), 0_u64, Stamp(0));
            let (mut charges, mut open) = (Vec::<(Stamp, u64)>::new(), Vec::new());
            for (wait, tokens, choice) in steps {
                (now, usage) = (now.after(Nanos(wait)), usage.saturating_sub(wait));
                if choice < open.len() {
                    let (reserved_at, estimate) = &mut charges[open.swap_remove(choice)];
                    lowest.observe(now, (usage, 0), |span| span.0);
                    let unused = tokens.min(*estimate);
                    let credit = unused.min(lowest.since(*reserved_at, *estimate, |span| span.0));
                    lowest.credit(credit, *reserved_at);
                    (usage, *estimate) = (usage - credit, *estimate - unused);
                } else {
                    usage += tokens;
                    lowest.observe(now, (usage, tokens), |span| span.0);
                    open.push(charges.len());
                    charges.push((now, tokens));
                }
                lowest = LowestUsage::from_log(&lowest.into_log());

                let replay = |(last, usage): (Stamp, u64), &(at, cost): &(Stamp, u64)| (at, usage.saturating_sub(at.since(last).0) + cost);
                prop_assert_eq!(usage, charges.iter().chain(&[(now, 0)]).fold((Stamp(0), 0), replay).1);
            }
        }
    }

    #[test]
    fn a_delayed_charge_hides_no_refill() {
        for charged_at in [5, 20] {
            let mut lowest = LowestUsage::default();
            lowest.observe(Stamp(10), (100, 100), |span| span.0);
            lowest.observe_late(Stamp(charged_at), Stamp(200), (900, 1), |span| span.0);
            lowest.observe(Stamp(201), (899, 0), |span| span.0);
            assert_eq!(lowest.since(Stamp(10), 100, |span| span.0), 0, "{charged_at}");
        }
    }

    #[test]
    fn too_many_observations_lose_the_smallest_rise() {
        let mut lowest = LowestUsage::default();
        for nth in 1..=u64::from(STEPS_MAX) + 1 {
            let (usage, charged) = if nth == 50 { (491, 1) } else { (10 * nth, 10) };
            lowest.observe(Stamp(nth), (usage, charged), |_| 0);
            lowest = LowestUsage::from_log(&lowest.into_log());
        }
        assert_eq!(lowest.0.len(), STEPS_MAX.into());
        assert_eq!([49, 50, 51].map(|nth| lowest.since(Stamp(nth), 0, |_| 0)), [490, 490, 510]);
    }
}
