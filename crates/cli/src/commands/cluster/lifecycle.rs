//! `leasehold drain`, `decommission` and `feature-level`.
//!
//! Invariant: the cluster completes each operation by itself, so interrupting the command does not cancel it.

use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use leasehold_wire::proto::leasehold::v1 as pb;

use super::names::NodeNames;
use super::{MemberArgs, fetch_cluster, health, print_done, set_node_state, show};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, plural, visible};
use crate::remote::AdminServer;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Arguments of `leasehold drain`.
#[derive(Debug, clap::Args)]
pub(crate) struct DrainArgs {
    /// Return without waiting for leadership to move.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// Arguments of `leasehold decommission`.
#[derive(Debug, clap::Args)]
pub(crate) struct DecommissionArgs {
    /// Return without waiting for the replicas to move.
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// What can be done with the feature level.
#[derive(Debug, Subcommand)]
pub(crate) enum LevelCommand {
    /// Show the level that the cluster runs at, and which levels its nodes support.
    Show {
        #[command(flatten)]
        server: AdminServer,
    },
    /// Raise the feature level. Nodes cannot be downgraded afterwards.
    Raise {
        /// To this level, instead of the highest that all nodes support.
        #[arg(long, value_name = "LEVEL")]
        to: Option<u32>,
        #[command(flatten)]
        server: AdminServer,
    },
}

/// Moves all leadership away from a node.
pub(in crate::commands) fn drain(args: &DrainArgs, format: Format) -> Result<Outcome, Failure> {
    let member = &args.member;
    if args.no_wait {
        set_node_state(member, pb::Standing::Draining)?;
        let what = "is draining: it may still lead shards; watch it with `leasehold members --watch`";
        return Ok(print_done(format, &member.node, what));
    }
    let cluster = fetch_cluster(&member.server)?;
    set_checked_state(member, &cluster, pb::Standing::Draining, check_successors)?;
    warn_of_relays(&cluster, member);
    let is_silent = |one: &pb::Member| !one.answers && one.standing() != pb::Standing::Dead;
    if find_member(&cluster, &member.node).is_some_and(is_silent) {
        output::note(format_args!(
            "warning: {} does not answer; if it is stopped, its next start ends the drain",
            visible(&member.node)
        ));
    }
    let remaining = |cluster: &pb::ClusterResponse, member: &pb::Member| match still_led(cluster, member) {
        0 => None,
        leads => Some(format!("leads {}", plural(leads, "shard"))),
    };
    wait(member, pb::Standing::Draining, remaining)?;
    Ok(print_done(
        format,
        &member.node,
        "is drained: not ready, leads nothing, until it is restarted or activated",
    ))
}

/// Sets a node's state if `check` passes both before and after, and otherwise restores it. Commands for several nodes can pass
/// the first check at the same time, but the one that takes effect last sees the others in its second.
fn set_checked_state(
    target: &MemberArgs,
    before: &pb::ClusterResponse,
    standing: pb::Standing,
    check: fn(&pb::ClusterResponse, &str) -> Result<(), Failure>,
) -> Result<(), Failure> {
    check(before, &target.node)?;
    set_node_state(target, standing)?;
    // The queried node may have left the cluster by now.
    let Ok(after) = fetch_cluster(&target.server) else { return Ok(()) };
    // Only the states count: a node that answers late once is no reason to undo anything.
    let mut combined = before.clone();
    for member in &mut combined.members {
        let now = after.members.iter().find(|other| other.id == member.id);
        member.standing = now.map_or(member.standing, |now| now.standing);
    }
    let standing_in = |cluster| find_member(cluster, &target.node).map(pb::Member::standing);
    let (Err(failure), Some(former)) = (check(&combined, &target.node), standing_in(before)) else {
        return Ok(());
    };
    if standing_in(&after) != Some(standing) {
        return Ok(());
    }
    Err(failure.with_next_step(match set_node_state(target, former) {
        Ok(()) => "another node's state changed at the same time, so this change was undone; retry one node at a time",
        Err(_) => "this change could not be undone; use `leasehold members activate`",
    }))
}

/// How many shards the member leads, or may lead again because no other node has taken over.
pub(super) fn still_led(cluster: &pb::ClusterResponse, member: &pb::Member) -> usize {
    let is_led = |shard: &&pb::ShardStatus| {
        let own = shard.replicas.iter().find(|replica| replica.node == member.id);
        let Some(own) = own.filter(|_| shard.leader == 0) else { return shard.leader == member.id };
        let answering = shard.replicas.iter().filter(|replica| replica.role() != pb::Role::Unspecified);
        // Without a majority, no other node can take over.
        own.role() == pb::Role::Leader || (!member.answers && 2 * answering.count() > shard.replicas.len())
    };
    cluster.shards.iter().filter(is_led).count()
}

/// Fails if a shard of the node has no other replica that may lead. The drain would never finish.
pub(super) fn check_successors(cluster: &pb::ClusterResponse, node: &str) -> Result<(), Failure> {
    let Some(own) = find_member(cluster, node) else { return Ok(()) };
    let may_lead = |member: &&pb::Member| {
        member.id != own.id
            && member.answers
            && !matches!(member.standing(), pb::Standing::Draining | pb::Standing::Dead)
    };
    let holds = |shard: &pb::ShardStatus, id| shard.replicas.iter().any(|replica| replica.node == id);
    let has_no_successor = |shard: &&pb::ShardStatus| {
        holds(shard, own.id) && !cluster.members.iter().filter(may_lead).any(|other| holds(shard, other.id))
    };
    match cluster.shards.iter().filter(has_no_successor).count() {
        0 => Ok(()),
        shards => Err(Failure::error(anyhow!("only {} can lead {}", visible(node), plural(shards, "shard")))
            .with_next_step(
                "start or activate another node that holds them (leasehold shards), or use --no-wait",
            )),
    }
}

/// Nodes do not report which relay they use, so it may be any.
fn warn_of_relays(cluster: &pb::ClusterResponse, target: &MemberArgs) {
    if cluster.members.iter().any(health::needs_relay) {
        output::note(format_args!(
            "warning: some nodes reach each other only through a third, and can lose a quorum if {} stops; \
             see `leasehold health`",
            visible(&target.node)
        ));
    }
}

/// Moves a node's replicas elsewhere, after which it exits.
pub(in crate::commands) fn decommission(args: &DecommissionArgs, format: Format) -> Result<Outcome, Failure> {
    let member = &args.member;
    let cluster = fetch_cluster(&member.server)?;
    // For a dead node, the server succeeds only if its removal was final.
    let is_gone = find_member(&cluster, &member.node).is_some_and(|one| still_held(&cluster, one).is_none());
    if is_gone {
        set_node_state(member, pb::Standing::Leaving)?;
        return Ok(print_done(format, &member.node, "is gone already: stop it and remove its data"));
    }
    set_checked_state(member, &cluster, pb::Standing::Leaving, check_capacity)?;
    warn_of_relays(&cluster, member);
    if args.no_wait {
        let what =
            "is leaving: its replicas are moving to other nodes; watch it with `leasehold members --watch`";
        return Ok(print_done(format, &member.node, what));
    }
    output::note("its replicas are moving to other nodes; interrupting this command does not stop that");
    wait(member, pb::Standing::Leaving, still_held)?;
    Ok(print_done(format, &member.node, "is gone: its process ends by itself, its data can be removed"))
}

/// What a decommission still waits for. `None` once it is complete.
pub(super) fn still_held(cluster: &pb::ClusterResponse, member: &pb::Member) -> Option<String> {
    match (member.standing(), member.replicas) {
        (pb::Standing::Dead, 0) => None,
        (_, 0) => Some("holds nothing any more".to_owned()),
        (_, replicas) => {
            let stalled = show::stalled_decommission(cluster, &NodeNames::of(cluster));
            let advice = stalled.map(|[problem, fix]| format!("; {problem}; {fix}")).unwrap_or_default();
            Some(format!("holds {}{advice}", plural(to_usize(replicas), "replica")))
        }
    }
}

/// Fails unless enough active nodes remain to take over the member's replicas. Otherwise the move would never finish.
pub(super) fn check_capacity(cluster: &pb::ClusterResponse, node: &str) -> Result<(), Failure> {
    let others = cluster
        .members
        .iter()
        .filter(|other| show::can_hold_replicas(other) && !has_name_or_id(other, node))
        .count();
    let needed = usize::try_from(cluster.replicas).unwrap_or(usize::MAX);
    if others >= needed {
        return Ok(());
    }
    let what = format!(
        "without {} there are {} for {} of each shard",
        visible(node),
        plural(others, "active node"),
        plural(needed, "replica")
    );
    Err(Failure::error(anyhow!(what)).with_next_step("start another node first; it joins by itself"))
}

/// Polls the member and prints each change in progress, until `remaining` returns `None`. Fails if its `standing` is undone.
fn wait(
    target: &MemberArgs,
    standing: pb::Standing,
    remaining: impl Fn(&pb::ClusterResponse, &pb::Member) -> Option<String>,
) -> Result<(), Failure> {
    let (mut last_printed, mut server_is_exiting) = (String::new(), false);
    // The queried node may not have applied the new standing yet.
    let mut has_begun = false;
    loop {
        let cluster = match fetch_cluster(&target.server) {
            Err(_) if server_is_exiting => return Ok(()),
            cluster => cluster?,
        };
        let member = find_member(&cluster, &target.node);
        // The queried node may be the one that is leaving.
        server_is_exiting = member.is_some_and(|member| {
            member.id == cluster.node && member.standing() == pb::Standing::Leaving && member.replicas == 0
        });
        let Some(member) = member else { return Ok(()) };
        let Some(text) = remaining(&cluster, member) else { return Ok(()) };
        has_begun |= member.standing() == standing;
        if has_begun
            && member.standing() != standing
            && matches!(member.standing(), pb::Standing::Active | pb::Standing::Draining)
        {
            let change = if member.standing() == pb::Standing::Active { "activated" } else { "drained" };
            let what = anyhow!("cancelled: {} was {change} meanwhile, and {text}", visible(&target.node));
            return Err(Failure::error(what).with_next_step("check its state with `leasehold members`"));
        }
        if text != last_printed {
            output::note(format_args!("{} {text}", visible(&target.node)));
            last_printed = text;
        }
        thread::sleep(POLL_INTERVAL);
    }
}

/// Dead nodes come last in the member list, so this finds a live node of the same name first.
pub(super) fn find_member<'a>(cluster: &'a pb::ClusterResponse, target: &str) -> Option<&'a pb::Member> {
    cluster.members.iter().find(|member| has_name_or_id(member, target))
}

