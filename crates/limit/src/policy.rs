//! [`Limit`]: a validated rate, capacity and algorithm.

use std::mem::discriminant;

use leasehold_model::{Nanos, RefillRate};

use crate::late::WhenLate;
use crate::{CommitMode, Operation, RegionCopy, RegionShare};

/// Rate, capacity and algorithm of one limit. It is validated on construction.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Limit {
    algorithm: Algorithm,
    n: u64,
    period: Nanos,
    /// 2 to 31, on monthly calendar windows only.
    billing_day: Option<u8>,
    /// Zero: no lockout.
    block_for: Nanos,
    operation: Operation,
    commit_mode: CommitMode,
    when_late: WhenLate,
    region_share: Option<RegionShare>,
    region_copy: Option<RegionCopy>,
    /// The speed of a region's share, as a percentage. The counter's shard sets it; it is never serialized.
    refill_rate: RefillRate,
}

/// How a limit counts.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Algorithm {
    /// Tokens refill continuously at n/period up to `burst`.
    TokenBucket {
        /// Capacity in units.
        burst: u64,
    },
    /// The same bucket seen from the other side: its level drains at n/period and may not exceed `burst`.
    LeakyBucket {
        /// Capacity in units.
        burst: u64,
    },
    /// One unit departs every period/n; up to `queue` units wait their turn.
    Shaper {
        /// Units that may wait.
        queue: u64,
    },
    /// Up to n units in each window.
    FixedWindow(Window),
    /// Up to n units in any span of one period, exactly.
    SlidingLog,
    /// An estimate from two neighbouring windows: previous count weighted by its overlap, plus the current one.
    SlidingCounter,
}

/// Where fixed windows begin.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum Window {
    /// At multiples of the period since the Unix epoch.
    Epoch,
    /// At calendar boundaries of a zone. Weeks are ISO weeks (Monday); DST days have 23 or 25 hours.
    Calendar {
        /// The unit whose boundaries count.
        unit: CalendarUnit,
        /// The zone they are read in.
        zone: Zone,
    },
}

/// A calendar unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum CalendarUnit {
    /// Clock minute.
    Minute,
    /// Clock hour; an hour repeated at the end of summer time is two windows.
    Hour,
    /// Midnight to midnight.
    Day,
    /// Monday to Monday.
    Week,
    /// From the first of a month to the first of the next.
    Month,
    /// 1 January to 1 January.
    Year,
}

/// Why a limit's parameters are invalid. The message names the field and the fix.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LimitError {
    /// The period is zero.
    #[error("period is 0: a limit counts over some length of time, for example 1s")]
    ZeroPeriod,
    /// A bucket or shaper that never refills.
    #[error(
        "rate is 0: it would never refill; use at least 1 per period, or a fixed window of 0 to block everything"
    )]
    ZeroRate,
    /// A bucket that holds nothing.
    #[error("burst is 0: it would never admit; leave it out for burst = rate, or use at least 1")]
    ZeroBurst,
    /// A shaper without a queue. Even a token that departs at once needs a slot.
    #[error("queue is 0: it would never admit; use at least 1")]
    ZeroQueue,
    /// The time to refill from empty could overflow a timestamp.
    #[error(
        "refilling {capacity} tokens at {n} per {period} takes longer than 290 years; lower the burst or raise the rate"
    )]
    TooSlow {
        /// Burst or queue.
        capacity: u64,
        /// Tokens per period.
        n: u64,
        /// The period.
        period: Nanos,
    },
    /// No such zone.
    #[error("unknown time zone {0:?}: use an IANA name such as UTC or Europe/Berlin")]
    UnknownZone(String),
}

/// An IANA time zone from the compiled-in database. Equality and order are those of its name.
#[derive(Clone, Debug)]
pub struct Zone {
    name: std::sync::Arc<str>,
    tz: jiff::tz::TimeZone,
}

