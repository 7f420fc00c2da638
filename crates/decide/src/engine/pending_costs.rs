//! The costs that requests in flight will charge to fallbacks, if their reachable limits admit them.

use std::collections::BTreeMap;

use leasehold_model::Key;
use leasehold_shard::Demand;
use parking_lot::Mutex;

#[derive(Debug)]
pub(super) struct PendingCosts(Mutex<BTreeMap<Key, u64>>);

/// Removes a request's costs when it is dropped.
pub(super) struct PendingGuard<'a> {
    costs: &'a PendingCosts,
    demands: Vec<Demand>,
}

impl PendingCosts {
    pub(super) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Adds the costs of `demands`, unless those that are pending lead to a `refusal`.
    pub(super) fn try_add<E>(
        &self,
        demands: &[Demand],
        refusal: impl FnOnce(&BTreeMap<Key, u64>) -> Option<E>,
    ) -> Result<PendingGuard<'_>, E> {
        let mut costs = self.0.lock();
        if let Some(refusal) = refusal(&costs) {
            return Err(refusal);
        }
        for demand in demands {
            let cost = costs.entry(demand.key).or_default();
            *cost = cost.saturating_add(demand.ask.max);
        }
        Ok(PendingGuard { costs: self, demands: demands.to_vec() })
    }
}

impl Drop for PendingGuard<'_> {
    fn drop(&mut self) {
        let mut costs = self.costs.0.lock();
        for demand in &self.demands {
            if let Some(cost) = costs.remove(&demand.key).filter(|&cost| cost > demand.ask.max) {
                costs.insert(demand.key, cost - demand.ask.max);
            }
        }
    }
}
