//! Which part of a request over several shards is asked first: the one that is likeliest to refuse.
//!
//! A bucket takes back only what it hasn't refilled since the charge, which at a thousand a second is nothing. Were it charged
//! before a counter that refuses, one caller beyond its own limit would drain what all share.
//!
//! Invariant: a hint. It changes in which order shards are asked, never what one may answer.

use leasehold_limit::{Operation, RetryAfter};
use leasehold_model::{Key, Nanos};
use leasehold_shard::{Acquired, Demand, LimitSpec};

use super::split::{Part, order};
use crate::Time;

/// Counters that are remembered. Two that fall on one place take turns; keys are keyed hashes, so nobody can aim at one.
const PLACES: usize = 4 << 10;
/// A counter is expected to refuse for so long after it has room again: whoever was refused is about to take that.
const LINGERS: Nanos = Nanos::from_secs(10);

/// A limit is ample for a cost of at most one part in this many,
const AMPLE_DIVISOR: u64 = 1_000;
/// unless it refills a token in this time.
const ROLLBACK_TIME: Nanos = Nanos::from_millis(100);

/// Counters that refused lately, and until when they are expected to.
#[derive(Debug)]
pub(crate) struct Refusers(Box<[(Key, Time)]>);

impl Default for Refusers {
    fn default() -> Self {
        Self(vec![(Key::MIN, Time(0)); PLACES].into())
    }
}

impl Refusers {
    /// Remembers which of the demands were refused.
    pub(super) fn note(&mut self, demands: &[Demand], answer: &Acquired, now: Time) {
        for (demand, decision) in demands.iter().zip(&answer.decisions) {
            let wait = match decision.retry_after {
                Some(RetryAfter::In(wait)) => wait,
                Some(RetryAfter::Never) => Nanos::ZERO,
                None => continue,
            };
            let until = now.0.saturating_add(wait.0).saturating_add(LINGERS.0);
            self.0[place(demand.key)] = (demand.key, Time(until));
        }
    }

    /// Among the parts that take: first those that refused lately, and of equals the slower limit, which runs out sooner and
    /// loses less by a return. Post-paid limits follow, whose debt would refuse others meanwhile, and then shapers,
    /// which return nothing.
    /// Refunds come last, because a request that finds no room on another shard is proposed again.
    pub(super) fn sort(&self, parts: &mut [Part], now: Time) {
        parts.sort_by_key(|part| {
            let enforced = part.acquire.demands.iter().filter(|demand| !demand.shadow);
            let likeliest = enforced
                .map(|demand| {
                    (
                        self.refuses(demand.key, now),
                        demand.operation(&part.limits) != Operation::Overdraw,
                        unit_time(part, demand),
                    )
                })
                .max();
            let refunds = part.limits.iter().any(|spec| spec.limit.operation() == Operation::Refund);
            (refunds, order(&part.acquire.demands), part.has_shaper(), std::cmp::Reverse(likeliest))
        });
    }

    /// The lengths of the rounds in which the sorted parts are asked. Parts that are unlikely to refuse share a round with
    /// at most one other, so that a request waits for one commit instead of one for each limit.
    pub(super) fn rounds(&self, parts: &[Part], now: Time) -> Vec<usize> {
        let (mut rounds, mut is_open, mut has_tight) = (Vec::new(), false, false);
        for part in parts {
            let mut demands = part
                .acquire
                .demands
                .iter()
                .filter(|demand| demand.operation(&part.limits) != Operation::Hold);
            let is_plain = |demand: &Demand| {
                demand.operation(&part.limits) == Operation::Check
                    && !demand.shadow
                    && !self.refuses(demand.key, now)
            };
            let (shares, is_tight) = (
                !part.has_shaper() && demands.clone().all(is_plain),
                !demands.all(|demand| is_ample(part, demand)),
            );
            match rounds.last_mut().filter(|_| is_open && shares && !(has_tight && is_tight)) {
                Some(length) => (*length, has_tight) = (*length + 1, has_tight || is_tight),
                None => {
                    rounds.push(1);
                    (is_open, has_tight) = (shares, is_tight);
                }
            }
        }
        rounds
    }

    fn refuses(&self, key: Key, now: Time) -> bool {
        let (known, until) = self.0[place(key)];
        known == key && now < until
    }
}

/// Whether a demand rarely refuses, and a rollback returns nearly all of its charge.
fn is_ample(part: &Part, demand: &Demand) -> bool {
    demand.spec(&part.limits).is_some_and(|LimitSpec { limit, .. }| {
        demand.ask.max.max(1) <= limit.cap() / AMPLE_DIVISOR
            && limit.block_for().is_none()
            && limit.refill_in(ROLLBACK_TIME).unwrap_or(0) == 0
    })
}

/// The time in which a demand's limit earns one unit.
fn unit_time(part: &Part, demand: &Demand) -> Option<Nanos> {
    let limit = &demand.spec(&part.limits)?.limit;
    Some(limit.period().0.checked_div(limit.n()).map_or(Nanos::MAX, Nanos))
}

fn place(key: Key) -> usize {
    usize::try_from((key.high ^ key.low) % PLACES as u64).expect("it is below the number of places")
}
