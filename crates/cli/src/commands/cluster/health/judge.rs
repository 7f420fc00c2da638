//! From what a server said to the reasons why all is not well.

use std::cmp::Ordering;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_wire::proto::leasehold::v1 as pb;

use super::{Told, lacks_quorum};
use crate::commands::cluster::names::Names;
use crate::commands::cluster::show::{State, stalled_leave, state};
use crate::output::plural;

/// Names in a line; the rest is counted, so that a line stays one.
const NAMED_MAX: usize = 4;

/// Clocks that are farther apart begin calendar windows at visibly different times. A time service keeps them within some
/// milliseconds.
const CLOCK_APART_US_MAX: u64 = 500_000;

/// A member's warning that begins with one of these words and a colon is an alarm.
const ALARMS: [(&str, Level); 6] = [
    ("corrupt", Level::Ill),
    ("rebuild", Level::Ill),
    ("stuck", Level::Ill),
    ("keys", Level::Ill),
    ("lagging", Level::Warning),
    ("slow", Level::Warning),
];

/// How bad it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands) enum Level {
    /// Somebody must act, or soon will have to: exit code 10.
    Ill,
    /// Worth knowing.
    Warning,
}

/// Why all is not well.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::commands) struct Reason {
    pub(in crate::commands) level: Level,
    /// One word: what was looked at.
    pub(in crate::commands) check: &'static str,
    pub(in crate::commands) says: String,
    /// What to do. Empty where it says so itself.
    pub(in crate::commands) next: String,
}

impl Reason {
    fn new(level: Level, check: &'static str, says: impl Into<String>, next: impl Into<String>) -> Self {
        Self { level, check, says: says.into(), next: next.into() }
    }
}

/// The reasons why all is not well, the worst first. None: it is.
pub(in crate::commands) fn judge(told: &Told) -> Vec<Reason> {
    let mut reasons = Vec::new();
    reasons.extend(ready(told, Level::Ill));
    reasons.extend(counters(told, Level::Ill));
    reasons.extend(disk(told));
    reasons.extend(clocks(told));
    reasons.extend(refill(told));
    if let Some(cluster) = &told.cluster {
        let names = Names::of(cluster);
        reasons.extend(nodes(cluster, &names));
        reasons.extend(control(cluster));
        reasons.extend(shards(cluster));
        reasons.extend(rules(cluster, &names));
        reasons.extend(leaving(cluster, &names));
        reasons.extend(warnings(cluster, &names));
    }
    reasons.sort_by_key(|reason| reason.level);
    reasons
}

/// The reasons why all is not well with the process that was asked, the worst first. What lies with others, and what an
/// operator asked for, is worth knowing: a restart would mend neither. A node that has started and knows no cluster yet is ill:
/// whoever upgrades one after the other has to wait for it.
pub(in crate::commands) fn judge_alone(told: &Told) -> Vec<Reason> {
    let level = if is_drained(told) || is_left_alone(told) { Level::Warning } else { Level::Ill };
    let mut reasons = Vec::new();
    reasons.extend(ready(told, level));
    reasons.extend(counters(told, Level::Warning));
    reasons.extend(disk(told));
    reasons.sort_by_key(|reason| reason.level);
    reasons
}

/// Whether somebody took the traffic away from the node that was asked.
fn is_drained(told: &Told) -> bool {
    told.cluster.iter().any(|cluster| {
        let this = cluster.members.iter().find(|member| member.id == cluster.node);
        this.is_some_and(|this| matches!(this.standing(), pb::Standing::Draining | pb::Standing::Leaving))
    })
}

/// Whether the node that was asked finds no majority of its cluster.
fn is_left_alone(told: &Told) -> bool {
    let nodes = &told.overview.nodes;
    let answer = nodes.iter().filter(|node| node.answers).count();
    !nodes.is_empty() && answer <= nodes.len() / 2
}

fn ready(told: &Told, level: Level) -> Option<Reason> {
    let why = told.overview.reason.as_deref().unwrap_or("it doesn't say why");
    (!told.overview.ready).then(|| Reason::new(level, "ready", format!("it is not ready: {why}"), ""))
}

