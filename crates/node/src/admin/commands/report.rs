//! Converts a cluster report to the types of the admin API.

use leasehold_cluster::{GroupReport, MemberReport, ReplicaReport, Report};
use leasehold_front::cluster::{
    ClusterStatus, GroupStatus, MemberStatus, MoveStatus, NodeState, ReplicaStatus,
};
use leasehold_model::NodeId;
use leasehold_placement as placement;

/// `node` is the node that gathered the report.
pub(super) fn status(report: Report, node: NodeId) -> ClusterStatus {
    let (id, replicas) = report.cluster.map_or((0, 0), |cluster| (cluster.id.0, cluster.replicas));
    let shards_led = |node| count(report.shards.iter().filter(|shard| shard.leader == Some(node)).count());
    let mut members: Vec<_> =
        report.members.iter().map(|report| member(report, shards_led(report.record.id))).collect();
    members.sort_by(|a, b| {
        let rank =
            |member: &MemberStatus| (member.standing == NodeState::Dead, member.name.clone(), member.id);
        rank(a).cmp(&rank(b))
    });
    ClusterStatus {
        id,
        name: report.name,
        node,
        epoch: report.epoch,
        rules_version: report.rules,
        replicas,
        feature_level: report.feature_level,
        feature_level_max: report.levels.map_or(report.feature_level, |levels| levels.max),
        control: group(&report.control),
        members,
        shards: report.shards.iter().map(group).collect(),
    }
}

fn member(report: &MemberReport, shards_led: u32) -> MemberStatus {
    let (is_alive_in_gossip, is_control_voter) = (report.live, report.votes);
    let record = &report.record;
    MemberStatus {
        id: record.id,
        name: record.name.to_string(),
        peer_address: record.peer_address.to_string(),
        client_address: record.client_address.to_string(),
        zone: record.zone.to_string(),
        region: record.region.to_string(),
        weight: record.weight,
        standing: match record.standing {
            placement::NodeState::Active => NodeState::Active,
            placement::NodeState::Draining => NodeState::Draining,
            placement::NodeState::Leaving => NodeState::Leaving,
            placement::NodeState::Dead => NodeState::Dead,
        },
        answers: report.answered,
        live: is_alive_in_gossip,
        votes: is_control_voter,
        replicas: count(report.replicas),
        leads: shards_led,
        keys: report.load.as_ref().map(|load| load.keys),
        rules_version: report.rules,
        round_trip: report.round_trip,
        feature_levels: (record.levels.min, record.levels.max),
        warnings: report.warnings.clone(),
    }
}

fn group(report: &GroupReport) -> GroupStatus {
    GroupStatus {
        leader: report.leader,
        preferred: report.preferred,
        home: report.home.as_deref().map(str::to_owned),
        keys: report.keys,
        replicas: report.replicas.iter().map(replica).collect(),
        moving: report.moving.map(|moving| MoveStatus {
            to: moving.to,
            from: moving.from,
            // The new replica catches up as a Raft learner, the voters change, and the old replica is deleted.
            phase: match moving.phase {
                placement::Phase::Learning => "learning",
                placement::Phase::Changing => "changing",
                placement::Phase::Retiring => "retiring",
            },
        }),
    }
}

fn replica(report: &ReplicaReport) -> ReplicaStatus {
    let entries_behind_leader = report.behind;
    ReplicaStatus {
        node: report.node,
        role: report.role,
        applied: report.applied,
        behind: entries_behind_leader,
        hash: report.hash,
    }
}

fn count(n: usize) -> u32 {
    u32::try_from(n).unwrap_or(u32::MAX)
}
