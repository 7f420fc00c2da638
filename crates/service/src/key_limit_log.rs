//! A rate-limited warning that a domain has reached its limit on counters.

use std::collections::BTreeMap;

use leasehold_model::{BootTime, Nanos};
use parking_lot::Mutex;

/// The least time between two warnings about one domain.
const LOG_PERIOD: Nanos = Nanos::from_secs(60);

/// When each domain was last logged. It stays small, because only domains with rules appear and entries expire.
#[derive(Debug, Default)]
pub struct KeyLimitLog(Mutex<BTreeMap<String, BootTime>>);

impl KeyLimitLog {
    /// Records that a new key was refused at `now`.
    pub fn note(&self, domain: &str, now: BootTime) {
        if self.is_due(domain, now) {
            tracing::warn!(
                domain,
                "no room for new counters: their rules' on_unavailable decides; raise counters.keys_per_domain_max or \
                 counters.keys_max"
            );
        }
    }

    fn is_due(&self, domain: &str, now: BootTime) -> bool {
        let mut logged_at = self.0.lock();
        if logged_at.get(domain).is_some_and(|at| now.since(*at) < LOG_PERIOD) {
            return false;
        }
        logged_at.retain(|_, at| now.since(*at) < LOG_PERIOD);
        logged_at.insert(domain.to_owned(), now);
        true
    }
}

#[cfg(test)]
mod tests;
