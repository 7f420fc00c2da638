//! P1, no overshoot: no key admits more than its limit over any interval, despite leases, retries, failovers and rule
//! changes.
//!
//! A reference bucket per counter is charged in true (simulator) time: when the entry was proposed for tokens
//! charged by the owner, and when they were spent for leased tokens. It refills as fast as a shard's clock
//! may run, and overflows exactly if some interval admitted too much. Windows and logs are summed by their
//! definitions.

use std::collections::BTreeMap;

use leasehold_limit::{Algorithm, Limit};
use leasehold_model::{RequestId, Stamp};

use super::Findings;
use crate::clocks::{SECOND, Time};

/// The fastest rate of a shard's clock, in 1/10,000: 0.1 % drift times 0.1 % slew towards wall time.
const CLOCK_RATE_MAX: i128 = 10_021;
/// Leases granted under a previous limit have expired after this long.
pub(super) const OLD_LEASES_EXPIRE_AFTER: Time = 6 * SECOND;

/// A counter's usage is given in this many parts of a token. Whole tokens would leave the reference up to one ahead.
pub(super) const PARTS: u64 = 1_000_000;

/// One use of tokens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Consumed {
    /// When, in true time.
    pub(crate) at: Time,
    /// The number of tokens.
    pub(crate) units: u64,
    /// When it was charged, on the shard's clock.
    pub(crate) shard_time: Stamp,
    /// The group and request that it belongs to. It does not count if that was rolled back.
    pub(crate) request: Option<(usize, RequestId)>,
}

/// A counter changes to another limit.
#[derive(Clone, Debug)]
struct LimitChange {
    shard_time: Stamp,
    limit: Limit,
    outstanding: u64,
    /// The time of the counter's previous update.
    updated_at: Time,
}

/// An event of one counter. Events at the same time keep the order in which they were recorded.
#[derive(Debug)]
struct Record {
    at: Time,
    seq: u64,
    kind: RecordKind,
}

#[derive(Debug)]
enum RecordKind {
    Consumed(Consumed),
    LimitChanged(LimitChange),
    /// The counter's own usage in [`PARTS`], which is clipped when its limit is lowered.
    Used(u64),
}

/// A limit that a command brought along, and that differs from the counter's.
#[derive(Debug)]
struct CommandLimit {
    seq: u64,
    limit: Limit,
    entry_charges: u64,
    /// It is known to have replaced the counter's limit, being from newer rules.
    is_newer: bool,
}

/// One counter's records, with the times of its last update and its last change of limit.
#[derive(Debug)]
struct CounterHistory {
    limit: Limit,
    updated_at: Time,
    limit_changed_at: Time,
    records: Vec<Record>,
    /// The first record of the current entry, if that charged the counter.
    entry_start: Option<u64>,
    /// Tokens that the current entry has charged so far.
    entry_charges: u64,
    /// The other limits that its commands carried, each with its position and the entry's charges before it.
    command_limits: Vec<CommandLimit>,
}

/// Records every use of every counter, for the final check.
#[derive(Debug)]
pub(crate) struct BoundedOvershoot {
    keys: Vec<CounterHistory>,
    /// The number of records so far.
    recorded: u64,
    /// The tolerated overshoot, in quarters of the limit. If a sidecar's clock may be slower than leases allow for
    /// (`broken_clocks`), it is 3, the most that can be leased.
    tolerated_quarters: u64,
    /// Largest overshoot of any counter, in thousandths of its capacity.
    pub(crate) per_mille: u64,
}

impl BoundedOvershoot {
    /// `limits` are the counters' initial limits.
    #[must_use]
    pub(crate) fn new(limits: Vec<Limit>, broken_clocks: bool) -> Self {
        let history = |limit| CounterHistory {
            limit,
            updated_at: 0,
            limit_changed_at: 0,
            records: Vec::new(),
            entry_start: None,
            entry_charges: 0,
            command_limits: Vec::new(),
        };
        let keys = limits.into_iter().map(history).collect();
        Self { keys, recorded: 0, tolerated_quarters: if broken_clocks { 3 } else { 0 }, per_mille: 0 }
    }

