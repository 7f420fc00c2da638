//! Exact fractions of a limit, for fallback reserves and overshoot.
//!
//! Invariant: the parts of a limit never add up to more than the whole: a rate is divided exactly or rounded down, and so
//! are bursts and counts.

use leasehold_model::Nanos;

use crate::{Algorithm, Limit};

const MILLION: u64 = 1_000_000;

/// A part of a limit, as an exact fraction that is at most one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Share {
    numerator: u64,
    denominator: u64,
}

impl Share {
    /// Everything.
    pub const WHOLE: Self = Self { numerator: 1, denominator: 1 };

    /// One sidecar's part, when `edges` sidecars share `ppm` millionths of a limit. `ppm` is capped at the whole, and
    /// without sidecars the part is zero.
    #[must_use]
    pub fn each(ppm: u32, edges: u32) -> Self {
        match edges {
            0 => Self { numerator: 0, denominator: 1 },
            _ => Self { numerator: u64::from(ppm).min(MILLION), denominator: MILLION * u64::from(edges) }
                .reduced(),
        }
    }

    /// What is left of a limit of which `ppm` millionths are kept back.
    #[must_use]
    pub fn without(ppm: u32) -> Self {
        Self { numerator: MILLION - u64::from(ppm).min(MILLION), denominator: MILLION }.reduced()
    }

    /// Like [`Self::each`], but as a fraction of what [`Self::without`] leaves. `ppm` is capped at half.
    #[must_use]
    pub fn each_of_rest(ppm: u32, edges: u32) -> Self {
        let ppm = u64::from(ppm).min(MILLION / 2);
        match edges {
            0 => Self { numerator: 0, denominator: 1 },
            _ => Self { numerator: ppm, denominator: (MILLION - ppm) * u64::from(edges) }.reduced(),
        }
    }

    /// One of `children` equal parts of this share, for a node that subleases. Zero if there are no children.
    #[must_use]
    pub fn split(self, children: u32) -> Self {
        match self.denominator.checked_mul(u64::from(children)) {
            Some(denominator) if denominator > 0 => Self { numerator: self.numerator, denominator },
            Some(_) | None => Self { numerator: 0, denominator: 1 },
        }
    }

    /// Scales a limit by this share. The rate is exact where possible, and everything else is rounded down. Returns `None`
    /// if nothing is left, or for a shaper, which cannot be divided.
    #[must_use]
    pub fn scale(self, limit: &Limit) -> Option<Limit> {
        let scaled = match limit.algorithm() {
            Algorithm::TokenBucket { burst } => {
                self.bucket(limit, Algorithm::TokenBucket { burst: self.floor(*burst) })
            }
            Algorithm::LeakyBucket { burst } => {
                self.bucket(limit, Algorithm::LeakyBucket { burst: self.floor(*burst) })
            }
            Algorithm::Shaper { .. } => None,
            Algorithm::FixedWindow(_) | Algorithm::SlidingLog | Algorithm::SlidingCounter => {
                let n = Some(self.floor(limit.n())).filter(|&n| n > 0)?;
                Limit::new(limit.algorithm().clone(), n, limit.period()).ok()
            }
        };
        scaled.map(|scaled| scaled.with_options_of(limit))
    }

    /// Scales the rate exactly, to n·numerator per period·denominator. If that overflows, it is
    /// ⌊n·numerator/denominator⌋ per period.
    fn bucket(self, limit: &Limit, algorithm: Algorithm) -> Option<Limit> {
        let (n, period) = (limit.n(), limit.period().0);
        let exact = n.checked_mul(self.numerator).zip(period.checked_mul(self.denominator));
        let scaled = exact.and_then(|(n, period)| {
            let common = gcd(n, period).max(1);
            Limit::new(algorithm.clone(), n / common, Nanos(period / common)).ok()
        });
        scaled.or_else(|| Limit::new(algorithm, self.floor(n), Nanos(period)).ok())
    }

    fn floor(self, units: u64) -> u64 {
        let units = u128::from(units) * u128::from(self.numerator) / u128::from(self.denominator);
        u64::try_from(units).expect("a share is at most the whole")
    }

    fn reduced(self) -> Self {
        let common = gcd(self.numerator, self.denominator).max(1);
        Self { numerator: self.numerator / common, denominator: self.denominator / common }
    }
}

fn gcd(a: u64, b: u64) -> u64 {
    if b == 0 { a } else { gcd(b, a % b) }
}

#[cfg(test)]
mod tests;
