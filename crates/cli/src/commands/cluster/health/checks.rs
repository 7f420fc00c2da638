//! The health checks: pure functions from a server's report to a list of problems.

use std::cmp::Ordering;

use std::collections::{BTreeMap, BTreeSet};

use leasehold_service::security::EXPIRY_WARNING_SECONDS;
use leasehold_wire::proto::leasehold::v1 as pb;

use super::{ServerReport, lacks_quorum};
use crate::commands::cluster::names::NodeNames;
use crate::commands::cluster::show::{State, stalled_decommission, state};
use crate::output::plural;

/// Further names are only counted, to keep a message on one line.
const LISTED_NAMES_MAX: usize = 4;

/// With more skew, calendar windows start at visibly different times. NTP keeps clocks within a few milliseconds.
const CLOCK_SKEW_US_MAX: u64 = 500_000;

/// A member's warning that begins with one of these words and a colon is an *alarm*: a fault that the node
/// has detected. The word becomes the name of the check.
const ALARMS: [(&str, Severity); 9] = [
    ("corrupt", Severity::Failure),
    ("rebuild", Severity::Failure),
    ("stuck", Severity::Failure),
    // New keys are being refused at the key bound.
    ("keys", Severity::Failure),
    // Another cluster answers at a seed.
    ("split", Severity::Failure),
    // Stopping the third node, as a rolling restart would, can leave no quorum.
    ("relayed", Severity::Failure),
    ("lagging", Severity::Warning),
    ("slow", Severity::Warning),
    ("certs", Severity::Warning),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands) enum Severity {
    /// Needs action, and gives exit code 10.
    Failure,
    /// Reported, but the cluster still counts as healthy.
    Warning,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::commands) struct Problem {
    pub(in crate::commands) severity: Severity,
    /// The name of the check that found it.
    pub(in crate::commands) check: &'static str,
    pub(in crate::commands) message: String,
    /// Empty if the message includes it.
    pub(in crate::commands) next_step: String,
}

impl Problem {
    fn new(
        severity: Severity,
        check: &'static str,
        message: impl Into<String>,
        next_step: impl Into<String>,
    ) -> Self {
        Self { severity, check, message: message.into(), next_step: next_step.into() }
    }
}

/// All problems, the most severe first.
pub(in crate::commands) fn find_problems(report: &ServerReport) -> Vec<Problem> {
    let mut problems = Vec::new();
    problems.extend(ready(report, Severity::Failure));
    problems.extend(counters(report, Severity::Failure));
    problems.extend(disk(report));
    problems.extend(refused_rules(report));
    problems.extend(certificates(report));
    problems.extend(clocks(report));
    problems.extend(refill(report));
    if let Some(cluster) = &report.cluster {
        let names = NodeNames::of(cluster);
        problems.extend(nodes(cluster, &names));
        problems.extend(gossip(cluster, &names));
        problems.extend(control(cluster));
        problems.extend(shards(cluster));
        problems.extend(rules(cluster, &names));
        problems.extend(leaving(cluster, &names));
        problems.extend(warnings(cluster, &names));
    }
    problems.sort_by_key(|problem| problem.severity);
    problems
}

/// The problems of the queried process alone, the most severe first. Failures of other nodes and a deliberate drain are
/// only warnings, because a restart would not fix them. A node that has not joined yet fails, so that a rolling upgrade
/// waits for it.
pub(in crate::commands) fn find_own_problems(report: &ServerReport) -> Vec<Problem> {
    let severity =
        if is_drained(report) || is_in_minority(report) { Severity::Warning } else { Severity::Failure };
    let mut problems = Vec::new();
    problems.extend(ready(report, severity));
    problems.extend(counters(report, Severity::Warning));
    problems.extend(disk(report));
    problems.extend(refused_rules(report));
    problems.extend(certificates(report));
    problems.sort_by_key(|problem| problem.severity);
    problems
}

/// Whether the queried node is draining or being decommissioned.
fn is_drained(report: &ServerReport) -> bool {
    report.cluster.iter().any(|cluster| {
        let this = cluster.members.iter().find(|member| member.id == cluster.node);
        this.is_some_and(|this| matches!(this.standing(), pb::Standing::Draining | pb::Standing::Leaving))
    })
}