    /// Records the use of tokens that were charged earlier.
    pub(crate) fn spent(&mut self, key: usize, consumed: Consumed) {
        let seq = self.next();
        self.keys[key].record(consumed.at, seq, RecordKind::Consumed(consumed));
    }

    /// Records the rollback of tokens that a check without an id used at `shard_time`.
    pub(crate) fn rolled_back(&mut self, key: usize, shard_time: Stamp, units: u64) {
        let records = &mut self.keys[key].records;
        let is_charge = |record: &Record| matches!(record.kind, RecordKind::Consumed(consumed) if (consumed.shard_time, consumed.units, consumed.request) == (shard_time, units, None));
        if let Some(position) = records.iter().rposition(is_charge) {
            records.remove(position);
        }
    }

    /// Records a command's charge under `limit`, of which `consumed` was used at once. Call [`Self::end_entry`] after the
    /// entry.
    pub(crate) fn charged(&mut self, key: usize, consumed: Consumed, limit: Option<&Limit>, is_newer: bool) {
        let seq = self.next();
        let history = &mut self.keys[key];
        history.entry_start.get_or_insert(seq);
        if let Some(limit) = limit.filter(|limit| **limit != history.limit) {
            history.command_limits.push(CommandLimit {
                seq,
                limit: limit.clone(),
                entry_charges: history.entry_charges,
                is_newer,
            });
        }
        history.entry_charges += consumed.units;
        if consumed.units > 0 {
            self.spent(key, consumed);
        }
    }

    /// Records a pure usage report under `limit`. It may or may not have changed the counter's limit, so the rest of the
    /// entry is checked against the larger one.
    pub(crate) fn usage_reported(&mut self, key: usize, limit: &Limit) {
        let seq = self.next();
        let history = &mut self.keys[key];
        if limit.cap() > history.limit.cap() {
            history.command_limits.push(CommandLimit {
                seq,
                limit: limit.clone(),
                entry_charges: history.entry_charges,
                is_newer: false,
            });
        }
    }

    /// Records a counter's limit, outstanding tokens and other usage (in [`PARTS`]) after an entry. Returns whether the limit was lowered
    /// to the usage or below.
    pub(crate) fn end_entry(
        &mut self,
        key: usize,
        at: (Time, Stamp),
        limit: &Limit,
        outstanding: u64,
        used: u64,
    ) -> bool {
        let (next, last) = (self.next(), self.next());
        let history = &mut self.keys[key];
        let (entry_charges, command_limits) =
            (std::mem::take(&mut history.entry_charges), std::mem::take(&mut history.command_limits));
        // The usage before the entry, or when the limit changed.
        let used_before =
            |earlier_charges: u64| used.saturating_sub((entry_charges - earlier_charges) * PARTS);
        let mut held = (history.entry_start.take().unwrap_or(last), used_before(0));
        let mut lowered = false;
        if history.limit != *limit {
            lowered =
                limit.cap() < history.limit.cap() && held.1.div_ceil(PARTS) + outstanding >= limit.cap();
            let updated_at = history.updated_at;
            // The new limit applies from the first command that carried it.
            let first = command_limits.iter().find(|command| command.limit == *limit);
            let (seq, before) = first.map_or((next, entry_charges), |first| (first.seq, first.entry_charges));
            let change = LimitChange { shard_time: at.1, limit: limit.clone(), outstanding, updated_at };
            // Earlier commands of the entry may have had a version in between.
            if let Some(between) = command_limits.iter().find(|command| command.is_newer && command.seq < seq)
            {
                let change = LimitChange { limit: between.limit.clone(), ..change };
                history.record(at.0, between.seq, RecordKind::LimitChanged(change));
                history.record(at.0, between.seq, RecordKind::Used(used_before(between.entry_charges)));
            }
            history.record(at.0, seq, RecordKind::LimitChanged(change));
            held = (seq, used_before(before));
            history.limit = limit.clone();
            history.limit_changed_at = at.0;
        }
        if at.0 < history.limit_changed_at + OLD_LEASES_EXPIRE_AFTER && history.limit_changed_at > 0 {
            history.record(at.0, held.0, RecordKind::Used(held.1));
        }
        history.updated_at = history.updated_at.max(at.0);
        lowered
    }

