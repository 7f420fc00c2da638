//! `leasehold doctor`: checks what a process needs of its machine and its neighbours, and says what to do.
//!
//! Invariant: it changes nothing. It opens ports only to see whether they are free, writes one file into the data directory
//! that is gone when it ends, and asks others only what anybody may ask.

mod certificates;
mod data;
mod files;
mod finding;
mod machine;
mod neighbours;
mod ports;
#[cfg(test)]
mod tests;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::anyhow;
use leasehold_node::ClusterConfig;

use super::config::{self, Kind, Read};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::{block_on, parse_duration};
use finding::Findings;

/// How long to wait for each neighbour where nobody says.
const PATIENCE: Duration = Duration::from_secs(1);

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
    kind: Option<Kind>,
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
        Ok(read) => {
            findings.ok("config", said_of(&read, args));
            examine(&read, args.timeout, &mut findings)?;
            Some(read.process())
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

/// What is found of a configuration, for whoever helps from afar.
pub(super) fn findings_of(read: &Read) -> String {
    let mut findings = Findings::default();
    match examine(read, PATIENCE, &mut findings) {
        Ok(()) => findings.to_text(),
        Err(failure) => output::in_one_line(&failure.error) + "\n",
    }
}

fn read(args: &Args) -> Result<Read, Failure> {
    let read = match &args.file {
        Some(file) => config::read(file, args.kind)?,
        None => Read::default_of(args.kind.unwrap_or(Kind::Node)),
    };
    Ok(match read {
        Read::Node(node) => {
            let node = node.on_this_machine(args.node.clone(), args.data.clone());
            Read::Node(Box::new(node.map_err(|message| Failure::usage(anyhow!(message)))?))
        }
        edge @ Read::Edge(_) => edge,
    })
}

fn said_of(read: &Read, args: &Args) -> String {
    let file = args.file.as_ref().map_or_else(|| "defaults".to_owned(), |file| file.display().to_string());
    let whose = match read {
        Read::Node(node) => match &node.cluster {
            Some(ClusterConfig { name, .. }) => format!("a node of the cluster {name}"),
            None => "a standalone node".to_owned(),
        },
        Read::Edge(edge) => format!("the sidecar {}", edge.name),
    };
    format!("{file}: no mistakes; {whose}")
}

fn examine(read: &Read, patience: Duration, findings: &mut Findings) -> Result<(), Failure> {
    machine::clock(findings);
    machine::descriptors(read, findings);
    if let Read::Node(node) = read {
        files::rules(node, findings);
        if let Some(path) = &node.data {
            data::directory(path, findings);
        }
        if let Some(cluster) = &node.cluster {
            files::gossip_key(cluster, findings);
            data::directory(&cluster.data, findings);
        }
    }
    block_on(async {
        let credentials = certificates::examine(read, findings).await;
        let ours = ports::examine(read, patience, findings).await;
        neighbours::examine(read, ours, credentials.as_ref(), patience, findings).await;
        Ok(())
    })
}
