//! Early warnings for operators: low disk space and clock skew.
//!
//! Invariant: warnings affect no decision. A warning lasts as long as its cause, and is logged when it is raised and
//! cleared.

pub(crate) mod alarms;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use leasehold_model::{NodeId, WallTime};
use parking_lot::Mutex;

/// The disk that a node keeps its data on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disk {
    /// Bytes that the node may still write.
    pub free_bytes: u64,
    /// The size of the file system.
    pub size_bytes: u64,
}

/// Each peer's name and wall clock offset.
pub type Clocks = BTreeMap<NodeId, (Arc<str>, ClockOffset)>;

/// The offset of a peer's wall clock from this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset {
    /// In nanoseconds; positive where the other is ahead.
    pub nanos: i64,
    /// The uncertainty in either direction: half the round-trip time.
    pub error: Duration,
}

/// A condition that an operator should investigate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// The data directory's disk is low on space.
    DiskLow {
        /// The free space.
        free_bytes: u64,
        /// The configured threshold.
        min_bytes: u64,
    },
    /// Another node's clock is far from this one's.
    ClockApart {
        /// The node.
        name: Arc<str>,
        /// Its clock offset.
        offset: ClockOffset,
    },
}

/// This node's active warnings and latest measurements.
#[derive(Debug, Default)]
pub(crate) struct Warnings(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    disk: Option<Disk>,
    disk_low: Option<Warning>,
    clocks: Clocks,
    clocks_apart: BTreeMap<NodeId, Warning>,
}

impl ClockOffset {
    /// Compares the peer's reading `theirs` with local time at the midpoint of a call that began at `asked` and lasted
    /// `took`.
    pub(crate) fn between(asked: WallTime, took: Duration, theirs: WallTime) -> Self {
        let error = took / 2;
        let ours = i128::from(asked.0) + i128::try_from(error.as_nanos()).unwrap_or(i128::MAX / 2);
        let nanos = i128::from(theirs.0) - ours;
        let nanos = i64::try_from(nanos).unwrap_or(if nanos < 0 { i64::MIN } else { i64::MAX });
        Self { nanos, error }
    }

    /// The offset in seconds, for display.
    #[must_use]
    pub fn seconds(self) -> f64 {
        let apart = Duration::from_nanos(self.nanos.unsigned_abs()).as_secs_f64();
        if self.nanos < 0 { -apart } else { apart }
    }

    /// Whether the offset exceeds `max` even after subtracting the uncertainty.
    pub(crate) fn is_beyond(self, max: Duration) -> bool {
        let apart = Duration::from_nanos(self.nanos.unsigned_abs());
        apart.saturating_sub(self.error) > max
    }
}

impl Warnings {
    /// The active warnings, disk first.
    pub(crate) fn active(&self) -> Vec<Warning> {
        let state = self.0.lock();
        state.disk_low.iter().chain(state.clocks_apart.values()).cloned().collect()
    }

    /// The latest disk measurement.
    pub(crate) fn disk(&self) -> Option<Disk> {
        self.0.lock().disk
    }

    /// The latest clock offsets.
    pub(crate) fn clocks(&self) -> Clocks {
        self.0.lock().clocks.clone()
    }

    /// Records a measurement, and warns if less than `min_bytes` is free.
    pub(crate) fn record_disk(&self, disk: Disk, min_bytes: u64) {
        let low = (disk.free_bytes < min_bytes)
            .then_some(Warning::DiskLow { free_bytes: disk.free_bytes, min_bytes });
        let mut state = self.0.lock();
        state.disk = Some(disk);
        let before = std::mem::replace(&mut state.disk_low, low.clone());
        drop(state);
        log_change(before.as_ref(), low.as_ref());
    }

