//! Carries a sidecar's decision counts to its node, for the status page and `leasehold top`.
//!
//! Invariant: reports are increments, so a decision is counted at most once, whichever nodes a sidecar connects to. They
//! stay out of the node's metrics, because Prometheus scrapes sidecars too.

use std::collections::BTreeMap;

use leasehold_wire::lease::{BATCH_REQUESTS_MAX, Decisions, RuleCounts, Verdicts};

use crate::metrics::{REQUEST_SUPPLIED_LIMIT_LABEL, RuleTally, Totals};
use crate::traffic::RULES_KEPT as TRACKED_RULES_MAX;

/// Bytes of a domain and a rule name together. Longer ones are not reported, so a full report fits a message.
const NAME_BYTES_MAX: usize = 512;

/// The sum of all reports: those that a sidecar has sent, or those that a node has received.
#[derive(Debug, Default)]
pub struct Reported {
    verdicts: Verdicts,
    rules: BTreeMap<(String, String), RuleCounts>,
}

impl Reported {
    /// On a sidecar: the increase of its decision counts since the last report, if any.
    pub fn next_report(
        &mut self,
        totals: Totals,
        tallies: impl FnOnce() -> Vec<RuleTally>,
    ) -> Option<Decisions> {
        // A counter that fell belongs to a rule that was removed and added again.
        let increase = |now: u64, before: u64| now.checked_sub(before).unwrap_or(now);
        let verdicts = verdicts_of(totals).zip(self.verdicts, increase);
        if verdicts == Verdicts::default() {
            return None;
        }
        self.verdicts = verdicts_of(totals);
        let (sent, mut rules) = (std::mem::take(&mut self.rules), Vec::new());
        for RuleTally { domain, rule, allowed, denied, degraded, .. } in
            tallies().into_iter().take(TRACKED_RULES_MAX)
        {
            let (name, now) = ((domain, rule), RuleCounts { allowed, denied, degraded });
            let mut reported = sent.get(&name).copied().unwrap_or_default();
            if now != reported && rules.len() < BATCH_REQUESTS_MAX && is_short(&name) {
                rules.push((name.clone(), now.zip(reported, increase)));
                reported = now;
            }
            self.rules.insert(name, reported);
        }
        Some(Decisions { verdicts, rules })
    }

    /// On a node: adds a report. Beyond the bounds on rule names, only the report's totals are counted.
    pub fn add(&mut self, report: Decisions) {
        self.verdicts = self.verdicts.zip(report.verdicts, u64::saturating_add);
        for (name, counts) in report.rules {
            let has_room = self.rules.len() < 2 * TRACKED_RULES_MAX && is_short(&name);
            if has_room || self.rules.contains_key(&name) {
                let sum = self.rules.entry(name).or_default();
                *sum = sum.zip(counts, u64::saturating_add);
            }
        }
    }

    /// On a node: its own totals plus the reported ones.
    #[must_use]
    pub fn verdicts_with(&self, own: Totals) -> Verdicts {
        self.verdicts.zip(verdicts_of(own), u64::saturating_add)
    }

    /// On a node: its own per-rule counts plus the reported ones. Other named rules are forgotten.
    pub fn added_to(&mut self, mut own: Vec<RuleTally>) -> Vec<RuleTally> {
        let received = std::mem::take(&mut self.rules);
        // The node has no row for the limits of requests until it has decided one itself.
        for (domain, rule) in received.keys().filter(|(_, rule)| rule == REQUEST_SUPPLIED_LIMIT_LABEL) {
            if !own.iter().any(|tally| tally.rule == *rule && tally.domain == *domain) {
                own.push(RuleTally { domain: domain.clone(), rule: rule.clone(), ..RuleTally::default() });
            }
        }
        for tally in own.iter_mut().take(TRACKED_RULES_MAX) {
            let name = (tally.domain.clone(), tally.rule.clone());
            let counts = received.get(&name).copied().unwrap_or_default();
            tally.allowed = tally.allowed.saturating_add(counts.allowed);
            tally.denied = tally.denied.saturating_add(counts.denied);
            tally.degraded = tally.degraded.saturating_add(counts.degraded);
            self.rules.insert(name, counts);
        }
        own
    }
}

fn is_short((domain, rule): &(String, String)) -> bool {
    domain.len() + rule.len() <= NAME_BYTES_MAX
}

const fn verdicts_of(Totals { allowed, over_limit, unavailable }: Totals) -> Verdicts {
    Verdicts { allowed, over_limit, unavailable }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_shows_the_request_limits_that_only_sidecars_have_decided() {
        let (mut node, counts) = (Reported::default(), RuleCounts { allowed: 3, denied: 7, degraded: 0 });
        let rules = [REQUEST_SUPPLIED_LIMIT_LABEL, "removed"].map(|rule| (("d".into(), rule.into()), counts));
        node.add(Decisions { verdicts: Verdicts::default(), rules: rules.into() });

        let alone = node.added_to(Vec::new());
        let with_own = node.added_to(alone.clone());

        let rows =
            |tallies: Vec<RuleTally>| Vec::from_iter(tallies.iter().map(|one| (one.allowed, one.denied)));
        assert_eq!([alone, with_own].map(rows), [[(3, 7)], [(6, 14)]]);
    }
}
