//! Frees the log's old segments.
//!
//! A `Run` is consecutive entries in one record, and an entry is *live* until it is purged or truncated.

use std::io;

use super::Engine;
use crate::log::index::{Effect, Run, SegmentFile};
use crate::log::read::read_run;
use crate::log::record::{self, Kind};
use crate::log::{GroupId, segment};

/// Compaction copies live entries out of old segments in steps of about this size, each with a regular write.
const MOVE_BYTES: u64 = 1 << 20;
/// A step has at most this many records, because each costs a read.
const MOVE_RECORDS_MAX: usize = 256;
/// A log with fewer segments than this is not compacted by copying, because there is little to gain.
const MOVE_ABOVE_SEGMENTS: u64 = 4;

impl Engine {
    pub(super) fn prune_or_fail(&mut self) {
        if !self.stopped
            && let Err(error) = self.prune()
        {
            self.fail(&error);
        }
    }

    /// Removes the oldest segments that have no live entries. Each removal is synced before the next, because recovery
    /// treats a gap as a lost segment.
    pub(super) fn prune(&mut self) -> io::Result<()> {
        loop {
            let mut index = self.index.lock();
            let Some((&oldest, _)) = index.files.first_key_value() else { return Ok(()) };
            if oldest == self.last_sequence || index.live.of(oldest).entries > 0 {
                return Ok(());
            }
            index.files.remove(&oldest);
            index.live.forget(oldest);
            drop(index);
            self.disk.remove(&segment::name(oldest))?;
            self.disk.sync_dir()?;
        }
    }

    /// Adds live entries of the oldest segment to the next write, whose sync they share.
    pub(super) fn stage_move(&mut self) -> io::Result<()> {
        // The index lacks the changes that are not acknowledged, which may remove or move the very entries.
        let staged = self.staged.iter().map(|staged| &staged.changes);
        let mut effects = self
            .written
            .iter()
            .map(|write| &write.changes)
            .chain(staged)
            .flat_map(|changes| &changes.effects);
        if self.stopped
            || !effects.all(|(_, effect)| matches!(effect, Effect::Append { .. } | Effect::Vote(_)))
        {
            return Ok(());
        }
        let Some((file, runs)) = self.next_move() else { return Ok(()) };
        for (group, run) in runs {
            let entries = read_run(group, &run, &file).map_err(io::Error::other)?;
            if self.ensure_space(record::entries_bytes(&entries), true).is_err() {
                break;
            }
            let Ok(staged) = self.staged() else { break };
            let location = staged.batch.entries(group, Kind::Moved, &entries);
            staged.changes.effects.push((group, Effect::Moved(Run { location: Some(location), ..run })));
        }
        Ok(())
    }

    /// The next live runs to copy out of the oldest segment, if more than half of the log is garbage. The log is copied
    /// at most once each time it doubles, so write amplification is at most 2.
    fn next_move(&mut self) -> Option<(SegmentFile, Vec<(GroupId, Run)>)> {
        let index = self.index.lock();
        let slack = self.config.segment_bytes.saturating_mul(MOVE_ABOVE_SEGMENTS);
        let (&oldest, file) = index.files.first_key_value()?;
        let live = index.live.bytes().saturating_mul(2).saturating_add(slack);
        if oldest == self.last_sequence || index.disk_bytes() <= live {
            return None;
        }
        let mut bytes = 0;
        let resumed = self.moved_until.filter(|&(segment, _)| segment == oldest);
        let here = index.runs_in(oldest, resumed.map_or((GroupId(0), 0), |(_, start)| start));
        let step = here.take(MOVE_RECORDS_MAX).take_while(|(_, run)| {
            let fits = bytes < MOVE_BYTES;
            bytes += run.location.map_or(0, |location| u64::from(location.len));
            fits
        });
        let step: Vec<_> = step.collect();
        // The step's first run, because the step may fail.
        self.moved_until = step.first().map(|(group, run)| (oldest, (*group, run.low)));
        Some((file.clone(), step))
    }
}
