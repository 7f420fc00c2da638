//! P1, bound: of no key, over no interval, more is admitted than its limit says, to the unit; leases, retries, failovers and
//! changed rules and all.
//!
//! A bucket stands beside each counter and is charged with what was consumed, when it was: exact checks and units for
//! requests that wait when their entry was proposed, units of leases when they were spent. It refills as fast as clocks may
//! run: its own rate, a thousandth for their drift, a thousandth for the lean toward wall time. All intervals are so looked at
//! at once: it goes below zero exactly if there is one of too much. Windows and logs are summed up as they are defined.

use std::collections::BTreeMap;

use leasehold_limit::{Algorithm, Limit};
use leasehold_model::{RequestId, Stamp};

use super::Findings;
use crate::clocks::{SECOND, Time};

/// How much faster than true time a shard's line may run, in 1/10,000: drift and lean, both a thousandth, multiplied.
const FASTEST: i128 = 10_021;
/// Leases that were granted under other numbers are over after so long.
pub(super) const GRACE: Time = 6 * SECOND;

/// What a unit was consumed by.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Consumed {
    /// When, in true time.
    pub(crate) at: Time,
    /// How many.
    pub(crate) units: u64,
    /// When it was charged, on the shard's line.
    pub(crate) line: Stamp,
    /// The part of a request that it was for: it doesn't count if it came back.
    pub(crate) of: Option<(usize, RequestId)>,
}

/// Numbers take hold of a counter.
#[derive(Clone, Debug)]
struct Switch {
    line: Stamp,
    limit: Limit,
    out: u64,
    /// When the counter was touched last before.
    touched: Time,
}

/// Something that happened to a counter. Of what happened at one moment, what was recorded first came first.
#[derive(Debug)]
struct Record {
    at: Time,
    seq: u64,
    what: What,
}

#[derive(Debug)]
enum What {
    Consumed(Consumed),
    Switched(Switch),
    /// The counter itself had so much in use: it was clipped when rules were lowered.
    Used(u64),
}

#[derive(Debug)]
struct Brought {
    seq: u64,
    limit: Limit,
    own: u64,
}

#[derive(Debug)]
struct Metered {
    limit: Limit,
    touched: Time,
    switched: Time,
    records: Vec<Record>,
    /// Where the records of the entry at hand begin, if it charged the counter.
    begun: Option<u64>,
    /// Units that it charged so far.
    own: u64,
    /// Other numbers that commands of it came with: where in the records, and what it had charged before.
    brought: Vec<Brought>,
}

/// See the module.
#[derive(Debug)]
pub(crate) struct BoundedOvershoot {
    keys: Vec<Metered>,
    /// How much was recorded.
    recorded: u64,
    /// Units beyond a limit that are allowed, in quarters of it: 3 where an edge's clock is broken, as the most that is lent.
    quarters: u64,
    /// Largest overshoot of any counter, in thousandths of its capacity.
    pub(crate) per_mille: u64,
}

impl BoundedOvershoot {
    /// Of counters that begin under these limits.
    #[must_use]
    pub(crate) fn new(limits: Vec<Limit>, broken_clocks: bool) -> Self {
        let metered = |limit| Metered {
            limit,
            touched: 0,
            switched: 0,
            records: Vec::new(),
            begun: None,
            own: 0,
            brought: Vec::new(),
        };
        let keys = limits.into_iter().map(metered).collect();
        Self { keys, recorded: 0, quarters: if broken_clocks { 3 } else { 0 }, per_mille: 0 }
    }

    /// Units are consumed of what was charged before.
    pub(crate) fn spent(&mut self, key: usize, consumed: Consumed) {
        let seq = self.next();
        self.keys[key].record(consumed.at, seq, What::Consumed(consumed));
    }

    /// Units that a check without an id consumed at `line` were rolled back.
    pub(crate) fn returned(&mut self, key: usize, line: Stamp, units: u64) {
        let records = &mut self.keys[key].records;
        let is_charge = |record: &Record| matches!(record.what, What::Consumed(consumed) if (consumed.line, consumed.units, consumed.of) == (line, units, None));
        if let Some(position) = records.iter().rposition(is_charge) {
            records.remove(position);
        }
    }