/// Counters that can't be asked for.
fn counters(told: &Told, level: Level) -> Option<Reason> {
    let why = told.overview.degraded.as_ref()?;
    let says = format!("failure modes decide for some counters: {why}");
    // A standalone node reaches all its counters, and its reason names the fix.
    let next = if told.overview.role == "alone" { "" } else { "see whom it can't reach" };
    Some(Reason::new(level, "counters", says, next))
}

/// Nodes that should be there and don't answer.
fn nodes(cluster: &pb::ClusterResponse, names: &Names) -> Option<Reason> {
    let away = cluster.members.iter().filter(|member| state(member) == State::Away);
    let away: Vec<_> = away.map(|member| names.or_dash(member.id)).collect();
    let [first, ..] = away.as_slice() else { return None };
    let says = match away.as_slice() {
        [one] => format!("{one} does not answer"),
        many => format!("{} do not answer", listed(many)),
    };
    let it = if away.len() == 1 { "it" } else { "them" };
    let active =
        cluster.members.iter().filter(|member| member.answers && member.standing() == pb::Standing::Active);
    let next = if lacks_quorum(cluster) {
        format!("start {it} again with the same data: a quorum depends on it")
    } else if active.count() < usize::try_from(cluster.replicas).unwrap_or(usize::MAX) {
        format!("start {it} again; a node that lost its disk rejoins under the same name")
    } else {
        format!("start {it} again; if a node is gone for good: leasehold members dead {first}")
    };
    Some(Reason::new(Level::Ill, "nodes", says, next))
}

/// Nobody can change rules, members or the map.
fn control(cluster: &pb::ClusterResponse) -> Option<Reason> {
    let led = cluster.control.as_ref().is_some_and(|control| control.leader != 0);
    (!led).then(|| {
        let says = "the control group has no reachable leader: rules and members cannot be changed";
        Reason::new(Level::Ill, "control", says, "have a majority of its voters running (leasehold members)")
    })
}

/// Shards that nobody decides, and those that one more failure would bring there.
fn shards(cluster: &pb::ClusterResponse) -> Vec<Reason> {
    let answering: BTreeSet<_> =
        cluster.members.iter().filter(|member| member.answers).map(|member| member.id).collect();
    let mut by_state: BTreeMap<Lack, Vec<String>> = BTreeMap::new();
    for shard in &cluster.shards {
        if let Some(lack) = lack_of(shard, &answering, cluster.replicas) {
            by_state.entry(lack).or_default().push(shard.shard.to_string());
        }
    }
    let reason = |(lack, shards): (Lack, Vec<String>)| {
        let count = plural(shards.len(), "shard");
        let listed = listed(&shards);
        match lack {
            Lack::Quorum => Reason::new(
                Level::Ill,
                "shards",
                format!("{count} without a quorum, nothing is granted there: {listed}"),
                "bring back the nodes that hold them (leasehold shards)",
            ),
            Lack::Leader => Reason::new(
                Level::Ill,
                "shards",
                format!("{count} without a leader that answers: {listed}"),
                "usually over within 2 s; if not, look at the nodes that hold them",
            ),
            Lack::Spare => Reason::new(
                Level::Warning,
                "shards",
                format!("{count} would lose the quorum with one more node: {listed}"),
                "",
            ),
        }
    };
    by_state.into_iter().map(reason).collect()
}

/// What a shard is without, the worst first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Lack {
    Quorum,
    Leader,
    Spare,
}

fn lack_of(shard: &pb::ShardStatus, answering: &BTreeSet<u64>, replicas: u32) -> Option<Lack> {
    let votes = |replica: &&pb::ReplicaStatus| {
        matches!(replica.role(), pb::Role::Follower | pb::Role::Candidate | pb::Role::Leader)
            && answering.contains(&replica.node)
    };
    let up = shard.replicas.iter().filter(votes).count();
    // A learner, and a surplus replica of a move, are not counted on.
    let learning = shard.replicas.iter().filter(|replica| replica.role() == pb::Role::Learner).count();
    let all = shard.replicas.len().saturating_sub(learning).max(1);
    let majority = all / 2 + 1;
    if up < majority {
        return Some(Lack::Quorum);
    }
    if shard.leader == 0 {
        return Some(Lack::Leader);
    }
    // Shards that were made with one or two replicas have none to spare, and whoever made them knows.
    (up == majority && up < usize::try_from(replicas).unwrap_or(usize::MAX)).then_some(Lack::Spare)
}

