//! What is worth an operator's look on this node before it hurts: little room on the disk, clocks that are apart.
//!
//! Invariant: nothing is decided by it. A warning stands as long as its cause, and its coming and going make a line each.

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
    /// Bytes of the file system.
    pub size_bytes: u64,
}

/// How far other nodes' wall clocks are from this one's, each with its node's name.
pub type Clocks = BTreeMap<NodeId, (Arc<str>, ClockOffset)>;

/// How far a clock is from this node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClockOffset {
    /// In nanoseconds; positive where the other is ahead.
    pub nanos: i64,
    /// What the way there and back leaves open, both ways.
    pub error: Duration,
}

/// Something worth a look.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Warning {
    /// There is little room for the node's data.
    DiskLow {
        /// What there is.
        free_bytes: u64,
        /// What there should be.
        min_bytes: u64,
    },
    /// Another node's clock is far from this one's.
    ClockApart {
        /// The node.
        name: Arc<str>,
        /// How far it is.
        offset: ClockOffset,
    },
}

/// What stands on this node.
#[derive(Debug, Default)]
pub(crate) struct Warnings(Mutex<Standing>);

#[derive(Debug, Default)]
struct Standing {
    disk: Option<Disk>,
    disk_low: Option<Warning>,
    clocks: Clocks,
    clocks_apart: BTreeMap<NodeId, Warning>,
}

impl ClockOffset {
    /// Of a clock that said `theirs` to who asked it at `asked` and had the answer after `took`, by its own clock: as of the
    /// middle of the way there and back.
    pub(crate) fn between(asked: WallTime, took: Duration, theirs: WallTime) -> Self {
        let error = took / 2;
        let ours = i128::from(asked.0) + i128::try_from(error.as_nanos()).unwrap_or(i128::MAX / 2);
        let nanos = i128::from(theirs.0) - ours;
        let nanos = i64::try_from(nanos).unwrap_or(if nanos < 0 { i64::MIN } else { i64::MAX });
        Self { nanos, error }
    }

    /// In seconds, for those who show it.
    #[must_use]
    pub fn seconds(self) -> f64 {
        let apart = Duration::from_nanos(self.nanos.unsigned_abs()).as_secs_f64();
        if self.nanos < 0 { -apart } else { apart }
    }

    /// Whether the clocks are farther apart than `max`, whatever the way took.
    pub(crate) fn is_beyond(self, max: Duration) -> bool {
        let apart = Duration::from_nanos(self.nanos.unsigned_abs());
        apart.saturating_sub(self.error) > max
    }
}

impl Warnings {
    /// All that stand now, the disk's first.
    pub(crate) fn now(&self) -> Vec<Warning> {
        let standing = self.0.lock();
        standing.disk_low.iter().chain(standing.clocks_apart.values()).cloned().collect()
    }

    /// The disk as it was last looked at.
    pub(crate) fn disk(&self) -> Option<Disk> {
        self.0.lock().disk
    }

    /// The other nodes' clocks as they were last looked at.
    pub(crate) fn clocks(&self) -> Clocks {
        self.0.lock().clocks.clone()
    }

    /// The disk was looked at, where `min_bytes` should be free.
    pub(crate) fn saw_disk(&self, disk: Disk, min_bytes: u64) {
        let low = (disk.free_bytes < min_bytes)
            .then_some(Warning::DiskLow { free_bytes: disk.free_bytes, min_bytes });
        let mut standing = self.0.lock();
        standing.disk = Some(disk);
        let before = std::mem::replace(&mut standing.disk_low, low.clone());
        drop(standing);
        tell(before.as_ref(), low.as_ref());
    }

    /// The clocks of those nodes that answered were looked at; farther apart than `max` is worth a warning.
    pub(crate) fn saw_clocks(&self, clocks: Clocks, max: Duration) {
        let apart = |(node, (name, offset)): (&NodeId, &(Arc<str>, ClockOffset))| {
            let warning = Warning::ClockApart { name: Arc::clone(name), offset: *offset };
            offset.is_beyond(max).then_some((*node, warning))
        };
        let apart: BTreeMap<NodeId, Warning> = clocks.iter().filter_map(apart).collect();
        let mut standing = self.0.lock();
        standing.clocks = clocks;
        let before = std::mem::replace(&mut standing.clocks_apart, apart.clone());
        drop(standing);
        for node in before.keys().chain(apart.keys().filter(|node| !before.contains_key(node))) {
            tell(before.get(node), apart.get(node));
        }
    }
}

/// A line when a warning comes or goes.
fn tell(before: Option<&Warning>, now: Option<&Warning>) {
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
                let way = if offset.nanos < 0 { "behind" } else { "ahead of" };
                write!(
                    f,
                    "the clock of {name} is {} ms {way} this node's: look at the time service of both",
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
    fn a_clock_is_compared_with_the_middle_of_the_time_that_asking_took() {
        let between =
            |theirs| ClockOffset::between(WallTime(1_000), Duration::from_nanos(200), WallTime(theirs));
        for (theirs, nanos) in [(1_100, 0), (1_350, 250), (850, -250), (u64::MAX, i64::MAX)] {
            assert_eq!(between(theirs), ClockOffset { nanos, error: Duration::from_nanos(100) });
        }
    }

    #[test]
    fn a_clock_is_apart_only_when_the_way_cant_explain_it() {
        assert!(offset(600, 50).is_beyond(MAX) && offset(-600, 50).is_beyond(MAX));
        assert!(!offset(500, 0).is_beyond(MAX), "at the bound");
        assert!(!offset(600, 100).is_beyond(MAX));
        assert!(!offset(i64::MIN / 1_000_000, u64::MAX / 1_000_000).is_beyond(MAX));
    }

    #[test]
    fn a_warning_stands_as_long_as_its_cause() {
        let warnings = Warnings::default();
        let disk = |free_bytes| Disk { free_bytes, size_bytes: 1 << 40 };
        warnings.saw_disk(disk(1 << 30), 1 << 30);
        assert!(warnings.now().is_empty());
        warnings.saw_disk(disk((1 << 30) - 1), 1 << 30);
        assert_eq!(warnings.now().len(), 1);
        let clock = |millis| BTreeMap::from([(NodeId(2), ("n2".into(), offset(millis, 0)))]);
        warnings.saw_clocks(clock(-9_000), MAX);
        let told: Vec<String> = warnings.now().iter().map(ToString::to_string).collect();
        assert!(told[0].starts_with("the disk has 1023 MiB left"), "{told:?}");
        assert!(told[1].starts_with("the clock of n2 is 9000 ms behind"), "{told:?}");
        warnings.saw_disk(disk(1 << 31), 1 << 30);
        warnings.saw_clocks(clock(3), MAX);
        assert!(warnings.now().is_empty());
    }

    #[test]
    fn a_node_that_doesnt_answer_has_no_clock() {
        let warnings = Warnings::default();
        warnings.saw_clocks(BTreeMap::from([(NodeId(2), ("n2".into(), offset(9_000, 0)))]), MAX);
        warnings.saw_clocks(BTreeMap::new(), MAX);
        assert!(warnings.now().is_empty() && warnings.clocks().is_empty());
    }
}
