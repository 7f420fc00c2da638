//! The state of a counter, as plain data. The algorithms are in `algorithm/`, and the shard has its own compact storage.

use std::collections::VecDeque;

use leasehold_model::Stamp;

/// The state of one counter. The limit's algorithm determines the variant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    /// Token and leaky bucket.
    Bucket(BucketState),
    /// Shaper.
    Queue(QueueState),
    /// Fixed window.
    Window(WindowState),
    /// Sliding log.
    Log(LogState),
    /// Sliding counter.
    Counter(CounterState),
}

/// A bucket stores its usage, not its remaining tokens, so that usage survives a change of the limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct BucketState {
    /// The usage at `at`, in tokens times the period in nanoseconds. This is exact: `dt` nanoseconds refill `dt · n`.
    pub used: u128,
    /// The time of the last update.
    pub at: Stamp,
}

/// A shaper's queue, stored as the wait of the next token. Tokens' turns are period/n apart.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct QueueState {
    /// The nanoseconds from `at` to the next free turn, multiplied by n so that each turn adds exactly `period`.
    pub ahead: u128,
    /// The time of the last update.
    pub at: Stamp,
}

/// Units counted in one window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WindowState {
    /// The start of the window.
    pub start: Stamp,
    /// Units taken in it.
    pub count: u64,
}

/// Every admitted cost of the last period, oldest first, with one entry per timestamp.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogState {
    entries: VecDeque<(Stamp, u64)>,
    /// The cached total of all entries.
    sum: u128,
}

impl LogState {
    /// (timestamp, tokens), in strictly ascending order of time.
    #[must_use]
    pub fn entries(&self) -> &VecDeque<(Stamp, u64)> {
        &self.entries
    }

    pub(crate) const fn sum(&self) -> u128 {
        self.sum
    }

    /// Adds tokens. `at` must not be before the newest entry.
    pub(crate) fn add(&mut self, at: Stamp, units: u64) {
        match self.entries.back_mut() {
            Some((youngest, held)) if *youngest == at => {
                let before = *held;
                *held = held.saturating_add(units);
                self.sum += u128::from(*held - before);
            }
            Some(_) | None if units > 0 => {
                self.entries.push_back((at, units));
                self.sum += u128::from(units);
            }
            Some(_) | None => {}
        }
    }

    /// Adds units at any timestamp.
    pub(crate) fn insert(&mut self, at: Stamp, units: u64) {
        let mut later = self.entries.split_off(self.entries.partition_point(|&(entry, _)| entry <= at));
        self.add(at, units);
        self.entries.append(&mut later);
    }

    /// Takes up to `units` out of an entry, and the entry away when none are left. Returns how many it took.
    pub(crate) fn take(&mut self, index: usize, units: u64) -> u64 {
        let Some((_, held)) = self.entries.get_mut(index) else { return 0 };
        let taken = units.min(*held);
        *held -= taken;
        self.sum -= u128::from(taken);
        if *held == 0 {
            self.entries.remove(index);
        }
        taken
    }

    /// Moves the units of an entry into the next one.
    pub(crate) fn merge_into_next(&mut self, index: usize) {
        let units = self.take(index, u64::MAX);
        if let Some((_, held)) = self.entries.get_mut(index) {
            let added = units.min(u64::MAX - *held);
            *held += added;
            self.sum += u128::from(added);
        }
    }

    pub(crate) fn drop_oldest(&mut self) {
        if let Some((_, units)) = self.entries.pop_front() {
            self.sum -= u128::from(units);
        }
    }
}

impl FromIterator<(Stamp, u64)> for LogState {
    /// Timestamps must ascend strictly.
    fn from_iter<I: IntoIterator<Item = (Stamp, u64)>>(entries: I) -> Self {
        let entries: VecDeque<_> = entries.into_iter().collect();
        let sum = entries.iter().map(|&(_, units)| u128::from(units)).sum();
        Self { entries, sum }
    }
}

/// Two neighbouring windows.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CounterState {
    /// The index of the current window: timestamp / period.
    pub window: u64,
    /// Units in the window before it.
    pub previous: u64,
    /// Units in it.
    pub current: u64,
}