    /// A command of an entry came with these numbers and took units: so many, which may be none, are consumed at once.
    /// [`Self::touched`] follows when the entry is through.
    pub(crate) fn charged(&mut self, key: usize, consumed: Consumed, limit: Option<&Limit>) {
        let seq = self.next();
        let metered = &mut self.keys[key];
        metered.begun.get_or_insert(seq);
        if let Some(limit) = limit.filter(|limit| **limit != metered.limit) {
            metered.brought.push(Brought { seq, limit: limit.clone(), own: metered.own });
        }
        metered.own += consumed.units;
        if consumed.units > 0 {
            self.spent(key, consumed);
        }
    }

    /// A command of an entry came with these numbers and only told of leases. Whether they took hold by it isn't known, so what
    /// the entry charges after it is held to the larger of the two.
    pub(crate) fn reported(&mut self, key: usize, limit: &Limit) {
        let seq = self.next();
        let metered = &mut self.keys[key];
        if limit.cap() > metered.limit.cap() {
            metered.brought.push(Brought { seq, limit: limit.clone(), own: metered.own });
        }
    }

    /// An entry of a moment touched a counter, which has since these numbers, so many units out and so many used besides, the
    /// entry's own among them. Says whether a limit was lowered to what is used or below.
    pub(crate) fn touched(
        &mut self,
        key: usize,
        at: (Time, Stamp),
        limit: &Limit,
        out: u64,
        used: u64,
    ) -> bool {
        let (next, last) = (self.next(), self.next());
        let metered = &mut self.keys[key];
        let (own, brought) = (std::mem::take(&mut metered.own), std::mem::take(&mut metered.brought));
        // What was in use before the entry, or when other numbers took hold.
        let mut held = (metered.begun.take().unwrap_or(last), used.saturating_sub(own));
        let mut lowered = false;
        if metered.limit != *limit {
            lowered = limit.cap() < metered.limit.cap() && held.1 + out >= limit.cap();
            let touched = metered.touched;
            // They hold from the first command on that came with them; what the entry charged before went by the old ones.
            let first = brought.iter().find(|brought| brought.limit == *limit);
            let (seq, before) = first.map_or((next, own), |first| (first.seq, first.own));
            let switch = Switch { line: at.1, limit: limit.clone(), out, touched };
            metered.record(at.0, seq, What::Switched(switch));
            held = (seq, used.saturating_sub(own - before));
            metered.limit = limit.clone();
            metered.switched = at.0;
        }
        if at.0 < metered.switched + GRACE && metered.switched > 0 {
            metered.record(at.0, held.0, What::Used(held.1));
        }
        metered.touched = metered.touched.max(at.0);
        lowered
    }

    fn next(&mut self) -> u64 {
        self.recorded += 1;
        self.recorded
    }

    /// At the end. `came_back` says which parts of requests were returned.
    pub(crate) fn finish(
        &mut self,
        first: &[Limit],
        came_back: impl Fn(usize, RequestId) -> bool,
        findings: &mut Findings,
    ) {
        for (key, metered) in self.keys.iter_mut().enumerate() {
            metered.settle(&came_back);
            let deepest = match first[key].algorithm() {
                Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
                    metered.bucket(&first[key])
                }
                Algorithm::FixedWindow(_) | Algorithm::SlidingCounter => metered.windows(&first[key]),
                Algorithm::SlidingLog => metered.log(&first[key]),
            };
            let Some((at, beyond, cap)) = deepest else { continue };
            self.per_mille = self.per_mille.max(beyond * 1_000 / cap.max(1));
            if beyond > cap * self.quarters / 4 {
                findings.add("bounded_overshoot", at, || {
                    format!("key {key} is {beyond} units over its limit of {cap}")
                });
            }
        }
    }
}

