//! A hash table for keys that are hashes already.
//!
//! It needs no random seed, because no caller chooses its keys: they are keyed hashes, or come from rule files.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

/// No answer may depend on its order.
pub type PrehashedMap<K, V> = HashMap<K, V, BuildHasherDefault<Mixer>>;

/// The hasher of a [`PrehashedMap`].
#[derive(Debug, Default)]
pub struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    #[inline]
    fn write_u64(&mut self, word: u64) {
        self.0 = combine_hashes(self.0, word);
    }

    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
}

/// Combines two hashes; the order matters. The factor is 2^64 divided by the golden ratio.
#[inline]
#[must_use]
pub const fn combine_hashes(state: u64, word: u64) -> u64 {
    (state ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
}
