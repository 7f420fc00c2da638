//! The `quota_mode` of a call, by which Envoy checks limits first and charges them afterwards.
//!
//! The generated messages lack this field, because adding one would break programs that write them as literals.

/// What a call does to its counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuotaMode {
    /// The same as [`Self::CheckAndConsume`].
    #[default]
    Default = 0,
    /// Charges the hits if they fit.
    CheckAndConsume = 1,
    /// Says whether the hits would fit, and charges nothing.
    Check = 2,
    /// Charges the hits, even beyond the limit.
    Consume = 3,
}

impl QuotaMode {
    const ALL: [Self; 4] = [Self::Default, Self::CheckAndConsume, Self::Check, Self::Consume];

    /// The mode with this number in the protocol.
    #[must_use]
    pub fn from_number(number: i32) -> Option<Self> {
        Self::ALL.into_iter().find(|mode| *mode as i32 == number)
    }

    /// The mode with this name or number, as proto3 JSON writes it.
    #[must_use]
    pub fn from_json(text: &str) -> Option<Self> {
        let named = Self::ALL.into_iter().find(|mode| mode.name() == text);
        named.or_else(|| Self::from_number(text.parse().ok()?))
    }

    /// Its name in the protocol.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Default => "DEFAULT",
            Self::CheckAndConsume => "CHECK_AND_CONSUME",
            Self::Check => "CHECK",
            Self::Consume => "CONSUME",
        }
    }

    /// The encoded field that repeats the mode in a response. Envoy takes a response without it for an error.
    #[must_use]
    pub const fn response_field(self) -> &'static [u8] {
        const TAG: u8 = 8 << 3;
        match self {
            Self::Default => &[],
            Self::CheckAndConsume => &[TAG, Self::CheckAndConsume as u8],
            Self::Check => &[TAG, Self::Check as u8],
            Self::Consume => &[TAG, Self::Consume as u8],
        }
    }
}
