//! The conversion of a counter to another limit, and its stamp, [`StoredLimit::carried`](crate::StoredLimit::carried).
//!
//! Invariant: the stamp is a whole second, or one nanosecond later if the conversion may have *overcounted*: it kept usage that the
//! new limit would have forgotten by then. Such usage refuses requests, but starts no lockout.

use std::cmp::Ordering;

use leasehold_lease::recall::RefillSpeed;
use leasehold_limit::{Algorithm, ConversionCause, Limit, Outstanding, State};
use leasehold_model::{Nanos, Stamp};

use crate::{LimitSpec, Shard};

const OVERCOUNTED: Nanos = Nanos(1);
/// The time in which holders learn of a change of rules, and report their leases.
const LAST_REPORTS_WITHIN: Nanos = Nanos::from_secs(1);

impl Shard {
    /// As [`convert`], at any feature level.
    pub(crate) fn convert(
        &self,
        old: &LimitSpec,
        new: &LimitSpec,
        state: &mut State,
        since: Stamp,
        out: Outstanding<'_>,
    ) {
        if self.replication.has_feature_level_10() {
            convert(old, new, state, since, out);
        } else {
            new.limit.carry_over_with_leases(&old.limit, state, since, out);
        }
    }

    /// The stamp of a counter that was converted from `old` to `new`, and is in `state` at `at`. `changed_at` is when a
    /// change of rules took effect, if that is the cause.
    pub(crate) fn carried_stamp(
        &self,
        (old, old_carried): (&Limit, Stamp),
        (new, changed_at): (&Limit, Option<Stamp>),
        state: &State,
        at: Stamp,
    ) -> Stamp {
        // Older replicas store the whole second after `at`, and must reach the same state.
        let (has_level_10, was_overcounted) =
            (self.replication.has_feature_level_10(), is_overcounted(old, old_carried, at));
        // The stamp is part of the interned limit. So all counters share that of the change, however late each is used again,
        // unless the conversion gives their usage other dates. Other stamps are rounded up.
        let shared = changed_at.filter(|_| has_level_10 && !was_overcounted && old.has_same_windows(new));
        let converted_at =
            shared.map_or(at, |since| since.max(old_carried.before(OVERCOUNTED)).max(Stamp(1)));
        let has_late_reports = has_level_10 && changed_at.is_some() && lowers_fast_log(old, new);
        let converted_at =
            if has_late_reports { converted_at.after(LAST_REPORTS_WITHIN) } else { converted_at };
        let second = Stamp::ZERO.after(Nanos::from_secs(converted_at.since(Stamp::ZERO).secs_ceil()));
        let keeps_old_usage =
            (new.may_overcount_usage_of(old, at) || was_overcounted) && at < new.fresh_at(state);
        let overcounts = has_late_reports || (has_level_10 && keeps_old_usage);
        if overcounts { second.after(OVERCOUNTED) } else { second }
    }
}

/// From when `new` applies to a counter in `state`, which is stored under `old`. Another limit of the same rules version is a
/// caller's. Refused requests store nothing, so a limit that refills sooner must apply from a fixed time.
pub(crate) fn applies_since(
    (old, carried): (&LimitSpec, Stamp),
    state: &State,
    new: &LimitSpec,
    at: Stamp,
) -> Stamp {
    match new.version.cmp(&old.version) {
        Ordering::Greater => new.since.min(at),
        // From the counter's last change, unless that would take back what a higher rate has refilled since.
        Ordering::Equal if matches!(state, State::Bucket(_)) => {
            let full_at = |since| {
                let mut state = state.clone();
                convert(old, new, &mut state, since, Outstanding::NONE);
                new.limit.fresh_at(&state)
            };
            // Usage that a lower burst clips would not shrink while a refused caller waits.
            let cap = new.limit.cap();
            let is_clipped = cap < old.limit.cap() && cap <= old.limit.charged(state, at, 0);
            if !is_clipped && full_at(at) < full_at(Stamp::ZERO) { at } else { Stamp::ZERO }
        }
        Ordering::Equal if matches!(state, State::Queue(_)) => Stamp::ZERO,
        // A window does not know when it last changed. Its last conversion keeps alternating periods from resetting it.
        Ordering::Equal if new.limit.period() < old.limit.period() => new.since.max(carried).min(at),
        Ordering::Equal | Ordering::Less => at,
    }
}

/// Converts `state` as of `since`, as replicas do from feature level 10.
pub(crate) fn convert(
    old: &LimitSpec,
    new: &LimitSpec,
    state: &mut State,
    since: Stamp,
    out: Outstanding<'_>,
) {
    let cause = if new.version > old.version { ConversionCause::Rules } else { ConversionCause::Caller };
    new.limit.convert(&old.limit, cause, state, since, out);
}

/// Such a log may have had leases that are large for its new limit, and their usage is dated at its report.
fn lowers_fast_log(old: &Limit, new: &Limit) -> bool {
    let is_log = |limit: &Limit| *limit.algorithm() == Algorithm::SlidingLog;
    is_log(old) && is_log(new) && new.n() < old.n() && RefillSpeed::of(old) != RefillSpeed::Slow
}

/// Whether a counter under `limit` may still hold usage that its conversion overcounted.
pub(crate) fn is_overcounted(limit: &Limit, carried: Stamp, at: Stamp) -> bool {
    carried.0 % Nanos::from_secs(1).0 == OVERCOUNTED.0 && at < limit.charge_expiry(limit.cap(), carried)
}
