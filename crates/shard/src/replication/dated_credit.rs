//! Refunds and resets of sliding logs and counters, whose usage has dates.
//!
//! A refund removes the newest usage of its own copy, which need not be the newest of another. Peers are therefore told the
//! dates of what was removed. A bucket's usage has no dates, and a fixed window's expires all at once.
//!
//! Invariant: a peer's credit expires with the usage that it removed at its sender.

use leasehold_limit::{Algorithm, Limit, Operation, Outstanding, State, TokenRequest};
use leasehold_model::{Key, Nanos, Stamp};

use super::codec::codec;
use crate::{LimitSpec, Shard};

/// The dates that one refund or reset sends. Beyond, neighbours are merged into the later one.
const DATES_MAX: usize = 16;

/// Units of usage, and when they were charged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Usage {
    pub(super) at: Stamp,
    pub(super) units: u64,
}

codec!(Usage { at, units });

impl Shard {
    /// A counter's usage, oldest first. Empty unless it slides under the limit of `spec`.
    pub(super) fn dated_usage(&self, key: Key, spec: &LimitSpec, at: Stamp) -> Vec<Usage> {
        if !self.has_dates(key, spec, at) {
            return Vec::new();
        }
        let (limit, state) = self.read_counter(key, spec, at);
        let charges = limit.charges(&state, at, self.ledger.outstanding(key, at).units());
        charges.into_iter().map(|(at, units)| Usage { at, units }).collect()
    }

    /// Whether the dates of an event under `spec` are those of this copy. A conversion to another limit can change them.
    pub(super) fn has_dates(&self, key: Key, spec: &LimitSpec, at: Stamp) -> bool {
        let loaded = || self.load(key, 0, spec, at).limit_ref;
        slides(&spec.limit)
            && self.limit_of(loaded(), std::slice::from_ref(spec)).has_same_parameters(&spec.limit)
    }

    /// Lowers the `usage` of a partly expired `run` to what this copy still has of it. The rest would credit other usage.
    pub(super) fn drop_expired_part(
        &self,
        key: Key,
        spec: &LimitSpec,
        usage: &mut [Usage],
        run: Stamp,
        at: Stamp,
    ) {
        if self.has_dates(key, spec, at)
            && let Some(usage) = usage.iter_mut().find(|usage| usage.at == run)
        {
            let mut left = self.dated_usage(key, spec, at);
            left.retain(|left| left.at <= run);
            usage.units = usage.units.min(total_units(&left));
        }
    }

    /// As [`Self::credit`], but takes the usage of its date, then older usage, then newer usage up to `latest`.
    pub(super) fn credit_dated(
        &mut self,
        key: Key,
        spec: &LimitSpec,
        usage: Usage,
        latest: Stamp,
        at: Stamp,
    ) -> u64 {
        if !self.has_dates(key, spec, at) {
            return self.credit(key, spec, usage.units, at);
        }
        // A conversion dates usage no later than itself.
        let latest = latest.max(self.load(key, 0, spec, at).carried);
        self.change_counter(key, spec, at, |limit, state, out| {
            let (charges, expiry) = (limit.charges(state, at, out.units()), limit.charge_expiry(1, usage.at));
            let (older, newer) = charges
                .split_at(charges.partition_point(|&(date, _)| limit.charge_expiry(1, date) <= expiry));
            // A backlog may have merged the charge into a later one, and a log of one token has only one entry.
            let has_one_entry = matches!(state, State::Log(_)) && limit.n() <= 1;
            let latest =
                charges.first().filter(|_| has_one_entry).map_or(latest, |&(oldest, _)| latest.max(oldest));
            let newer = newer.iter().take_while(|&&(date, _)| date <= latest || limit.merges(latest, date));
            let mut rest = usage.units;
            for &(date, _) in older.iter().rev().chain(newer) {
                if rest == 0 {
                    break;
                }
                rest -= limit.refund_with_leases(state, at, rest, date, out);
            }
            usage.units - rest
        })
    }
}

/// Credits a counter without leases. One that slides gives up only usage of that date or older: the rest would otherwise expire too.
pub(super) fn credit_no_newer_usage(limit: &Limit, state: &mut State, usage: Usage, at: Stamp) {
    if !slides(limit) {
        limit.perform(Operation::Refund, state, at, TokenRequest::exactly(usage.units), Outstanding::NONE);
        return;
    }
    let (mut rest, expiry) = (usage.units, limit.charge_expiry(1, usage.at));
    for (date, _) in limit.charges(state, at, 0).into_iter().rev() {
        if rest > 0 && limit.charge_expiry(1, date) <= expiry {
            rest -= limit.refund(state, at, rest, date);
        }
    }
}

pub(super) fn slides(limit: &Limit) -> bool {
    matches!(limit.algorithm(), Algorithm::SlidingLog | Algorithm::SlidingCounter)
}

/// The latest past time at which a charge of that `date` can have been made. A sliding counter knows only its window.
pub(super) fn charged_by(limit: &Limit, date: Stamp, at: Stamp) -> Stamp {
    let next_window = limit.charge_expiry(1, date).before(limit.period());
    if next_window <= at { date.max(next_window.before(Nanos(1))) } else { date }
}

pub(super) fn total_units(usage: &[Usage]) -> u64 {
    usage.iter().fold(0, |sum, usage| sum.saturating_add(usage.units))
}

/// Moves the newest `units` out of `usage`. Both are oldest first. Units that it lacks get the date `at`.
pub(super) fn take_newest(usage: &mut Vec<Usage>, mut units: u64, at: Stamp) -> Vec<Usage> {
    let mut taken = Vec::new();
    while units > 0
        && let Some(newest) = usage.last_mut()
    {
        let part = newest.units.min(units);
        taken.push(Usage { at: newest.at, units: part });
        (units, newest.units) = (units - part, newest.units - part);
        usage.pop_if(|newest| newest.units == 0);
    }
    taken.reverse();
    taken.extend((units > 0).then_some(Usage { at, units }));
    taken
}

/// `usage` with at most [`DATES_MAX`] dates.
pub(super) fn bounded(usage: &[Usage]) -> Vec<Usage> {
    let merge = |a: Usage, b: Usage| Usage { at: a.at.max(b.at), units: a.units.saturating_add(b.units) };
    runs(usage).filter_map(|run| run.iter().copied().reduce(merge)).collect()
}

/// The earliest date that each element of [`bounded`] stands for. Empty if it merges nothing.
pub(super) fn run_starts(usage: &[Usage]) -> Vec<Stamp> {
    runs(usage).filter(|_| usage.len() > DATES_MAX).map(|run| run[0].at).collect()
}

fn runs(usage: &[Usage]) -> impl Iterator<Item = &[Usage]> {
    usage.chunks(usage.len().div_ceil(DATES_MAX).max(1))
}
