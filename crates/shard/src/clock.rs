//! The shard clock, which follows the monotonic boot clock and slews toward wall time. Pure.
//!
//! Invariant: timestamps never decrease, and advance at the boot clock's rate to within one part in [`RATE_ERROR_DIVISOR`]. A
//! wall clock jump therefore neither creates nor destroys tokens.

use leasehold_model::planted::{self, Bug};
use leasehold_model::{BootTime, Nanos, Stamp, WallTime};

/// The maximum slew is 0.1 %. An error of one hour takes six weeks to correct, during which rates are off by 0.1 %.
const RATE_ERROR_DIVISOR: u64 = 1_000;

/// How often to read wall time. Clocks drift by only parts per million, so more often would gain nothing.
const ADJUST_EVERY: Nanos = Nanos::from_secs(1);

/// A clock that follows the boot clock and slews toward wall time.
#[derive(Clone, Copy, Debug)]
pub struct SlewingClock {
    /// The boot time and timestamp at the last adjustment.
    boot: BootTime,
    stamp: Stamp,
    /// Wall time minus the timestamp at the last adjustment.
    offset: i128,
}

impl SlewingClock {
    /// A clock that starts at wall time.
    #[must_use]
    pub const fn new(boot: BootTime, wall: WallTime) -> Self {
        Self { boot, stamp: Stamp(wall.0), offset: 0 }
    }

    /// A clock that read `stamp` at `boot`, regardless of wall time. A new leader uses it to continue from its last
    /// applied entry.
    #[must_use]
    pub const fn continued(boot: BootTime, stamp: Stamp) -> Self {
        Self { boot, stamp, offset: 0 }
    }

    /// The timestamp at `boot`. Calls `wall` only if an adjustment is due.
    pub fn stamp(&mut self, boot: BootTime, wall: impl FnOnce() -> WallTime) -> Stamp {
        if self.is_adjustment_due(boot) {
            self.adjust(boot, wall());
        }
        self.read(boot)
    }

    /// The timestamp at `boot`, without adjusting.
    #[must_use]
    pub fn read(&self, boot: BootTime) -> Stamp {
        let elapsed = boot.since(self.boot);
        let slew = u128::from(elapsed.0 / RATE_ERROR_DIVISOR).min(self.offset.unsigned_abs());
        let slew = Nanos(u64::try_from(slew).unwrap_or(u64::MAX));
        let straight = self.stamp.after(elapsed);
        if self.offset < 0 { straight.before(slew) } else { straight.after(slew) }
    }

    fn is_adjustment_due(&self, boot: BootTime) -> bool {
        boot.since(self.boot) >= ADJUST_EVERY || planted::is(Bug::LeaderUsesWallClock)
    }

    /// Starts slewing toward `wall`, without a jump.
    fn adjust(&mut self, boot: BootTime, wall: WallTime) {
        let stamp = if planted::is(Bug::LeaderUsesWallClock) { Stamp(wall.0) } else { self.read(boot) };
        let offset = i128::from(wall.0) - i128::from(stamp.0);
        *self = Self { boot: self.boot.max(boot), stamp, offset };
    }
}

#[cfg(test)]
mod tests;