impl Zone {
    /// Looks up an IANA name such as `Europe/Berlin`.
    ///
    /// # Errors
    /// [`LimitError::UnknownZone`].
    pub fn new(name: &str) -> Result<Self, LimitError> {
        let unknown = || LimitError::UnknownZone(name.to_owned());
        let tz = jiff::tz::TimeZoneDatabase::bundled().get(name).map_err(|_| unknown())?;
        let canonical = tz.iana_name().ok_or_else(unknown)?.into();
        Ok(Self { name: canonical, tz })
    }

    /// Coordinated universal time.
    #[must_use]
    pub fn utc() -> Self {
        Self { name: "UTC".into(), tz: jiff::tz::TimeZone::UTC }
    }

    /// Its IANA name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn tz(&self) -> &jiff::tz::TimeZone {
        &self.tz
    }
}

impl PartialEq for Zone {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Zone {}

impl std::hash::Hash for Zone {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl PartialOrd for Zone {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Zone {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.name.cmp(&other.name)
    }
}

impl CalendarUnit {
    /// A length for headers and sizing; windows themselves follow the calendar (a month is taken as 30 days, a year as 365).
    #[must_use]
    pub const fn nominal(self) -> Nanos {
        Nanos::from_secs(match self {
            Self::Minute => 60,
            Self::Hour => 3_600,
            Self::Day => 86_400,
            Self::Week => 604_800,
            Self::Month => 2_592_000,
            Self::Year => 31_536_000,
        })
    }
}

/// The longest allowed refill from empty to full: half the timestamp range, so that no wait saturates.
pub(crate) const FULL_REFILL_NANOS_MAX: u128 = (u64::MAX / 2) as u128;

impl Limit {
    /// `n` units a `period` by `algorithm`. For calendar windows the period is the unit's nominal length, whatever is given.
    ///
    /// # Errors
    /// [`LimitError`] names the invalid parameter.
    pub fn new(algorithm: Algorithm, n: u64, period: Nanos) -> Result<Self, LimitError> {
        let period = match &algorithm {
            Algorithm::FixedWindow(Window::Calendar { unit, .. }) => unit.nominal(),
            Algorithm::FixedWindow(Window::Epoch)
            | Algorithm::TokenBucket { .. }
            | Algorithm::LeakyBucket { .. }
            | Algorithm::Shaper { .. }
            | Algorithm::SlidingLog
            | Algorithm::SlidingCounter => period,
        };
        if period == Nanos::ZERO {
            return Err(LimitError::ZeroPeriod);
        }
        let capacity = match algorithm {
            Algorithm::TokenBucket { burst: 0 } | Algorithm::LeakyBucket { burst: 0 } => {
                return Err(LimitError::ZeroBurst);
            }
            Algorithm::Shaper { queue: 0 } => return Err(LimitError::ZeroQueue),
            Algorithm::TokenBucket { burst } | Algorithm::LeakyBucket { burst } => burst,
            Algorithm::Shaper { queue } => queue.saturating_add(1),
            Algorithm::FixedWindow(_) | Algorithm::SlidingLog | Algorithm::SlidingCounter => 0,
        };
        if capacity > 0 {
            if n == 0 {
                return Err(LimitError::ZeroRate);
            }
            if u128::from(capacity) * u128::from(period.0) / u128::from(n) > FULL_REFILL_NANOS_MAX {
                return Err(LimitError::TooSlow { capacity, n, period });
            }
        }
        Ok(Self {
            algorithm,
            n,
            period,
            billing_day: None,
            block_for: Nanos::ZERO,
            operation: Operation::Check,
            commit_mode: CommitMode::Unspecified,
            when_late: WhenLate::Unspecified,
            region_share: None,
            region_copy: None,
            refill_rate: RefillRate::NORMAL,
        })
    }

    /// The same limit, for a request that applies `operation` to its counters.
    #[must_use]
    pub fn with_operation(self, operation: Operation) -> Self {
        Self { operation, ..self }
    }