/// Whether the queried node cannot reach a majority of its cluster.
fn is_in_minority(report: &ServerReport) -> bool {
    let nodes = &report.overview.nodes;
    let responding = nodes.iter().filter(|node| node.answers).count();
    !nodes.is_empty() && responding <= nodes.len() / 2
}

fn ready(report: &ServerReport, severity: Severity) -> Option<Problem> {
    let why = report.overview.reason.as_deref().unwrap_or("it doesn't say why");
    (!report.overview.ready).then(|| Problem::new(severity, "ready", format!("it is not ready: {why}"), ""))
}

/// Counters whose owner is unavailable.
fn counters(report: &ServerReport, severity: Severity) -> Option<Problem> {
    let why = report.overview.degraded.as_ref()?;
    let message = format!("failure modes decide for some counters: {why}");
    // A standalone node reaches all its counters, and its reason names the fix.
    let next_step = if report.overview.role == "alone" { "" } else { "check which nodes it cannot reach" };
    Some(Problem::new(severity, "counters", message, next_step))
}

/// Members that do not respond.
fn nodes(cluster: &pb::ClusterResponse, names: &NodeNames) -> Option<Problem> {
    let unreachable = cluster.members.iter().filter(|member| state(member) == State::Unreachable);
    let down = unreachable.clone().filter(|member| !member.live);
    let down: Vec<_> = down.map(|member| names.name_or_dash(member.id)).collect();
    let unreachable: Vec<_> = unreachable.map(|member| names.name_or_dash(member.id)).collect();
    let message = match unreachable.as_slice() {
        [] => return None,
        [one] => format!("{one} does not answer"),
        many => format!("{} do not answer", name_list(many)),
    };
    let it = if unreachable.len() == 1 { "it" } else { "them" };
    let Some(first) = down.first() else {
        let next_step =
            format!("gossip still hears {it}: if this lasts, check the peer addresses and the network");
        return Some(Problem::new(Severity::Failure, "nodes", message, next_step));
    };
    let it = if down == unreachable { it.to_owned() } else { name_list(&down) };
    let active =
        cluster.members.iter().filter(|member| member.answers && member.standing() == pb::Standing::Active);
    let next_step = if lacks_quorum(cluster) {
        format!("start {it} again with the same data: a quorum depends on it")
    } else if active.count() < usize::try_from(cluster.replicas).unwrap_or(usize::MAX) {
        format!("start {it} again; a node that lost its disk rejoins under the same name")
    } else {
        format!("start {it} again; if a node is gone for good: leasehold members dead {first}")
    };
    Some(Problem::new(Severity::Failure, "nodes", message, next_step))
}

/// Members that respond, but are not heard by gossip.
fn gossip(cluster: &pb::ClusterResponse, names: &NodeNames) -> Option<Problem> {
    let unheard = cluster.members.iter().filter(|member| member.id != cluster.node && !member.live);
    let unheard = unheard.filter(|member| state(member) == State::Active);
    let unheard: Vec<_> = unheard.map(|member| names.name_or_dash(member.id)).collect();
    let message = format!("gossip does not hear {}", name_list(&unheard));
    let next_step = "if this lasts, let UDP through both ways, and give all nodes the same gossip key";
    (!unheard.is_empty()).then(|| Problem::new(Severity::Warning, "gossip", message, next_step))
}

/// A control group without a leader, which blocks changes to rules, members and the shard map.
fn control(cluster: &pb::ClusterResponse) -> Option<Problem> {
    let led = cluster.control.as_ref().is_some_and(|control| control.leader != 0);
    (!led).then(|| {
        let message = "the control group has no reachable leader: rules and members cannot be changed";
        Problem::new(
            Severity::Failure,
            "control",
            message,
            "start a majority of its voters (leasehold members)",
        )
    })
}

