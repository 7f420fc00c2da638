//! The wall time that a majority of nodes agree on. Shard clocks start at it, slew toward it, and catch up to it after an
//! outage.
//!
//! Invariant: a time counts only if a majority of clocks have reached it, so a minority of wrong clocks cannot move a shard
//! clock ahead. Readings are arguments; nothing here sends a message.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_model::{BootTime, Nanos, NodeId, WallTime};
use parking_lot::Mutex;

use crate::clock::Clock;

/// Clocks within this of each other agree. It is far above the error from NTP and a round trip.
pub(crate) const AGREEMENT_TOLERANCE: Nanos = Nanos::from_millis(250);

/// This node's clock. It reports the majority's wall time if its own disagrees.
#[derive(Debug)]
pub(crate) struct MajorityClock {
    node: NodeId,
    own: Arc<dyn Clock>,
    /// Each peer's latest reading, and when it arrived. Readings are extrapolated by the boot time since
    /// then.
    peers: Mutex<BTreeMap<NodeId, (WallTime, BootTime)>>,
}

/// The latest time that a majority of some nodes' clocks have reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MajorityTime {
    pub(crate) wall: WallTime,
    /// How far the slowest clock that agrees with `wall` is behind it.
    pub(crate) spread: Nanos,
    /// Whether missing readings could not raise `wall` by more than [`AGREEMENT_TOLERANCE`].
    pub(crate) conclusive: bool,
}

impl MajorityClock {
    pub(crate) fn new(node: NodeId, own: Arc<dyn Clock>) -> Self {
        Self { node, own, peers: Mutex::default() }
    }

    /// Records that a peer's clock shows at least `wall` now.
    pub(crate) fn record_peer_time(&self, peer: NodeId, wall: WallTime) {
        self.peers.lock().insert(peer, (wall, self.own.boot()));
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.peers.lock().retain(|peer, _| is_member(peer));
    }

    /// `None` until a majority of `voters` have been read.
    pub(crate) fn reached_by(&self, voters: &BTreeSet<NodeId>) -> Option<MajorityTime> {
        reached(self.readings(|node| voters.contains(node)), voters.len())
    }

    fn readings(&self, counts: impl Fn(&NodeId) -> bool) -> Vec<WallTime> {
        let (now, peers) = (self.own.boot(), self.peers.lock());
        let carried =
            peers.iter().map(|(peer, (wall, at))| (peer, WallTime(wall.0.saturating_add(now.since(*at).0))));
        let all = carried.chain([(&self.node, self.own.wall())]);
        all.filter(|(node, _)| counts(node)).map(|(_, wall)| wall).collect()
    }
}

impl Clock for MajorityClock {
    fn boot(&self) -> BootTime {
        self.own.boot()
    }

    fn wall(&self) -> WallTime {
        let (own, readings) = (self.own.wall(), self.readings(|_| true));
        let clocks = readings.len();
        match reached(readings, clocks) {
            // With only two clocks, neither can outvote the other.
            Some(MajorityTime { wall, .. })
                if clocks > 2 && wall.0.abs_diff(own.0) > AGREEMENT_TOLERANCE.0 =>
            {
                wall
            }
            Some(_) | None => own,
        }
    }
}

/// The time that a majority of `clocks` clocks have reached, given `readings` of some of them.
fn reached(mut readings: Vec<WallTime>, clocks: usize) -> Option<MajorityTime> {
    readings.sort_unstable_by_key(|wall| std::cmp::Reverse(wall.0));
    let wall = *readings.get(clocks / 2)?;
    let missing = clocks.saturating_sub(readings.len());
    let if_missing_are_ahead = readings[(clocks / 2).saturating_sub(missing)];
    let behind = readings.iter().map(|reading| Nanos(wall.0.saturating_sub(reading.0)));
    let spread = behind.filter(|behind| *behind <= AGREEMENT_TOLERANCE).max()?;
    Some(MajorityTime { wall, spread, conclusive: if_missing_are_ahead.0 - wall.0 <= AGREEMENT_TOLERANCE.0 })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(seconds: &[u64], clocks: usize, expected: Option<(u64, bool)>) {
        let wall = |seconds| WallTime(Nanos::from_secs(seconds).0);
        let expected = expected.map(|(seconds, conclusive)| MajorityTime {
            wall: wall(seconds),
            spread: Nanos::ZERO,
            conclusive,
        });
        assert_eq!(reached(seconds.iter().copied().map(wall).collect(), clocks), expected);
    }

    #[test]
    fn the_spread_is_measured_among_the_clocks_that_agree() {
        let readings = [9_040, 9_010, 9_007, 9_000, 100].map(|ms| WallTime(Nanos::from_millis(ms).0));
        assert_eq!(reached(readings.to_vec(), 5).unwrap().spread, Nanos::from_millis(7));
    }

    #[test]
    fn a_minority_of_wrong_clocks_is_outvoted() {
        check(&[100], 1, Some((100, true)));
        check(&[100, 9_000], 2, Some((100, true)));
        check(&[9_000, 100, 100], 3, Some((100, true)));
        check(&[100, 0, 100], 3, Some((100, true)));
        check(&[9_000, 9_000, 100, 100, 100], 5, Some((100, true)));
    }

    #[test]
    fn missing_readings_matter_only_while_the_known_ones_disagree() {
        check(&[9_000], 3, None);
        check(&[100, 100], 3, Some((100, true)));
        check(&[100, 9_000], 3, Some((100, false)));
        check(&[100, 0], 3, Some((0, false)));
        check(&[9_000, 100, 100, 100], 5, Some((100, true)));
    }
}
