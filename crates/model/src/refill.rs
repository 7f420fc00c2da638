//! How fast a region's share of a global bucket refills.

/// A percentage of the share's usual rate. The percentages of all regions average at most 100.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct RefillRate(u16);

impl RefillRate {
    /// The rate while all regions are up.
    pub const NORMAL: Self = Self(100);
    /// The rate that a region may use without a refill lease. Only the rest goes to the other regions while it is
    /// unreachable, so two of three regions then refill at 93 % of the limit.
    pub const FLOOR: Self = Self(20);

    /// Converts a percentage, raising it to at least [`Self::FLOOR`].
    #[must_use]
    pub fn from_percent(percent: u32) -> Self {
        Self(u16::try_from(percent).unwrap_or(u16::MAX)).max(Self::FLOOR)
    }

    /// 100 is [`Self::NORMAL`].
    #[must_use]
    pub const fn percent(self) -> u16 {
        self.0
    }
}
