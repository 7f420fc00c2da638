//! A cluster as tables, and as JSON in the shape of `GET /v1/cluster`.

use std::collections::BTreeMap;

use leasehold_wire::proto::leasehold::v1 as pb;
use serde_json::{Value, json};

use super::health::Overview;
use super::names::NodeNames;
use crate::output::{count, number, plural, table, text};

/// The placeholder for an unknown value.
const UNKNOWN: &str = "?";

pub(in crate::commands) fn status_text(
    status: &Overview,
    cluster: Option<&pb::ClusterResponse>,
    health: &str,
) -> String {
    let why = status.reason.as_deref().unwrap_or("it doesn't say why");
    let ready = if status.ready { "ready".to_owned() } else { format!("not ready: {why}") };
    let mut lines = vec![
        ("server", format!("version {}, up {}", status.version, status.uptime())),
        ("traffic", ready),
        ("health", health.to_owned()),
        ("counters", format!("{} held here", count(status.keys))),
        (
            "decided",
            format!(
                "{} allowed, {} over limit, {} unavailable",
                count(status.allowed),
                count(status.over_limit),
                count(status.unavailable)
            ),
        ),
    ];
    match cluster {
        Some(cluster) => lines.extend(cluster_lines(cluster)),
        None if status.role == "edge" => lines.push(("cluster", "none: this is a sidecar".to_owned())),
        None if status.ready => lines.push(("cluster", "none: this node is standalone".to_owned())),
        None => {}
    }
    lines.iter().map(|(what, line)| format!("{what:<10} {}\n", crate::output::visible(line))).collect()
}

fn cluster_lines(cluster: &pb::ClusterResponse) -> Vec<(&'static str, String)> {
    let names = NodeNames::of(cluster);
    let mut states: BTreeMap<&str, usize> = BTreeMap::new();
    for member in &cluster.members {
        *states.entry(state(member).name()).or_default() += 1;
    }
    let states: Vec<_> = states.iter().map(|(state, count)| format!("{count} {state}")).collect();
    let led = cluster.shards.iter().filter(|shard| shard.leader != 0).count();
    let moving = cluster.shards.iter().filter(|shard| shard.r#move.is_some()).count();
    let control = cluster.control.as_ref().map_or(0, |control| control.leader);
    let mut lines = vec![
        ("cluster", format!("{}, id {}", cluster.name, cluster.id)),
        ("node", names.name_or_dash(cluster.node)),
        ("members", states.join(", ")),
        (
            "shards",
            format!(
                "{led} of {} led, {} replicas each, {moving} moving, map {}",
                cluster.shards.len(),
                cluster.replicas,
                cluster.epoch
            ),
        ),
        ("rules", format!("version {}", cluster.rules_version)),
        (
            "control",
            format!("led by {}", names.get(control).unwrap_or_else(|| "no reachable node".to_owned())),
        ),
    ];
    let levels = match cluster.feature_level_max {
        highest if highest > cluster.feature_level => format!(", every node supports {highest}"),
        _ => String::new(),
    };
    lines.push(("level", format!("feature level {}{levels}", cluster.feature_level)));
    if let Some([stalled, remedy]) = stalled_decommission(cluster, &names) {
        lines.extend([("leaving", stalled), ("", remedy)]);
    }
    for member in &cluster.members {
        lines
            .extend(member.warnings.iter().map(|warning| ("warning", format!("{}: {warning}", member.name))));
    }
    lines
}

/// A drained node can, because it only gives up leadership.
pub(super) fn can_hold_replicas(member: &pb::Member) -> bool {
    member.weight > 0 && matches!(member.standing(), pb::Standing::Active | pb::Standing::Draining)
}

/// The problem and its fix, if a decommission is stuck because too few other nodes can take the replicas.
pub(in crate::commands) fn stalled_decommission(
    cluster: &pb::ClusterResponse,
    names: &NodeNames,
) -> Option<[String; 2]> {
    let leaving = cluster
        .members
        .iter()
        .filter(|member| member.standing() == pb::Standing::Leaving && member.replicas > 0);
    let leaving: Vec<_> = leaving.map(|member| names.name_or_dash(member.id)).collect();
    let active = cluster.members.iter().filter(|member| can_hold_replicas(member)).count();
    let needed = usize::try_from(cluster.replicas).unwrap_or(usize::MAX);
    if leaving.is_empty() || active >= needed {
        return None;
    }
    let leaving = leaving.join(", ");
    let needed = plural(needed, "active node");
    Some([
        format!("{leaving} can't become empty: that takes {needed}, there are {active}"),
        "add nodes, or end it: leasehold members activate NODE".to_owned(),
    ])
}

/// A node's lifecycle state combined with its reachability.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::commands) enum State {
    Active,
    Drained,
    Leaving,
    Unreachable,
    Dead,
}

impl State {
    pub(in crate::commands) const fn name(self) -> &'static str {
        match self {
            Self::Active => "active",
            Self::Drained => "drained",
            Self::Leaving => "leaving",
            Self::Unreachable => "away",
            Self::Dead => "dead",
        }
    }
}

