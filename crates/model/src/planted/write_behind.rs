//! Deliberate bugs in write-behind, where a leader answers from memory and commits later. They are planted in
//! the same way as the other [bugs](super::Bug).

/// A bug that can be enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum Bug {
    /// A new leader charges nothing for what its predecessor did not commit.
    NoTakeoverCharge = 1,
    /// A leader admits any number of tokens ahead of the commit.
    UncommittedUnbounded,
    /// A new leader charges only the counters that have state.
    AbsentKeysNotCharged,
    /// A leader answers from memory after its standing lease has ended.
    StandingLeaseOverrun,
    /// A leader answers from memory while an entry in flight changes the same counter.
    InFlightIgnored,
}

impl Bug {
    /// Every variant.
    pub const ALL: &[Self] = &[
        Self::NoTakeoverCharge,
        Self::UncommittedUnbounded,
        Self::AbsentKeysNotCharged,
        Self::StandingLeaseOverrun,
        Self::InFlightIgnored,
    ];

    /// Its name on command lines and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::NoTakeoverCharge => "no-takeover-charge",
            Self::UncommittedUnbounded => "uncommitted-unbounded",
            Self::AbsentKeysNotCharged => "absent-keys-not-charged",
            Self::StandingLeaseOverrun => "standing-lease-overrun",
            Self::InFlightIgnored => "in-flight-ignored",
        }
    }
}

super::switch::switch!();
