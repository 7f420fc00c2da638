//! The periods of a run in which the machine was too busy for deadlines to mean anything.

use super::{Busy, Call};

/// A stall can cause an election or a backlog, which affects requests for this long after it.
const AFTERMATH_NS: u64 = 1_000_000_000;

/// Disjoint and in order.
#[derive(Clone, Debug, Default)]
pub(crate) struct BusyPeriods(Vec<Busy>);

impl BusyPeriods {
    /// No busy periods, so every missed deadline counts.
    pub(crate) const NONE: Self = Self(Vec::new());

    pub(super) fn add(&mut self, new: Busy) {
        let first = self.0.partition_point(|old| old.to < new.from);
        let end = self.0.partition_point(|old| old.from <= new.to);
        let join = |all: Busy, old: Busy| Busy { from: all.from.min(old.from), to: all.to.max(old.to) };
        let joined = self.0.drain(first..end).fold(new, join);
        self.0.insert(first, joined);
    }

    /// The busy time between two moments.
    pub(crate) fn within_ns(&self, from: u64, to: u64) -> u64 {
        let later = self.0[self.0.partition_point(|busy| busy.to <= from)..].iter();
        later
            .take_while(|busy| busy.from < to)
            .map(|busy| busy.to.min(to).saturating_sub(busy.from.max(from)))
            .sum()
    }

    /// A length of time that starts at `from`, without its busy part.
    pub(crate) fn deduct(&self, from: u64, length_ns: u64) -> u64 {
        length_ns - self.within_ns(from, from.saturating_add(length_ns))
    }

    /// Whether the machine may have made this call time out.
    pub(crate) fn affects(&self, call: &Call) -> bool {
        self.within_ns(call.invoked.saturating_sub(AFTERMATH_NS), call.returned.unwrap_or(call.invoked)) > 0
    }
}
