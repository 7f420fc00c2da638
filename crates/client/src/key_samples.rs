//! Buffers the keys of sampled requests until they are reported to a node for its top-keys list.
//!
//! Invariant: each sample is reported at most once, to one node. The buffer is bounded, and recording never blocks.

use std::mem;

use leasehold_decide::top_keys::KeySample;
use parking_lot::Mutex;

/// Distinct keys per report. Further keys are dropped until the next report; a hot key will be sampled again.
const KEYS_MAX: usize = 256;

/// Sampled keys that have not been reported to a node yet.
#[derive(Debug)]
pub struct KeySamples(Mutex<Vec<KeySample>>);

impl Default for KeySamples {
    fn default() -> Self {
        Self(Mutex::new(Vec::with_capacity(KEYS_MAX)))
    }
}

impl KeySamples {
    /// Records a sample, or drops it if another thread holds the lock.
    pub fn note(&self, sample: KeySample) {
        let Some(mut keys) = self.0.try_lock() else { return };
        if let Some(known) = keys.iter_mut().find(|known| known.key == sample.key) {
            known.drawn = known.drawn.saturating_add(sample.drawn);
            known.refused = known.refused.saturating_add(sample.refused);
        } else if keys.len() < KEYS_MAX {
            keys.push(sample);
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub(crate) fn take(&self) -> Vec<KeySample> {
        mem::replace(&mut *self.0.lock(), Vec::with_capacity(KEYS_MAX))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_model::Key;

    use super::*;

    fn sample(low: u64, refused: u64) -> KeySample {
        let (domain, rule) = (Arc::from("d"), Arc::from("r"));
        KeySample { domain, rule, key: Key { high: 0, low }, drawn: 1, refused }
    }

    #[test]
    fn samples_of_one_key_are_merged_and_the_buffer_is_bounded() {
        let keys = KeySamples::default();
        for low in 0..1_000 {
            keys.note(sample(low, 0));
            keys.note(sample(7, 1));
        }
        let reported = keys.take();
        assert_eq!(reported.len(), KEYS_MAX);
        let hot = reported.iter().find(|reported| reported.key.low == 7).expect("it is there");
        assert_eq!((hot.drawn, hot.refused), (1_001, 1_000));
        assert!(keys.is_empty());
    }
}
