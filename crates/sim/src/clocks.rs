//! A machine's three clocks, as functions of *true time*, the simulator's own clock. Boot time counts
//! suspend, monotonic time does not, and wall time can step.
//!
//! Invariant: boot time and monotonic time never run backwards.

use leasehold_model::{BootTime, WallTime};

/// Nanoseconds of true time since the simulation began.
pub(crate) type Time = u64;

/// One millisecond.
pub(crate) const MILLI: Time = 1_000_000;
/// One second.
pub(crate) const SECOND: Time = 1_000_000_000;
/// The correct wall time at the start of a simulation.
const EPOCH: u64 = 1_800_000_000 * SECOND;

/// The clocks of one machine.
#[derive(Clone, Debug)]
pub(crate) struct Clocks {
    /// When the rate last changed, and what boot-time showed then.
    since: Time,
    boot: u64,
    /// The drift of all three clocks. Positive is fast.
    rate_ppm: i64,
    /// How far wall time is ahead of boot-time.
    wall_ahead: i128,
    /// Boot-time that was spent suspended.
    slept: u64,
    asleep_since: Option<u64>,
}

impl Clocks {
    /// Clocks that drift by `rate_ppm`. The machine booted `boot` ago, and wall time is off by `wall_off`
    /// nanoseconds.
    #[must_use]
    pub(crate) fn new(boot: u64, rate_ppm: i64, wall_off: i64) -> Self {
        let wall_ahead = i128::from(EPOCH) - i128::from(boot) + i128::from(wall_off);
        Self { since: 0, boot, rate_ppm, wall_ahead, slept: 0, asleep_since: None }
    }

    /// Boot time at the true time `now`.
    #[must_use]
    pub(crate) fn boot_time(&self, now: Time) -> BootTime {
        let elapsed = i128::from(now.saturating_sub(self.since));
        let shown = elapsed + elapsed * i128::from(self.rate_ppm) / 1_000_000;
        BootTime(self.boot.saturating_add(u64::try_from(shown).unwrap_or(0)))
    }

    /// The clock of a process's timers: boot time without suspends.
    #[must_use]
    pub(crate) fn monotonic(&self, now: Time) -> u64 {
        self.asleep_since.unwrap_or(self.boot_time(now).0) - self.slept
    }

    /// Wall time at the true time `now`.
    #[must_use]
    pub(crate) fn wall(&self, now: Time) -> WallTime {
        let wall = i128::from(self.boot_time(now).0) + self.wall_ahead;
        WallTime(u64::try_from(wall).unwrap_or(0))
    }

    /// Steps the wall clock.
    pub(crate) fn step(&mut self, by: i64) {
        self.wall_ahead += i128::from(by);
    }

    /// Changes the drift from `now` on.
    pub(crate) fn drift(&mut self, now: Time, rate_ppm: i64) {
        self.boot = self.boot_time(now).0;
        self.since = now;
        self.rate_ppm = rate_ppm;
    }

    /// The machine is suspended.
    pub(crate) fn sleep(&mut self, now: Time) {
        self.asleep_since.get_or_insert(self.boot_time(now).0);
    }

    /// The machine resumes.
    pub(crate) fn wake(&mut self, now: Time) {
        if let Some(since) = self.asleep_since.take() {
            self.slept += self.boot_time(now).0 - since;
        }
    }
}
