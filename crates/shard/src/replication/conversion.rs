//! Restores a counter when the charge that converted it to a new limit is rolled back. A conversion can clip or expire
//! usage, and a refused request must change nothing.
//!
//! Invariant: a counter is restored only if nothing else has changed it since that charge.

use std::sync::Arc;

use leasehold_limit::State;
use leasehold_model::{Key, Nanos, Stamp, TenantId};

use super::codec::codec;
use super::event::Change;
use crate::{LimitSpec, RefundItem, Shard, StoredLimit};

/// How long a conversion can be undone. Longer than an election, which may delay the rollback.
const UNDO_WITHIN: Nanos = Nanos::from_secs(5);
/// Beyond this many, a rollback credits its charge under the new limit.
const CONVERSIONS_MAX: usize = 4 << 10;

/// A charge under a new limit, and its counter as it was before.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Conversion {
    charge: RefundItem,
    new_spec: Arc<LimitSpec>,
    old_spec: Arc<LimitSpec>,
    old_carried: Stamp,
    old_state: State,
    pub(super) until: Stamp,
}

codec!(RefundItem { key, cost, charged_at });
codec!(Conversion { charge, new_spec, old_spec, old_carried, old_state, until });

impl Shard {
    /// Runs `store`, which applies `charge` under `spec`. If that converts the counter, the old one is kept for a rollback.
    pub(crate) fn store_reversibly<R>(
        &mut self,
        charge: RefundItem,
        spec: &LimitSpec,
        at: Stamp,
        store: impl FnOnce(&mut Self) -> R,
    ) -> R {
        let conversion = self.conversion_by(charge, spec, at);
        let result = store(self);
        self.replication.conversions.extend(conversion.map(|conversion| (charge.key, conversion)));
        result
    }

    fn conversion_by(&self, charge: RefundItem, spec: &LimitSpec, at: Stamp) -> Option<Conversion> {
        let counter = self.table.get(charge.key)?;
        let StoredLimit { spec: old, carried } = self.limits.get(counter.limit);
        let converts = !old.limit.has_same_parameters(&spec.limit)
            && old.version <= spec.version
            && at < old.limit.fresh_at(counter.state.get());
        let can_undo = || {
            self.replication.has_feature_level_10()
                && self.replication.conversions.len() < CONVERSIONS_MAX
                && !self.is_leased(charge.key)
        };
        (converts && can_undo()).then(|| Conversion {
            charge,
            new_spec: Arc::new(spec.clone()),
            old_spec: Arc::new(old.clone()),
            old_carried: *carried,
            old_state: counter.state.into_owned(),
            until: at.after(UNDO_WITHIN),
        })
    }

    /// The tenant of a counter that was just converted. Under its new limit it may already be fresh.
    pub(crate) fn tenant_if_converted(&self, key: Key, at: Stamp) -> Option<TenantId> {
        let conversion = self.replication.conversions.get(&key)?;
        (at < conversion.until).then_some(conversion.old_spec.tenant)
    }

    /// Rolls back the charges that converted their counters, here and at the peers. Returns those counters.
    pub(crate) fn roll_back_conversions(&mut self, items: &[RefundItem], at: Stamp) -> Vec<Key> {
        let mut restored = Vec::new();
        for &RefundItem { key, charged_at, .. } in items {
            let costs = items.iter().filter(|item| item.key == key).map(|item| item.cost);
            let cost = costs.fold(0, u64::saturating_add);
            if let Some(spec) = self.undo_conversion(RefundItem { key, cost, charged_at }, at) {
                self.export(key, &spec, at, Change::Rollback { units: cost, charged_at });
                self.correct_lockouts(key, (cost, 0), (&spec.limit, charged_at), at);
                restored.push(key);
            }
        }
        restored
    }

    /// Restores the counter if `charge` converted it, and returns the limit of that charge.
    pub(super) fn undo_conversion(&mut self, charge: RefundItem, at: Stamp) -> Option<Arc<LimitSpec>> {
        let conversions = &mut self.replication.conversions;
        conversions.get(&charge.key).filter(|known| known.charge == charge && at < known.until)?;
        let Conversion { new_spec, old_spec, old_carried, old_state, .. } =
            conversions.remove(&charge.key)?;
        let old = StoredLimit { spec: Arc::unwrap_or_clone(old_spec), carried: old_carried };
        self.put_counter(charge.key, &old, old_state);
        Some(new_spec)
    }
}