/// Shards that are unavailable, or one failure away from it.
fn shards(cluster: &pb::ClusterResponse) -> Vec<Problem> {
    let answering: BTreeSet<_> =
        cluster.members.iter().filter(|member| member.answers).map(|member| member.id).collect();
    let mut by_state: BTreeMap<ShardProblem, Vec<String>> = BTreeMap::new();
    for shard in &cluster.shards {
        if let Some(problem) = shard_problem(shard, &answering, cluster.replicas) {
            by_state.entry(problem).or_default().push(shard.shard.to_string());
        }
    }
    let spans_regions = cluster.shards.windows(2).any(|pair| pair[0].home != pair[1].home);
    let describe = |(problem, shards): (ShardProblem, Vec<String>)| {
        let count = plural(shards.len(), "shard");
        let name_list = name_list(&shards);
        match problem {
            ShardProblem::QuorumLost if spans_regions => Problem::new(
                Severity::Failure,
                "shards",
                format!("{count} without a quorum that this node reaches: {name_list}"),
                "check the network between the regions; one that is only cut off keeps deciding",
            ),
            ShardProblem::QuorumLost => Problem::new(
                Severity::Failure,
                "shards",
                format!("{count} without a quorum, nothing is granted there: {name_list}"),
                "bring back the nodes that hold them (leasehold shards)",
            ),
            ShardProblem::Leaderless => Problem::new(
                Severity::Failure,
                "shards",
                format!("{count} without a leader that answers: {name_list}"),
                "usually over within 2 s; if not, look at the nodes that hold them",
            ),
            ShardProblem::NoSpareVoter => Problem::new(
                Severity::Warning,
                "shards",
                format!("{count} would lose the quorum with one more node: {name_list}"),
                "",
            ),
        }
    };
    by_state.into_iter().map(describe).collect()
}

/// In descending order of severity.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ShardProblem {
    QuorumLost,
    Leaderless,
    NoSpareVoter,
}

fn shard_problem(shard: &pb::ShardStatus, answering: &BTreeSet<u64>, replicas: u32) -> Option<ShardProblem> {
    let votes = |replica: &&pb::ReplicaStatus| {
        matches!(replica.role(), pb::Role::Follower | pb::Role::Candidate | pb::Role::Leader)
            && answering.contains(&replica.node)
    };
    let up = shard.replicas.iter().filter(votes).count();
    // Learners do not count towards the quorum.
    let learning = shard.replicas.iter().filter(|replica| replica.role() == pb::Role::Learner).count();
    let all = shard.replicas.len().saturating_sub(learning).max(1);
    let majority = all / 2 + 1;
    if up < majority {
        return Some(ShardProblem::QuorumLost);
    }
    if shard.leader == 0 {
        return Some(ShardProblem::Leaderless);
    }
    // A cluster configured with one or two replicas never has a spare, so that gets no warning.
    (up == majority && up < usize::try_from(replicas).unwrap_or(usize::MAX))
        .then_some(ShardProblem::NoSpareVoter)
}

/// Nodes with outdated rules.
fn rules(cluster: &pb::ClusterResponse, names: &NodeNames) -> Option<Problem> {
    let differing = cluster.members.iter().filter(|member| {
        member.answers && member.rules_version.is_some_and(|version| version < cluster.rules_version)
    });
    let differing: Vec<_> = differing
        .map(|member| {
            format!("{} has {}", names.name_or_dash(member.id), member.rules_version.unwrap_or_default())
        })
        .collect();
    let message = format!("version {} is in force, {}", cluster.rules_version, name_list(&differing));
    let next_step = "run `leasehold rules status` on that node";
    (!differing.is_empty()).then(|| Problem::new(Severity::Failure, "rules", message, next_step))
}

/// Rules that the queried process could not load.
fn refused_rules(report: &ServerReport) -> Option<Problem> {
    let has_errors = report.metrics.value("leasehold_rules_errors")? > 0.0;
    let message = "its newest rules have errors, and are not in force";
    has_errors.then(|| Problem::new(Severity::Warning, "rules", message, "leasehold rules status"))
}

/// A certificate of the queried process, or of its CA, that expires soon.
#[expect(clippy::cast_precision_loss, reason = "a Unix time in seconds is exact")]
fn certificates(report: &ServerReport) -> Option<Problem> {
    let expiries = report.metrics.of("leasehold_certificate_expiry_timestamp_seconds");
    let first = expiries.min_by(|one, other| one.value.total_cmp(&other.value))?;
    let left = first.value - (report.overview.now_unix_ms / 1_000) as f64;
    if left > EXPIRY_WARNING_SECONDS as f64 {
        return None;
    }
    let which = match first.labels.split('"').nth(1) {
        Some("own") => "its certificate",
        Some("ca") => "a CA in its tls.ca or tls.certificate",
        Some("listener") => "its listener's certificate",
        Some(_) | None => "a CA of its listener",
    };
    let message = if left < 0.0 {
        format!("{which} has expired")
    } else {
        format!("{which} expires in {} days", (left / 86_400.0).floor())
    };
    Some(Problem::new(Severity::Warning, "certs", message, "renew it; it is reloaded without a restart"))
}

