//! A hash table for keys that are hashes already. It needs no random seed, and only rule files insert into it.

use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};

pub(super) type PrehashedMap<K, V> = HashMap<K, V, BuildHasherDefault<Mixer>>;

#[derive(Default)]
pub(super) struct Mixer(u64);

impl Hasher for Mixer {
    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.write_u64(u64::from(*byte)));
    }

    fn write_u64(&mut self, word: u64) {
        self.0 = combine_hashes(self.0, word);
    }

    fn finish(&self) -> u64 {
        self.0
    }
}

/// Combines two hashes; the order matters. The factor is 2^64 divided by the golden ratio.
pub(super) const fn combine_hashes(state: u64, word: u64) -> u64 {
    (state ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(26)
}
