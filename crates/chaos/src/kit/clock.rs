//! The tests' clock: real time, read in this one place.

use std::time::{Duration, Instant, SystemTime};

/// The wall clock in milliseconds since 1970, for comparison with a node's.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "only the calendar tells whether a node's was moved")]
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// A stopwatch that gives several tasks a common time base.
#[derive(Clone, Copy, Debug)]
pub struct Timeline(Instant);

impl Timeline {
    /// Begins now.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a load on real processes is timed in real time")]
    pub fn start() -> Self {
        Self(Instant::now())
    }

    /// Time since its beginning.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.0.elapsed()
    }

    /// The same in ns.
    #[must_use]
    pub fn now_ns(&self) -> u64 {
        u64::try_from(self.elapsed().as_nanos()).unwrap_or(u64::MAX)
    }
}

/// A timeout in real time.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    start: Instant,
    within: Duration,
}

impl Deadline {
    /// A deadline `within` from now.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "real processes are waited for in real time")]
    pub fn after(within: Duration) -> Self {
        Self { start: Instant::now(), within }
    }

    /// Whether the deadline has passed.
    #[must_use]
    pub fn passed(&self) -> bool {
        self.start.elapsed() >= self.within
    }

    /// Time since it was set.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    /// The time until the deadline.
    #[must_use]
    pub fn left(&self) -> Duration {
        self.within.saturating_sub(self.start.elapsed())
    }

    /// Polls until the closure returns a value or the deadline passes.
    pub fn poll<T>(&self, mut attempt: impl FnMut() -> Option<T>) -> Option<T> {
        loop {
            if let Some(answer) = attempt() {
                return Some(answer);
            }
            if self.passed() {
                return None;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}