    fn next(&mut self) -> u64 {
        self.recorded += 1;
        self.recorded
    }

    /// Checks every counter. `was_rolled_back` says whether a request was rolled back on a group.
    pub(crate) fn finish(
        &mut self,
        first: &[Limit],
        was_rolled_back: impl Fn(usize, RequestId) -> bool,
        findings: &mut Findings,
    ) {
        for (key, history) in self.keys.iter_mut().enumerate() {
            history.sort_and_drop_rollbacks(&was_rolled_back);
            let worst = match first[key].algorithm() {
                Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
                    history.bucket(&first[key])
                }
                Algorithm::FixedWindow(_) | Algorithm::SlidingCounter => history.windows(&first[key]),
                Algorithm::SlidingLog => history.log(&first[key]),
            };
            let Some((at, excess, cap)) = worst else { continue };
            self.per_mille = self.per_mille.max(excess * 1_000 / cap.max(1));
            if excess > cap * self.tolerated_quarters / 4 {
                findings.add("bounded_overshoot", at, || {
                    format!("key {key} is {excess} units over its limit of {cap}")
                });
            }
        }
    }
}

/// The time and size of a counter's worst overshoot, and its capacity then.
type Worst = Option<(Time, u64, u64)>;

fn keep_worst(worst: &mut Worst, at: Time, excess: u64, cap: u64) {
    if excess > worst.map_or(0, |(_, known, _)| known) {
        *worst = Some((at, excess, cap));
    }
}

impl CounterHistory {
    fn record(&mut self, at: Time, seq: u64, kind: RecordKind) {
        self.records.push(Record { at, seq, kind });
    }

    /// Sorts the records, and drops those that were rolled back.
    fn sort_and_drop_rollbacks(&mut self, was_rolled_back: impl Fn(usize, RequestId) -> bool) {
        self.records.retain(|record| match &record.kind {
            RecordKind::Consumed(consumed) => {
                !consumed.request.is_some_and(|(group, id)| was_rolled_back(group, id))
            }
            RecordKind::LimitChanged(_) | RecordKind::Used(_) => true,
        });
        self.records.sort_by_key(|record| (record.at, record.seq));
    }

    fn consumed(&self) -> impl Iterator<Item = &Consumed> {
        self.records.iter().filter_map(|record| match &record.kind {
            RecordKind::Consumed(consumed) => Some(consumed),
            RecordKind::LimitChanged(_) | RecordKind::Used(_) => None,
        })
    }

    fn limit_changes(&self) -> impl DoubleEndedIterator<Item = (Time, &LimitChange)> {
        self.records.iter().filter_map(|record| match &record.kind {
            RecordKind::LimitChanged(change) => Some((record.at, change)),
            RecordKind::Consumed(_) | RecordKind::Used(_) => None,
        })
    }

    fn bucket(&self, first: &Limit) -> Worst {
        let unit = i128::from(first.period().0) * 10_000;
        let (mut limit, mut used, mut now) = (first, 0_i128, 0);
        let (mut grace_until, mut outstanding_at_change) = (0, 0);
        let mut worst = None;
        for Record { at, kind, .. } in &self.records {
            let drained = i128::from(at.saturating_sub(now)) * i128::from(limit.n()) * CLOCK_RATE_MAX;
            (used, now) = ((used - drained).max(0), *at);
            match kind {
                RecordKind::Consumed(consumed) => {
                    used += i128::from(consumed.units) * unit;
                    let cap =
                        if *at < grace_until { limit.cap().max(outstanding_at_change) } else { limit.cap() };
                    let excess = used - i128::from(cap) * unit;
                    if excess > 0 {
                        let units = u64::try_from((excess + unit - 1) / unit).unwrap_or(u64::MAX);
                        keep_worst(&mut worst, *at, units, cap);
                    }
                }
                RecordKind::LimitChanged(change) => {
                    // The new rate applied from the counter's previous update at the earliest.
                    let faster = i128::from(change.limit.n()) - i128::from(limit.n());
                    let more =
                        i128::from(at.saturating_sub(change.updated_at)) * faster.max(0) * CLOCK_RATE_MAX;
                    limit = &change.limit;
                    (grace_until, outstanding_at_change) = (at + OLD_LEASES_EXPIRE_AFTER, change.outstanding);
                    // Usage above the new capacity was clipped.
                    used =
                        (used - more).max(0).min(i128::from(limit.cap().max(outstanding_at_change)) * unit);
                }
                RecordKind::Used(held) => used = used.min(i128::from(*held) * unit / i128::from(PARTS)),
            }
        }
        worst
    }

