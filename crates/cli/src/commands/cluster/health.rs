//! `leasehold health`: reports whether a cluster is healthy, with a line and a next step for each problem.
//!
//! Invariant: the result is a pure function of the server's report. Missing data counts as neither healthy nor unhealthy,
//! but a node that does not respond is a problem in itself.

mod checks;
mod survival;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use serde::Deserialize;
use serde_json::{Value, json};

use checks::find_own_problems;
pub(in crate::commands) use checks::{Problem, Severity, find_problems};
use survival::FaultTolerance;
pub(super) use survival::{lacks_quorum, needs_relay};

use super::is_standalone;
use super::names::NodeNames;
use super::show::non_dead_members;
use super::watch::{Rendered, RepeatFlags};
use crate::failure::{Failure, Outcome};
use crate::metrics::MetricsPage;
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
    watch: RepeatFlags,
    #[command(flatten)]
    server: AdminServer,
}

/// A server's report on itself and its cluster.
#[derive(Clone, Debug, Default)]
pub(in crate::commands) struct ServerReport {
    pub(in crate::commands) overview: Overview,
    /// `None` for a standalone node, a sidecar, or a node that has not joined yet.
    pub(in crate::commands) cluster: Option<pb::ClusterResponse>,
    /// The metrics of the queried process only.
    pub(in crate::commands) metrics: MetricsPage,
}

/// The fields of `GET /v1/overview` that the CLI uses.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::commands) struct Overview {
    /// `node` (in a cluster), `alone` (standalone) or `edge` (sidecar).
    pub(in crate::commands) role: String,
    pub(in crate::commands) version: String,
    pub(in crate::commands) uptime_ms: u64,
    pub(in crate::commands) now_unix_ms: u64,
    pub(in crate::commands) ready: bool,
    /// Why not ready.
    pub(in crate::commands) reason: Option<String>,
    /// Why some checks are answered by their failure mode.
    pub(in crate::commands) degraded: Option<String>,
    pub(in crate::commands) keys: u64,
    pub(in crate::commands) allowed: u64,
    pub(in crate::commands) over_limit: u64,
    pub(in crate::commands) unavailable: u64,
    pub(in crate::commands) nodes: Vec<NodeSummary>,
    /// By node, its sidecars included. Only the counts by verdict are set.
    pub(in crate::commands) decisions: BTreeMap<String, Overview>,
}

/// One node, as the queried node sees it.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(in crate::commands) struct NodeSummary {
    pub(in crate::commands) id: u64,
    pub(in crate::commands) name: String,
    /// Whether it answered.
    pub(in crate::commands) answers: bool,
    /// How far its wall clock is ahead, give or take the error.
    pub(in crate::commands) clock_offset_us: Option<i64>,
    pub(in crate::commands) clock_error_us: Option<u64>,
}

impl Overview {
    /// The uptime as text, in whole seconds.
    pub(in crate::commands) fn uptime(&self) -> String {
        output::seconds(self.uptime_ms.saturating_mul(1_000_000))
    }
}

pub(in crate::commands) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    args.watch.run(|| {
        let report = block_on(async { fetch(&args.server.connect().await?).await })?;
        let problems = if args.this_node { find_own_problems(&report) } else { find_problems(&report) };
        let text = match format {
            Format::Json => output::json_text(&to_json(&report, &problems)),
            Format::Table | Format::Svg => {
                let with_quorum = report.cluster.as_ref().filter(|cluster| !lacks_quorum(cluster));
                let survives = with_quorum.map(|cluster| FaultTolerance::of(cluster).to_text());
                to_text(&report, &problems) + &survives.unwrap_or_default()
            }
        };
        Ok(Rendered { text, healthy: is_healthy(&problems), why: verdict_with_reason(&problems) })
    })
}

/// Fetches everything that the health checks need.
pub(in crate::commands) async fn fetch(remote: &Remote) -> Result<ServerReport, Failure> {
    let overview = overview(remote).await?;
    let cluster = if overview.role == EDGE { None } else { cluster(remote, overview.ready).await? };
    let page = remote.get("/metrics").await?;
    Ok(ServerReport { overview, cluster, metrics: MetricsPage::read(&String::from_utf8_lossy(&page)) })
}

/// Fetches the overview, which does not scan counters.
pub(in crate::commands) async fn overview(remote: &Remote) -> Result<Overview, Failure> {
    let json = remote.get_json("/v1/overview").await?;
    serde_json::from_value(json).map_err(|error| {
        Failure::error(error).with_next_step("use the same version of leasehold as the server")
    })
}

