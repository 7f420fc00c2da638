//! The copy step of a counter migration between regions: reads every shard's counters, and charges their
//! usage to the *targets*, the counters that replace them. It runs once before the control group switches to
//! the new keys, and once after.
//!
//! A migration is also called *rehoming*, and the [`Rehomer`] runs it. Its node also serves checks, so every pass over all
//! counters leaves the runtime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use leasehold_consensus::types::GroupId;
use leasehold_limit::{Operation, TokenRequest};
use leasehold_model::{Key, Nanos, ShardId, Stamp, TenantId};
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, Reply, Reset, hold_key};
use leasehold_task::{block_in_place, spawn_blocking};
use leasehold_wire::snapshot::decode_snapshot;
use tokio::time::Instant;

use super::changes::{Change, Settlement, renewals, settlements};
use super::targets::Migration;
use super::usage::{Counter, Target, Targets};
use super::{RehomeError, Rehomer};
use crate::archive::gather;

/// Counters per request. A peek names twice as many keys, which must fit a shard's `items_max`.
const CHUNK: usize = 128;
/// Derives a key that is never charged, on the shard of a target.
const UNUSED_SALT: u64 = u64::from_be_bytes(*b"not-used");
/// Requests in flight.
const CONCURRENCY: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// A read fails if the shard's leader changes, which is likely just after its home has changed.
const READ_ATTEMPTS: usize = 3;

/// How many counters each shard has of each domain.
type CounterCounts = BTreeMap<(ShardId, TenantId), u64>;

impl Rehomer {
    /// Reads all shards and computes the new counters. The first pass excludes leased tokens, which may still be returned.
    /// The second, after the switch, includes them and skips the counters in `copied`.
    pub(super) async fn compute_targets(
        &self,
        migration: &Arc<Migration>,
        copied: Option<&Arc<Targets>>,
    ) -> Result<Targets, RehomeError> {
        // A target whose sources are gone by the second pass inherits nothing.
        let earlier = copied.into_iter().flat_map(|copied| copied.iter());
        let mut targets: Targets = block_in_place(|| {
            earlier.map(|(&key, target)| (key, Target::new(target.spec.clone()))).collect()
        });
        let (mut counter_counts, mut found) = (CounterCounts::new(), Vec::new());
        for shard in migration.shards.iter() {
            let bytes = self.state(shard).await?;
            let (migration, copied) = (Arc::clone(migration), copied.cloned());
            let added = spawn_blocking(move || {
                let snapshot = decode_snapshot(&bytes).ok()?;
                let taken_at = snapshot.last;
                let mut leased = BTreeMap::<Key, u64>::new();
                for lease in snapshot.ledger.leases.iter().filter(|_| copied.is_none()) {
                    *leased.entry(lease.key).or_default() +=
                        lease.granted.saturating_sub(lease.spent).saturating_sub(lease.returned);
                }
                let is_copy = |key: &Key| copied.as_ref().is_some_and(|copied| copied.contains_key(key));
                for counter in snapshot.counters.into_iter().filter(|counter| !is_copy(&counter.key)) {
                    let spec = snapshot.limits.get(usize::try_from(counter.limit).ok()?)?.spec.clone();
                    let (key, leased) = (counter.key, leased.get(&counter.key).copied().unwrap_or(0));
                    let counter = Arc::new(Counter { key, spec, state: counter.state, leased });
                    let is_stale_copy = migration.is_stale_copy_at_new_key(key, &counter.spec);
                    if !is_stale_copy {
                        *counter_counts.entry((shard, counter.spec.tenant)).or_default() += 1;
                        migration.add(&mut targets, &counter);
                    }
                    if copied.is_none() && migration.is_replicated() {
                        found.push((counter, is_stale_copy, taken_at));
                    }
                }
                Some((targets, counter_counts, found))
            });
            (targets, counter_counts, found) = added.await.ok().flatten().ok_or(RehomeError::Read(shard))?;
        }
        if copied.is_none() {
            block_in_place(|| self.check_room(migration, &targets, counter_counts))?;
            self.reset(migration, block_in_place(|| keep_leftovers(&mut targets, found))).await?;
        }
        Ok(targets)
    }

    /// Resets counters that an earlier migration left at the targets' keys, because copying can only raise
    /// their usage. `keys` are sorted by shard.
    async fn reset(&self, migration: &Migration, keys: Vec<Key>) -> Result<(), RehomeError> {
        for keys in keys.chunks(CHUNK) {
            if !migration.is_before_switch(&self.context.control()) {
                break;
            }
            let batch = Batch::of(Vec::new(), Command::Reset(Reset { keys: keys.to_vec() }));
            let replies = self.router.propose(batch, Instant::now() + REQUEST_TIMEOUT).await;
            replies.map_err(|_| RehomeError::Write(migration.shards.of(keys[0])))?;
        }
        Ok(())
    }

