//! An independent check that admissions stay within a token bucket's bound.

use leasehold_limit::{Algorithm, Limit};
use leasehold_model::Nanos;

/// In nanoseconds.
pub const SECOND: u64 = 1_000_000_000;

/// The parameters of a token bucket.
#[derive(Clone, Copy, Debug)]
pub struct Bucket {
    /// The capacity.
    pub burst: u64,
    /// Tokens per second.
    pub rate: u64,
}

/// One token, admitted at some time between its request and its response. Times are simulated nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Admitted {
    /// When the response arrived.
    pub returned: u64,
    /// When the request was first sent.
    pub invoked: u64,
}

impl Bucket {
    /// The equivalent limit for a shard.
    pub fn limit(self) -> Limit {
        Limit::new(Algorithm::TokenBucket { burst: self.burst }, self.rate, Nanos(SECOND))
            .expect("a valid limit")
    }

    /// Finds an interval with more than burst + rate × length admissions. A token counts only if both its
    /// request and its response are inside the interval.
    pub fn overshoot(self, mut admitted: Vec<Admitted>) -> Option<String> {
        admitted.sort_unstable();
        admitted.iter().find_map(|&Admitted { invoked: from, .. }| {
            (1..).zip(admitted.iter().filter(|unit| unit.invoked >= from)).find_map(
                |(inside, unit): (u64, _)| {
                    let length = unit.returned - from;
                    let most = self.burst + self.rate * length / SECOND;
                    (inside > most).then(|| format!("{inside} in {length} ns from {from} on, at most {most}"))
                },
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_may_be_reached_and_not_a_nanosecond_early() {
        let third_at = |third| {
            let admitted = [0, 0, third].map(|at| Admitted { returned: at, invoked: at });
            Bucket { burst: 2, rate: 1 }.overshoot(admitted.into())
        };
        assert_eq!(third_at(SECOND), None);
        assert!(third_at(SECOND - 1).is_some());
    }
}