/// Where a counter was furthest over its limit, by how much, of how much.
type Deepest = Option<(Time, u64, u64)>;

fn deeper(deepest: &mut Deepest, at: Time, beyond: u64, cap: u64) {
    if beyond > deepest.map_or(0, |(_, known, _)| known) {
        *deepest = Some((at, beyond, cap));
    }
}

impl Metered {
    fn record(&mut self, at: Time, seq: u64, what: What) {
        self.records.push(Record { at, seq, what });
    }

    /// Puts all in order, without what was returned.
    fn settle(&mut self, came_back: impl Fn(usize, RequestId) -> bool) {
        self.records.retain(|record| match &record.what {
            What::Consumed(consumed) => !consumed.of.is_some_and(|(group, id)| came_back(group, id)),
            What::Switched(_) | What::Used(_) => true,
        });
        self.records.sort_by_key(|record| (record.at, record.seq));
    }

    fn consumed(&self) -> impl Iterator<Item = &Consumed> {
        self.records.iter().filter_map(|record| match &record.what {
            What::Consumed(consumed) => Some(consumed),
            What::Switched(_) | What::Used(_) => None,
        })
    }

    fn switches(&self) -> impl DoubleEndedIterator<Item = (Time, &Switch)> {
        self.records.iter().filter_map(|record| match &record.what {
            What::Switched(switch) => Some((record.at, switch)),
            What::Consumed(_) | What::Used(_) => None,
        })
    }

    fn bucket(&self, first: &Limit) -> Deepest {
        let unit = i128::from(first.period().0) * 10_000;
        let (mut limit, mut used, mut now) = (first, 0_i128, 0);
        let (mut cap_until, mut cap_then) = (0, 0);
        let mut deepest = None;
        for Record { at, what, .. } in &self.records {
            let drained = i128::from(at.saturating_sub(now)) * i128::from(limit.n()) * FASTEST;
            (used, now) = ((used - drained).max(0), *at);
            match what {
                What::Consumed(consumed) => {
                    used += i128::from(consumed.units) * unit;
                    let cap = if *at < cap_until { limit.cap().max(cap_then) } else { limit.cap() };
                    let beyond = used - i128::from(cap) * unit;
                    if beyond > 0 {
                        let units = u64::try_from((beyond + unit - 1) / unit).unwrap_or(u64::MAX);
                        deeper(&mut deepest, *at, units, cap);
                    }
                }
                What::Switched(switch) => {
                    // The counter went by the new numbers from when it was touched last, at the earliest.
                    let faster = i128::from(switch.limit.n()) - i128::from(limit.n());
                    let more = i128::from(at.saturating_sub(switch.touched)) * faster.max(0) * FASTEST;
                    limit = &switch.limit;
                    (cap_until, cap_then) = (at + GRACE, switch.out);
                    // What was in use beyond them was clipped to them.
                    used = (used - more).max(0).min(i128::from(limit.cap().max(cap_then)) * unit);
                }
                What::Used(held) => used = used.min(i128::from(*held) * unit),
            }
        }
        deepest
    }

    fn windows(&self, first: &Limit) -> Deepest {
        let period = first.period().0;
        let mut sums: BTreeMap<u64, (u64, Time)> = BTreeMap::new();
        for consumed in self.consumed() {
            let (sum, at) = sums.entry(consumed.line.0 / period).or_default();
            (*sum, *at) = (*sum + consumed.units, consumed.at);
        }
        let mut deepest = None;
        for (window, (sum, at)) in sums {
            let (begin, end) = (window * period, (window + 1) * period);
            let cap =
                self.cap_between(first, |_, switch| switch.line.0 < begin, |_, switch| switch.line.0 < end);
            deeper(&mut deepest, at, sum.saturating_sub(cap), cap);
        }
        deepest.filter(|(_, beyond, _)| *beyond > 0)
    }

