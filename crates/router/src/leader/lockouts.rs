//! Follows a lockout from its [early refusal](super::urgent) to the call that stores it.
//!
//! A shard ends a lockout when the tokens that its request lacked are returned. They can also return before the lockout is
//! stored, and the shard could not tell them from a refill.
//!
//! Invariant: only a rollback, a settlement or a reset that this leader has queued cancels a lockout.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_limit::Operation;
use leasehold_limit::check::RETRY_UNDECIDED;
use leasehold_model::{Key, Nanos, Stamp};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, limit_index};

/// Longer than any short timeout with its grace period.
const KEPT_FOR: Nanos = Nanos::from_secs(1);

/// By the key of the counter that refused.
#[derive(Debug, Default)]
pub(super) struct PendingLockouts(BTreeMap<Key, Pending>);

#[derive(Debug)]
struct Pending {
    /// The tokens that must still be returned to cancel it.
    shortfall: u64,
    refused_at: Stamp,
}

impl PendingLockouts {
    pub(super) fn add(&mut self, key: Key, shortfall: u64, refused_at: Stamp) {
        let shortfall = self.0.get(&key).map_or(shortfall, |earlier| earlier.shortfall.max(shortfall));
        self.0.insert(key, Pending { shortfall, refused_at });
    }

    /// Whether one was added at `at` for a counter of `acquire`.
    pub(super) fn has_new(&self, acquire: &Acquire, at: Stamp) -> bool {
        acquire
            .demands
            .iter()
            .any(|demand| self.0.get(&demand.key).is_some_and(|pending| pending.refused_at == at))
    }

    /// Forgets the refusals that no router still tries to store.
    pub(super) fn expire(&mut self, at: Stamp) {
        self.0.retain(|_, pending| at.since(pending.refused_at) <= KEPT_FOR);
    }

    /// Counts the tokens that a batch returns, and takes the cancelled lockouts out of the refusals that it stores.
    pub(super) fn review(&mut self, batch: &mut Arc<Batch>) {
        if self.0.is_empty() {
            return;
        }
        let mut has_cancelled = false;
        for command in &batch.commands {
            match command {
                Command::Refund(refund) => {
                    refund.items.iter().for_each(|item| self.credit(item.key, item.cost))
                }
                Command::Reset(reset) => reset.keys.iter().for_each(|&key| self.credit(key, u64::MAX)),
                Command::Acquire(acquire) => {
                    for demand in &acquire.demands {
                        if let Operation::Settle { cost, .. } = demand.operation(&batch.limits) {
                            self.credit(demand.key, demand.ask.min.saturating_sub(cost));
                        }
                        has_cancelled |= self.without_lockout(&batch.limits, demand).is_some();
                    }
                }
                Command::Lease(_) => {}
            }
        }
        if has_cancelled {
            self.remove_cancelled(Arc::make_mut(batch));
        }
    }

    fn credit(&mut self, key: Key, tokens: u64) {
        if let Some(pending) = self.0.get_mut(&key) {
            pending.shortfall = pending.shortfall.saturating_sub(tokens);
        }
    }

    fn remove_cancelled(&self, Batch { limits, commands, .. }: &mut Batch) {
        for command in commands {
            let Command::Acquire(acquire) = command else { continue };
            for demand in &mut acquire.demands {
                if let Some(spec) = self.without_lockout(limits, demand) {
                    demand.limit = limit_index(limits, &spec);
                }
            }
        }
    }

    /// The limit for a demand that stores a refusal, if its lockout is cancelled. With a retry time below `block_for`, the shard
    /// starts one only if the counter is still empty, as after a credit that had no effect.
    fn without_lockout(&self, limits: &[LimitSpec], demand: &Demand) -> Option<LimitSpec> {
        let spec = demand.spec(limits)?;
        let Operation::Refuse(wait) = spec.limit.operation() else { return None };
        self.0.get(&demand.key).filter(|pending| pending.shortfall == 0)?;
        let below_block_for = Nanos(spec.limit.block_for()?.0 - 1);
        let refusal = Operation::Refuse(wait.min(RETRY_UNDECIDED).min(below_block_for));
        Some(LimitSpec { limit: spec.limit.clone().with_operation(refusal), ..*spec })
    }
}
