//! Where a term's clock starts, and that it never follows a wall clock that is off.

use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_model::{BootTime, Nanos, WallTime};
use leasehold_shard::Anchor;

use super::*;

const GROUP: GroupId = GroupId(3);
const SECOND: u64 = 1_000_000_000;

#[derive(Debug, Default)]
struct ManualClock {
    boot: AtomicU64,
    wall: AtomicU64,
}

impl Clock for ManualClock {
    fn boot(&self) -> BootTime {
        BootTime(self.boot.load(Ordering::Relaxed))
    }

    fn wall(&self) -> WallTime {
        WallTime(self.wall.load(Ordering::Relaxed))
    }
}

/// The group clocks of a node whose boot clock stands at 100 s and whose wall clock at `wall` seconds.
fn clocks(wall: u64) -> (Arc<ManualClock>, GroupClocks) {
    let manual = Arc::new(ManualClock::default());
    manual.boot.store(100 * SECOND, Ordering::Relaxed);
    manual.wall.store(wall * SECOND, Ordering::Relaxed);
    (Arc::clone(&manual), GroupClocks::new(manual))
}

/// The last entry was received 7 s ago, at 1000 s on the group's clock. An `empty` shard has no state that
/// depends on time.
fn clock_origin(empty: bool) -> ClockOrigin {
    let anchor = Anchor { boot: BootTime(93 * SECOND), stamp: Stamp(1000 * SECOND) };
    ClockOrigin { anchor: Some(anchor), empty }
}

fn check_begins(wall: u64, clock_origin: ClockOrigin, at: u64) {
    let (_, clocks) = clocks(wall);
    assert_eq!(clocks.stamp(GROUP, 1, || Some(clock_origin)), Some(Stamp(at * SECOND)));
}

#[test]
fn a_group_clock_goes_on_where_it_was_seen_last_whatever_the_wall_clock_says() {
    for wall in [0, 977, 1037, 4607, 9999] {
        check_begins(wall, clock_origin(false), 1007);
    }
}

#[test]
fn the_clock_of_a_group_without_entries_begins_at_wall_time() {
    check_begins(5000, ClockOrigin { anchor: None, empty: true }, 5000);
}

#[test]
fn the_clock_of_an_empty_shard_begins_at_wall_time_unless_that_is_earlier() {
    check_begins(5000, clock_origin(true), 5000);
    check_begins(500, clock_origin(true), 1007);
}

#[test]
fn within_a_term_a_group_clock_runs_with_the_boot_clock() {
    let (manual, clocks) = clocks(1007);
    assert_eq!(clocks.stamp(GROUP, 1, || Some(clock_origin(false))), Some(Stamp(1007 * SECOND)));
    manual.boot.store(110 * SECOND, Ordering::Relaxed);
    manual.wall.store(0, Ordering::Relaxed);
    // The starting point is read only once per term.
    let stamp = clocks.stamp(GROUP, 1, || Some(ClockOrigin { anchor: None, empty: true }));
    assert_eq!(stamp, Some(Stamp(1017 * SECOND)));
    manual.boot.store(120 * SECOND, Ordering::Relaxed);
    let stamp = clocks.stamp(GROUP, 1, || Some(clock_origin(false))).unwrap();
    assert_eq!(stamp, Stamp(1027 * SECOND).before(Nanos::from_millis(10)), "leans toward wall time by 0.1 %");
}

#[test]
fn each_term_begins_anew_and_an_earlier_one_has_no_time_any_more() {
    let (_, clocks) = clocks(5000);
    assert_eq!(
        clocks.stamp(GROUP, 2, || Some(ClockOrigin { anchor: None, empty: true })),
        Some(Stamp(5000 * SECOND))
    );
    assert_eq!(clocks.stamp(GROUP, 3, || Some(clock_origin(false))), Some(Stamp(1007 * SECOND)));
    assert_eq!(clocks.stamp(GROUP, 2, || Some(clock_origin(false))), None);
}
