//! The random number generator of a simulation. It is seeded once, and used in event order.

use oorandom::Rand64;

/// A seeded, deterministic generator.
#[derive(Clone, Debug)]
pub(crate) struct Rng(Rand64);

impl Rng {
    #[must_use]
    pub(crate) fn new(seed: u64) -> Self {
        Self(Rand64::new(u128::from(seed) ^ 0x6c65_6173_6568_6f6c_6421))
    }

    /// A number below `end`, or 0 if that is 0.
    pub(crate) fn below(&mut self, end: u64) -> u64 {
        self.0.rand_range(0..end.max(1))
    }

    /// A number in `least..=most`.
    pub(crate) fn between(&mut self, least: u64, most: u64) -> u64 {
        self.0.rand_range(least..most.max(least).saturating_add(1))
    }

    /// True with a probability of `probability` in 1,000.
    pub(crate) fn chance_per_mille(&mut self, probability: u64) -> bool {
        self.below(1_000) < probability
    }

    /// A random index into a non-empty list of length `len`.
    pub(crate) fn index(&mut self, len: usize) -> usize {
        let index = self.below(u64::try_from(len).unwrap_or(u64::MAX));
        usize::try_from(index).unwrap_or(0)
    }

    pub(crate) fn pick<'a, T>(&mut self, from: &'a [T]) -> &'a T {
        let index = self.index(from.len());
        &from[index]
    }

    /// A random 128-bit session id.
    pub(crate) fn session_id(&mut self) -> u128 {
        u128::from(self.0.rand_u64()) << 64 | u128::from(self.0.rand_u64())
    }
}
