//! A request for one counter's tokens, and its decision. A denial is a value, never an error.

use leasehold_model::Nanos;

/// A request for tokens of one counter: anything from `min` to `max` units, the more the better.
///
/// A check has `min == max == cost`. `max == 0` is a peek, which is decided like a cost of 1 and charges nothing. All
/// values are valid: a `min` of 0 counts as 1, and a `max` below `min` as `min`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TokenRequest {
    /// The fewest tokens to accept.
    pub min: u64,
    /// Most units wanted.
    pub max: u64,
}

impl TokenRequest {
    /// Exactly `cost` units or none; 0 peeks.
    #[must_use]
    pub const fn exactly(cost: u64) -> Self {
        Self { min: cost, max: cost }
    }

    /// Reads the counter without charging.
    pub const PEEK: Self = Self::exactly(0);

    /// Whether this charges nothing.
    #[must_use]
    pub const fn is_peek(self) -> bool {
        self.max == 0
    }
}

/// When a denied request would be admitted, without other traffic. `Never` sorts after any wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RetryAfter {
    /// After exactly this long; one nanosecond earlier it is still refused.
    In(Nanos),
    /// At no time: it asks for more than the limit can ever hold.
    Never,
}

/// One counter's decision on one request.
///
/// Durations are exact, and saturate at 64 bits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Decision {
    /// Whether at least `min` units could be taken (for a peek: whether one unit could).
    pub allowed: bool,
    /// Units taken: `min..=max` when allowed, 0 when refused and for a peek.
    pub granted: u64,
    /// Whole tokens left afterwards: the largest cost that would be admitted now.
    pub remaining: u64,
    /// `None` exactly when allowed.
    pub retry_after: Option<RetryAfter>,
    /// Time until the counter equals a fresh one.
    pub reset_after: Nanos,
    /// Time until one unit is admitted: zero while `remaining > 0`. `Nanos::MAX` when the limit admits nothing ever.
    pub next_unit_after: Nanos,
    /// Shaper only: how long the caller must wait before going ahead. `None` when refused and for other algorithms.
    pub wait: Option<Nanos>,
}

impl Decision {
    /// A non-blocking placeholder for a counter that was not consulted, because the verdict was known without it.
    pub const NOT_EVALUATED: Self = Self {
        allowed: true,
        granted: 0,
        remaining: 0,
        retry_after: None,
        reset_after: Nanos::ZERO,
        next_unit_after: Nanos::ZERO,
        wait: None,
    };
}
