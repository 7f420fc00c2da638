//! `leasehold health`: whether all is well, and each reason why not in a line, with what to do.
//!
//! Invariant: the judgement is a function of what the server said. What it didn't say is not taken for well or ill: a node
//! that doesn't answer is a reason of its own.

mod judge;
mod survival;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use serde::Deserialize;
use serde_json::{Value, json};

use judge::judge_alone;
pub(in crate::commands) use judge::{Level, Reason, judge};
use survival::Survival;
pub(super) use survival::lacks_quorum;

use super::is_alone;
use super::names::Names;
use super::watch::{Seen, Watch};
use crate::failure::{Failure, Outcome};
use crate::metrics::Page;
use crate::output::{self, Format, plural};
use crate::remote::{AdminServer, Remote, block_on};

/// The role of a sidecar.
const EDGE: &str = "edge";

/// Arguments of `leasehold health`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exits 0 when healthy, warnings or not, and 10 when not. For example, after a restart:\n  \
                  leasehold health --exit-when-healthy --within 60s"
)]
pub(crate) struct Args {
    /// Check only this process and ignore failures of other nodes. Use it for container health checks.
    #[arg(long)]
    this_node: bool,
    #[command(flatten)]
    watch: Watch,
    #[command(flatten)]
    server: AdminServer,
}

/// What a server says of itself and its cluster.
#[derive(Clone, Debug, Default)]
pub(in crate::commands) struct Told {
    pub(in crate::commands) overview: Overview,
    /// `None`: it runs alone, is an edge, or doesn't know its cluster yet.
    pub(in crate::commands) cluster: Option<pb::ClusterResponse>,
    /// Of the process that was asked only.
    pub(in crate::commands) metrics: Page,
}

/// What `GET /v1/overview` answers, as far as it is of use here.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::commands) struct Overview {
    /// `node` (of a cluster), `alone` or `edge`.
    pub(in crate::commands) role: String,
    pub(in crate::commands) version: String,
    pub(in crate::commands) uptime_ms: u64,
    pub(in crate::commands) ready: bool,
    /// Why not ready.
    pub(in crate::commands) reason: Option<String>,
    /// Why some answers are what stands in for counters.
    pub(in crate::commands) degraded: Option<String>,
    pub(in crate::commands) keys: u64,
    pub(in crate::commands) allowed: u64,
    pub(in crate::commands) over_limit: u64,
    pub(in crate::commands) unavailable: u64,
    pub(in crate::commands) nodes: Vec<Glance>,
    /// By node, its sidecars included. Only the counts by verdict are set.
    pub(in crate::commands) decisions: BTreeMap<String, Overview>,
}

/// One node, as another finds it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::commands) struct Glance {
    pub(in crate::commands) id: u64,
    pub(in crate::commands) name: String,
    /// Whether it answered.
    pub(in crate::commands) answers: bool,
    /// How far its wall clock is ahead, give or take the error.
    pub(in crate::commands) clock_offset_us: Option<i64>,
    pub(in crate::commands) clock_error_us: Option<u64>,
}

impl Overview {
    /// How long it runs, for people: whole seconds.
    pub(in crate::commands) fn uptime(&self) -> String {
        output::seconds(self.uptime_ms.saturating_mul(1_000_000))
    }
}

/// Says whether all is well.
pub(in crate::commands) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    args.watch.run(|| {
        let told = block_on(async { ask(&args.server.connect().await?).await })?;
        let reasons = if args.this_node { judge_alone(&told) } else { judge(&told) };
        let text = match format {
            Format::Json => output::json_text(&to_json(&told, &reasons)),
            Format::Table | Format::Svg => {
                let intact = told.cluster.as_ref().filter(|cluster| !lacks_quorum(cluster));
                let survives = intact.map(|cluster| Survival::of(cluster).to_text());
                to_text(&told, &reasons) + &survives.unwrap_or_default()
            }
        };
        Ok(Seen { text, healthy: is_healthy(&reasons), why: why(&reasons) })
    })
}

/// Asks a server for all that is judged by.
pub(in crate::commands) async fn ask(remote: &Remote) -> Result<Told, Failure> {
    let overview = overview(remote).await?;
    let cluster = if overview.role == EDGE { None } else { cluster(remote, overview.ready).await? };
    let page = remote.get("/metrics").await?;
    Ok(Told { overview, cluster, metrics: Page::read(&String::from_utf8_lossy(&page)) })
}

