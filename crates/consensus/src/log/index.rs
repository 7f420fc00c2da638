//! The in-memory index: the location of each group's entries, and each segment's live data. An entry is live
//! until it is purged or truncated. A *run* is consecutive entries of one leader, stored in one record.
//!
//! Invariant: a group's runs are contiguous from the entry after `purged` to its last entry. Writes and recovery share
//! this code, so they reach the same state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use super::cache::EntryCache;
use super::record::Location;
use super::{Entry, EntryId, GroupId, GroupState, Vote};
use crate::disk::DiskFile;

#[derive(Debug, Default)]
pub(super) struct Index {
    pub(super) groups: BTreeMap<GroupId, GroupLog>,
    pub(super) live: LiveMap,
    pub(super) files: BTreeMap<u64, SegmentFile>,
    pub(super) cache_bytes_max: usize,
    /// The number and total nanoseconds of the synced writes since they were last taken.
    pub(super) syncs: (u64, u64),
}

/// A segment that can be read.
#[derive(Clone, Debug)]
pub(super) struct SegmentFile {
    pub(super) file: Arc<dyn DiskFile>,
    pub(super) len: u64,
}

/// What a durable record does to the index.
#[derive(Debug)]
pub(super) enum Effect {
    Append {
        run: Run,
        entries: Vec<Entry>,
    },
    /// Compaction copied the run out of an old segment.
    Moved(Run),
    Vote(Vote),
    Truncate {
        from: u64,
        last: Option<EntryId>,
    },
    Purge(EntryId),
    Clear,
}

impl Index {
    pub(super) fn apply(&mut self, group: GroupId, effect: Effect) {
        let log = self.groups.entry(group).or_default();
        match effect {
            Effect::Append { run, entries } => log.append(run, entries, &mut self.live),
            Effect::Moved(run) => log.relocate(run, &mut self.live),
            Effect::Vote(vote) => log.vote = Some(vote),
            Effect::Truncate { from, last } => log.truncate(from, last, &mut self.live),
            Effect::Purge(upto) => log.purge(upto, &mut self.live),
            Effect::Clear => log.clear(&mut self.live),
        }
        let share = self.cache_bytes_max / self.groups.len().max(1);
        if let Some(log) = self.groups.get_mut(&group) {
            log.cache.shrink_to(share);
        }
    }

    /// The runs stored in a segment, by group and index, from `start` on.
    pub(super) fn runs_in(
        &self,
        segment: u64,
        start: (GroupId, u64),
    ) -> impl Iterator<Item = (GroupId, Run)> {
        let runs = self.groups.range(start.0..).flat_map(move |(&group, log)| {
            let low = if group == start.0 { start.1 } else { 0 };
            log.runs_of(low, u64::MAX).map(move |run| (group, *run))
        });
        runs.filter(move |(_, run)| run.location.is_some_and(|location| location.segment == segment))
    }

    pub(super) fn disk_bytes(&self) -> u64 {
        self.files.values().map(|file| file.len).sum()
    }
}

/// Consecutive entries of one leader, stored in one record.
#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    pub(super) term: u64,
    pub(super) node: u64,
    /// The first live index.
    pub(super) low: u64,
    /// The last live index.
    pub(super) high: u64,
    /// None during replay, for entries of a segment that is gone: a later record says where they were moved.
    pub(super) location: Option<Location>,
}

impl Run {
    fn last(&self) -> EntryId {
        EntryId { term: self.term, node: self.node, index: self.high }
    }

    fn count(&self) -> u64 {
        self.high - self.low + 1
    }
}

/// The live data of a segment.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Live {
    pub(super) entries: u64,
    /// The size of all records with a live entry.
    pub(super) bytes: u64,
}

/// Live entries by segment.
#[derive(Debug, Default)]
pub(super) struct LiveMap {
    segments: BTreeMap<u64, Live>,
}

impl LiveMap {
    pub(super) fn of(&self, segment: u64) -> Live {
        self.segments.get(&segment).copied().unwrap_or_default()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.segments.values().map(|live| live.bytes).sum()
    }

    pub(super) fn forget(&mut self, segment: u64) {
        self.segments.remove(&segment);
    }

    fn add(&mut self, run: &Run) {
        if let Some(location) = run.location {
            let live = self.segments.entry(location.segment).or_default();
            live.entries += run.count();
            live.bytes += u64::from(location.len);
        }
    }

    fn remove(&mut self, run: &Run) {
        if let Some(location) = run.location {
            let live = self.segments.entry(location.segment).or_default();
            live.entries = live.entries.saturating_sub(run.count());
            live.bytes = live.bytes.saturating_sub(u64::from(location.len));
        }
    }
}

/// One group's part of the index.
#[derive(Debug, Default)]
pub(super) struct GroupLog {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<EntryId>,
    pub(super) runs: VecDeque<Run>,
    /// The newest entries.
    pub(super) cache: EntryCache,
}

