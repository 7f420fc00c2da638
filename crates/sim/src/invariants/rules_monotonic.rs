//! Supports P1: no process and no stored counter goes back to an older version of the rules. Only a rollback may undo
//! a counter's latest change of version.

use std::collections::BTreeMap;

use leasehold_model::{Key, RulesVersion, Stamp};

use super::Findings;
use crate::clocks::Time;
use crate::net::Endpoint;

/// Tracks the rules version of each process and counter.
#[derive(Debug, Default)]
pub(crate) struct RulesMonotonic {
    known: BTreeMap<(Endpoint, u64), RulesVersion>,
    counters: BTreeMap<Key, Versions>,
}

#[derive(Debug, Default)]
struct Versions {
    current: RulesVersion,
    /// The oldest version that a rollback may restore.
    previous: RulesVersion,
    /// The shard time until which the counter cannot be evicted.
    fresh_at: Stamp,
    /// The current entry has a rollback for the counter.
    is_rolled_back: bool,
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

    /// A counter's version before the current entry.
    pub(crate) fn version(&self, key: Key) -> RulesVersion {
        self.counters.get(&key).map(|known| known.current).unwrap_or_default()
    }

    /// The current entry rolls back a charge of the counter.
    pub(crate) fn rolled_back(&mut self, key: Key) {
        self.counters.entry(key).or_default().is_rolled_back = true;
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
        let known = self.counters.entry(key).or_default();
        let oldest = if known.is_rolled_back { known.previous } else { known.current };
        // A fresh counter is evicted, and its version with it.
        if version < oldest && at < known.fresh_at {
            findings.add("rules_monotonic", now, || {
                format!("{key} went from rules {} to {version}", known.current)
            });
        }
        let previous = if version == known.current { known.previous } else { known.current.min(version) };
        *known = Versions { current: version, previous, fresh_at, is_rolled_back: false };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_rollback_lowers_a_version_and_only_to_the_previous_one() {
        for (is_rolled_back, last, violations) in [(true, 2, 0), (true, 1, 1), (false, 2, 1)] {
            let (mut rules, mut findings) = (RulesMonotonic::default(), Findings::default());
            for (version, is_rolled_back) in [(1, false), (2, false), (3, true), (last, is_rolled_back)] {
                if is_rolled_back {
                    rules.rolled_back(Key::MIN);
                }
                rules.counter(Key::MIN, Stamp(0), Some((RulesVersion(version), Stamp(1))), 0, &mut findings);
            }
            assert_eq!(findings.all().len(), violations, "{is_rolled_back}, {last}");
        }
    }
}