pub(in crate::commands) fn state(member: &pb::Member) -> State {
    match member.standing() {
        pb::Standing::Dead => State::Dead,
        pb::Standing::Draining if member.answers => State::Drained,
        pb::Standing::Leaving if member.answers => State::Leaving,
        pb::Standing::Unspecified | pb::Standing::Active if member.answers => State::Active,
        pb::Standing::Unspecified | pb::Standing::Active | pb::Standing::Draining | pb::Standing::Leaving => {
            State::Unreachable
        }
    }
}

/// The members that are expected to answer. Dead and replaced nodes stay listed, but do not count.
pub(in crate::commands) fn non_dead_members(
    cluster: &pb::ClusterResponse,
) -> impl Iterator<Item = &pb::Member> {
    cluster.members.iter().filter(|member| member.standing() != pb::Standing::Dead)
}

pub(in crate::commands) fn members_text(cluster: &pb::ClusterResponse) -> String {
    let names = NodeNames::of(cluster);
    // Without regions, round trips are negligible and not worth two columns.
    let regions = cluster.members.iter().any(|member| !member.region.is_empty());
    let mut columns = vec![text("node"), text("state"), text("zone")];
    if regions {
        columns.extend([text("region"), number("round trip")]);
    }
    columns.extend([number("replicas"), number("leads"), number("keys"), number("rules"), text("clients")]);
    let or_dash = |name: &str| if name.is_empty() { "-".to_owned() } else { name.to_owned() };
    let known = |value: Option<u64>| value.map_or_else(|| UNKNOWN.to_owned(), count);
    let rows = cluster.members.iter().map(|member| {
        let mut row =
            vec![names.name_or_dash(member.id), state(member).name().to_owned(), or_dash(&member.zone)];
        if regions {
            row.extend([or_dash(&member.region), round_trip(member.round_trip_micros)]);
        }
        row.extend([
            member.replicas.to_string(),
            member.leads.to_string(),
            known(member.keys),
            known(member.rules_version),
            member.client_address.clone(),
        ]);
        row
    });
    let mut rendered = table(&columns, rows);
    for line in stalled_decommission(cluster, &names).into_iter().flatten() {
        rendered.push_str(&format!("{line}\n"));
    }
    rendered
}

/// In milliseconds, to a tenth.
fn round_trip(micros: Option<u64>) -> String {
    micros.map_or_else(|| "-".to_owned(), |micros| format!("{}.{} ms", micros / 1_000, micros % 1_000 / 100))
}

pub(in crate::commands) fn shards_text(cluster: &pb::ClusterResponse, hashes: bool) -> String {
    let names = NodeNames::of(cluster);
    let has_home_regions = cluster.shards.iter().any(|shard| !shard.home.is_empty());
    let mut columns = vec![number("shard")];
    if has_home_regions {
        columns.push(text("home"));
    }
    columns.extend([
        text("leader"),
        text("preferred"),
        number("keys"),
        text("replicas"),
        number("behind"),
        text("move"),
    ]);
    if hashes {
        columns.push(text("states"));
    }
    let rows = cluster.shards.iter().map(|shard| {
        let mut row = shard_row(shard, &names);
        if has_home_regions {
            row.insert(1, if shard.home.is_empty() { "-".to_owned() } else { shard.home.clone() });
        }
        if hashes {
            row.push(hash_agreement(shard).to_owned());
        }
        row
    });
    let leaderless = cluster.shards.iter().filter(|shard| shard.leader == 0).count();
    let mut rendered = table(&columns, rows);
    if leaderless > 0 {
        rendered.push_str(&format!("{} without a leader that answers\n", plural(leaderless, "shard")));
    }
    rendered
}

fn shard_row(shard: &pb::ShardStatus, names: &NodeNames) -> Vec<String> {
    let mut replicas: Vec<_> = shard.replicas.iter().map(|replica| replica_text(replica, names)).collect();
    replicas.sort();
    let entries_behind = shard.replicas.iter().filter_map(|replica| replica.behind).max();
    let other_preferred = if shard.preferred == shard.leader { 0 } else { shard.preferred };
    vec![
        shard.shard.to_string(),
        names.get(shard.leader).unwrap_or_else(|| "nobody".to_owned()),
        names.name_or_dash(other_preferred),
        shard.keys.map_or_else(|| UNKNOWN.to_owned(), count),
        replicas.join(" "),
        entries_behind.map_or_else(|| UNKNOWN.to_owned(), count),
        shard.r#move.as_ref().map_or_else(|| "-".to_owned(), |moving| move_text(moving, names)),
    ]
}

/// `a` for a voter, `a+` for a learner, and `a?` if the node did not report its role.
fn replica_text(replica: &pb::ReplicaStatus, names: &NodeNames) -> String {
    let mark = match replica.role() {
        pb::Role::Unspecified => "?",
        pb::Role::Learner => "+",
        pb::Role::Follower | pb::Role::Candidate | pb::Role::Leader => "",
    };
    format!("{}{mark}", names.name_or_dash(replica.node))
}