    /// Records the offsets of the peers that replied, and warns about those above `max`.
    pub(crate) fn record_clocks(&self, clocks: Clocks, max: Duration) {
        let apart = |(node, (name, offset)): (&NodeId, &(Arc<str>, ClockOffset))| {
            let warning = Warning::ClockApart { name: Arc::clone(name), offset: *offset };
            offset.is_beyond(max).then_some((*node, warning))
        };
        let apart: BTreeMap<NodeId, Warning> = clocks.iter().filter_map(apart).collect();
        let mut state = self.0.lock();
        state.clocks = clocks;
        let before = std::mem::replace(&mut state.clocks_apart, apart.clone());
        drop(state);
        for node in before.keys().chain(apart.keys().filter(|node| !before.contains_key(node))) {
            log_change(before.get(node), apart.get(node));
        }
    }
}

fn log_change(before: Option<&Warning>, now: Option<&Warning>) {
    match (before, now) {
        (None, Some(warning)) => tracing::warn!("{warning}"),
        (Some(warning), None) => tracing::info!("over: {warning}"),
        (None, None) | (Some(_), Some(_)) => {}
    }
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::DiskLow { free_bytes, min_bytes } => write!(
                f,
                "the disk has {} MiB left for the node's data, less than {} MiB: make room before it is full",
                free_bytes >> 20,
                min_bytes >> 20
            ),
            Self::ClockApart { name, offset } => {
                let direction = if offset.nanos < 0 { "behind" } else { "ahead of" };
                write!(
                    f,
                    "the clock of {name} is {} ms {direction} this node's: check time synchronization on both",
                    offset.nanos.unsigned_abs() / 1_000_000
                )
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX: Duration = Duration::from_millis(500);

    fn offset(millis: i64, error_millis: u64) -> ClockOffset {
        ClockOffset { nanos: millis * 1_000_000, error: Duration::from_millis(error_millis) }
    }

    #[test]
    fn the_offset_is_measured_at_the_midpoint_of_the_round_trip() {
        let between =
            |theirs| ClockOffset::between(WallTime(1_000), Duration::from_nanos(200), WallTime(theirs));
        for (theirs, nanos) in [(1_100, 0), (1_350, 250), (850, -250), (u64::MAX, i64::MAX)] {
            assert_eq!(between(theirs), ClockOffset { nanos, error: Duration::from_nanos(100) });
        }
    }

    #[test]
    fn skew_is_reported_only_beyond_the_measurement_error() {
        assert!(offset(600, 50).is_beyond(MAX) && offset(-600, 50).is_beyond(MAX));
        assert!(!offset(500, 0).is_beyond(MAX), "at the bound");
        assert!(!offset(600, 100).is_beyond(MAX));
        assert!(!offset(i64::MIN / 1_000_000, u64::MAX / 1_000_000).is_beyond(MAX));
    }

    #[test]
    fn a_warning_clears_with_its_cause() {
        let warnings = Warnings::default();
        let disk = |free_bytes| Disk { free_bytes, size_bytes: 1 << 40 };
        warnings.record_disk(disk(1 << 30), 1 << 30);
        assert!(warnings.active().is_empty());
        warnings.record_disk(disk((1 << 30) - 1), 1 << 30);
        assert_eq!(warnings.active().len(), 1);
        let clock = |millis| BTreeMap::from([(NodeId(2), ("n2".into(), offset(millis, 0)))]);
        warnings.record_clocks(clock(-9_000), MAX);
        let messages: Vec<String> = warnings.active().iter().map(ToString::to_string).collect();
        assert!(messages[0].starts_with("the disk has 1023 MiB left"), "{messages:?}");
        assert!(messages[1].starts_with("the clock of n2 is 9000 ms behind"), "{messages:?}");
        warnings.record_disk(disk(1 << 31), 1 << 30);
        warnings.record_clocks(clock(3), MAX);
        assert!(warnings.active().is_empty());
    }

    #[test]
    fn a_node_that_doesnt_answer_has_no_clock() {
        let warnings = Warnings::default();
        warnings.record_clocks(BTreeMap::from([(NodeId(2), ("n2".into(), offset(9_000, 0)))]), MAX);
        warnings.record_clocks(BTreeMap::new(), MAX);
        assert!(warnings.active().is_empty() && warnings.clocks().is_empty());
    }
}
