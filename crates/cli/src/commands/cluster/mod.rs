//! `leasehold status`, `health`, `members` and `shards`: commands that inspect and change a cluster.

pub(super) mod health;
mod lifecycle;
pub(super) mod names;
mod retire;
pub(super) mod show;
mod watch;

use anyhow::anyhow;
use clap::Subcommand;
use leasehold_wire::proto::leasehold::v1 as pb;
use tonic::Code;

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::{AdminServer, block_on};
use health::{find_problems, is_healthy};
use watch::{Rendered, RepeatFlags, print_or_watch};

pub(super) use lifecycle::{DecommissionArgs, DrainArgs, LevelCommand, decommission, drain, feature_level};

/// Arguments of `leasehold status`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Exits 10 when not healthy; `leasehold health` says why.")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    watch: RepeatFlags,
    #[command(flatten)]
    server: AdminServer,
}

/// Arguments of `leasehold members`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct MembersArgs {
    #[command(subcommand)]
    change: Option<MembersChange>,
    /// Refresh every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
    #[command(flatten)]
    server: AdminServer,
}

/// What can be done with members.
#[derive(Debug, Subcommand)]
pub(crate) enum MembersChange {
    /// Undo a drain, or cancel a decommission.
    Activate(MemberArgs),
    /// Declare an unreachable node dead, so that its replicas are rebuilt now. It rejoins if it returns with its data.
    Dead(DeadArgs),
    /// Remove a node without replicas from the member list.
    Forget(MemberArgs),
    /// Give up a region that will not return. Says what is lost, and changes nothing without --yes.
    RetireRegion(retire::RetireArgs),
}

/// One node.
#[derive(Debug, clap::Args)]
pub(crate) struct MemberArgs {
    /// Its name or id.
    node: String,
    #[command(flatten)]
    server: AdminServer,
}

/// Arguments of `leasehold members dead`.
#[derive(Debug, clap::Args)]
pub(crate) struct DeadArgs {
    /// Declare it dead even if it is running. It then exits.
    #[arg(long)]
    although_it_answers: bool,
    /// Declare it dead even if shards have no quorum without it. They stay unavailable until it returns.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    member: MemberArgs,
}

/// Arguments of `leasehold shards`.
#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ShardsArgs {
    #[command(subcommand)]
    change: Option<ShardsChange>,
    /// Refresh every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
    /// Also compare the replicas' state hashes. This takes seconds with millions of counters.
    #[arg(long)]
    hashes: bool,
    #[command(flatten)]
    server: AdminServer,
}

/// What can be done with shards.
#[derive(Debug, Subcommand)]
pub(crate) enum ShardsChange {
    /// Transfer a shard's leadership to another replica. Rebalancing may move it back.
    MoveLeader {
        /// The shard's number.
        shard: u32,
        /// Name or id of the node.
        node: String,
        #[command(flatten)]
        server: AdminServer,
    },
}

/// Shows a node, and its cluster if it has one.
pub(super) fn status(args: &StatusArgs, format: Format) -> Result<Outcome, Failure> {
    args.watch.run(|| {
        let report = block_on(async { health::fetch(&args.server.connect().await?).await })?;
        let problems = find_problems(&report);
        let healthy = is_healthy(&problems);
        let cluster = report.cluster.as_ref();
        let text = match format {
            Format::Json => output::json_text(&show::status_json(&report.overview, cluster, healthy)),
            Format::Table | Format::Svg => {
                show::status_text(&report.overview, cluster, &health::summary(&problems))
            }
        };
        Ok(Rendered { text, healthy, why: health::verdict_with_reason(&problems) })
    })
}

/// Shows a cluster's nodes, or changes one.
pub(super) fn members(args: &MembersArgs, format: Format) -> Result<Outcome, Failure> {
    match &args.change {
        None => print_or_watch(args.watch, || {
            let cluster = fetch_cluster(&args.server)?;
            Ok(match format {
                Format::Json => output::json_text(&show::members_json(&cluster)),
                Format::Table | Format::Svg => show::members_text(&cluster),
            })
        }),
        Some(MembersChange::Activate(member)) => {
            set_node_state(member, pb::Standing::Active)?;
            Ok(print_done(format, &member.node, "may hold replicas and lead them"))
        }
        Some(MembersChange::Dead(args)) => declare_dead(args, format),
        Some(MembersChange::RetireRegion(args)) => retire::retire(args, format),
        Some(MembersChange::Forget(member)) => {
            let request = pb::ForgetRequest { member: member.node.clone() };
            member.server.call(request, async |client, request| client.forget(request).await)?;
            Ok(print_done(format, &member.node, "is forgotten"))
        }
    }
}

