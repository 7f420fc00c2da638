//! Settings of one check that come from the API it arrived on.

use std::time::Duration;

use leasehold_limit::CalendarUnit;

use crate::{BatchOrder, CallerLimit};

/// How [`Decider::check_with`](crate::Decider::check_with) treats a request.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckOptions<'a> {
    pub(crate) budget: Option<Duration>,
    pub(crate) proxy_timeout: Option<Duration>,
    pub(crate) delayed_answers_max: Option<usize>,
    pub(crate) report_or_refund: Option<Usage>,
    pub(crate) rule: Option<&'a str>,
    pub(crate) may_reset: bool,
    pub(crate) is_peek: bool,
    pub(crate) step: Option<Step>,
    hits: &'a [Hits],
    pub(crate) caller_limits: &'a [CallerLimit<'a>],
    pub(crate) reserves_only_slots: bool,
    pub(crate) ratelimit_without_leases: bool,
    pub(crate) ratelimit_calendar: [Option<CalendarUnit>; 3],
    /// Present for a reservation, and different for each.
    pub(crate) reservation_nonce: Option<u64>,
    pub(crate) order: Option<&'a BatchOrder>,
    waited_micros: u32,
}

/// What the cost of one descriptor of an Envoy request stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Hits {
    /// The request's own hit. A counter that several such descriptors match is charged once.
    OfRequest,
    /// A cost of this descriptor, which adds to the others.
    OfDescriptor,
    /// A refund.
    Negative,
}

/// One of the two calls by which Envoy limits a request whose cost it learns afterwards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Step {
    /// Says whether its hits would fit, and charges nothing. It counts as the request's decision in metrics.
    Check,
    /// Its hits are usage under every rule.
    Consume,
}

/// A change to counters that is applied without a limit check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Usage {
    /// Records the cost, as debt if it does not fit.
    Report,
    /// Credits the cost, down to zero usage.
    Refund,
}

impl<'a> CheckOptions<'a> {
    /// A plain check. `budget` is the time left until the caller's deadline; `None` uses the server's timeout.
    #[must_use]
    pub fn within(budget: Option<Duration>) -> Self {
        Self { budget, ..Self::default() }
    }

    /// For a proxy, which forwards the request as soon as it has an answer, an error or a timeout.
    ///
    /// The answer is held until a shaper's turn, and a turn beyond `timeout` is refused without a charge. Under
    /// overload, the rules' `on_unavailable` decides, and only a request that would pass uncounted is an error.
    #[must_use]
    pub const fn for_proxy(self, timeout: Duration) -> Self {
        Self { proxy_timeout: Some(timeout), ..self }
    }

    /// Refuses a request that would have to wait while this many answers are held, if that is below the engine's own bound.
    #[must_use]
    pub const fn holding_at_most(self, answers: usize) -> Self {
        Self { delayed_answers_max: Some(answers), ..self }
    }

    /// Says what each descriptor's cost stands for, by position.
    #[must_use]
    pub const fn with_hits(self, hits: &'a [Hits]) -> Self {
        Self { hits, ..self }
    }

    /// Reports or refunds the cost instead of checking it: under the named rule, or under all that match.
    ///
    /// The answer describes the counters afterwards. An unreachable owner is an error, unless the rule is `best_effort`.
    #[must_use]
    pub const fn recording(self, usage: Usage, rule: Option<&'a str>) -> Self {
        Self { report_or_refund: Some(usage), rule, ..self }
    }

    /// Whether the caller may reset counters. A refund is a partial reset, so without this right only post-paid rules and
    /// those of envoyproxy/ratelimit files are refunded.
    #[must_use]
    pub const fn may_reset(self, may_reset: bool) -> Self {
        Self { may_reset, ..self }
    }

    /// Whether the caller only looks. Otherwise a check of cost 0 under a post-paid rule counts as a decision in metrics.
    #[must_use]
    pub const fn peeking(self, is_peek: bool) -> Self {
        Self { is_peek, ..self }
    }

    /// For one of a request's two calls. `None`: it has only one.
    #[must_use]
    pub const fn in_step(self, step: Option<Step>) -> Self {
        Self { step, ..self }
    }

    /// Uses the caller's rate and burst for rules with `caller_limit: true`. Never take them from
    /// an end user.
    #[must_use]
    pub const fn with_limits(self, limits: &'a [CallerLimit<'a>]) -> Self {
        Self { caller_limits: limits, ..self }
    }

    /// Whether a reservation covers only concurrency rules. The others are then checked, and may be decided from leases.
    #[must_use]
    pub const fn slots_only(self, slots_only: bool) -> Self {
        Self { reserves_only_slots: slots_only, ..self }
    }

    /// Whether the limits of envoyproxy/ratelimit files go without leases, because the caller acts on what they have left.
    #[must_use]
    pub const fn exact_counts(self, exact_counts: bool) -> Self {
        Self { ratelimit_without_leases: exact_counts, ..self }
    }

    /// Counts the limits of envoyproxy/ratelimit files that have one of these units in UTC calendar windows. Otherwise windows
    /// have a fixed length, and begin at the Unix epoch.
    #[must_use]
    pub const fn with_calendar_units(self, units: [Option<CalendarUnit>; 3]) -> Self {
        Self { ratelimit_calendar: units, ..self }
    }

    /// For a check of a batch. It gets the verdict that it would get after the checks that were first polled before it, unless
    /// half of its time has passed: of the first check's budget, or else of its own timeout.
    #[must_use]
    pub const fn in_order(self, order: &'a BatchOrder) -> Self {
        Self { order: Some(order), ..self }
    }

    /// For a check that begins `time` later in its caller's timeout, or else the server's. Unlike a smaller budget, this keeps
    /// the whole margin before that timeout.
    #[must_use]
    pub fn after_waiting(self, time: Duration) -> Self {
        let micros = self.waited().saturating_add(time).as_micros();
        Self { waited_micros: u32::try_from(micros).unwrap_or(u32::MAX), ..self }
    }

    pub(crate) fn waited(&self) -> Duration {
        Duration::from_micros(self.waited_micros.into())
    }

    /// The time until the caller's deadline.
    pub(crate) fn budget_left(&self) -> Option<Duration> {
        self.budget.map(|budget| budget.saturating_sub(self.waited()))
    }

    pub(crate) fn hits(&self, descriptor: usize) -> Option<Hits> {
        self.hits.get(descriptor).copied()
    }

    pub(crate) fn reports_or_refunds(&self) -> bool {
        self.only_records() || self.hits.contains(&Hits::Negative)
    }

    /// Whether no descriptor is a check.
    pub(crate) fn only_records(&self) -> bool {
        self.report_or_refund.is_some() || self.step == Some(Step::Consume)
    }
}