    fn windows(&self, first: &Limit) -> Worst {
        let period = first.period().0;
        let mut sums: BTreeMap<u64, (u64, Time)> = BTreeMap::new();
        for consumed in self.consumed() {
            let (sum, at) = sums.entry(consumed.shard_time.0 / period).or_default();
            (*sum, *at) = (*sum + consumed.units, consumed.at);
        }
        let mut worst = None;
        for (window, (sum, at)) in sums {
            let (begin, end) = (window * period, (window + 1) * period);
            let cap = self.cap_between(
                first,
                |_, change| change.shard_time.0 < begin,
                |_, change| change.shard_time.0 < end,
            );
            keep_worst(&mut worst, at, sum.saturating_sub(cap), cap);
        }
        worst.filter(|(_, excess, _)| *excess > 0)
    }

    fn log(&self, first: &Limit) -> Worst {
        let span = first.period().0 - first.period().0 / 1_000 * 3;
        let (mut sum, mut oldest) = (0, self.consumed().peekable());
        let mut worst = None;
        for consumed in self.consumed() {
            sum += consumed.units;
            while let Some(gone) = oldest.next_if(|oldest| oldest.at + span <= consumed.at) {
                sum -= gone.units;
            }
            let begin = consumed.at.saturating_sub(span + OLD_LEASES_EXPIRE_AFTER);
            let cap = self.cap_between(first, |at, _| at < begin, |at, _| at <= consumed.at);
            keep_worst(&mut worst, consumed.at, u64::saturating_sub(sum, cap), cap);
        }
        worst
    }

    /// The largest capacity in an interval: the one at its start, or any that took effect within it.
    fn cap_between(
        &self,
        first: &Limit,
        before: impl Fn(Time, &LimitChange) -> bool,
        within: impl Fn(Time, &LimitChange) -> bool,
    ) -> u64 {
        let held = self.limit_changes().rev().find(|(at, change)| before(*at, change));
        let held = held.map_or(first, |(_, change)| &change.limit);
        let more = self.limit_changes().filter(|(at, change)| !before(*at, change) && within(*at, change));
        more.map(|(_, change)| change.limit.cap()).max().unwrap_or(0).max(held.cap())
    }
}

#[cfg(test)]
mod tests {
    use leasehold_model::Nanos;

    use super::*;

    fn bucket(burst: u64) -> Limit {
        let bucket = Algorithm::TokenBucket { burst };
        Limit::new(bucket, 1, Nanos::from_secs(1)).expect("numbers that make a limit")
    }

    /// The overshoot of a bucket whose capacity drops from 80 to 28 with the entry of second 5.
    fn excess(consumed: &[(Time, u64)]) -> Option<u64> {
        let mut meter = BoundedOvershoot::new(vec![bucket(80)], false);
        for (second, units) in consumed {
            let consumed = Consumed {
                at: second * SECOND,
                units: *units,
                shard_time: Stamp(second * SECOND),
                request: None,
            };
            meter.charged(0, consumed, None, false);
        }
        let used: u64 = consumed.iter().filter(|(second, _)| *second == 5).map(|(_, units)| units).sum();
        meter.end_entry(0, (5 * SECOND, Stamp(5 * SECOND)), &bucket(28), 0, used.min(28) * PARTS);
        worst_excess(meter, 80)
    }

