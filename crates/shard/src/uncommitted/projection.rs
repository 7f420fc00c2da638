//! Applies a leader's queued commands to a copy of their counters, to see what they will leave for a check behind them.

use std::collections::BTreeMap;

use leasehold_model::{Key, Stamp};

use super::Uncommitted;
use crate::evaluate::LimitRef;
use crate::lockout::{excused_key, lockable_keys, lockout_key};
use crate::{Acquire, Command, LimitSpec, Shard, StoredLimit, hold_key};

/// A command that waits for its commit.
#[derive(Clone, Copy, Debug)]
pub struct QueuedCommand<'a> {
    /// The limits of its batch.
    pub limits: &'a [LimitSpec],
    /// The command.
    pub command: &'a Command,
    /// The timestamp of its entry, or the present if it has none yet.
    pub at: Stamp,
}

impl<'a> QueuedCommand<'a> {
    /// The counters for which it carries a limit.
    pub fn counters(self) -> impl Iterator<Item = (Key, &'a LimitSpec)> {
        let (demands, lease) = match self.command {
            Command::Acquire(acquire) => (&acquire.demands[..], None),
            Command::Lease(lease) => (&[][..], Some((lease.ask.key, lease.limit))),
            Command::Refund(_) | Command::Reset(_) => (&[][..], None),
        };
        let indexed = demands.iter().map(|demand| (demand.key, demand.limit)).chain(lease);
        indexed.filter_map(move |(key, limit)| Some((key, self.limits.get(usize::try_from(limit).ok()?)?)))
    }

    /// The holds of the reservations that it settles, renews or rolls back.
    fn holds(self) -> impl Iterator<Item = Key> {
        let last_item = if let Command::Refund(refund) = self.command { refund.items.last() } else { None };
        let settled =
            self.counters().filter_map(|(key, spec)| Some(hold_key(key, spec.limit.operation().hold()?)));
        settled.chain(last_item.filter(|item| item.cost == 0).map(|item| item.key))
    }
}

impl Uncommitted {
    /// A shard with the counters of `check`, as they will be after the commands `ahead`. It knows nothing of other regions.
    #[must_use]
    pub fn projected(&self, shard: &Shard, ahead: &[QueuedCommand<'_>], check: QueuedCommand<'_>) -> Shard {
        let mut first_uses = BTreeMap::new();
        for queued in ahead.iter().chain([&check]) {
            for (key, spec) in queued.counters() {
                first_uses.entry(key).or_insert((spec, shard.time.read(queued.at)));
            }
        }
        let mut copy = Shard {
            time: shard.time,
            ledger: shard.ledger.excerpt(first_uses.keys().copied()),
            leader_permissions: shard.leader_permissions.clone(),
            ..Shard::standalone(shard.bounds)
        };
        // The copied counters have their charges, unless a reset has cleared them.
        copy.leader_permissions.takeovers.clear();
        copy.replication.takeover_history.clone_from(&shard.replication.takeover_history);
        for key in ahead.iter().flat_map(|queued| queued.holds()).filter(|key| !first_uses.contains_key(key))
        {
            copy_stored(shard, &mut copy, key);
        }
        for (key, (spec, at)) in first_uses {
            self.copy_counter(shard, &mut copy, key, spec, at);
        }
        let is_retry = |command: &Command| matches!(command, Command::Acquire(Acquire { id: Some(id), .. }) if shard.cached_reply(*id).is_some());
        for queued in ahead.iter().filter(|queued| !is_retry(queued.command)) {
            let at = copy.time.advance(queued.at);
            copy.command(queued.limits, queued.command, at);
        }
        copy
    }

    fn copy_counter(&self, shard: &Shard, copy: &mut Shard, key: Key, spec: &LimitSpec, at: Stamp) {
        let loaded = self.load(shard, key, 0, spec, at).unwrap_or_else(|| shard.load(key, 0, spec, at));
        let spec = match loaded.limit_ref {
            LimitRef::Stored(id) => shard.limits.get(id).spec.clone(),
            LimitRef::InBatch(_) => LimitSpec { limit: spec.limit.stored(), ..*spec },
        };
        if let Some(state) = loaded.state.or_else(|| Some(shard.counter(key)?.1)) {
            copy.ledger.drop_expired(key, at);
            copy.table.put(key, copy.limits.intern(&StoredLimit { spec, carried: loaded.carried }), state);
        }
        for key in lockable_keys(key).into_iter().flat_map(|key| [lockout_key(key), excused_key(key)]) {
            copy_stored(shard, copy, key);
        }
    }
}

fn copy_stored(shard: &Shard, copy: &mut Shard, key: Key) {
    if let Some((limit, state)) = shard.counter(key) {
        copy.put_counter(key, limit, state);
    }
}