    async fn state(&self, shard: ShardId) -> Result<Vec<u8>, RehomeError> {
        for _ in 0..READ_ATTEMPTS {
            if let Ok(state) = gather::fetch_group_state(&self.backups, GroupId::of_shard(shard)).await {
                return Ok(state);
            }
        }
        Err(RehomeError::Read(shard))
    }

    /// Fails with `NoRoom` if the targets would take a shard beyond its key bound. It would drop them, and then refuse
    /// new keys.
    fn check_room(
        &self,
        migration: &Migration,
        targets: &Targets,
        mut counter_counts: CounterCounts,
    ) -> Result<(), RehomeError> {
        for (&key, target) in targets {
            *counter_counts.entry((migration.shards.of(key), target.spec.tenant)).or_default() += 1;
        }
        let mut totals = BTreeMap::<ShardId, u64>::new();
        for ((shard, _), counters) in counter_counts {
            let total = totals.entry(shard).or_default();
            *total += counters;
            if counters > u64::from(self.bounds.keys_per_tenant_max)
                || *total > u64::from(self.bounds.keys_max)
            {
                return Err(RehomeError::NoRoom(shard));
            }
        }
        Ok(())
    }

    /// The first pass raises each new counter to its inherited usage. The second applies the changes since `copied` was read.
    pub(super) async fn charge_targets(
        &self,
        migration: &Migration,
        targets: &Targets,
        copied: Option<&Targets>,
    ) -> Result<(), RehomeError> {
        let by_shard = block_in_place(|| changed_by_shard(migration, targets, copied));
        let mut writes = Vec::new();
        for (&shard, targets) in &by_shard {
            for chunk in chunks_of_families(targets) {
                writes.push(async move {
                    self.write_chunk(migration, chunk, copied).await.ok_or(RehomeError::Write(shard))
                });
            }
        }
        // Finish the writes to other shards even if one fails.
        stream::iter(writes).buffer_unordered(CONCURRENCY).collect::<Vec<_>>().await.into_iter().collect()
    }

    async fn write_chunk(
        &self,
        migration: &Migration,
        targets: &[(Key, &Target)],
        copied: Option<&Targets>,
    ) -> Option<()> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        // A transfer of zero reads what remains of the region's share, instead of the whole limit.
        let peeking: Vec<_> = targets
            .iter()
            .map(|(_, target)| spec_with(target, Operation::TransferOut(Nanos::ZERO)))
            .collect();
        // All demands here are shadows, so that one that does not fit cannot refuse the others.
        let peeks = (0..).zip(targets).map(|(limit, &(key, _))| Demand {
            key,
            limit,
            ask: TokenRequest::PEEK,
            shadow: true,
        });
        let at_unused_keys = peeks
            .clone()
            .filter(|_| copied.is_none())
            .map(|peek| Demand { key: hold_key(peek.key, UNUSED_SALT), ..peek });
        let acquire = Acquire { demands: peeks.chain(at_unused_keys).collect(), ..Acquire::default() };

        let Ok(Reply::Acquired(peeked)) = self.router.preview(&peeking, &acquire, deadline).await else {
            return None;
        };
        let (mut limits, mut demands) = (Vec::new(), Vec::new());
        for (target, (key, operation, ask)) in writes(migration, targets, copied, &peeked) {
            demands.push(Demand { key, limit: limits.len().try_into().ok()?, ask, shadow: true });
            limits.push(spec_with(target, operation));
        }
        if demands.is_empty() {
            return Some(());
        }
        let acquires =
            demands.chunks(CHUNK).map(|demands| Acquire { demands: demands.to_vec(), ..Acquire::default() });
        let batch = Batch { limits, commands: acquires.map(Command::Acquire).collect(), ..Batch::default() };
        let replies = self.router.propose(batch, deadline).await.ok()?;
        replies.iter().all(|reply| matches!(reply, Reply::Acquired(_))).then_some(())
    }
}