    #[test]
    fn an_entry_is_checked_against_the_limit_that_it_replaces() {
        assert_eq!(excess(&[(5, 40)]), None);
        assert_eq!(excess(&[(5, 81)]), Some(1));
    }

    #[test]
    fn the_new_limit_applies_after_that_entry() {
        assert_eq!(excess(&[(6, 28)]), None);
        assert_eq!(excess(&[(6, 29)]), Some(1));
        // One comes back in a second.
        assert_eq!(excess(&[(5, 40), (6, 1)]), None);
        assert_eq!(excess(&[(5, 40), (6, 2)]), Some(1));
    }

    fn units(units: u64) -> Consumed {
        Consumed { at: SECOND, units, shard_time: Stamp(SECOND), request: None }
    }

    fn worst_excess(mut meter: BoundedOvershoot, first: u64) -> Option<u64> {
        let history = &mut meter.keys[0];
        history.sort_and_drop_rollbacks(|_, _| false);
        history.bucket(&bucket(first)).map(|(_, excess, _)| excess)
    }

    /// A regression test from the world of seed 1239.
    #[test]
    fn a_limit_raised_by_a_usage_report_applies_to_the_rest_of_its_entry() {
        for (taken, excess) in [(36, None), (37, Some(1))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(10)], false);
            meter.usage_reported(0, &bucket(36));
            meter.charged(0, units(taken), Some(&bucket(10)), false);
            meter.end_entry(0, (SECOND, Stamp(SECOND)), &bucket(36), 0, taken * PARTS);
            assert_eq!(worst_excess(meter, 10), excess);
        }
    }

    #[test]
    fn each_of_two_new_limits_in_one_entry_applies_to_its_commands() {
        for (taken, is_newer, excess) in [(20, true, None), (21, true, Some(1)), (20, false, Some(10))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(10)], false);
            meter.charged(0, units(taken), Some(&bucket(20)), is_newer);
            meter.charged(0, units(1), Some(&bucket(30)), true);
            meter.end_entry(0, (SECOND, Stamp(SECOND)), &bucket(30), 0, (taken + 1) * PARTS);
            assert_eq!(worst_excess(meter, 10), excess);
        }
    }

    /// The counter was clipped when that limit took effect, and has refilled to 10 since.
    #[test]
    fn a_lower_limit_within_an_entry_starts_from_the_counters_usage() {
        for (taken, excess) in [(5, None), (6, Some(1))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(40)], false);
            meter.spent(0, units(20));
            meter.charged(0, units(taken), Some(&bucket(15)), true);
            meter.charged(0, units(1), Some(&bucket(77)), true);
            meter.end_entry(0, (SECOND, Stamp(SECOND)), &bucket(77), 0, (10 + taken + 1) * PARTS);
            assert_eq!(worst_excess(meter, 40), excess);
        }
    }

    #[test]
    fn a_fraction_of_a_token_that_is_left_at_a_change_of_limit_counts() {
        for (after_ms, excess) in [(500, None), (490, Some(1))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(10)], false);
            meter.spent(0, units(10));
            meter.end_entry(0, (SECOND, Stamp(SECOND)), &bucket(4), 0, 7 * PARTS / 2);
            meter.spent(0, Consumed { at: SECOND + after_ms * SECOND / 1_000, ..units(1) });
            assert_eq!(worst_excess(meter, 10), excess);
        }
    }

    /// A regression test from the world of seed 1240.
    #[test]
    fn outstanding_tokens_stay_spendable_after_an_entry_lowers_the_burst() {
        for (spent, excess) in [(9, None), (10, Some(1))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(94)], false);
            meter.charged(0, units(18), Some(&bucket(94)), false);
            meter.end_entry(0, (SECOND, Stamp(SECOND)), &bucket(17), 9, 8 * PARTS);
            meter.spent(0, units(spent));
            assert_eq!(worst_excess(meter, 94), excess);
        }
    }
}
