//! Carries used quota over when a running cluster begins to divide its global limits among regions.
//!
//! Each counter's usage is copied to its shares before the feature level is raised, and what it gained meanwhile is added
//! afterwards. A shard does not know which of its counters are global, so it copies all that could be; the surplus copies
//! expire unused. Invariant: nothing here lowers a counter, so any step may fail or be repeated.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use leasehold_consensus::types::GroupId;
use leasehold_limit::{Ask, CommitMode, Limit, Operation, RegionShare, State};
use leasehold_model::{Key, ShardId, Stamp};
use leasehold_placement::{Shards, ShareMap};
use leasehold_router::Unanswered;
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply};
use leasehold_wire::snapshot::decode_snapshot;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use crate::archive::export::Backups;
use crate::archive::{SaveError, gather};
use crate::router::Router;

/// Counters in one request, and requests at a time. At 150 ms between regions that is about 25,000 shares a second.
const CHUNK: usize = 128;
const CONCURRENCY: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// After the level is raised, every node has stopped charging the undivided counters by then.
const SWITCH_TIME: Duration = Duration::from_secs(2);

/// Why used quota was not copied. Try again when every region is up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DivideError {
    /// A shard's counters could not be read.
    #[error("the counters of shard {0} could not be read")]
    Read(ShardId),
    /// A shard did not take the copies.
    #[error("shard {0} did not accept its shares of the counters")]
    Write(ShardId),
    /// The request was not carried out for another reason.
    #[error("{0}")]
    Unanswered(#[from] Unanswered),
}

/// The undivided counters as they were copied.
pub(crate) struct Copied(BTreeMap<Key, Counter>);

#[derive(Clone)]
struct Counter {
    spec: LimitSpec,
    state: State,
}

/// One share of one counter.
struct Part<'a> {
    key: Key,
    share: RegionShare,
    counter: &'a Counter,
    /// What was copied before.
    before: Option<&'a Counter>,
}

/// See the module.
pub(crate) struct Divider<'a> {
    pub(crate) backups: &'a Backups,
    pub(crate) router: &'a Router,
    pub(crate) shards: Shards,
    pub(crate) map: ShareMap,
}

impl Divider<'_> {
    /// Raises every share to its part of the usage, in formats that the old feature level has.
    pub(crate) async fn copy(&self) -> Result<Copied, DivideError> {
        let mut copied = BTreeMap::new();
        for shard in self.shards.iter() {
            let mut counters = self.read(shard).await?;
            self.write(&counters, None).await?;
            copied.append(&mut counters);
        }
        Ok(Copied(copied))
    }

    /// Adds what the undivided counters were charged since they were `copied`.
    pub(crate) async fn catch_up(&self, copied: &Copied) -> Result<(), DivideError> {
        sleep(SWITCH_TIME).await;
        for shard in self.shards.iter() {
            let mut counters = self.read(shard).await?;
            counters.retain(|key, now| copied.0.get(key).is_none_or(|before| before.state != now.state));
            self.write(&counters, Some(copied)).await?;
        }
        Ok(())
    }

    async fn read(&self, shard: ShardId) -> Result<BTreeMap<Key, Counter>, DivideError> {
        let bytes = gather::state(self.backups, GroupId::of_shard(shard))
            .await
            .map_err(|_: SaveError| DivideError::Read(shard))?;
        let regions = self.map.regions();
        let counters = spawn_blocking(move || {
            let snapshot = decode_snapshot(&bytes).ok()?;
            let divided = snapshot
                .counters
                .into_iter()
                .filter(|counter| !ShareMap::is_share(counter.key))
                .filter_map(|counter| {
                    let spec = &snapshot.limits.get(usize::try_from(counter.limit).ok()?)?.spec;
                    let may_divide = spec.limit.divides_among(regions)
                        && spec.limit.commit_mode() != CommitMode::WriteThrough;
                    may_divide.then(|| (counter.key, Counter { spec: spec.clone(), state: counter.state }))
                });
            Some(divided.collect())
        });
        counters.await.ok().flatten().ok_or(DivideError::Read(shard))
    }

    async fn write(
        &self,
        counters: &BTreeMap<Key, Counter>,
        copied: Option<&Copied>,
    ) -> Result<(), DivideError> {
        let mut by_shard = BTreeMap::<ShardId, Vec<Part<'_>>>::new();
        let shares = RegionShare::new(0, self.map.regions()).into_iter().flat_map(RegionShare::all);
        for (&whole, counter) in counters {
            let before = copied.and_then(|copied| copied.0.get(&whole));
            for share in shares.clone() {
                let key = self.map.key(whole, share.region());
                by_shard.entry(self.shards.of(key)).or_default().push(Part { key, share, counter, before });
            }
        }
        let mut writes = Vec::new();
        for (&shard, parts) in &by_shard {
            for chunk in parts.chunks(CHUNK) {
                writes.push(self.write_chunk(shard, chunk, copied.is_some()));
            }
        }
        stream::iter(writes).buffer_unordered(CONCURRENCY).try_collect().await
    }

    /// Shares that are `in_use` are charged on top of what they have, into debt if need be.
    async fn write_chunk(&self, shard: ShardId, parts: &[Part<'_>], in_use: bool) -> Result<(), DivideError> {
        let deadline = Instant::now() + REQUEST_TIMEOUT;
        let limits: Option<Vec<_>> = parts.iter().map(|part| part.spec(in_use)).collect();
        let limits = limits.ok_or(DivideError::Write(shard))?;
        let peeks = (0..).zip(parts).map(|(limit, part)| Demand {
            key: part.key,
            limit,
            ask: Ask::PEEK,
            shadow: true,
        });
        let mut acquire = Acquire { demands: peeks.collect(), ..Acquire::default() };
        let Ok(Reply::Acquired(seen)) = self.router.preview(&limits, &acquire, deadline).await else {
            return Err(DivideError::Write(shard));
        };
        for ((demand, part), (spec, decision)) in
            acquire.demands.iter_mut().zip(parts).zip(limits.iter().zip(&seen.decisions))
        {
            let used = part
                .counter
                .used(seen.at)
                .saturating_sub(part.before.map_or(0, |before| before.used(seen.at)));
            let has = if in_use { 0 } else { spec.limit.cap().saturating_sub(decision.remaining) };
            demand.ask = Ask::exactly(part.share.part_of(used).saturating_sub(has));
        }
        acquire.demands.retain(|demand| !demand.ask.is_peek());
        if acquire.demands.is_empty() {
            return Ok(());
        }
        let batch = Batch { limits, commands: vec![Command::Acquire(acquire)], ..Batch::default() };
        match self.router.propose(batch, deadline).await.as_deref() {
            Ok([Reply::Acquired(_)]) => Ok(()),
            Ok(_) | Err(_) => Err(DivideError::Write(shard)),
        }
    }
}

impl Part<'_> {
    fn spec(&self, in_use: bool) -> Option<LimitSpec> {
        let share = self.counter.spec.limit.clone().with_region_share(self.share)?;
        let limit = if in_use { share.with_operation(Operation::Report) } else { share.share_as_limit()? };
        Some(LimitSpec { limit, ..self.counter.spec })
    }
}

impl Counter {
    fn used(&self, at: Stamp) -> u64 {
        let limit: &Limit = &self.spec.limit;
        limit.cap() - limit.decide(&self.state, at, Ask::PEEK).remaining
    }
}