impl GroupLog {
    pub(super) fn state(&self) -> GroupState {
        GroupState { vote: self.vote, purged: self.purged, last: self.last() }
    }

    pub(super) fn last(&self) -> Option<EntryId> {
        self.runs.back().map(Run::last).or(self.purged)
    }

    /// The index that an append has to begin with.
    pub(super) fn next_index(&self) -> u64 {
        self.last().map_or(0, |last| last.index.saturating_add(1))
    }

    /// Restores the bounds from a segment header. The entries' locations are not known yet.
    pub(super) fn set_bounds(&mut self, purged: Option<EntryId>, last: Option<EntryId>) {
        self.purged = purged;
        let low = purged.map_or(0, |purged| purged.index.saturating_add(1));
        if let Some(last) = last.filter(|last| last.index >= low && Some(*last) != purged) {
            self.runs.push_back(Run {
                term: last.term,
                node: last.node,
                low,
                high: last.index,
                location: None,
            });
        }
    }

    fn append(&mut self, run: Run, entries: Vec<Entry>, live: &mut LiveMap) {
        live.add(&run);
        self.runs.push_back(run);
        self.cache.push(entries);
    }

    /// What would be the last entry after a truncation.
    pub(super) fn last_below(&self, from: u64) -> Option<EntryId> {
        let run = self.runs.iter().rev().find(|run| run.low < from);
        run.map(|run| EntryId { index: run.high.min(from - 1), ..run.last() }).or(self.purged)
    }

    /// `last` is what [`Self::last_below`] returned when the truncation was written.
    fn truncate(&mut self, from: u64, last: Option<EntryId>, live: &mut LiveMap) {
        while let Some(run) = self.runs.pop_back_if(|run| run.high >= from) {
            live.remove(&run);
            if run.low < from {
                let kept = Run { high: from - 1, ..run };
                live.add(&kept);
                self.runs.push_back(kept);
                break;
            }
        }
        // During replay, a run without a location has the term of an entry that may now be gone.
        if let Some((run, last)) = self.runs.back_mut().filter(|run| run.location.is_none()).zip(last) {
            (run.term, run.node) = (last.term, last.node);
        }
        self.cache.truncate(from);
    }

    fn purge(&mut self, upto: EntryId, live: &mut LiveMap) {
        if self.purged.is_some_and(|purged| purged.index >= upto.index) {
            return;
        }
        while let Some(run) = self.runs.pop_front_if(|run| run.low <= upto.index) {
            live.remove(&run);
            if run.high > upto.index {
                let kept = Run { low: upto.index + 1, ..run };
                live.add(&kept);
                self.runs.push_front(kept);
                break;
            }
        }
        self.purged = Some(upto);
        self.cache.purge(upto.index);
    }

    fn clear(&mut self, live: &mut LiveMap) {
        for run in std::mem::take(&mut self.runs) {
            live.remove(&run);
        }
        self.purged = None;
        self.cache = EntryCache::default();
    }

    /// Updates the location of those moved entries that are still live.
    fn relocate(&mut self, moved: Run, live: &mut LiveMap) {
        let from = self.runs.partition_point(|run| run.high < moved.low);
        let to = self.runs.partition_point(|run| run.low <= moved.high);
        if from >= to {
            return;
        }
        let (first, last) = (self.runs[from], self.runs[to - 1]);
        // Update in place: a group has tens of thousands of runs, and readers wait for the index.
        for run in self.runs.range_mut(from..to) {
            live.remove(run);
            *run = Run { low: run.low.max(moved.low), high: run.high.min(moved.high), ..moved };
            live.add(run);
        }
        let after = (last.high > moved.high).then(|| (to, Run { low: moved.high + 1, ..last }));
        let before = (first.low < moved.low).then(|| (from, Run { high: moved.low - 1, ..first }));
        for (at, rest) in after.into_iter().chain(before) {
            live.add(&rest);
            self.runs.insert(at, rest);
        }
    }

    /// The runs that hold `low..=high`, in order.
    pub(super) fn runs_of(&self, low: u64, high: u64) -> impl Iterator<Item = &Run> {
        let from = self.runs.partition_point(|run| run.high < low);
        self.runs.range(from..).take_while(move |run| run.low <= high)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replayed_truncation_gives_entries_of_a_deleted_segment_their_term() {
        let id = |term, index| EntryId { term, node: 1, index };
        let location = Some(Location { segment: 7, offset: 0, len: 1 });
        for moved_from in [5, 7] {
            let (mut log, mut live) = (GroupLog::default(), LiveMap::default());
            log.set_bounds(None, Some(id(2, 9)));
            log.relocate(Run { term: 2, node: 1, low: moved_from, high: 9, location }, &mut live);

            log.truncate(5, Some(id(1, 4)), &mut live);

            assert_eq!(log.last(), Some(id(1, 4)), "moved from {moved_from}");
        }
    }
}