fn has_name_or_id(member: &pb::Member, target: &str) -> bool {
    member.name == target || member.id.to_string() == target
}

fn to_usize(many: u32) -> usize {
    usize::try_from(many).unwrap_or(usize::MAX)
}

/// Shows or raises the feature level.
pub(in crate::commands) fn feature_level(command: &LevelCommand, format: Format) -> Result<Outcome, Failure> {
    match command {
        LevelCommand::Show { server } => show(&fetch_cluster(server)?, format),
        LevelCommand::Raise { to, server } => {
            let request = pb::RaiseFeatureLevelRequest { level: to.unwrap_or_default() };
            let raised =
                server.call(request, async |client, request| client.raise_feature_level(request).await)?;
            match format {
                Format::Json => output::json(&serde_json::json!({ "feature_level": raised.level })),
                Format::Table | Format::Svg => {
                    output::line(format!("the cluster runs at feature level {}", raised.level));
                }
            }
            Ok(Outcome::Done)
        }
    }
}

fn show(cluster: &pb::ClusterResponse, format: Format) -> Result<Outcome, Failure> {
    let (level, highest) = (cluster.feature_level, cluster.feature_level_max);
    let non_dead = super::show::non_dead_members(cluster);
    if format == Format::Json {
        let members: Vec<_> = non_dead
            .map(|member| {
                let levels = [member.feature_level_min, member.feature_level_max];
                serde_json::json!({ "id": member.id, "name": member.name, "feature_levels": levels })
            })
            .collect();
        output::json(&serde_json::json!({
            "feature_level": level, "feature_level_max": highest, "members": members,
        }));
        return Ok(Outcome::Done);
    }
    let rows = non_dead.map(|member| {
        let supported = format!("{} to {}", member.feature_level_min, member.feature_level_max);
        vec![member.name.clone(), supported]
    });
    output::line(format!("the cluster runs at feature level {level}"));
    output::raw(&output::table(&[output::text("node"), output::text("supports")], rows));
    if highest > level {
        output::line(format!(
            "every node supports {highest}: `leasehold feature-level raise` once you no longer need to downgrade"
        ));
    }
    Ok(Outcome::Done)
}
