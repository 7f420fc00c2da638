//! P9, bounded resources: no table exceeds its limit, and a flood of keys affects only its own tenant.

use leasehold_model::TenantId;
use leasehold_shard::{Bounds, Refusal, Shard};

use super::Findings;
use crate::clocks::Time;
use crate::plan::REGULAR_TENANT;

/// The longest log: the entries between two snapshots, plus those kept for lagging followers.
const ENTRIES_MAX: usize = 2_000;

/// Checks table sizes. It needs no state.
#[derive(Debug, Default)]
pub(crate) struct BoundedResources;

impl BoundedResources {
    /// Checks the size of a replica's shard and log.
    pub(crate) fn check_replica(
        &self,
        shard: &Shard,
        entries: usize,
        bounds: &Bounds,
        now: Time,
        findings: &mut Findings,
    ) {
        let most = |bound: u32| usize::try_from(bound).unwrap_or(usize::MAX);
        self.check_size("counters", shard.keys(), most(bounds.keys_max), now, findings);
        self.check_size("replies", shard.replies(), 2 * most(bounds.replies_per_tenant_max), now, findings);
        self.check_size("leases", shard.leases_held(), most(bounds.leases_max), now, findings);
        self.check_size("entries of a log", entries, ENTRIES_MAX, now, findings);
    }

    /// Checks a size against its limit.
    pub(crate) fn check_size(
        &self,
        what: &str,
        held: usize,
        most: usize,
        now: Time,
        findings: &mut Findings,
    ) {
        if held > most {
            findings.add("bounded_resources", now, || format!("{held} {what} are held, of {most}"));
        }
    }

    /// Checks a refusal. The regular tenant's few counters must fit even while another tenant is flooded.
    pub(crate) fn refused(&self, refusal: Refusal, tenant: TenantId, now: Time, findings: &mut Findings) {
        if tenant == REGULAR_TENANT && matches!(refusal, Refusal::KeysFull(_)) {
            findings.add("bounded_resources", now, || {
                "a flood of another tenant's keys took up all room".to_owned()
            });
        }
    }
}
