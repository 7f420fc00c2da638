//! Orders the parts of a multi-shard request, so that the shard that is likeliest to refuse is
//! called first.
//!
//! A rollback credits a bucket only with what it has not refilled since the charge, which is
//! nothing at a thousand tokens a second. If a shared bucket were charged first, one caller over
//! its own limit could drain it.
//!
//! Invariant: this is only a hint. It changes the order of calls, never what a shard may answer.

use std::cmp::Reverse;
use std::time::Duration;

use leasehold_lease::recall::PROVISIONAL;
use leasehold_limit::late::WhenLate;
use leasehold_limit::{Limit, Operation, RetryAfter};
use leasehold_model::{Key, Nanos};
use leasehold_shard::{Acquired, Demand, LimitSpec};

use super::split::{Part, PartId, is_scarce, peek_charge_shadow_order};
use crate::Time;

/// Slots in the table of recent refusals. Colliding counters replace each other; keys are keyed
/// hashes, so a caller cannot force a collision.
const TABLE_SLOTS: usize = 4 << 10;
/// How long past its retry time a counter is still expected to refuse, because refused callers soon
/// take the new tokens.
const REFUSAL_MARGIN: Duration = Duration::from_secs(10);

/// A limit that refills a token within this time is not [ample](is_ample), because a rollback would credit too
/// little.
const ROLLBACK_TIME: Nanos = Nanos::from_millis(100);

/// A post-paid cost above this fraction (1/n) of the capacity is *large*: a modest burst would put the counter in debt.
const LARGE_COST_DIVISOR: u64 = 100;

/// Limits that take at least this long for a token lose nothing in a rollback, so the one that a burst empties goes first.
const SLOW_UNIT_TIME: Nanos = Nanos::from_secs(1);

/// The part with the greatest goes first. Fields are compared in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Priority {
    refuses: bool,
    lockout_seconds: u64,
    lockout_cap: Reverse<Option<u64>>,
    precedes_long_wait: bool,
    risks_no_debt: bool,
    unit_time_up_to_slow: Nanos,
    /// How many such requests the capacity admits.
    requests: Reverse<u64>,
    /// The time in which the limit earns one unit.
    unit_time: Nanos,
}

/// Counters that refused lately, and until when they are expected to.
#[derive(Debug)]
pub(crate) struct RecentRefusals(Box<[(Key, Time)]>);

impl Default for RecentRefusals {
    fn default() -> Self {
        Self(vec![(Key::MIN, Time(0)); TABLE_SLOTS].into())
    }
}

impl RecentRefusals {
    /// Remembers which of a part's demands were refused.
    pub(super) fn record(&mut self, part: &Part, answer: &Acquired, now: Time) {
        for (demand, decision) in part.acquire.demands.iter().zip(&answer.decisions) {
            let Some(LimitSpec { limit, .. }) = demand.spec(&part.limits) else { continue };
            let wait = match decision.retry_after {
                // The counter still has tokens. In different orders, requests could each take the last token of one limit.
                None | Some(PROVISIONAL) => continue,
                Some(RetryAfter::In(wait)) => wait,
                Some(RetryAfter::Never) => Nanos::ZERO,
            };
            self.0[table_index(demand.key)] =
                (tag(demand, limit), now + Duration::from_nanos(wait.0) + REFUSAL_MARGIN);
        }
    }

    /// Forgets the lockouts of a part that has passed. A reset, a refund or a rollback can end one early.
    pub(super) fn forget_lockouts(&mut self, part: &Part, now: Time) {
        for (demand, limit) in part.counters() {
            if self.lockout_seconds(demand, limit, now) > 0 {
                self.0[table_index(demand.key)].1 = now + REFUSAL_MARGIN;
            }
        }
    }

    /// Sorts the parts that charge: those whose cost can never fit first, then known lockouts, other recent refusers, and
    /// slower limits, which run out sooner and lose less in a rollback. Large post-paid costs follow, whose debt would
    /// refuse others meanwhile, and then shapers, which return nothing. Refunds come last, because a request that finds
    /// no room on another shard is proposed again.
    pub(super) fn sort(&self, parts: &mut [Part], now: Time) {
        let limits = || parts.iter().flat_map(Part::counters).map(|(_, limit)| limit);
        let has_lockout = limits().any(|limit| limit.block_for().is_some());
        let smallest = has_lockout.then(|| limits().map(Limit::cap).min()).flatten();
        // Beside a fast limit, ample ones keep their place: if they refuse, its rollback returns nothing.
        let has_long_wait = parts.iter().any(may_wait_long)
            && parts.iter().all(|part| may_wait_long(part) || are_all_ample(part));
        parts.sort_by_key(|part| {
            // A burst that a smaller limit refuses must not fill this one meanwhile, and start its lockout.
            let limits = || part.counters().map(|(_, limit)| limit);
            let lockout_cap = limits()
                .filter(|limit| limit.block_for().is_some())
                .map(Limit::cap)
                .min()
                .filter(|_| limits().all(|limit| Some(limit.cap()) != smallest));
            let likeliest = part
                .enforced_counters()
                .map(|(demand, limit)| {
                    let (refuses, unit_time) = (self.refuses(demand, limit, now), limit.refill_time(1));
                    Priority {
                        refuses,
                        lockout_seconds: self.lockout_seconds(demand, limit, now),
                        lockout_cap: Reverse(lockout_cap),
                        precedes_long_wait: refuses || !(has_long_wait && is_ample(demand, limit)),
                        risks_no_debt: !is_large_post_paid_cost(demand, limit),
                        unit_time_up_to_slow: unit_time.min(SLOW_UNIT_TIME),
                        requests: Reverse(limit.cap() / demand.ask.max.max(1)),
                        unit_time,
                    }
                })
                .max();
            let refunds = part.limits.iter().any(|spec| spec.limit.operation() == Operation::Refund);
            // Parts that only peek go before those that charge, and parts with only shadow charges after them.
            let order = peek_charge_shadow_order(&part.acquire.demands);
            (refunds, order, !never_fits(part), part.has_enforced_shaper(), Reverse(likeliest))
        });
    }