async fn cluster(remote: &Remote, ready: bool) -> Result<Option<pb::ClusterResponse>, Failure> {
    let mut client = AdminClient::new(remote.channel.clone());
    let cluster = client.cluster(remote.request(pb::ClusterRequest { hashes: false })).await;
    match cluster.map_err(|status| remote.failure_from(&status)) {
        Ok(cluster) => Ok(Some(cluster.into_inner())),
        Err(failure) if is_standalone(&failure) || !ready => Ok(None),
        Err(failure) => Err(failure),
    }
}

/// Whether none of the problems is more than a warning.
pub(in crate::commands) fn is_healthy(problems: &[Problem]) -> bool {
    problems.iter().all(|problem| problem.severity == Severity::Warning)
}

/// The verdict, with a pointer to `leasehold health` if there are problems.
pub(in crate::commands) fn summary(problems: &[Problem]) -> String {
    match verdict(problems) {
        verdict if problems.is_empty() => verdict,
        verdict => format!("{verdict}: leasehold health"),
    }
}

/// The verdict and the first reason for it.
pub(in crate::commands) fn verdict_with_reason(problems: &[Problem]) -> String {
    let first = problems.iter().find(|problem| problem.severity == Severity::Failure);
    let message = first.map_or_else(String::new, |problem| format!(": {}", problem.message));
    format!("{}{message}", verdict(problems))
}

/// `unhealthy, 2 reasons and 1 warning`.
pub(in crate::commands) fn verdict(problems: &[Problem]) -> String {
    let failures = problems.iter().filter(|problem| problem.severity == Severity::Failure).count();
    match (failures, problems.len() - failures) {
        (0, 0) => "healthy".to_owned(),
        (0, warnings) => format!("healthy, {}", plural(warnings, "warning")),
        (_, 0) => format!("unhealthy, {}", plural(failures, "reason")),
        (_, warnings) => {
            format!("unhealthy, {} and {}", plural(failures, "reason"), plural(warnings, "warning"))
        }
    }
}

pub(in crate::commands) fn to_text(report: &ServerReport, problems: &[Problem]) -> String {
    let mut text = headline(report, problems);
    for problem in problems {
        let severity = match problem.severity {
            Severity::Failure => "FAIL",
            Severity::Warning => "warn",
        };
        text.push_str(&output::wrapped(&format!("{severity}  {:<9}", problem.check), &problem.message));
        if !problem.next_step.is_empty() {
            text.push_str(&output::wrapped("               next: ", &problem.next_step));
        }
    }
    text
}

fn headline(report: &ServerReport, problems: &[Problem]) -> String {
    let verdict = verdict(problems);
    let Some(cluster) = &report.cluster else {
        return match (report.overview.ready, &*report.overview.role) {
            (true, EDGE) => format!("{verdict}: a sidecar\n"),
            (true, _) => format!("{verdict}: a standalone node\n"),
            (false, _) => format!("{verdict}\n"),
        };
    };
    let responding = non_dead_members(cluster).filter(|member| member.answers).count();
    let led = cluster.shards.iter().filter(|shard| shard.leader != 0).count();
    output::visible(&format!(
        "{verdict}: {}, as {} sees it\n{}, {led} of {} led\n",
        cluster.name,
        NodeNames::of(cluster).name_or_dash(cluster.node),
        nodes(responding, non_dead_members(cluster).count()),
        plural(cluster.shards.len(), "shard"),
    ))
}

fn nodes(responding: usize, all: usize) -> String {
    format!("{responding} of {} answer", plural(all, "node"))
}

pub(in crate::commands) fn to_json(report: &ServerReport, problems: &[Problem]) -> Value {
    let problems_json = problems.iter().map(|problem| {
        json!({
            "level": match problem.severity {
                Severity::Failure => "fail",
                Severity::Warning => "warn",
            },
            "check": problem.check,
            "says": problem.message,
            "next": (!problem.next_step.is_empty()).then_some(&problem.next_step),
        })
    });
    json!({
        "healthy": is_healthy(problems),
        "ready": report.overview.ready,
        "cluster": report.cluster.as_ref().map(|cluster| &cluster.name),
        "node": report.cluster.as_ref().map(|cluster| cluster.node),
        "survives": report.cluster.as_ref().map(FaultTolerance::of),
        "reasons": problems_json.collect::<Vec<_>>(),
    })
}
