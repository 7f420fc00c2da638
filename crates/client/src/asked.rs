//! Buffers the keys of sampled requests until they are reported to a node for its top-keys list.
//!
//! Invariant: each sample is reported at most once, to one node. The buffer is bounded, and recording never blocks.

use std::mem;

use leasehold_decide::top_keys::AskedKey;
use parking_lot::Mutex;

/// Distinct keys per report. Further keys are dropped until the next report; a hot key will be sampled again.
const KEYS_MAX: usize = 256;

/// Sampled keys that have not been reported to a node yet.
#[derive(Debug)]
pub struct AskedKeys(Mutex<Vec<AskedKey>>);

impl Default for AskedKeys {
    fn default() -> Self {
        Self(Mutex::new(Vec::with_capacity(KEYS_MAX)))
    }
}

impl AskedKeys {
    /// Records a sample, or drops it if another thread holds the lock.
    pub fn note(&self, asked: AskedKey) {
        let Some(mut keys) = self.0.try_lock() else { return };
        if let Some(known) = keys.iter_mut().find(|known| known.key == asked.key) {
            known.drawn = known.drawn.saturating_add(asked.drawn);
            known.refused = known.refused.saturating_add(asked.refused);
        } else if keys.len() < KEYS_MAX {
            keys.push(asked);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn take(&self) -> Vec<AskedKey> {
        mem::replace(&mut *self.0.lock(), Vec::with_capacity(KEYS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_model::Key;

    use super::*;

    fn asked(low: u64, refused: u64) -> AskedKey {
        let (domain, rule) = (Arc::from("d"), Arc::from("r"));
        AskedKey { domain, rule, key: Key { high: 0, low }, drawn: 1, refused }
    }

    #[test]
    fn a_key_that_comes_again_is_told_of_once_with_its_count_and_no_more_are_than_may() {
        let keys = AskedKeys::default();
        for low in 0..1_000 {
            keys.note(asked(low, 0));
            keys.note(asked(7, 1));
        }
        let told = keys.take();
        assert_eq!(told.len(), KEYS_MAX);
        let hot = told.iter().find(|told| told.key.low == 7).expect("it is there");
        assert_eq!((hot.drawn, hot.refused), (1_001, 1_000));
        assert!(keys.is_empty());
    }
}
