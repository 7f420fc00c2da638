//! `leasehold drain`, `decommission` and `feature-level`: what is done to a node or a cluster over its life.
//!
//! Invariant: the cluster carries things out by itself; whoever watches here may stop watching.

use std::thread;
use std::time::Duration;

use anyhow::anyhow;
use clap::Subcommand;
use leasehold_wire::proto::leasehold::v1 as pb;

use super::{MemberArgs, ask_standing, cluster, done};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, plural, visible};
use crate::remote::AdminServer;

/// Between two looks at what has come of it.
const LOOK_EVERY: Duration = Duration::from_millis(500);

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

/// Has a node lead nothing.
pub(in crate::commands) fn drain(args: &DrainArgs, format: Format) -> Result<Outcome, Failure> {
    let member = &args.member;
    ask_standing(member, pb::Standing::Draining)?;
    let left = |member: &pb::Member| match member.leads {
        0 => None,
        leads => Some(format!("leads {}", plural(count(leads), "shard"))),
    };
    if !args.no_wait {
        wait(member, left)?;
    }
    Ok(done(format, &member.node, "is drained: not ready, leads nothing, until it is restarted or activated"))
}

/// Has a node give up all it holds, and end.
pub(in crate::commands) fn decommission(args: &DecommissionArgs, format: Format) -> Result<Outcome, Failure> {
    let member = &args.member;
    check_room(&cluster(&member.server, false)?, member)?;
    ask_standing(member, pb::Standing::Leaving)?;
    if args.no_wait {
        let what = "is leaving: what it holds moves to others; watch it with `leasehold members --watch`";
        return Ok(done(format, &member.node, what));
    }
    output::note("what it holds moves to others; to stop watching here stops nothing there");
    let left = |member: &pb::Member| match (member.standing(), member.replicas) {
        (pb::Standing::Dead, 0) => None,
        (_, 0) => Some("holds nothing any more".to_owned()),
        (_, replicas) => Some(format!("holds {}", plural(count(replicas), "replica"))),
    };
    wait(member, left)?;
    Ok(done(format, &member.node, "is gone: its process ends by itself, its data can be removed"))
}

/// Others must be able to take what it holds, or it would wait for ever.
pub(super) fn check_room(cluster: &pb::ClusterResponse, member: &MemberArgs) -> Result<(), Failure> {
    let others = cluster
        .members
        .iter()
        .filter(|other| other.standing() == pb::Standing::Active && !is_meant(other, &member.node))
        .count();
    let needed = usize::try_from(cluster.replicas).unwrap_or(usize::MAX);
    if others >= needed {
        return Ok(());
    }
    let what = format!(
        "without {} there are {} for {} of each shard",
        visible(&member.node),
        plural(others, "active node"),
        plural(needed, "replica")
    );
    Err(Failure::error(anyhow!(what)).next("start another node first; it joins by itself"))
}

/// Shows what is left to do whenever that changes, until nothing is.
fn wait(named: &MemberArgs, left: impl Fn(&pb::Member) -> Option<String>) -> Result<(), Failure> {
    let mut said = String::new();
    loop {
        // A node that was asked may be the one that goes.
        let cluster = cluster(&named.server, false)?;
        let member = cluster.members.iter().find(|member| is_meant(member, &named.node));
        let Some(text) = member.and_then(&left) else { return Ok(()) };
        if text != said {
            output::note(format_args!("{} {text}", visible(&named.node)));
            said = text;
        }
        thread::sleep(LOOK_EVERY);
    }
}

/// By name or id; of namesakes the dead come last in the list.
fn is_meant(member: &pb::Member, named: &str) -> bool {
    member.name == named || member.id.to_string() == named
}

fn count(many: u32) -> usize {
    usize::try_from(many).unwrap_or(usize::MAX)
}

/// Shows or raises the feature level.
pub(in crate::commands) fn feature_level(command: &LevelCommand, format: Format) -> Result<Outcome, Failure> {
    match command {
        LevelCommand::Show { server } => show(&cluster(server, false)?, format),
        LevelCommand::Raise { to, server } => {
            let request = pb::RaiseFeatureLevelRequest { level: to.unwrap_or_default() };
            let raised =
                server.ask(request, async |client, request| client.raise_feature_level(request).await)?;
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
    let living = cluster.members.iter().filter(|member| member.standing() != pb::Standing::Dead);
    if format == Format::Json {
        let members: Vec<_> = living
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
    let rows = living.map(|member| {
        let supported = format!("{} to {}", member.feature_level_min, member.feature_level_max);
        vec![member.name.clone(), supported]
    });
    output::line(format!("the cluster runs at feature level {level}"));
    output::raw(&output::table(&[output::text("node"), output::text("supports")], rows));
    if highest > level {
        output::line(format!(
            "every node supports {highest}: `leasehold feature-level raise` when none is to go back"
        ));
    }
    Ok(Outcome::Done)
}
