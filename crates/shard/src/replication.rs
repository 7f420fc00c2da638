//! Replicates the usage of global counters between regions.
//!
//! Every region has a copy of the whole counter, on one shard. Those shards are *peers*. Each sends the others an ordered
//! stream of what it has committed ([`event`], [`link`]), and applies theirs exactly once through its own log ([`import`]).
//! Strict limits add a test that keeps concurrent admissions within the limit ([`guard`], [`claim`]).
//!
//! Invariant: everything here but [`Streams`] is replicated state, so a crash or a lost message loses no usage.

mod backlog;
mod claim;
pub(crate) mod codec;
mod conversion;
mod credit;
mod dated_credit;
mod duplicates;
mod event;
mod export;
mod guard;
mod import;
mod link;
mod lockouts;
mod lowest_usage;
mod refusals;
mod reservation;
mod reset;
mod streams;
mod strict;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use leasehold_model::{Key, Stamp};

pub use self::codec::Encoded;
use self::codec::codec;
use self::conversion::Conversion;
use self::credit::PendingCredit;
pub(crate) use self::duplicates::peer_reply_id;
use self::event::Event;
pub use self::event::{Exchange, Frame};
use self::guard::Guard;
use self::link::Link;
pub use self::reservation::{hold_key, hold_number};
use self::reset::Resets;
pub use self::streams::Streams;
use self::strict::PENDING_RETRY;
pub use self::strict::{is_pending, may_pass_after_wait, pending_retry};
pub(crate) use self::strict::{pending, units_that_must_fit};
use crate::covered_limits::CoveredLimits;
use crate::{Bounds, Shard};

/// Guards, credits and backlog entries that one log entry without commands examines for expiry.
const SWEEP_MAX: usize = 256;

/// A shard's region, the number of regions, and which keys the shard replicates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Topology {
    epoch: u64,
    region: u8,
    regions: u8,
    key_mask: u64,
    key_mark: u64,
}

/// What a shard stores about its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Replication {
    /// `None` below the feature level that replicates usage.
    topology: Option<Topology>,
    /// By region. This shard's own has only its version vector.
    links: Vec<Link>,
    /// For each strict counter, its claims and the events that some region may lack.
    guards: BTreeMap<Key, Guard>,
    /// The guards that wait for an acknowledgement or a timeout.
    waiting_guards: BTreeSet<Key>,
    /// Refunds that wait for the usage that they credit.
    pending_credits: BTreeMap<Key, Vec<PendingCredit>>,
    /// What resets have removed from each counter.
    resets: BTreeMap<Key, Resets>,
    /// Recent conversions to a new limit. Any other change to a counter must remove its entry.
    pub(crate) conversions: BTreeMap<Key, Conversion>,
    /// Where the sweep continues.
    cursor: u64,
    /// The events of the entry that is being applied. Empty between entries, as is `guards_to_update`.
    staged_events: Vec<Event>,
    guards_to_update: BTreeSet<Key>,
    /// The long and small limits that the standing lease covers. Unrelated to peers, but stored with them because it
    /// came with the same feature level.
    pub(crate) covered_limits: CoveredLimits,
    /// The latest takeovers, oldest first, for the refusals that they excuse. It is here for the same reason.
    pub(crate) takeover_history: Vec<Stamp>,
}

codec!(Topology { epoch, region, regions, key_mask, key_mark });
codec!(Replication {
    topology,
    links,
    guards,
    waiting_guards,
    pending_credits,
    resets,
    conversions,
    cursor,
    staged_events,
    guards_to_update,
    covered_limits,
    takeover_history
});

impl Topology {
    /// The most regions that can replicate a counter: a set of them is one word.
    const REGIONS_MAX: u8 = 64;

    /// The shard of `region`. It replicates the keys whose low half has `mark` under `mask`. A higher `epoch` starts all
    /// streams again.
    #[must_use]
    pub const fn new(epoch: u64, (region, regions): (u8, u8), (mask, mark): (u64, u64)) -> Self {
        Self { epoch, region, regions, key_mask: mask, key_mark: mark }
    }

    /// A shard without peers.
    #[must_use]
    pub const fn alone(epoch: u64) -> Self {
        Self::new(epoch, (0, 1), (0, 0))
    }

    const fn is_valid(self) -> bool {
        self.region < self.regions && self.regions <= Self::REGIONS_MAX
    }
}

impl Replication {
    fn new(topology: Topology) -> Self {
        let regions = usize::from(topology.regions);
        Self { topology: Some(topology), links: vec![Link::new(regions); regions], ..Self::default() }
    }

    /// What a restore into a new cluster keeps: the takeovers and resets that have changed the counters, and nothing about peers.
    #[must_use]
    pub fn for_new_cluster(&self) -> Self {
        if self.takeover_history.is_empty() && self.resets.is_empty() {
            return Self::default();
        }
        self.restarted(Topology::alone(0))
    }

    /// Keeps what belongs to the standing lease, and is merely stored here.
    ///
    /// A restart at the first epoch is part of a restore, which moves no counter, so it also keeps the times of resets. A
    /// change of regions must not: it resets leftover copies, and then gives them older usage and reservations.
    fn restarted(&self, topology: Topology) -> Self {
        let (covered_limits, takeover_history) = (self.covered_limits.clone(), self.takeover_history.clone());
        let kept = self.resets.iter().filter(|_| topology.epoch == 0);
        let resets = kept.map(|(key, resets)| (*key, resets.times_only())).collect();
        Self { resets, covered_limits, takeover_history, ..Self::new(topology) }
    }

