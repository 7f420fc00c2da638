//! Random schedules, compared with what their callers were admitted. A failure prints its seed and a shrunk schedule.
//!
//! Each exception is one that "When a region fails" in `docs/regions.md` states, and excuses only its own request's cost.

use super::schedules::{ALGORITHMS, COSTS, Call, N, Run, Schedule, Step};
use super::*;

/// How long a refund waits for its charge.
const REFUND_WAIT: Nanos = Nanos::from_secs(10);

#[test]
fn every_copy_holds_the_usage_that_was_admitted_and_not_credited() {
    check(YEAR, |schedule| {
        let mut run = schedule.run();
        let (used, (least, most)) = (run.used(), run.expected());
        let excused: u64 = run
            .miscounted_requests()
            .map(|request| COSTS[request] * run.calls_of(request).len() as u64)
            .sum();
        let is_right = |used: &u64| (least.saturating_sub(excused)..=most + excused).contains(used);
        (used.iter().all(is_right) && (excused > 0 || agree(&used))).then_some(()).ok_or(used)
    });
}

#[test]
fn copies_agree_while_their_usage_expires() {
    check(30, |schedule| {
        // A bucket that refills counts a charge from its arrival.
        if schedule.limit.refill_in(Nanos::ZERO).is_some() {
            return Ok(());
        }
        let mut run = schedule.run();
        let slides = !matches!(schedule.limit.algorithm(), Algorithm::FixedWindow(_));
        if run.miscounted_requests().next().is_some() || (slides && run.has_ambiguous_dates()) {
            return Ok(());
        }
        for _ in 0..12 {
            let used = run.used();
            agree(&used).then_some(()).ok_or(used)?;
            run.peers.pass(5_000);
        }
        Ok(())
    });
}

/// `property` fails with the usage of each copy.
fn check(period_seconds: u64, property: impl Fn(&Schedule) -> Result<(), Vec<u64>>) {
    for seed in 0..if is_nightly() { 100_000 } else { 3_000 } {
        let schedule = Schedule::random(seed, period_seconds);
        if property(&schedule).is_err() {
            let shrunk = schedule.shrink(|schedule| property(schedule).is_err());
            panic!("seed {seed}: {:?} after {shrunk:?}", property(&shrunk));
        }
    }
}

fn agree(used: &[u64]) -> bool {
    used.iter().all(|&other| other == used[0])
}

impl Schedule {
    fn random(seed: u64, seconds: u64) -> Self {
        let mut drawn = 0_u64;
        let mut below = |bound: usize| {
            drawn += 1;
            usize::try_from(checksum(&[seed.to_le_bytes(), drawn.to_le_bytes()].concat()) % bound as u64)
                .expect("small")
        };
        let (regions, limit) = (2 + below(3), limit(ALGORITHMS[below(4)].clone(), N, seconds));
        let consistency = [Consistency::Eventual, Consistency::Strict][below(2)];
        let [retries, rollbacks, refunds, resets] = [(); 4].map(|()| below(3) > 0);
        let (mut steps, mut requests) = (Vec::new(), 0);
        for _ in 0..10 + below(30) {
            let (region, request) = (below(regions), below(requests.max(1)));
            match below(16) {
                0..3 if requests < COSTS.len() => {
                    steps.push(Step::Check { request: requests, region });
                    requests += 1;
                }
                3 | 4 if retries && requests > 0 => steps.push(Step::Check { request, region }),
                5 if rollbacks => {
                    let last = steps.iter().rev().find_map(|&step| {
                        let Step::Check { request, region } = step else { return None };
                        Some(Step::Rollback { request, region })
                    });
                    steps.extend(last);
                }
                6 | 7 if refunds => {
                    let is_same =
                        |step: &Step| matches!(*step, Step::Refund { request: r, .. } if r == request);
                    if retries || !steps.iter().any(is_same) {
                        steps.push(Step::Refund { request, region });
                    }
                }
                8 if resets => steps.push(Step::Reset { region }),
                9 => steps.push(Step::Wait { seconds: [1, 3, 11, 25][below(4)] }),
                10.. => steps
                    .push(Step::Deliver { from: (region + 1 + below(regions - 1)) % regions, to: region }),
                _ => {}
            }
        }
        Self { regions, limit, consistency, steps }
    }

    /// Drops steps for as long as it still `fails`.
    fn shrink(mut self, fails: impl Fn(&Self) -> bool) -> Self {
        loop {
            let without = |index| {
                let mut shorter = self.clone();
                shorter.steps.remove(index);
                shorter
            };
            match (0..self.steps.len()).rev().map(without).find(&fails) {
                Some(shorter) => self = shorter,
                None => return self,
            }
        }
    }
}

impl Call {
    /// Whether its region had applied `other` when it was made.
    fn knew(&self, other: &Self) -> bool {
        other.heard_at[self.region].is_some_and(|heard_at| heard_at <= self.at)
    }

    /// When `region` applied it. Every region has, after the streams are drained.
    fn reached(&self, region: usize) -> Stamp {
        self.heard_at[region].unwrap_or(self.at)
    }
}

impl Run {
    fn resets(&self) -> impl Iterator<Item = &Call> {
        self.calls.iter().filter(|call| matches!(call.step, Step::Reset { .. }))
    }

    fn rollbacks(&self, request: usize) -> Vec<&Call> {
        (0..self.peers.shards.len())
            .filter_map(|region| self.find(Step::Rollback { request, region }))
            .collect()
    }

