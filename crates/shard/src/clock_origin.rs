//! How a new leader initialises its shard clock.
//!
//! Invariant: the clock continues from the last applied entry, plus the boot-clock time since that entry was received.
//! A wrong wall clock therefore neither creates nor destroys tokens. Only a shard without time-dependent state starts
//! at wall time.

use leasehold_model::{BootTime, Stamp, WallTime};

use crate::SlewingClock;

/// The newest applied timestamp, and when this node received its entry.
///
/// The entry arrived after the leader timestamped it, so extrapolating never runs ahead of the leader's clock. After a
/// restart or snapshot the apply time is used instead. The clock then lags, which cannot over-admit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Anchor {
    /// When the entry was received.
    pub boot: BootTime,
    /// Its timestamp.
    pub stamp: Stamp,
}

impl Anchor {
    /// Updates the anchor with an entry's timestamp, if that is newer.
    pub fn note(known: &mut Option<Self>, stamp: Stamp, received: BootTime) {
        if stamp > known.map_or(Stamp::ZERO, |known| known.stamp) {
            *known = Some(Self { boot: received, stamp });
        }
    }
}

/// The state from which a new leader starts its shard clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOrigin {
    /// None when nothing was ever applied.
    pub anchor: Option<Anchor>,
    /// The shard has no time-dependent state, so its clock may jump forward.
    pub empty: bool,
}

impl ClockOrigin {
    /// The clock of a leader that begins to serve at `boot`, when its wall clock shows `wall`.
    #[must_use]
    pub fn start_clock(self, boot: BootTime, wall: WallTime) -> SlewingClock {
        let Some(anchor) = self.anchor else { return SlewingClock::new(boot, wall) };
        let clock = SlewingClock::continued(anchor.boot, anchor.stamp);
        if self.empty && wall.0 > clock.read(boot).0 { SlewingClock::new(boot, wall) } else { clock }
    }
}
