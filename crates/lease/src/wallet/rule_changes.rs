//! What a change of the rules does to a wallet's leases and cached denials.
//!
//! Invariant: a key whose limit is outdated holds no tokens and leases none, until a check names its limit.

use leasehold_model::{BootTime, Key};

use super::Wallet;

impl<L: Clone> Wallet<L> {
    /// Clears cached denials after a rule change, and keeps leases. `replace` gives each key's new limit, or `None` to
    /// return all of its tokens and lease none until a check names the limit.
    pub fn handle_rules_changed(&mut self, mut replace: impl FnMut(Key, &L) -> Option<L>, now: BootTime) {
        self.shared.rules_changed_at = Some(now);
        let keys: Vec<Key> = self.keys.keys().copied().collect();
        for key in keys {
            let entry = self.keys.get_mut(&key).expect("a review removes only its own key");
            match replace(key, &entry.limit) {
                Some(limit) => {
                    entry.forget_denial();
                    (entry.limit, entry.is_limit_outdated) = (limit, false);
                    self.run_due_work(key, now);
                }
                None => self.handle_limit_outdated(key, now),
            }
        }
    }

    /// Applies [`Self::review_limit`] to every key after a rule change.
    pub fn review_limits(&mut self, mut keep: impl FnMut(Key, &mut L) -> bool, now: BootTime) {
        self.shared.rules_changed_at = Some(now);
        for key in self.keys.keys().copied().collect::<Vec<_>>() {
            self.review_limit(key, |limit| keep(key, limit), now);
        }
    }

    /// Calls [`Self::handle_limit_outdated`] unless `keep` accepts the key's limit, in which it may update what does not affect
    /// counting. The cached denial ends either way: the owner may have decided it under a limit that this holder never saw.
    pub fn review_limit(&mut self, key: Key, keep: impl FnOnce(&mut L) -> bool, now: BootTime) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        if keep(&mut entry.limit) {
            entry.forget_denial();
            self.run_due_work(key, now);
        } else {
            self.handle_limit_outdated(key, now);
        }
    }

    /// Clears a key's cached denial, returns its tokens, and leases none until a check names its limit. Call it also after
    /// a check that began before a rule change, because that has named the old limit.
    pub fn handle_limit_outdated(&mut self, key: Key, now: BootTime) {
        let Some(entry) = self.keys.get_mut(&key) else { return };
        entry.forget_denial();
        entry.is_limit_outdated = true;
        // The next check clears that mark, perhaps before a lease under the old limit arrives.
        if let Some(in_flight) = &mut entry.in_flight {
            in_flight.is_recalled = true;
        }
        entry.count_demand_and_expire(&mut self.shared, now);
        entry.empty_cell(now);
        // The mark also covers the tokens that children and pinned requests give back later.
        entry.leases.recall();
        self.shared.totals.returned += entry.leases.return_recalled();
        self.run_due_work(key, now);
    }
}