    /// The same limit, for a request whose rule has this mode.
    #[must_use]
    pub fn with_commit_mode(self, commit_mode: CommitMode) -> Self {
        Self { commit_mode, ..self }
    }

    /// The same limit for a request with this failure mode.
    #[must_use]
    pub fn with_when_late(self, when_late: WhenLate) -> Self {
        Self { when_late, ..self }
    }

    /// The same limit, where a refusal locks the key out for `block_for`. Zero means no lockout.
    #[must_use]
    pub fn with_block_for(self, block_for: Nanos) -> Self {
        Self { block_for, ..self }
    }

    /// One region's share of the same limit. `None` unless it [divides](Self::divides_among).
    ///
    /// [`Self::n`], [`Self::period`] and [`Self::algorithm`] still describe the whole limit. [`Self::cap`] and decisions are
    /// the share's.
    #[must_use]
    pub fn with_region_share(self, share: RegionShare) -> Option<Self> {
        self.divides_among(share.regions()).then_some(Self {
            region_share: Some(share),
            region_copy: None,
            ..self
        })
    }

    /// The whole limit, as one region's copy of a replicated counter.
    #[must_use]
    pub fn with_region_copy(self, copy: RegionCopy) -> Self {
        Self { region_copy: Some(copy), region_share: None, refill_rate: RefillRate::NORMAL, ..self }
    }

    /// The copy that its counter is, if regions replicate it.
    #[must_use]
    pub const fn region_copy(&self) -> Option<RegionCopy> {
        self.region_copy
    }

    /// The same share of a bucket, refilling at this rate. Any other limit is returned as it is.
    ///
    /// A counter keeps its state under another rate, but must be [carried over](Self::carry_over) when the rate changes.
    #[must_use]
    pub fn with_refill_rate(self, refill_rate: RefillRate) -> Self {
        if self.is_shared_bucket() { Self { refill_rate, ..self } } else { self }
    }

    /// How fast it refills, relative to its configured rate.
    #[must_use]
    pub const fn refill_rate(&self) -> RefillRate {
        self.refill_rate
    }

    /// The same monthly quota, renewed on `day` of each month, or on the last day of a shorter month.
    ///
    /// `None` unless this is a fixed window of one calendar month and `day` is 1 to 31.
    #[must_use]
    pub fn with_billing_day(self, day: u8) -> Option<Self> {
        let monthly = matches!(
            self.algorithm,
            Algorithm::FixedWindow(Window::Calendar { unit: CalendarUnit::Month, .. })
        );
        (monthly && (1..=31).contains(&day)).then(|| Self { billing_day: (day > 1).then_some(day), ..self })
    }

    /// The rate and capacity of `other` under this limit's algorithm and options, or `other` if they do not go together.
    #[must_use]
    pub fn with_rate_of(&self, other: &Self) -> Self {
        let algorithm = match &self.algorithm {
            Algorithm::TokenBucket { .. } => Algorithm::TokenBucket { burst: other.cap() },
            Algorithm::LeakyBucket { .. } => Algorithm::LeakyBucket { burst: other.cap() },
            Algorithm::FixedWindow(Window::Calendar { .. }) if self.period != other.period => {
                return other.clone();
            }
            Algorithm::FixedWindow(_)
            | Algorithm::Shaper { .. }
            | Algorithm::SlidingLog
            | Algorithm::SlidingCounter => self.algorithm.clone(),
        };
        Self::new(algorithm, other.n, other.period)
            .map_or_else(|_| other.clone(), |limit| limit.with_options_of(self))
    }

    /// The same rate and capacity with the options of `other`, which has the same algorithm.
    pub(crate) fn with_options_of(self, other: &Self) -> Self {
        Self {
            billing_day: other.billing_day,
            block_for: other.block_for,
            operation: other.operation,
            commit_mode: other.commit_mode,
            when_late: other.when_late,
            ..self
        }
    }