/// Decommissions that cannot finish.
fn leaving(cluster: &pb::ClusterResponse, names: &NodeNames) -> Option<Problem> {
    let [message, next_step] = stalled_decommission(cluster, names)?;
    Some(Problem::new(Severity::Warning, "leaving", message, next_step))
}

/// The warnings that the nodes report about themselves.
fn warnings(cluster: &pb::ClusterResponse, names: &NodeNames) -> Vec<Problem> {
    let problems = cluster.members.iter().flat_map(|member| {
        // The queried node's metrics show all its certificates.
        let is_repeated = |warning: &&String| member.id == cluster.node && warning.starts_with("certs: ");
        member.warnings.iter().filter(move |warning| !is_repeated(warning)).map(|warning| {
            let alarm = ALARMS.iter().find_map(|&(check, severity)| {
                Some((severity, check, warning.strip_prefix(check)?.strip_prefix(": ")?))
            });
            let (severity, check, text) = alarm.unwrap_or((Severity::Warning, "warning", warning));
            Problem::new(severity, check, format!("{}: {text}", names.name_or_dash(member.id)), "")
        })
    });
    problems.collect()
}

/// A full or nearly full disk on the queried node.
fn disk(report: &ServerReport) -> Option<Problem> {
    let is_set = |name| report.metrics.value(name).is_some_and(|value| value > 0.0);
    let next_step = "free or add space under its data directory";
    if is_set("leasehold_cluster_log_full") {
        let message = "the disk of this node's log is full: it cannot accept writes";
        return Some(Problem::new(Severity::Failure, "disk", message, next_step));
    }
    let message = "free space for this node's data is below the configured minimum";
    is_set("leasehold_disk_low").then(|| Problem::new(Severity::Warning, "disk", message, next_step))
}

/// An unusual refill rate of global limits in the queried node's region.
fn refill(report: &ServerReport) -> Option<Problem> {
    let percent = (report.metrics.value("leasehold_cluster_refill_ratio")? * 100.0).round();
    let (why, next_step) = match percent.total_cmp(&100.0) {
        Ordering::Equal => return None,
        Ordering::Less => {
            ("it is cut off, or has just returned", "restore the connection to the control group's leader")
        }
        Ordering::Greater => {
            ("another region is lost", "bring that region back, or run `leasehold members retire-region`")
        }
    };
    let message = format!("this region refills global buckets at {percent} % of its share: {why}");
    Some(Problem::new(Severity::Warning, "refill", message, next_step))
}

/// Nodes whose wall clock is skewed against the queried node's.
fn clocks(report: &ServerReport) -> Option<Problem> {
    let differing = report.overview.nodes.iter().filter_map(|node| {
        let offset = node.clock_offset_us?;
        let skew_us_min = offset.unsigned_abs().saturating_sub(node.clock_error_us.unwrap_or_default());
        let which = if offset > 0 { "ahead" } else { "behind" };
        let by = crate::output::duration(offset.unsigned_abs().saturating_mul(1_000));
        (skew_us_min > CLOCK_SKEW_US_MAX).then(|| format!("{} is {by} {which}", node.name))
    });
    let differing: Vec<_> = differing.collect();
    let next_step = "synchronize them with NTP; calendar windows follow these clocks";
    (!differing.is_empty())
        .then(|| Problem::new(Severity::Warning, "clocks", name_list(&differing), next_step))
}

/// The first few, and how many more.
fn name_list(names: &[String]) -> String {
    match names.len().checked_sub(LISTED_NAMES_MAX).filter(|more| *more > 0) {
        None => names.join(", "),
        Some(more) => format!("{} and {more} more", names[..LISTED_NAMES_MAX].join(", ")),
    }
}