/// Notes the counters that were found at the targets' keys, each with whether it is stale and when it was read. Returns those
/// to reset.
fn keep_leftovers(targets: &mut Targets, found: Vec<(Arc<Counter>, bool, Stamp)>) -> Vec<Key> {
    let mut stale = Vec::new();
    for (counter, is_stale_copy, at) in found {
        // A copy that only lags is kept, because a concurrent migration may rely on it.
        match targets.get_mut(&counter.key) {
            Some(target) if !is_stale_copy || target.begins_with(&counter, at) => {
                target.leftover = Some(counter)
            }
            Some(_) | None => stale.extend(is_stale_copy.then_some(counter.key)),
        }
    }
    stale
}

/// The targets whose sources differ from those in `copied`, sorted by the low half of their keys.
fn changed_by_shard<'a>(
    migration: &Migration,
    targets: &'a Targets,
    copied: Option<&Targets>,
) -> BTreeMap<ShardId, Vec<(Key, &'a Target)>> {
    let mut by_shard = BTreeMap::<_, Vec<_>>::new();
    for (&key, target) in targets {
        if copied.and_then(|copied| copied.get(&key)).is_none_or(|copied| copied.sources != target.sources) {
            by_shard.entry(migration.shards.of(key)).or_default().push((key, target));
        }
    }
    by_shard.values_mut().for_each(|targets| targets.sort_unstable_by_key(|(key, _)| key.low));
    by_shard
}

/// What a pass does to the targets, given a peek at each. In the first pass, peeks at as many unused keys follow.
fn writes<'a>(
    migration: &Migration,
    targets: &[(Key, &'a Target)],
    copied: Option<&'a Targets>,
    Acquired { at, decisions, .. }: &Acquired,
) -> Vec<(&'a Target, (Key, Operation, TokenRequest))> {
    let (at, peeked, mut writes) = (*at, targets.iter().zip(decisions), Vec::new());
    let charge = |key, target, (charged_at, units)| {
        let operation = match copied {
            // An import is not sent on to other regions.
            _ if migration.is_replicated() => Operation::Import(charged_at),
            // A usage report can go into debt, but also starts transfers, which need the new map.
            Some(_) => Operation::Report,
            // Charges only as much as the share has left.
            None => Operation::TransferIn { keep: 0 },
        };
        (target, (key, operation, TokenRequest::exactly(units)))
    };
    let Some(copied) = copied else {
        for ((&(key, target), peek), unused) in peeked.zip(decisions.iter().skip(targets.len())) {
            let missing = target.missing_charges(peek, unused, migration.is_replicated(), at);
            writes.extend(missing.into_iter().map(|one| charge(key, target, one)));
        }
        return writes;
    };
    let changes: Vec<_> = peeked
        .map(|(&(key, now), peek)| Change {
            key,
            before: copied.get(&key),
            now,
            is_unused: peek.reset_after == Nanos::ZERO,
        })
        .collect();
    for family in changes.chunk_by(|one, other| one.key.low == other.key.low) {
        let renewals = renewals(family, at);
        let settlements = settlements(family, &renewals, at);
        for change in family {
            writes.extend(
                change
                    .gains(&settlements, &renewals, at)
                    .into_iter()
                    .map(|one| charge(change.key, change.now, one)),
            );
        }
        if !family.iter().all(|change| takes_settlements(change, copied)) {
            continue;
        }
        writes.extend(renewals.iter().map(|one| (one.counter.now, one.demand())));
        // One may carry the credit of another, so none is applied if a caller has repeated any.
        if settlements.iter().all(Settlement::is_open) {
            writes.extend(settlements.iter().map(|one| (one.counter.now, one.demand(at))));
        }
    }
    writes
}

/// Splits targets that are sorted by the low half of their keys. A counter shares that with its holds, and a settlement must
/// not find one without the other.
fn chunks_of_families<T>(mut rest: &[(Key, T)]) -> impl Iterator<Item = &[(Key, T)]> {
    std::iter::from_fn(move || {
        let whole = rest
            .get(CHUNK)
            .map_or(rest.len(), |(next, _)| rest.partition_point(|(key, _)| key.low < next.low));
        rest.split_off(..if whole > 0 { whole } else { CHUNK })
    })
}

/// The first region's copy tells the others. A source that is a target too is not read again, and would seem to have lost
/// everything.
fn takes_settlements(change: &Change<'_>, copied: &Targets) -> bool {
    let mut sources = change.before.iter().flat_map(|before| &before.sources);
    change.now.spec.limit.region_copy().is_none_or(|copy| copy.region() == 0)
        && !sources.any(|source| copied.contains_key(&source.key))
}

fn spec_with(target: &Target, operation: Operation) -> LimitSpec {
    LimitSpec { limit: target.spec.limit.clone().with_operation(operation), ..target.spec }
}
