//! A leader's background checks of its groups' replicas: that their states are equal, and that they keep up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::runner::{Comparison, Runner};
use leasehold_consensus::types::GroupId;
use leasehold_model::NodeId;
use tokio::time::{Instant, sleep};

use super::{Inner, each_second};
use crate::warnings::alarms::Alarm;

/// The pause after a comparison is this many times its duration, within the bounds below. Hashing reads the whole state.
const PAUSE_FACTOR: u32 = 200;
const PAUSE_MIN: Duration = Duration::from_secs(3);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// A rebuild can take under a second. The alarm stays long enough to be scraped.
const CORRUPT_LASTS: Duration = Duration::from_secs(60);
/// The duration of alarms that are raised again every second.
pub(super) const REPEATED_ALARM_DURATION: Duration = Duration::from_secs(2);
/// A follower lags if it lacks what was committed this long ago.
const LAGGING_AFTER: Duration = Duration::from_secs(5);
/// A follower is stuck if it is behind and has stored nothing for this long.
pub(super) const STUCK_AFTER: Duration = Duration::from_secs(30);

/// Compares the groups that this node leads in turn, until the node stops.
pub(super) async fn compare_states(inner: Arc<Inner>) {
    let Some(services) = inner.services.get() else { return };
    loop {
        sleep(PAUSE_MIN).await;
        for group in services.runner.groups().into_iter().filter(|group| services.runner.is_leader(*group)) {
            let began = Instant::now();
            let comparison = services.runner.compare_replicas(group).await;
            let group_name = group
                .shard()
                .map_or_else(|| "the control group".to_owned(), |shard| format!("shard {shard}"));
            if let Comparison::Outvoted(divergent) = &comparison {
                let divergent: Vec<String> = divergent.iter().map(|node| name(&inner, *node)).collect();
                let text = format!(
                    "the state of {group_name} on {} differed from the majority's and is rebuilt; check that machine's memory and disk",
                    divergent.join(", ")
                );
                inner.alarms.raise(Alarm::Corrupt, text, CORRUPT_LASTS);
            } else if comparison == Comparison::NoMajority {
                let text = format!(
                    "the replicas of {group_name} have different states, and no majority agrees; start those that are down, or restore a backup"
                );
                inner.alarms.raise(Alarm::Corrupt, text, CORRUPT_LASTS);
            }
            sleep(began.elapsed().saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)).await;
        }
    }
}

/// Why this node is out of service, while it recovers from a loss of data.
pub(super) fn data_loss_message(runner: &Runner) -> Option<String> {
    let left = runner.rebuilding();
    (left > 0).then(|| format!("this node has lost data and is rebuilding {left} of its replicas from its peers; start any that are down"))
}

/// Watches the connected followers until the node stops.
pub(super) async fn watch_follower_lag(inner: Arc<Inner>) {
    let Some(services) = inner.services.get() else { return };
    let (mut tick, mut followers) = (each_second(), BTreeMap::<(GroupId, NodeId), Follower>::new());
    loop {
        tick.tick().await;
        if let Some(why) = data_loss_message(&services.runner) {
            inner.alarms.raise(Alarm::Rebuild, why, REPEATED_ALARM_DURATION);
        }
        let (mut before, peers, now) =
            (std::mem::take(&mut followers), inner.transport.peers(), Instant::now());
        let mut behind: BTreeMap<Alarm, BTreeMap<NodeId, usize>> = BTreeMap::new();
        for group in services.runner.groups().into_iter().filter(|group| services.runner.is_leader(*group)) {
            let Some(status) = services.runner.status(group).await else { continue };
            for (&node, &matched) in status.matched.iter().filter(|(node, _)| peers.contains(&(**node, true)))
            {
                let mut follower = before.remove(&(group, node)).unwrap_or_else(|| Follower::new(now));
                if let Some(alarm) = follower.observe(matched, status.committed, now) {
                    *behind.entry(alarm).or_default().entry(node).or_default() += 1;
                }
                followers.insert((group, node), follower);
            }
        }
        for (alarm, nodes) in behind {
            let each = nodes.iter().map(|(node, groups)| {
                format!("{} is {} in {groups} of the groups led here", name(&inner, *node), alarm.name())
            });
            inner.alarms.raise(
                alarm,
                format!("{}; check its disk and network", each.collect::<Vec<_>>().join(", ")),
                REPEATED_ALARM_DURATION,
            );
        }
    }
}

fn name(inner: &Inner, node: NodeId) -> String {
    inner
        .control
        .borrow()
        .nodes()
        .get(&node)
        .map_or_else(|| format!("node {node}"), |node| node.name.to_string())
}

/// Log indexes, each with the time since when it has had that value.
struct Follower {
    /// The commit index when the follower reached the previous target.
    target: (Option<u64>, Instant),
    matched: (Option<u64>, Instant),
}

impl Follower {
    const fn new(now: Instant) -> Self {
        Self { target: (None, now), matched: (None, now) }
    }

    fn observe(&mut self, matched: Option<u64>, committed: Option<u64>, now: Instant) -> Option<Alarm> {
        if matched >= self.target.0 {
            self.target = (committed, now);
        }
        if matched != self.matched.0 {
            self.matched = (matched, now);
        }
        if now >= self.target.1.max(self.matched.1) + STUCK_AFTER {
            return Some(Alarm::Stuck);
        }
        (now >= self.target.1 + LAGGING_AFTER).then_some(Alarm::Lagging)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_lags_by_time_and_is_stuck_only_without_progress() {
        let start = Instant::now();
        let mut follower = Follower::new(start);
        for (second, matched, committed, expected) in [
            (0, 10, 10, None),
            (100, 10, 9_000, None),
            (101, 9_000, 20_000, None),
            (106, 9_000, 20_000, Some(Alarm::Lagging)),
            (140, 9_500, 20_000, Some(Alarm::Lagging)),
            (170, 9_500, 20_000, Some(Alarm::Stuck)),
            (171, 20_000, 20_000, None),
        ] {
            let now = start + Duration::from_secs(second);
            assert_eq!(follower.observe(Some(matched), Some(committed), now), expected, "at {second} s");
        }
    }
}
