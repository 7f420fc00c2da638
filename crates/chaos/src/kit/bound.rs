//! Checks from outside that every interval admits at most (1 + overshoot) × (burst + rate × length).
//!
//! A check is charged at an unknown time between its request and its response. It counts for an interval only if both lie
//! within it, so a correct server never shows an excess. Only intervals from a request to a response matter. Their ends are
//! swept in order over a segment tree of their starts, in O(n log n).

use std::fmt;
use std::time::Duration;

pub use crate::renamed::in_kit_bound::*;

const MILLION: i128 = 1_000_000;

/// One admitted check, on the tester's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Operation {
    /// When it was first sent, in ns.
    pub invoked: u64,
    /// When its answer came, in ns.
    pub returned: u64,
    /// The tokens charged.
    pub cost: u64,
}

/// How much may be admitted: `burst` at once and `units` more each `period`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bound {
    /// In tokens.
    pub burst: u64,
    /// Tokens refilled per `period`.
    pub units: u64,
    /// The period of the rate.
    pub period: Duration,
    /// By how many millionths the servers' clock may be faster than the tester's.
    pub fast_ppm: u64,
    /// The rule's `max_overshoot`, in millionths.
    pub over_ppm: u64,
}

/// A bound in ticks: fractions of a token, chosen so that all arithmetic is in integers.
#[derive(Clone, Copy, Debug)]
struct Ticks {
    per_unit: i128,
    burst: i128,
    per_ns: i128,
}

impl Bound {
    /// A token bucket whose burst equals its refill per `period`.
    #[must_use]
    pub const fn bucket(units: u64, period: Duration) -> Self {
        Self { burst: units, units, period, fast_ppm: 0, over_ppm: 0 }
    }

    /// A bound that is at least as loose as both, for intervals of any length.
    #[must_use]
    pub fn loosest(self, other: Self) -> Self {
        let faster = |bound: Self, than: Self| {
            u128::from(bound.units) * than.period.as_nanos()
                > u128::from(than.units) * bound.period.as_nanos()
        };
        let rate = if faster(other, self) { other } else { self };
        Self {
            burst: self.burst.max(other.burst),
            fast_ppm: self.fast_ppm.max(other.fast_ppm),
            over_ppm: self.over_ppm.max(other.over_ppm),
            ..rate
        }
    }

    fn ticks(&self) -> Ticks {
        let period = i128::try_from(self.period.as_nanos()).expect("a test's period is short");
        let over = MILLION + i128::from(self.over_ppm);
        let per_ns = i128::from(self.units) * over * (MILLION + i128::from(self.fast_ppm));
        // Without reducing the fraction, a large monthly quota overflows.
        let (mut common, mut rest) = (period * MILLION, per_ns);
        while rest != 0 {
            (common, rest) = (rest, common % rest);
        }
        let per_millionth = period * MILLION / common.max(1);
        Ticks {
            per_unit: per_millionth * MILLION,
            burst: (i128::from(self.burst) * over).saturating_mul(per_millionth).min(i128::MAX / 2),
            per_ns: per_ns / common.max(1),
        }
    }
}

impl Ticks {
    /// Converts to tokens, rounding up. Negative values become 0.
    fn units(&self, ticks: i128) -> u64 {
        let ticks = ticks.max(0);
        let units = ticks.div_euclid(self.per_unit) + i128::from(ticks.rem_euclid(self.per_unit) > 0);
        u64::try_from(units).unwrap_or(u64::MAX)
    }
}

/// An interval that exceeded its bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Excess {
    /// Its beginning on the tester's clock, in ns.
    pub from: u64,
    /// Its end, in ns.
    pub to: u64,
    /// Tokens that were certainly charged in it.
    pub admitted: u64,
    /// Tokens beyond the bound, rounded up.
    pub beyond: u64,
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let length = Duration::from_nanos(self.to - self.from);
        let Self { admitted, beyond, from, to } = self;
        write!(f, "{admitted} tokens admitted within {length:?} ({from}..{to} ns), {beyond} beyond the bound")
    }
}

/// The interval that exceeds the bound by most; `None` when none does.
///
/// # Panics
/// When an operation returned before it was invoked: then the recording is broken.
#[must_use]
pub fn worst_excess(operations: &[Operation], bound: Bound) -> Option<Excess> {
    worst(operations, bound.ticks(), u64::MAX)
}

/// The interval shorter than `length` that exceeds `units` tokens by most, if any does.
///
/// # Panics
/// As [`worst_excess`].
#[must_use]
pub fn worst_span(operations: &[Operation], units: u64, length: Duration) -> Option<Excess> {
    let ticks = Ticks { per_unit: 1, burst: i128::from(units), per_ns: 0 };
    worst(operations, ticks, u64::try_from(length.as_nanos()).unwrap_or(u64::MAX))
}

