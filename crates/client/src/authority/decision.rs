//! Builds [`Decision`]s from local state. The granted amount is exact; the remaining amount is an estimate.

use leasehold_lease::recall::RefillSpeed;
use leasehold_lease::{CounterEstimate, Denial};
use leasehold_limit::check::Source;
use leasehold_limit::{Algorithm, Decision, Limit, RetryAfter};
use leasehold_model::Nanos;

use crate::holder::Spent;

/// An admission. `left` is the local tokens plus those that the owner last reported.
pub(super) fn admission(limit: &Limit, granted: u64, left: u64, reset_after: Nanos) -> Decision {
    let cap_of_all_regions = limit.whole_cap();
    let remaining = left.min(cap_of_all_regions.saturating_sub(granted));
    Decision {
        allowed: true,
        granted,
        remaining,
        retry_after: None,
        reset_after,
        next_unit_after: if remaining > 0 { Nanos::ZERO } else { next_token_wait_max(limit, reset_after) },
        wait: None,
    }
}

/// What a cell has decided for a request of `cost` units.
pub(super) fn cell_decision(limit: &Limit, cost: u64, spent: Spent) -> Option<(Decision, Source)> {
    match spent {
        Spent::Taken { left, estimate: CounterEstimate { beside, reset_after }, .. } => {
            Some((admission(limit, cost, left.saturating_add(beside), reset_after), Source::Lease))
        }
        Spent::Denied(denial) => Some((cached_denial(limit, cost, denial), Source::DenyCache)),
        Spent::Miss => None,
    }
}

/// A cached denial, for a request of `cost` units.
fn cached_denial(limit: &Limit, cost: u64, denial: Denial) -> Decision {
    Decision {
        allowed: false,
        granted: 0,
        remaining: 0,
        retry_after: Some(RetryAfter::In(retry_time(limit, cost, denial))),
        reset_after: denial.reset_after,
        next_unit_after: denial.retry_after,
        wait: None,
    }
}

/// When a counter with this denial of one unit has `cost` units. Where [`wait_after_first_token`] is unknown, it assumes
/// that the usage was steady.
pub(super) fn retry_time(limit: &Limit, cost: u64, denial: Denial) -> Nanos {
    let Denial { retry_after: first, reset_after } = denial;
    let if_steady = || limit.refill_time(cost - 1).min(Nanos(reset_after.0.saturating_sub(first.0)));
    Nanos(first.0.saturating_add(wait_after_first_token(limit, cost).unwrap_or_else(if_steady).0))
}

/// Whether [`retry_time`] is exact, or an estimate of a short wait.
pub(super) fn is_retry_time_known(limit: &Limit, cost: u64) -> bool {
    wait_after_first_token(limit, cost).is_some() || RefillSpeed::of(limit) != RefillSpeed::Slow
}

/// How long after its first unit an empty counter has `cost` units. `None`: only its owner knows.
fn wait_after_first_token(limit: &Limit, cost: u64) -> Option<Nanos> {
    match limit.algorithm() {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
            Some(limit.refill_time(cost.saturating_sub(1)))
        }
        Algorithm::FixedWindow(_) => Some(Nanos::ZERO),
        Algorithm::SlidingLog | Algorithm::SlidingCounter => (cost <= 1).then_some(Nanos::ZERO),
    }
}

/// A refusal by the wallet; `left` as in [`admission`].
pub(super) fn wallet_denial(
    limit: &Limit,
    cost: u64,
    left: u64,
    retry_after: RetryAfter,
    reset_after: Nanos,
) -> Decision {
    let remaining = left.min(cost.saturating_sub(1));
    let next = match retry_after {
        RetryAfter::In(wait) => wait,
        RetryAfter::Never => next_token_wait_max(limit, reset_after),
    };
    Decision {
        allowed: false,
        granted: 0,
        remaining,
        retry_after: Some(retry_after),
        reset_after,
        next_unit_after: if remaining > 0 { Nanos::ZERO } else { next },
        wait: None,
    }
}

/// Undoes the grant in a decision, because another limit denied the request.
pub(super) fn with_grant_undone(decision: Decision) -> Decision {
    if decision.granted == 0 {
        return decision;
    }
    let remaining = decision.remaining.saturating_add(decision.granted);
    Decision { granted: 0, remaining, next_unit_after: Nanos::ZERO, ..decision }
}

/// An upper bound on the time until an empty counter has a token.
fn next_token_wait_max(limit: &Limit, reset_after: Nanos) -> Nanos {
    match limit.algorithm() {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
            reset_after.min(limit.refill_time(1))
        }
        Algorithm::SlidingLog => reset_after.min(limit.period()),
        Algorithm::FixedWindow(_) | Algorithm::SlidingCounter => reset_after,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_cost_under_a_sliding_limit_waits_for_all_its_tokens_or_the_reset() {
        for algorithm in [Algorithm::SlidingLog, Algorithm::SlidingCounter] {
            let limit = Limit::new(algorithm, 1_000, Nanos::from_secs(1)).expect("valid");
            let denial = Denial { retry_after: Nanos::from_millis(10), reset_after: Nanos::from_millis(600) };
            for (cost, wait_ms) in [(0, 10), (1, 10), (401, 410), (900, 600)] {
                let expected = RetryAfter::In(Nanos::from_millis(wait_ms));
                assert_eq!(cached_denial(&limit, cost, denial).retry_after, Some(expected));
            }
        }
    }
}