    fn calls_of(&self, request: usize) -> Vec<&Call> {
        [self.attempts(request), self.rollbacks(request), self.refunds(request)].concat()
    }

    /// The least and most usage. They differ by the retried checks of which resets have seen only some attempts.
    fn expected(&self) -> (u64, u64) {
        let (mut least, mut most) = (0, 0);
        for (request, cost) in COSTS.into_iter().enumerate() {
            if self.is_admitted(request) && self.refunds(request).is_empty() {
                let is_reset = |attempt: &&Call| self.resets().any(|reset| reset.knew(attempt));
                least += if self.attempts(request).iter().any(is_reset) { 0 } else { cost };
                most += if self.attempts(request).iter().all(is_reset) { 0 } else { cost };
            }
        }
        (least, most)
    }

    fn miscounted_requests(&self) -> impl Iterator<Item = usize> {
        (0..COSTS.len()).filter(|&request| {
            self.is_retried_across_long_partition(request)
                || self.is_admitted_and_rolled_back(request)
                || self.is_refunded_without_charge(request)
                || self.is_refunded_after_early_credit(request)
                || self.is_rolled_back_across_refund(request)
                || self.is_credited_across_reset(request)
                || self.refunds(request).len() > 2
        })
    }

    fn is_retried_across_long_partition(&self, request: usize) -> bool {
        [self.attempts(request), self.refunds(request)].iter().any(|calls| {
            let is_late = |a: &Call, b: &Call| {
                a.reached(b.region).since(a.at.min(b.at)) >= Bounds::default().retry_window
            };
            calls.iter().any(|a| calls.iter().any(|b| is_late(a, b)))
        })
    }

    fn is_admitted_and_rolled_back(&self, request: usize) -> bool {
        let attempts = self.attempts(request);
        self.rollbacks(request).iter().any(|rollback| {
            let own = self.find(Step::Check { request, region: rollback.region }).expect("its attempt");
            let heard_before =
                |other: &&Call| other.region != own.region && own.reached(other.region) < rollback.at;
            attempts.iter().any(heard_before) || !self.refunds(request).is_empty()
        })
    }

    /// Of a retried check, the attempt in the lowest region stays charged.
    fn is_refunded_without_charge(&self, request: usize) -> bool {
        self.refunds(request).iter().any(|refund| {
            let charge = self.attempts(request)[0];
            charge.reached(refund.region).since(refund.at) >= REFUND_WAIT
                || self.peers.limit.charge_expiry(1, charge.at) <= refund.at
        })
    }

    /// The usage is also missing if a refund has taken it that was applied twice, or ahead of its own charge.
    fn is_refunded_after_early_credit(&self, request: usize) -> bool {
        self.refunds(request).iter().any(|refund| {
            let is_early = |other: usize| {
                let (attempts, refunds) = (self.attempts(other), self.refunds(other));
                let is_ahead = |early: &Call| !early.knew(attempts[0]) || !refund.knew(attempts[0]);
                refunds.iter().any(|early| refund.knew(early) && (refunds.len() > 1 || is_ahead(early)))
            };
            refund.found < COSTS[request]
                && self.peers.at.since(refund.at) >= REFUND_WAIT
                && (0..COSTS.len()).any(is_early)
        })
    }

    fn is_rolled_back_across_refund(&self, request: usize) -> bool {
        self.rollbacks(request).iter().any(|rollback| {
            let own = self.find(Step::Check { request, region: rollback.region }).expect("its attempt");
            let is_between = |call: &Call| rollback.knew(call) && !own.knew(call);
            self.calls.iter().any(|call| matches!(call.step, Step::Refund { .. }) && is_between(call))
        })
    }

    /// A reset must come before all calls of a credited request, come after them all, or miss them all in one region.
    fn is_credited_across_reset(&self, request: usize) -> bool {
        let calls = self.calls_of(request);
        let refunds = self.refunds(request);
        // Such a refund is complete only when its charge or its twin has arrived.
        let has_waited = refunds.len() > 1 || refunds.iter().any(|refund| !refund.knew(calls[0]));
        calls.len() > self.attempts(request).len()
            && self.resets().any(|reset| {
                !(calls.iter().all(|call| call.knew(reset))
                    || (calls.iter().all(|call| reset.knew(call)) && !has_waited)
                    || calls.iter().all(|call| !reset.knew(call) && call.region == calls[0].region))
            })
    }

    /// Whether a refund or reset has met a copy whose dates it cannot follow.
    fn has_ambiguous_dates(&self) -> bool {
        let is_credit = |call: &&Call| !matches!(call.step, Step::Check { .. });
        let is_retried = (0..COSTS.len()).any(|request| self.attempts(request).len() > 1);
        self.calls.iter().filter(is_credit).any(|credit| {
            let overtakes = |call: &Call| {
                let is_own_charge = matches!((credit.step, call.step), (Step::Refund { request, .. }, Step::Check { request: other, .. }) if request == other);
                (credit.knew(call) || is_own_charge)
                    && (0..self.peers.shards.len()).any(|region| credit.reached(region) < call.reached(region))
            };
            let is_concurrent = |other: &Call| !credit.knew(other) && !other.knew(credit);
            is_retried || self.calls.iter().any(overtakes) || self.calls.iter().filter(is_credit).any(is_concurrent)
        })
    }
}