    /// Events that some peer has not acknowledged, for the peer that is furthest behind.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.links.iter().map(Link::len).max().unwrap_or(0)
    }

    /// Whether every replica has feature level 10, which replicates usage.
    pub(crate) const fn has_feature_level_10(&self) -> bool {
        self.topology.is_some()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.guards.is_empty()
            && self.pending_credits.is_empty()
            && self.resets.is_empty()
            && self.conversions.is_empty()
            && self.peers().all(|peer| self.is_in_sync(peer))
    }

    fn own_region(&self) -> usize {
        self.topology.map_or(0, |topology| topology.region.into())
    }

    fn peers(&self) -> impl Iterator<Item = usize> + use<> {
        let own = self.own_region();
        (0..self.links.len()).filter(move |&region| region != own)
    }

    fn is_in_sync(&self, peer: usize) -> bool {
        self.links[peer].len() == 0
            && self.links[peer].applied_versions == self.links[self.own_region()].applied_versions
    }

    fn accepts(&self, topology: Topology) -> bool {
        // A restored shard is alone at the first epoch, in which its cluster may have regions.
        let replaces = |current: Topology| {
            current.epoch < topology.epoch || (current == Topology::alone(0) && current != topology)
        };
        topology.is_valid() && self.topology.is_none_or(replaces)
    }

    fn replicates(&self, key: Key) -> bool {
        self.topology
            .is_some_and(|topology| topology.regions > 1 && key.low & topology.key_mask == topology.key_mark)
    }

    /// The version of the staged events.
    fn next_version(&self) -> u64 {
        self.links[self.own_region()].applied_versions[self.own_region()].saturating_add(1)
    }

    fn is_valid(&self) -> bool {
        let regions = self.links.len();
        self.topology.is_some_and(|topology| topology.is_valid() && usize::from(topology.regions) == regions)
            && self.links.iter().all(|link| link.applied_versions.len() == regions)
            && self.guards.values().all(|guard| guard.is_valid(regions))
    }

    /// Appends the staged events to every stream.
    fn flush(&mut self) {
        if self.staged_events.is_empty() {
            return;
        }
        let own = self.own_region();
        self.links[own].applied_versions[own] = self.next_version();
        for event in mem::take(&mut self.staged_events) {
            for peer in self.peers() {
                self.links[peer].push(event.clone());
            }
        }
    }

    /// Drops what has expired in the next range of keys, and schedules its guards for an update.
    fn sweep(&mut self, at: Stamp, most: usize) {
        let from = Key { high: self.cursor, low: 0 };
        let ends = [
            self.resets.range(from..).nth(most).map(|(key, _)| key),
            self.conversions.range(from..).nth(most).map(|(key, _)| key),
            self.guards.range(from..).nth(most).map(|(key, _)| key),
            self.pending_credits.range(from..).nth(most).map(|(key, _)| key),
        ];
        // Events that did not fit a link's send window wait in its backlog, merged per counter, and can expire there.
        let backlogs = self.links.iter().map(|link| link.merged_backlog.keys_from(from).nth(most));
        let end = ends.into_iter().chain(backlogs).flatten().map(|key| key.high).min().unwrap_or(u64::MAX);
        let range = from..=Key { high: end, low: u64::MAX };
        self.cursor = end.wrapping_add(1);

        self.guards_to_update.extend(self.guards.range(range.clone()).map(|(key, _)| key));
        self.pending_credits
            .extract_if(range.clone(), |_, credits| credits.iter().all(|credit| credit.has_expired(at)))
            .for_each(drop);
        self.resets.extract_if(range.clone(), |_, resets| resets.total.until <= at).for_each(drop);
        self.conversions.extract_if(range.clone(), |_, conversion| conversion.until <= at).for_each(drop);
        for link in &mut self.links {
            link.merged_backlog.expire(&range, at);
        }
    }
}

impl Shard {
    /// An empty shard of a node that runs alone, and so need not wait for a feature level.
    #[must_use]
    pub fn standalone(bounds: Bounds) -> Self {
        Self::new(bounds).with_replication(Replication::new(Topology::alone(0)))
    }

    /// What it stores about its peers. A [`View`](crate::View) contains it, and a [`Snapshot`](crate::Snapshot) does not.
    #[must_use]
    pub const fn replication(&self) -> &Replication {
        &self.replication
    }

    /// A [restored](Self::restore) shard with the [`Replication`] that was stored beside its snapshot.
    #[must_use]
    pub fn with_replication(self, replication: Replication) -> Self {
        Self { replication, ..self }
    }

    /// Units that other regions admitted and that no longer fitted when they arrived, since this process loaded the shard.
    #[must_use]
    pub const fn overshoot(&self) -> u64 {
        self.overshoot
    }

    /// Ends a batch: updates the guards that it changed, and sends its events.
    pub(crate) fn finish_replication(&mut self, batch: &crate::Batch, at: Stamp) {
        if !self.replication.has_feature_level_10() {
            return;
        }
        let replication = &mut self.replication;
        let is_tick = batch.commands.is_empty() && replication.staged_events.is_empty();
        replication.sweep(at, if is_tick { SWEEP_MAX } else { 2 * batch.commands.len() });
        if is_tick {
            replication.guards_to_update.extend(&replication.waiting_guards);
        }
        // A session never retries in another region.
        let is_of_session = |session| batch.settled.iter().any(|settled| settled.session == session);
        replication
            .staged_events
            .retain(|event| !event.reply_id().is_some_and(|id| is_of_session(id.session)));
        for key in mem::take(&mut replication.guards_to_update) {
            self.update_guard(key, at);
        }
        self.replication.flush();
    }
}