fn move_text(moving: &pb::ReplicaMove, names: &NodeNames) -> String {
    match (names.get(moving.from), names.get(moving.to)) {
        (Some(from), Some(to)) => format!("{from} to {to}, {}", moving.phase),
        (None, Some(to)) => format!("to {to}, {}", moving.phase),
        (Some(from), None) => format!("off {from}, {}", moving.phase),
        (None, None) => moving.phase.clone(),
    }
}

/// Whether replicas that have applied the same entries have the same state.
fn hash_agreement(shard: &pb::ShardStatus) -> &'static str {
    let hashes: Vec<_> = shard.replicas.iter().filter_map(|replica| replica.hash).collect();
    let diverged = |a: &pb::StateHash| hashes.iter().any(|b| a.applied == b.applied && a.hash != b.hash);
    let compared = |a: &pb::StateHash| hashes.iter().filter(|b| a.applied == b.applied).count() > 1;
    match (hashes.iter().any(diverged), hashes.iter().any(compared)) {
        (true, _) => "DIFFER",
        (false, true) => "agree",
        // No two replicas reported a hash at the same log index.
        (false, false) => UNKNOWN,
    }
}

pub(in crate::commands) fn status_json(
    status: &Overview,
    cluster: Option<&pb::ClusterResponse>,
    healthy: bool,
) -> Value {
    json!({
        "version": status.version,
        "ready": status.ready,
        "healthy": healthy,
        "reason": status.reason,
        "uptime_ms": status.uptime_ms,
        "keys": status.keys,
        "allowed": status.allowed,
        "over_limit": status.over_limit,
        "unavailable": status.unavailable,
        "cluster": cluster.map(cluster_json),
    })
}

pub(in crate::commands) fn members_json(cluster: &pb::ClusterResponse) -> Value {
    cluster.members.iter().map(member_json).collect()
}

pub(in crate::commands) fn shards_json(cluster: &pb::ClusterResponse) -> Value {
    cluster.shards.iter().map(group_json).collect()
}

fn cluster_json(cluster: &pb::ClusterResponse) -> Value {
    json!({
        "id": cluster.id,
        "name": cluster.name,
        "node": cluster.node,
        "epoch": cluster.epoch,
        "rules_version": cluster.rules_version,
        "replicas": cluster.replicas,
        "feature_level": cluster.feature_level,
        "feature_level_max": cluster.feature_level_max,
        "members": members_json(cluster),
        "shards": shards_json(cluster),
        "control": cluster.control.as_ref().map(group_json),
    })
}

/// `answers` is whether it responded to this query, and `live` is gossip's view. `votes` refers to the control group.
fn member_json(member: &pb::Member) -> Value {
    let standing = match member.standing() {
        pb::Standing::Unspecified => None,
        pb::Standing::Active => Some("active"),
        pb::Standing::Draining => Some("draining"),
        pb::Standing::Leaving => Some("leaving"),
        pb::Standing::Dead => Some("dead"),
    };
    json!({
        "id": member.id,
        "name": member.name,
        "peer_address": member.peer_address,
        "client_address": member.client_address,
        "zone": member.zone,
        "region": member.region,
        "weight": member.weight,
        "standing": standing,
        "answers": member.answers,
        "live": member.live,
        "votes": member.votes,
        "replicas": member.replicas,
        "leads": member.leads,
        "keys": member.keys,
        "rules_version": member.rules_version,
        "round_trip_us": member.round_trip_micros,
        "feature_levels": [member.feature_level_min, member.feature_level_max],
        "warnings": member.warnings,
    })
}

fn group_json(group: &pb::ShardStatus) -> Value {
    let id = |node: u64| (node != 0).then_some(node);
    let moving = group.r#move.as_ref();
    json!({
        "shard": group.shard,
        "leader": id(group.leader),
        "preferred": id(group.preferred),
        "home": (!group.home.is_empty()).then_some(&group.home),
        "keys": group.keys,
        "replicas": group.replicas.iter().map(replica_json).collect::<Vec<_>>(),
        "move": moving.map(|moving| {
            json!({ "to": id(moving.to), "from": id(moving.from), "phase": moving.phase })
        }),
    })
}

fn replica_json(replica: &pb::ReplicaStatus) -> Value {
    let role = match replica.role() {
        pb::Role::Unspecified => None,
        pb::Role::Learner => Some("learner"),
        pb::Role::Follower => Some("follower"),
        pb::Role::Candidate => Some("candidate"),
        pb::Role::Leader => Some("leader"),
    };
    let hash =
        replica.hash.map(|hash| json!({ "applied": hash.applied, "hash": format!("{:016x}", hash.hash) }));
    json!({
        "node": replica.node,
        "role": role,
        "applied": replica.applied,
        "behind": replica.behind,
        "hash": hash,
    })
}