/// How a server stands, without a walk over its counters.
pub(in crate::commands) async fn overview(remote: &Remote) -> Result<Overview, Failure> {
    let json = remote.get_json("/v1/overview").await?;
    serde_json::from_value(json)
        .map_err(|error| Failure::error(error).next("use the program of the server's version"))
}

async fn cluster(remote: &Remote, ready: bool) -> Result<Option<pb::ClusterResponse>, Failure> {
    let mut client = AdminClient::new(remote.channel.clone());
    let cluster = client.cluster(remote.request(pb::ClusterRequest { hashes: false })).await;
    match cluster.map_err(|status| remote.refused(&status)) {
        Ok(cluster) => Ok(Some(cluster.into_inner())),
        Err(failure) if is_alone(&failure) || !ready => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Whether none of the reasons is more than a warning.
pub(in crate::commands) fn is_healthy(reasons: &[Reason]) -> bool {
    reasons.iter().all(|reason| reason.level == Level::Warning)
}

/// In one line: `healthy`, or how many reasons there are not to be.
pub(in crate::commands) fn summary(reasons: &[Reason]) -> String {
    match verdict(reasons) {
        verdict if reasons.is_empty() => verdict,
        verdict => format!("{verdict}: leasehold health"),
    }
}

/// The verdict and the first reason for it.
pub(in crate::commands) fn why(reasons: &[Reason]) -> String {
    let first = reasons.iter().find(|reason| reason.level == Level::Ill);
    let says = first.map_or_else(String::new, |reason| format!(": {}", reason.says));
    format!("{}{says}", verdict(reasons))
}

/// `unhealthy, 2 reasons and 1 warning`.
pub(in crate::commands) fn verdict(reasons: &[Reason]) -> String {
    let ill = reasons.iter().filter(|reason| reason.level == Level::Ill).count();
    match (ill, reasons.len() - ill) {
        (0, 0) => "healthy".to_owned(),
        (0, warnings) => format!("healthy, {}", plural(warnings, "warning")),
        (_, 0) => format!("unhealthy, {}", plural(ill, "reason")),
        (_, warnings) => format!("unhealthy, {} and {}", plural(ill, "reason"), plural(warnings, "warning")),
    }
}

pub(in crate::commands) fn to_text(told: &Told, reasons: &[Reason]) -> String {
    let mut text = headline(told, reasons);
    for reason in reasons {
        let level = match reason.level {
            Level::Ill => "FAIL",
            Level::Warning => "warn",
        };
        text.push_str(&output::wrapped(&format!("{level}  {:<9}", reason.check), &reason.says));
        if !reason.next.is_empty() {
            text.push_str(&output::wrapped("               next: ", &reason.next));
        }
    }
    text
}

fn headline(told: &Told, reasons: &[Reason]) -> String {
    let verdict = verdict(reasons);
    let Some(cluster) = &told.cluster else {
        return match (told.overview.ready, &*told.overview.role) {
            (true, EDGE) => format!("{verdict}: a sidecar\n"),
            (true, _) => format!("{verdict}: a standalone node\n"),
            (false, _) => format!("{verdict}\n"),
        };
    };
    let answer = cluster.members.iter().filter(|member| member.answers).count();
    let led = cluster.shards.iter().filter(|shard| shard.leader != 0).count();
    output::visible(&format!(
        "{verdict}: {}, as {} sees it\n{}, {led} of {} led\n",
        cluster.name,
        Names::of(cluster).or_dash(cluster.node),
        nodes(answer, cluster.members.len()),
        plural(cluster.shards.len(), "shard"),
    ))
}

fn nodes(answer: usize, all: usize) -> String {
    format!("{answer} of {} answer", plural(all, "node"))
}

pub(in crate::commands) fn to_json(told: &Told, reasons: &[Reason]) -> Value {
    let reasons_json = reasons.iter().map(|reason| {
        json!({
            "level": match reason.level {
                Level::Ill => "fail",
                Level::Warning => "warn",
            },
            "check": reason.check,
            "says": reason.says,
            "next": (!reason.next.is_empty()).then_some(&reason.next),
        })
    });
    json!({
        "healthy": is_healthy(reasons),
        "ready": told.overview.ready,
        "cluster": told.cluster.as_ref().map(|cluster| &cluster.name),
        "node": told.cluster.as_ref().map(|cluster| cluster.node),
        "survives": told.cluster.as_ref().map(Survival::of),
        "reasons": reasons_json.collect::<Vec<_>>(),
    })
}