    /// The limit as a counter stores it: without the operation, the lockout, the failure mode and the permission to write behind,
    /// which each request brings along.
    #[must_use]
    pub fn stored(&self) -> Self {
        let commit_mode = match self.commit_mode {
            CommitMode::Unspecified | CommitMode::WriteBehind => CommitMode::Unspecified,
            CommitMode::WriteThrough => CommitMode::WriteThrough,
        };
        Self {
            operation: Operation::Check,
            block_for: Nanos::ZERO,
            commit_mode,
            when_late: WhenLate::Unspecified,
            ..self.clone()
        }
    }

    /// Whether both have the same parameters, so that they can share a counter's state.
    #[must_use]
    pub fn has_same_parameters(&self, other: &Self) -> bool {
        (&self.algorithm, self.n, self.period, self.billing_day, self.region_share)
            == (&other.algorithm, other.n, other.period, other.billing_day, other.region_share)
    }

    /// Whether both have the same algorithm, period and calendar.
    #[must_use]
    pub fn has_same_windows(&self, other: &Self) -> bool {
        let is_same_algorithm = if matches!(self.algorithm, Algorithm::FixedWindow(_)) {
            self.algorithm == other.algorithm
        } else {
            discriminant(&self.algorithm) == discriminant(&other.algorithm)
        };
        is_same_algorithm && (self.period, self.billing_day) == (other.period, other.billing_day)
    }

    /// Whether a program that ignores operations, lockouts, billing days and shares would count wrongly under it.
    #[must_use]
    pub const fn needs_options(&self) -> bool {
        // `CheckWithin` is a check that only limits how long a shaper may delay the request.
        !matches!(self.operation, Operation::Check | Operation::CheckWithin(_))
            || self.block_for().is_some()
            || self.billing_day.is_some()
            || self.region_share.is_some()
            || self.region_copy.is_some()
    }

    /// What a shard does with a demand under this limit. [`Self::decide`] and [`Self::acquire`] always check.
    #[must_use]
    pub const fn operation(&self) -> Operation {
        self.operation
    }

    /// Whether a charge may be committed after its answer (`WriteBehind`), or all must be before (`WriteThrough`).
    #[must_use]
    pub const fn commit_mode(&self) -> CommitMode {
        self.commit_mode
    }

    /// What becomes of the request's charge if its owner's reply is late.
    #[must_use]
    pub const fn when_late(&self) -> WhenLate {
        self.when_late
    }

    /// The share that its counter is, if the limit is divided among regions.
    #[must_use]
    pub const fn region_share(&self) -> Option<RegionShare> {
        self.region_share
    }

    /// How long a shard locks a key out after refusing it.
    #[must_use]
    pub const fn block_for(&self) -> Option<Nanos> {
        if self.block_for.0 == 0 { None } else { Some(self.block_for) }
    }

    /// The day on which a monthly quota renews, if that is not the first.
    #[must_use]
    pub const fn billing_day(&self) -> Option<u8> {
        self.billing_day
    }

    /// The algorithm.
    #[must_use]
    pub const fn algorithm(&self) -> &Algorithm {
        &self.algorithm
    }

    /// Tokens per period.
    #[must_use]
    pub const fn n(&self) -> u64 {
        self.n
    }

    /// The period; for calendar windows a nominal length.
    #[must_use]
    pub const fn period(&self) -> Nanos {
        self.period
    }
}

impl Algorithm {
    /// The algorithm's name in rule files and responses.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::TokenBucket { .. } => "token_bucket",
            Self::LeakyBucket { .. } => "leaky_bucket",
            Self::Shaper { .. } => "shaper",
            Self::FixedWindow(_) => "fixed_window",
            Self::SlidingLog => "sliding_log",
            Self::SlidingCounter => "sliding_counter",
        }
    }
}
