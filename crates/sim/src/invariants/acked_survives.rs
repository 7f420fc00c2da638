//! P4, durability: an acknowledged entry stays in the log through any crash, and any data loss on a minority of disks.

use std::collections::BTreeMap;

use super::Findings;
use crate::clocks::Time;

/// Tracks acknowledged entries.
#[derive(Debug, Default)]
pub(crate) struct AckedSurvives {
    /// The term of each acknowledged entry, by group and index.
    acked: BTreeMap<(usize, u64), u64>,
}

impl AckedSurvives {
    /// Records that an entry's replies were sent.
    pub(crate) fn acked(&mut self, group: usize, index: u64, term: u64) {
        self.acked.entry((group, index)).or_insert(term);
    }

    /// Checks an applied entry against the one acknowledged at its index.
    pub(crate) fn applied(&self, group: usize, index: u64, term: u64, now: Time, findings: &mut Findings) {
        if let Some(acked) = self.acked.get(&(group, index)).filter(|acked| **acked != term) {
            findings.add("acked_survives", now, || {
                format!("entry {index} of group {group} was acknowledged in term {acked}, and is of term {term} now")
            });
        }
    }

    /// Checks that a group's final applied index covers every acknowledged entry.
    pub(crate) fn finish(&self, group: usize, applied: u64, now: Time, findings: &mut Findings) {
        let last = self.acked.range((group, 0)..(group + 1, 0)).next_back();
        if let Some(((_, index), _)) = last.filter(|((_, index), _)| *index > applied) {
            findings.add("acked_survives", now, || {
                format!("entry {index} of group {group} was acknowledged; the group ends at {applied}")
            });
        }
    }
}
