//! `leasehold doctor`: checks a process's configuration, machine and peers, and suggests fixes.
//! Each check adds a *finding* to the report: passed, warning or failed.
//!
//! Invariant: it changes nothing. It binds ports only to test them, removes the one file that it writes to the data
//! directory, and sends only read-only requests.

mod certificates;
mod data;
mod files;
mod finding;
mod machine;
mod peers;
mod ports;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use leasehold_node::ClusterConfig;

use super::config::{self, ProcessConfig, ProcessKind};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::{block_on, parse_duration};
use finding::Findings;

/// The timeout for each peer.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of `leasehold doctor`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Run it on the same machine and as the same user as the process, before or after it starts. Exits 1 on a \
                  failure; warnings do not count."
)]
pub(crate) struct Args {
    /// The configuration of a node or a sidecar. Without one: a node's defaults.
    #[arg(value_name = "CONFIG")]
    file: Option<PathBuf>,
    /// The kind of configuration, if it cannot be detected.
    #[arg(long = "as", value_name = "PROCESS")]
    kind: Option<ProcessKind>,
    /// The node's name, as for `leasehold node`.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Where this node keeps its data, as for `leasehold node`.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// How long to wait for each peer.
    #[arg(long, default_value = "1s", value_parser = parse_duration, value_name = "TIME")]
    timeout: Duration,
}

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let mut findings = Findings::default();
    let process = match read(args) {
        Ok(process_config) => {
            findings.ok("config", describe(&process_config, args));
            examine(&process_config, args.timeout, &mut findings)?;
            Some(process_config.process())
        }
        Err(failure) => {
            findings.fail(
                "config",
                output::in_one_line(&failure.error),
                failure.next_step.unwrap_or_default(),
            );
            None
        }
    };
    match format {
        Format::Json => output::json(&findings.to_json(process)),
        Format::Table | Format::Svg => output::raw(&findings.to_text()),
    }
    Ok(if findings.is_ok() { Outcome::Done } else { Outcome::MistakesFound })
}

/// The report as text, for a debug bundle.
pub(super) fn findings_of(process_config: &ProcessConfig) -> String {
    let mut findings = Findings::default();
    match examine(process_config, DEFAULT_TIMEOUT, &mut findings) {
        Ok(()) => findings.to_text(),
        Err(failure) => output::in_one_line(&failure.error) + "\n",
    }
}

fn read(args: &Args) -> Result<ProcessConfig, Failure> {
    let process_config = match &args.file {
        Some(file) => config::read(file, args.kind)?,
        None => ProcessConfig::default_of(args.kind.unwrap_or(ProcessKind::Node)),
    };
    Ok(match process_config {
        ProcessConfig::Node(node) => {
            let node = node.on_this_machine(args.node.clone(), args.data.clone());
            ProcessConfig::Node(Box::new(node.map_err(|message| Failure::usage(anyhow!(message)))?))
        }
        edge @ ProcessConfig::Edge(_) => edge,
    })
}

fn describe(process_config: &ProcessConfig, args: &Args) -> String {
    let file = args.file.as_ref().map_or_else(|| "defaults".to_owned(), |file| file.display().to_string());
    let role = match process_config {
        ProcessConfig::Node(node) => match &node.cluster {
            Some(ClusterConfig { name, .. }) => format!("a node of the cluster {name}"),
            None => "a standalone node".to_owned(),
        },
        ProcessConfig::Edge(edge) => format!("the sidecar {}", edge.name),
    };
    format!("{file}: no mistakes; {role}")
}

fn examine(
    process_config: &ProcessConfig,
    timeout: Duration,
    findings: &mut Findings,
) -> Result<(), Failure> {
    machine::clock(findings);
    machine::file_descriptors(process_config, findings);
    if let ProcessConfig::Node(node) = process_config {
        files::rules(node, findings);
        if let Some(path) = &node.data {
            data::check_directory(path, findings);
        }
        if let Some(cluster) = &node.cluster {
            files::gossip_key(cluster, findings);
            data::check_directory(&cluster.data, findings);
        }
    }
    if let ProcessConfig::Edge(edge) = process_config
        && let Some(path) = &edge.rules.cache
    {
        files::rule_cache(path, findings);
    }
    let credentials = certificates::examine(process_config, findings);
    block_on(async {
        let running = ports::examine(process_config, timeout, findings).await;
        peers::examine(process_config, running, credentials.as_ref(), timeout, findings).await;
        Ok(())
    })
}
