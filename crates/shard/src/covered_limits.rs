//! Tracks which long or small limits the standing lease covers, and what takeovers have charged them.
//!
//! A takeover's charge stays in an hourly or monthly counter for a long time, and is a large part of a limit like `5/s`. Such a
//! limit is therefore covered only while it is in use, and only until it has been charged [`TAKEOVERS_MAX`] times.
//!
//! Invariant: a leader admits from memory only before a limit's `until`, and each entry carries all earlier usage. A limit
//! whose `until` is not after the last entry has therefore lost nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_limit::Limit;
use leasehold_model::{Nanos, RulesVersion, Stamp};

use crate::LimitSpec;
use crate::replication::codec::codec;

/// A limit stays covered this long after its last use on the shard.
const COVERED_FOR: Nanos = Nanos::from_secs(10);
/// While a takeover's charge lasts, it is not covered for this long, so that the several elections of one outage charge it once.
const PAUSE: Nanos = Nanos::from_secs(15);
/// Takeovers per limit. Each costs a counter its allowance. At the bound its checks commit
/// first, until the oldest charge has expired.
const TAKEOVERS_MAX: usize = 10;
/// Distinct limits of one shard, and of one tenant on it. Checks under further ones commit first.
const LIMITS_MAX: usize = 1_024;
const LIMITS_PER_TENANT_MAX: usize = 256;

/// Keyed by tenant and limit parameters, regardless of the rules version.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CoveredLimits(BTreeMap<Arc<LimitSpec>, Coverage>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Coverage {
    until: Stamp,
    paused_until: Stamp,
    /// Ascending.
    takeovers: Vec<Stamp>,
}

codec!(CoveredLimits { 0 });
codec!(Coverage { until, paused_until, takeovers });

impl CoveredLimits {
    pub(crate) fn covers(&self, spec: &LimitSpec, at: Stamp) -> bool {
        self.get(spec).is_some_and(|coverage| at < coverage.until)
    }

    /// When takeovers charged every counter under `spec`.
    pub(crate) fn takeovers(&self, spec: &LimitSpec) -> &[Stamp] {
        self.get(spec).map_or(&[], |coverage| &coverage.takeovers)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Starts or extends the coverage of `spec`, if it needs that and is within the bounds.
    pub(crate) fn cover(&mut self, spec: &LimitSpec, at: Stamp) {
        let Some(spec) = unversioned(spec) else { return };
        let until = at.after(COVERED_FOR);
        if let Some(coverage) = self.0.get_mut(&spec) {
            if coverage.takeovers.len() < TAKEOVERS_MAX && at >= coverage.paused_until {
                coverage.until = until;
            }
        } else if self.0.len() < LIMITS_MAX
            && self.0.keys().filter(|other| other.tenant == spec.tenant).count() < LIMITS_PER_TENANT_MAX
        {
            self.0.insert(Arc::new(spec), Coverage { until, ..Coverage::default() });
        }
    }

    /// Records a takeover that happens `now` and is dated `at`, for the limits that were covered after the `last_entry`.
    pub(crate) fn take_over(&mut self, last_entry: Stamp, at: Stamp, now: Stamp) {
        for coverage in self.0.values_mut().filter(|coverage| last_entry < coverage.until) {
            (coverage.until, coverage.paused_until) = (Stamp::ZERO, now.after(PAUSE));
            coverage.takeovers.push(at);
        }
    }

    /// When the charges of all takeovers will have left every counter. `None` if there are none.
    pub(crate) fn charged_until(&self) -> Option<Stamp> {
        let ends = self
            .0
            .iter()
            .filter_map(|(spec, coverage)| Some(charge_end(&spec.limit, *coverage.takeovers.last()?)));
        ends.max()
    }

    /// Forgets the takeovers whose charge has left every counter.
    pub(crate) fn expire(&mut self, at: Stamp) {
        self.0.retain(|spec, coverage| {
            coverage.takeovers.retain(|&takeover| at <= charge_end(&spec.limit, takeover));
            at < coverage.until || !coverage.takeovers.is_empty()
        });
    }

    fn get(&self, spec: &LimitSpec) -> Option<&Coverage> {
        if self.is_empty() { None } else { self.0.get(&unversioned(spec)?) }
    }
}

/// When a takeover's charge has left every counter. A sliding counter remembers two periods, and a bucket can take many to refill.
fn charge_end(limit: &Limit, takeover: Stamp) -> Stamp {
    let charged_max = limit.cap().min(limit.allowance() * TAKEOVERS_MAX as u64);
    let period = limit.period().max(limit.refill_time(charged_max));
    takeover.after(period).after(period)
}

/// The limit without its version and per-request settings. `None` if it is always covered, or never.
fn unversioned(spec: &LimitSpec) -> Option<LimitSpec> {
    let is_always_covered = spec.limit.uncommitted_max() > 0;
    (!is_always_covered && spec.limit.allowance() > 0).then(|| LimitSpec {
        tenant: spec.tenant,
        version: RulesVersion(0),
        since: Stamp::ZERO,
        limit: spec.limit.stored(),
    })
}