/// Shows a cluster's shards, or moves a leader.
pub(super) fn shards(args: &ShardsArgs, format: Format) -> Result<Outcome, Failure> {
    match &args.change {
        None => print_or_watch(args.watch, || {
            let cluster = request_cluster(&args.server, args.hashes)?;
            Ok(match format {
                Format::Json => output::json_text(&show::shards_json(&cluster)),
                Format::Table | Format::Svg => show::shards_text(&cluster, args.hashes),
            })
        }),
        Some(ShardsChange::MoveLeader { shard, node, server }) => {
            let request = pb::MoveLeaderRequest { shard: *shard, to: node.clone() };
            server.call(request, async |client, request| client.move_leader(request).await)?;
            Ok(print_done(format, node, &format!("leads shard {shard}")))
        }
    }
}

fn set_node_state(member: &MemberArgs, standing: pb::Standing) -> Result<(), Failure> {
    let request = pb::SetStandingRequest { member: member.node.clone(), standing: standing.into() };
    member.server.call(request, async |client, request| client.set_standing(request).await).map(drop)
}

fn declare_dead(args: &DeadArgs, format: Format) -> Result<Outcome, Failure> {
    let member = &args.member;
    let before = fetch_cluster(&member.server)?;
    if !args.although_it_answers {
        check_unreachable(&before, member)?;
    }
    if args.force {
        let request = pb::ForceDeadRequest { member: member.node.clone() };
        member.server.call(request, async |client, request| client.force_dead(request).await)?;
    } else {
        set_node_state(member, pb::Standing::Dead)?;
    }
    Ok(print_done(
        format,
        &member.node,
        &format!("is declared dead: {}", rebuild_outlook(&before, &member.node)),
    ))
}

/// What becomes of the replicas of a node that is declared dead.
fn rebuild_outlook(cluster: &pb::ClusterResponse, node: &str) -> &'static str {
    if health::lacks_quorum(cluster) {
        "no replica is rebuilt while a shard has no quorum; keep its data directory"
    } else if lifecycle::find_member(cluster, node).is_some_and(|member| member.replicas == 0) {
        "it holds no replica"
    } else if lifecycle::check_capacity(cluster, node).is_err() {
        "its replicas are rebuilt when another node joins"
    } else {
        "its replicas are being rebuilt on other nodes"
    }
}

/// Declaring a responsive node dead is usually a mistake.
fn check_unreachable(cluster: &pb::ClusterResponse, target: &MemberArgs) -> Result<(), Failure> {
    if !lifecycle::find_member(cluster, &target.node).is_some_and(|member| member.answers) {
        return Ok(());
    }
    Err(Failure::error(anyhow!("{} answers: it isn't dead", output::visible(&target.node)))
        .with_next_step("take it out with `leasehold decommission`, or pass --although-it-answers"))
}

fn print_done(format: Format, node: &str, what: &str) -> Outcome {
    match format {
        Format::Json => output::json(&serde_json::json!({ "node": node, "done": true })),
        Format::Table | Format::Svg => output::line(format!("{} {what}", output::visible(node))),
    }
    Outcome::Done
}

fn fetch_cluster(server: &AdminServer) -> Result<pb::ClusterResponse, Failure> {
    request_cluster(server, false)
}

fn request_cluster(server: &AdminServer, hashes: bool) -> Result<pb::ClusterResponse, Failure> {
    server.call(pb::ClusterRequest { hashes }, async |client, request| client.cluster(request).await)
}

/// Whether the server refused because it is not part of a cluster.
fn is_standalone(failure: &Failure) -> bool {
    failure.grpc_code == Some(Code::FailedPrecondition)
}

#[cfg(test)]
pub(in crate::commands) mod tests;