/// For each response in order: its time, and the most tokens beyond the refill in any interval that ends there. For a
/// correct server that is at most the burst.
///
/// # Panics
/// As [`worst_excess`].
#[must_use]
pub fn burst_levels(operations: &[Operation], bound: Bound) -> Vec<(u64, u64)> {
    let ticks = Ticks { burst: 0, ..bound.ticks() };
    let mut levels = Vec::with_capacity(operations.len());
    sweep(operations, ticks, u64::MAX, |end, _, beyond| levels.push((end, ticks.units(beyond))));
    levels
}

/// Of the intervals shorter than `length`, the one that is furthest above `ticks`.
fn worst(operations: &[Operation], ticks: Ticks, length: u64) -> Option<Excess> {
    let mut worst: Option<(i128, u64, u64)> = None;
    sweep(operations, ticks, length, |to, from, beyond| {
        if beyond > 0 && worst.is_none_or(|(most, ..)| beyond > most) {
            worst = Some((beyond, from, to));
        }
    });
    worst.map(|(beyond, from, to)| Excess {
        from,
        to,
        admitted: charged_within(operations, from, to),
        beyond: ticks.units(beyond),
    })
}

/// For each response in order, finds the worst interval shorter than `length` that ends there. The callback gets its end,
/// its start and its excess in ticks.
fn sweep(operations: &[Operation], ticks: Ticks, length: u64, mut visit: impl FnMut(u64, u64, i128)) {
    let mut by_end = operations.to_vec();
    by_end.sort_unstable_by_key(|operation| operation.returned);
    let mut starts: Vec<u64> = operations.iter().map(|operation| operation.invoked).collect();
    starts.sort_unstable();
    starts.dedup();

    let mut tree = Starts::new(starts.len());
    let (mut begun, mut expired) = (0, 0);
    for operation in &by_end {
        let end = operation.returned;
        assert!(operation.invoked <= end, "answered before it was asked: {operation:?}");
        // A start enters the tree only once the sweep has passed it.
        while let Some(start) = starts.get(begun).filter(|start| **start <= end) {
            tree.begin(begun, i128::from(*start) * ticks.per_ns);
            begun += 1;
        }
        while starts.get(expired).is_some_and(|start| *start <= end && end - start >= length) {
            tree.end(expired);
            expired += 1;
        }
        let index = starts.binary_search(&operation.invoked).expect("every beginning is there");
        tree.charge(index, i128::from(operation.cost) * ticks.per_unit);
        if let Some((level, start)) = tree.highest() {
            visit(end, starts[start], level - ticks.burst - i128::from(end) * ticks.per_ns);
        }
    }
}

/// The tokens that were certainly charged between two times.
#[must_use]
pub fn charged_within(operations: &[Operation], from: u64, to: u64) -> u64 {
    operations
        .iter()
        .filter(|operation| from <= operation.invoked && operation.returned <= to)
        .map(|operation| operation.cost)
        .sum()
}

/// A segment tree over interval starts. A start's level is its time in ticks, plus all charges from then on.
#[derive(Debug)]
struct Starts {
    /// The children of `i` are `2i` and `2i + 1`. The second half holds the leaves.
    nodes: Vec<Node>,
    leaves: usize,
}

/// A range of starts.
#[derive(Clone, Copy, Debug, Default)]
struct Node {
    /// The sum of the charges in the range.
    charged: i128,
    /// The level and index of the highest active start, ignoring charges after the range.
    highest: Option<(i128, usize)>,
}

impl Starts {
    fn new(count: usize) -> Self {
        let leaves = count.next_power_of_two();
        Self { nodes: vec![Node::default(); 2 * leaves], leaves }
    }

    fn begin(&mut self, index: usize, ticks: i128) {
        let leaf = &mut self.nodes[self.leaves + index];
        leaf.highest = Some((ticks + leaf.charged, index));
        self.update_ancestors(index);
    }

    fn end(&mut self, index: usize) {
        self.nodes[self.leaves + index].highest = None;
        self.update_ancestors(index);
    }

    fn charge(&mut self, index: usize, ticks: i128) {
        let leaf = &mut self.nodes[self.leaves + index];
        leaf.charged += ticks;
        leaf.highest = leaf.highest.map(|(level, index)| (level + ticks, index));
        self.update_ancestors(index);
    }

    fn highest(&self) -> Option<(i128, usize)> {
        self.nodes[1].highest
    }

    fn update_ancestors(&mut self, index: usize) {
        let mut node = (self.leaves + index) / 2;
        while node > 0 {
            let (left, right) = (self.nodes[2 * node], self.nodes[2 * node + 1]);
            let before = left.highest.map(|(level, index)| (level + right.charged, index));
            self.nodes[node] =
                Node { charged: left.charged + right.charged, highest: before.max(right.highest) };
            node /= 2;
        }
    }
}

#[cfg(test)]
mod tests;