    fn log(&self, first: &Limit) -> Deepest {
        let span = first.period().0 - first.period().0 / 1_000 * 3;
        let (mut sum, mut oldest) = (0, self.consumed().peekable());
        let mut deepest = None;
        for consumed in self.consumed() {
            sum += consumed.units;
            while let Some(gone) = oldest.next_if(|oldest| oldest.at + span <= consumed.at) {
                sum -= gone.units;
            }
            let begin = consumed.at.saturating_sub(span + GRACE);
            let cap = self.cap_between(first, |at, _| at < begin, |at, _| at <= consumed.at);
            deeper(&mut deepest, consumed.at, u64::saturating_sub(sum, cap), cap);
        }
        deepest
    }

    /// The largest limit that held at the end of what is `before`, or took hold within.
    fn cap_between(
        &self,
        first: &Limit,
        before: impl Fn(Time, &Switch) -> bool,
        within: impl Fn(Time, &Switch) -> bool,
    ) -> u64 {
        let held = self.switches().rev().find(|(at, switch)| before(*at, switch));
        let held = held.map_or(first, |(_, switch)| &switch.limit);
        let more = self.switches().filter(|(at, switch)| !before(*at, switch) && within(*at, switch));
        more.map(|(_, switch)| switch.limit.cap()).max().unwrap_or(0).max(held.cap())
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

    /// Units of a bucket of 80 that becomes one of 28 by the entry of second 5, and how many of them were too many.
    fn beyond(consumed: &[(Time, u64)]) -> Option<u64> {
        let mut meter = BoundedOvershoot::new(vec![bucket(80)], false);
        for (second, units) in consumed {
            let consumed =
                Consumed { at: second * SECOND, units: *units, line: Stamp(second * SECOND), of: None };
            meter.charged(0, consumed, None);
        }
        let used: u64 = consumed.iter().filter(|(second, _)| *second == 5).map(|(_, units)| units).sum();
        meter.touched(0, (5 * SECOND, Stamp(5 * SECOND)), &bucket(28), 0, used.min(28));
        judged(meter, 80)
    }

    #[test]
    fn an_entry_charges_by_the_numbers_that_it_then_replaces() {
        assert_eq!(beyond(&[(5, 40)]), None);
        assert_eq!(beyond(&[(5, 81)]), Some(1));
    }

    #[test]
    fn after_that_entry_the_new_numbers_hold() {
        assert_eq!(beyond(&[(6, 28)]), None);
        assert_eq!(beyond(&[(6, 29)]), Some(1));
        // One comes back in a second.
        assert_eq!(beyond(&[(5, 40), (6, 1)]), None);
        assert_eq!(beyond(&[(5, 40), (6, 2)]), Some(1));
    }

    fn units(units: u64) -> Consumed {
        Consumed { at: SECOND, units, line: Stamp(SECOND), of: None }
    }

    fn judged(mut meter: BoundedOvershoot, first: u64) -> Option<u64> {
        let metered = &mut meter.keys[0];
        metered.settle(|_, _| false);
        metered.bucket(&bucket(first)).map(|(_, beyond, _)| beyond)
    }

    /// Seed 1239.
    #[test]
    fn numbers_that_a_mere_report_raised_hold_for_the_rest_of_its_entry() {
        for (taken, beyond) in [(36, None), (37, Some(1))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(10)], false);
            meter.reported(0, &bucket(36));
            meter.charged(0, units(taken), Some(&bucket(10)));
            meter.touched(0, (SECOND, Stamp(SECOND)), &bucket(36), 0, taken);
            assert_eq!(judged(meter, 10), beyond);
        }
    }

    /// Seed 1240.
    #[test]
    fn what_is_out_may_be_spent_when_an_entry_charged_more_than_the_burst_that_it_then_brought() {
        for (spent, beyond) in [(9, None), (10, Some(1))] {
            let mut meter = BoundedOvershoot::new(vec![bucket(94)], false);
            meter.charged(0, units(18), Some(&bucket(94)));
            meter.touched(0, (SECOND, Stamp(SECOND)), &bucket(17), 9, 8);
            meter.spent(0, units(spent));
            assert_eq!(judged(meter, 94), beyond);
        }
    }
}
