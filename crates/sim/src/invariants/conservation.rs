//! P2, conservation: every token is charged before it is spent, and every leased token is spent, returned, expired or live.
//!
//! This is checked from outside: no lease is overspent, and waiting requests get no more than the owner charged for them.
//! The ledger's own check, which also runs in production, is read too.

use std::collections::BTreeMap;

use leasehold_lease::LeaseId;
use leasehold_model::Key;
use leasehold_shard::Shard;

use super::Findings;
use crate::clocks::Time;

/// Tracks granted and spent tokens.
#[derive(Debug, Default)]
pub(crate) struct Conservation {
    /// Per key, the tokens charged for waiting requests, and those delivered to them.
    consumed: BTreeMap<Key, (u64, u64)>,
    /// Per lease, the tokens granted and spent.
    leases: BTreeMap<(Key, LeaseId), (u64, u64)>,
}

impl Conservation {
    /// Records tokens that an owner charged for waiting requests.
    pub(crate) fn charged_for_waiters(&mut self, key: Key, units: u64) {
        self.consumed.entry(key).or_default().0 += units;
    }

    /// Records that such tokens reached a request.
    pub(crate) fn given_to_waiters(&mut self, key: Key, units: u64) {
        self.consumed.entry(key).or_default().1 += units;
    }

    /// Records the grant of a lease or sub-lease.
    pub(crate) fn granted_lease(&mut self, key: Key, lease: LeaseId, units: u64) {
        self.leases.entry((key, lease)).or_default().0 += units;
    }

    /// Records a spend, and checks that the lease covers it.
    pub(crate) fn spent(&mut self, key: Key, lease: LeaseId, units: u64, now: Time, findings: &mut Findings) {
        let (granted, spent) = self.leases.entry((key, lease)).or_default();
        *spent += units;
        if *spent > *granted {
            findings.add("conservation", now, || {
                format!("{spent} units spent of {lease:?} of {key}, which has {granted}")
            });
        }
    }

    /// Checks the token accounting of a replica's ledger.
    pub(crate) fn check_replica(&self, shard: &Shard, now: Time, findings: &mut Findings) {
        if shard.lease_violations() > 0 || !shard.lease_totals().conserved() {
            findings
                .add("conservation", now, || format!("a ledger doesn't add up: {:?}", shard.lease_totals()));
        }
    }

    /// Runs the final check.
    pub(crate) fn finish(&self, now: Time, findings: &mut Findings) {
        for (key, (consumed, delivered)) in &self.consumed {
            if delivered > consumed {
                findings.add("conservation", now, || {
                    format!(
                        "requests were given {delivered} units of {key}, of which owners charged {consumed}"
                    )
                });
            }
        }
    }
}