/// Nodes that decide by other rules than the rest.
fn rules(cluster: &pb::ClusterResponse, names: &Names) -> Option<Reason> {
    let apart = cluster.members.iter().filter(|member| {
        member.answers && member.rules_version.is_some_and(|version| version < cluster.rules_version)
    });
    let apart: Vec<_> = apart
        .map(|member| {
            format!("{} has {}", names.or_dash(member.id), member.rules_version.unwrap_or_default())
        })
        .collect();
    let says = format!("version {} is in force, {}", cluster.rules_version, listed(&apart));
    let next = "run `leasehold rules status` on that node";
    (!apart.is_empty()).then(|| Reason::new(Level::Ill, "rules", says, next))
}

/// Nodes that can't become empty.
fn leaving(cluster: &pb::ClusterResponse, names: &Names) -> Option<Reason> {
    let [says, next] = stalled_leave(cluster, names)?;
    Some(Reason::new(Level::Warning, "leaving", says, next))
}

/// What nodes warn of themselves.
fn warnings(cluster: &pb::ClusterResponse, names: &Names) -> Vec<Reason> {
    let told = cluster.members.iter().flat_map(|member| {
        member.warnings.iter().map(|warning| {
            let alarm = ALARMS.iter().find_map(|&(check, level)| {
                Some((level, check, warning.strip_prefix(check)?.strip_prefix(": ")?))
            });
            let (level, check, text) = alarm.unwrap_or((Level::Warning, "warning", warning));
            Reason::new(level, check, format!("{}: {text}", names.or_dash(member.id)), "")
        })
    });
    told.collect()
}

/// The disk of the node that was asked.
fn disk(told: &Told) -> Option<Reason> {
    let is = |name| told.metrics.value(name).is_some_and(|value| value > 0.0);
    let next = "free or add space under its data directory";
    if is("leasehold_cluster_log_full") {
        let says = "the disk of this node's log is full: it takes part in nothing that is written";
        return Some(Reason::new(Level::Ill, "disk", says, next));
    }
    let says = "less is free for this node's data than is configured";
    is("leasehold_disk_low").then(|| Reason::new(Level::Warning, "disk", says, next))
}

/// The region of the node that was asked refills its shares at another rate than usual.
fn refill(told: &Told) -> Option<Reason> {
    let percent = (told.metrics.value("leasehold_cluster_refill_ratio")? * 100.0).round();
    let (why, next) = match percent.total_cmp(&100.0) {
        Ordering::Equal => return None,
        Ordering::Less => {
            ("it is cut off, or has just returned", "restore the connection to the control group's leader")
        }
        Ordering::Greater => {
            ("another region is lost", "bring that region back, or run `leasehold members retire-region`")
        }
    };
    let says = format!("this region refills global buckets at {percent} % of its share: {why}");
    Some(Reason::new(Level::Warning, "refill", says, next))
}

/// Nodes whose wall clocks are not that of the node that was asked.
fn clocks(told: &Told) -> Option<Reason> {
    let apart = told.overview.nodes.iter().filter_map(|node| {
        let offset = node.clock_offset_us?;
        let surely = offset.unsigned_abs().saturating_sub(node.clock_error_us.unwrap_or_default());
        let which = if offset > 0 { "ahead" } else { "behind" };
        let by = crate::output::duration(offset.unsigned_abs().saturating_mul(1_000));
        (surely > CLOCK_APART_US_MAX).then(|| format!("{} is {by} {which}", node.name))
    });
    let apart: Vec<_> = apart.collect();
    let next = "have one time service set all; calendar windows begin by these clocks";
    (!apart.is_empty()).then(|| Reason::new(Level::Warning, "clocks", listed(&apart), next))
}

/// The first few, and how many more.
fn listed(names: &[String]) -> String {
    match names.len().checked_sub(NAMED_MAX).filter(|more| *more > 0) {
        None => names.join(", "),
        Some(more) => format!("{} and {more} more", names[..NAMED_MAX].join(", ")),
    }
}
