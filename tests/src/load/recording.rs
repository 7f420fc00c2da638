//! The outcome of every check of a load, and statistics over them.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use super::{Answer, Source};
use crate::bound::{Bound, Operation, worst_excess};

/// How a check ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Charged.
    Admitted,
    /// Over the limit.
    Denied,
    /// No decision arrived. It may have been charged.
    Unknown,
}

/// One check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Recorded {
    /// The index into the load's values.
    pub value: usize,
    /// The cost in tokens.
    pub cost: u64,
    /// When it was first sent, in ns on the load's clock.
    pub invoked_ns: u64,
    /// When its answer came, or when it was given up.
    pub returned_ns: u64,
    /// How often it was sent.
    pub tries: u32,
    /// How many attempts got a failure-mode response instead of the owner's decision.
    pub unavailable: u32,
    /// How it ended.
    pub outcome: Outcome,
    /// Who admitted it.
    pub source: Option<Source>,
}

impl Recorded {
    /// Records a single attempt of cost 1. `during_ns` runs from the request to the response.
    ///
    /// # Panics
    /// If the check failed open, because the overshoot check would not count it.
    #[must_use]
    pub fn of(value: usize, during_ns: Range<u64>, answer: Answer) -> Self {
        let (outcome, source) = match answer {
            Answer::Admitted(source) => (Outcome::Admitted, Some(source)),
            Answer::Denied => (Outcome::Denied, None),
            Answer::Unavailable | Answer::Failed => (Outcome::Unknown, None),
            Answer::FailedOpen => panic!("a check of counter {value} passed without a decision"),
        };
        let (invoked_ns, returned_ns) = (during_ns.start, during_ns.end);
        let unavailable = u32::from(answer == Answer::Unavailable);
        Self { value, cost: 1, invoked_ns, returned_ns, tries: 1, unavailable, outcome, source }
    }

    const fn operation(&self) -> Operation {
        Operation { invoked: self.invoked_ns, returned: self.returned_ns, cost: self.cost }
    }
}

/// All checks of a load, ordered by when they were first sent.
#[derive(Clone, Debug, Default)]
pub struct Recording {
    /// Every check.
    pub checks: Vec<Recorded>,
}

impl Recording {
    /// The number of checks with this outcome.
    #[must_use]
    pub fn count(&self, outcome: Outcome) -> usize {
        self.checks.iter().filter(|check| check.outcome == outcome).count()
    }

    /// How many of the checks that were first sent in `during_ns` this source admitted.
    #[must_use]
    pub fn admitted_by(&self, source: Source, during_ns: Range<u64>) -> usize {
        let sent = self.checks.iter().filter(|check| during_ns.contains(&check.invoked_ns));
        sent.filter(|check| check.source == Some(source)).count()
    }

    /// The total cost of the checks that are known to be admitted.
    #[must_use]
    pub fn admitted_tokens(&self) -> u64 {
        self.of(Outcome::Admitted).map(|check| check.cost).sum()
    }

    /// Checks that were sent more than once.
    #[must_use]
    pub fn retried(&self) -> usize {
        self.checks.iter().filter(|check| check.tries > 1).count()
    }

    /// The number of checks that got at least one failure-mode response.
    #[must_use]
    pub fn unavailable(&self) -> usize {
        self.checks.iter().filter(|check| check.unavailable > 0).count()
    }

    /// The admitted checks of one of the load's values, for [`crate::bound`].
    #[must_use]
    pub fn operations(&self, value: usize) -> Vec<Operation> {
        self.of(Outcome::Admitted).filter(|check| check.value == value).map(Recorded::operation).collect()
    }

    /// Fails when any of the load's counters was granted more than the bound in any interval.
    ///
    /// # Panics
    /// If so, naming the counter and the interval.
    pub fn assert_within(&self, bound: Bound) {
        let mut counters: BTreeMap<usize, Vec<Operation>> = BTreeMap::new();
        for check in self.of(Outcome::Admitted) {
            counters.entry(check.value).or_default().push(check.operation());
        }
        for (value, operations) in counters {
            if let Some(excess) = worst_excess(&operations, bound) {
                panic!("counter {value}: {excess}; {bound:?}; {self}");
            }
        }
    }

    /// The time from `moment_ns` to the first admission of a check sent at or after it.
    #[must_use]
    pub fn granted_after(&self, moment_ns: u64) -> Option<Duration> {
        let later = self.of(Outcome::Admitted).filter(|check| check.invoked_ns >= moment_ns);
        let first = later.map(|check| check.returned_ns).min()?;
        Some(Duration::from_nanos(first - moment_ns))
    }

    /// The longest time without a decision, admitted or denied, between the first and the last one.
    #[must_use]
    pub fn longest_silence(&self) -> Duration {
        let decided = self.checks.iter().filter(|check| check.outcome != Outcome::Unknown);
        longest_gap(decided.map(|check| check.returned_ns))
    }

    /// The longest time in which nothing was admitted, from the first check until the last one ended. Denials don't end it.
    #[must_use]
    pub fn longest_without_grant(&self) -> Duration {
        let first = self.checks.iter().map(|check| check.invoked_ns).min();
        let last = self.checks.iter().map(|check| check.returned_ns).max();
        let grants = self.of(Outcome::Admitted).map(|check| check.returned_ns);
        longest_gap(grants.chain(first).chain(last))
    }

    /// The longest that a check took.
    #[must_use]
    pub fn slowest(&self) -> Duration {
        let longest = self.checks.iter().map(|check| check.returned_ns - check.invoked_ns).max().unwrap_or(0);
        Duration::from_nanos(longest)
    }

    fn of(&self, outcome: Outcome) -> impl Iterator<Item = &Recorded> {
        self.checks.iter().filter(move |check| check.outcome == outcome)
    }
}

/// The longest gap between consecutive timestamps.
fn longest_gap(moments_ns: impl Iterator<Item = u64>) -> Duration {
    let mut moments_ns: Vec<u64> = moments_ns.collect();
    moments_ns.sort_unstable();
    Duration::from_nanos(moments_ns.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or(0))
}

impl fmt::Display for Recording {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} checks: {} admitted, {} denied, {} unknown, {} unavailable, {} retried; slowest {:?}, longest silence {:?}",
            self.checks.len(),
            self.count(Outcome::Admitted),
            self.count(Outcome::Denied),
            self.count(Outcome::Unknown),
            self.unavailable(),
            self.retried(),
            self.slowest(),
            self.longest_silence()
        )
    }
}
