//! Supports P1: no process and no stored counter goes back to an older version of the rules.

use std::collections::BTreeMap;

use leasehold_model::{Key, RulesVersion, Stamp};

use super::Findings;
use crate::clocks::Time;
use crate::net::Endpoint;

/// Tracks the rules version of each process and counter.
#[derive(Debug, Default)]
pub(crate) struct RulesMonotonic {
    known: BTreeMap<(Endpoint, u64), RulesVersion>,
    /// Each counter's version, and the shard time until which it cannot be evicted.
    counters: BTreeMap<Key, (RulesVersion, Stamp)>,
}

impl RulesMonotonic {
    /// A process has activated a version.
    pub(crate) fn rules_activated(
        &mut self,
        endpoint: Endpoint,
        incarnation: u64,
        version: RulesVersion,
        now: Time,
        findings: &mut Findings,
    ) {
        let before = self.known.insert((endpoint, incarnation), version).unwrap_or_default();
        if before > version {
            findings
                .add("rules_monotonic", now, || format!("{endpoint} went from rules {before} to {version}"));
        }
    }

    /// Checks a counter at `at`. `held` is its version and when it equals a fresh counter, or `None` if it is not stored.
    pub(crate) fn counter(
        &mut self,
        key: Key,
        at: Stamp,
        held: Option<(RulesVersion, Stamp)>,
        now: Time,
        findings: &mut Findings,
    ) {
        let Some((version, fresh_at)) = held else {
            self.counters.remove(&key);
            return;
        };
        let (before, fresh) = self.counters.insert(key, (version, fresh_at)).unwrap_or_default();
        // A fresh counter is evicted, and its version with it.
        if before > version && at < fresh {
            findings.add("rules_monotonic", now, || format!("{key} went from rules {before} to {version}"));
        }
    }
}