    /// The lengths of the rounds in which the sorted parts are asked. Parts that are unlikely to refuse share a round with
    /// at most one other, so that a request waits for one commit instead of one for each limit.
    pub(super) fn round_lengths(&self, parts: &[Part], goes_alone: Option<PartId>, now: Time) -> Vec<usize> {
        let (mut rounds, mut round_is_shared, mut round_has_non_ample) = (Vec::new(), false, false);
        for part in parts {
            let is_plain = |(demand, limit): (&Demand, &Limit)| {
                limit.operation() == Operation::Check && !demand.shadow && !self.refuses(demand, limit, now)
            };
            let (may_share_round, is_non_ample) = (
                goes_alone != Some(part.id())
                    && !part.has_shaper()
                    && !never_fits(part)
                    && !may_wait_long(part)
                    && part.counters().all(is_plain),
                !are_all_ample(part),
            );
            match rounds
                .last_mut()
                .filter(|_| round_is_shared && may_share_round && !(round_has_non_ample && is_non_ample))
            {
                Some(length) => {
                    (*length, round_has_non_ample) = (*length + 1, round_has_non_ample || is_non_ample)
                }
                None => {
                    rounds.push(1);
                    (round_is_shared, round_has_non_ample) = (may_share_round, is_non_ample);
                }
            }
        }
        rounds
    }

    /// Whether an enforced counter of the part has refused lately.
    pub(super) fn expects_refusal(&self, part: &Part, now: Time) -> bool {
        part.enforced_counters().any(|(demand, limit)| self.refuses(demand, limit, now))
    }

    fn refuses(&self, demand: &Demand, limit: &Limit, now: Time) -> bool {
        let (known, until) = self.0[table_index(demand.key)];
        now < until && known == tag(demand, limit)
    }

    /// What is left of a known lockout. Unlike other refusals, it applies to any cost.
    fn lockout_seconds(&self, demand: &Demand, limit: &Limit, now: Time) -> u64 {
        let (_, until) = self.0[table_index(demand.key)];
        if limit.block_for().is_some() && self.refuses(demand, limit, now) {
            until.since(now + REFUSAL_MARGIN).as_secs()
        } else {
            0
        }
    }
}

/// Whether a cost exceeds the capacity of an enforced limit, so that the part is sure to refuse.
fn never_fits(part: &Part) -> bool {
    part.enforced_counters().any(|(demand, limit)| {
        matches!(limit.operation(), Operation::Check | Operation::CheckWithin(_))
            && demand.ask.min > limit.cap()
    })
}

/// Whether a burst can wait there for other regions, far beyond [`ROLLBACK_TIME`]. Ample limits are charged after that.
fn may_wait_long(part: &Part) -> bool {
    part.enforced_counters().any(|(demand, limit)| {
        limit.is_strict() && limit.when_late() == WhenLate::Unspecified && is_scarce(limit, demand)
    })
}

fn is_large_post_paid_cost(demand: &Demand, limit: &Limit) -> bool {
    limit.operation() == Operation::Overdraw && demand.ask.max > (limit.cap() / LARGE_COST_DIVISOR).max(1)
}

/// Whether a demand rarely refuses, and a rollback returns nearly all of its charge.
fn is_ample(demand: &Demand, limit: &Limit) -> bool {
    !is_scarce(limit, demand)
        && limit.block_for().is_none()
        && limit.refill_in(ROLLBACK_TIME).unwrap_or(0) == 0
}

fn are_all_ample(part: &Part) -> bool {
    part.counters().all(|(demand, limit)| is_ample(demand, limit))
}

/// Identifies a counter under its capacity, because a refusal says nothing about a limit that was raised since.
fn tag(demand: &Demand, limit: &Limit) -> Key {
    Key { high: demand.key.high ^ limit.cap(), ..demand.key }
}

fn table_index(key: Key) -> usize {
    usize::try_from((key.high ^ key.low) % TABLE_SLOTS as u64).expect("it is below the number of places")
}
