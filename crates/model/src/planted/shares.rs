//! Known wrong versions of moving usage between regional shares, planted in the same way as the other [bugs](super::Bug).

/// A wrong version that can be put back.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum Bug {
    /// A share is credited all that another was charged, though some of it has refilled meanwhile.
    CreditInFull = 1,
    /// A share is credited what it requested, not what the other was charged.
    CreditRequested,
    /// A share is credited for a charge in another window.
    CreditAcrossWindows,
    /// A transfer without a reply is credited.
    CreditUnanswered,
}

impl Bug {
    /// All of them.
    pub const ALL: &[Self] =
        &[Self::CreditInFull, Self::CreditRequested, Self::CreditAcrossWindows, Self::CreditUnanswered];

    /// Its name on command lines and in reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::CreditInFull => "credit-in-full",
            Self::CreditRequested => "credit-requested",
            Self::CreditAcrossWindows => "credit-across-windows",
            Self::CreditUnanswered => "credit-unanswered",
        }
    }
}

#[cfg(feature = "planted")]
static PLANTED: std::sync::atomic::AtomicU8 = std::sync::atomic::AtomicU8::new(0);

/// Puts `bug` into this process, in place of the one before; `None` takes it out.
#[cfg(feature = "planted")]
pub fn plant(bug: Option<Bug>) {
    PLANTED.store(bug.map_or(0, |bug| bug as u8), std::sync::atomic::Ordering::Relaxed);
}

/// Whether `bug` is in.
#[cfg(feature = "planted")]
#[must_use]
pub fn is(bug: Bug) -> bool {
    PLANTED.load(std::sync::atomic::Ordering::Relaxed) == bug as u8
}

/// Whether `bug` is in: never, in a build that knows no bugs.
#[cfg(not(feature = "planted"))]
#[must_use]
pub const fn is(_: Bug) -> bool {
    false
}
