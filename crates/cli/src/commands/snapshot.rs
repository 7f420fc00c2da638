//! `leasehold snapshot`: backs up a cluster to one file, and inspects or restores such a file.
//!
//! Invariant: a file gets its final name only after it was read back and verified. Only its owner can read it, because it
//! contains counter keys.

mod save;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use clap::Subcommand;
use leasehold_node::snapshot::{self, ArchiveSummary, NotRestored, PartSummary, RestoreError};
use serde_json::{Value, json};

use super::node::read_config;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, count, number, plural, table, text, visible};
use crate::remote::AdminServer;

/// What can be done with snapshots.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Back up rules, members, the audit log and every shard.
    ///
    /// The file contains the counter-key secret and has mode 0600.
    Save(SaveArgs),
    /// Verify a snapshot's checksums and show its contents. Needs no cluster.
    Status {
        /// The file.
        file: PathBuf,
    },
    /// Make the data directory of the first node of a new cluster from a file.
    ///
    /// The cluster gets a new id, so nodes of the old one never mix with it. Outstanding leases count as spent. Start the
    /// node, then the others with empty directories: they join it.
    Restore(RestoreArgs),
}

/// Arguments of `leasehold snapshot save`.
#[derive(Debug, clap::Args)]
pub(crate) struct SaveArgs {
    /// The file to write. It must not exist.
    file: PathBuf,
    #[command(flatten)]
    server: AdminServer,
}

/// Arguments of `leasehold snapshot restore`.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreArgs {
    /// The file.
    file: PathBuf,
    /// The configuration of the new cluster's first node.
    #[arg(long, value_name = "FILE")]
    config: PathBuf,
    /// The node's name. Overrides `cluster.node` and the host name.
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The data directory, absent or empty, instead of the configuration's.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Resume at the snapshot's time, so that the time since then refills no limit. Windows then end late by that time.
    #[arg(long)]
    as_saved: bool,
}

/// Runs the command.
pub(super) fn run(command: &Command, format: Format) -> Result<Outcome, Failure> {
    match command {
        Command::Save(args) => {
            let saved = save::save(&args.file, &args.server)?;
            show(&args.file, &saved, format);
            Ok(Outcome::Done)
        }
        Command::Status { file } => {
            let summary = snapshot::read(file)
                .map_err(|error| Failure::error(anyhow!("{}: {error}", file.display())))?;
            show(file, &summary, format);
            Ok(Outcome::Done)
        }
        Command::Restore(args) => restore(args, format),
    }
}

fn restore(args: &RestoreArgs, format: Format) -> Result<Outcome, Failure> {
    let config = read_config(&args.config)?
        .on_this_machine(args.node.clone(), args.data.clone())
        .map_err(|message| Failure::usage(anyhow!("--node, --data: {message}")))?;
    let restored = snapshot::restore(&config, &args.file, args.as_saved)
        .map_err(|error| not_restored(&args.file, error))?;
    let (cluster, node) = (restored.cluster, restored.node);
    match format {
        Format::Json => output::json(&json!({
            "cluster": cluster.to_string(),
            "node": node.0,
            "archive": summary_json(&restored.archive),
        })),
        Format::Table | Format::Svg => {
            output::line(format!("cluster {cluster} begins with node {node}"));
            output::line(format!("restored from {}", headline(&restored.archive)));
            output::line("now start this node, then the others with empty data directories: they join it");
        }
    }
    Ok(Outcome::Done)
}

fn not_restored(file: &Path, error: NotRestored) -> Failure {
    match error {
        NotRestored::Restore(RestoreError::Archive(error)) => {
            Failure::error(anyhow!("{}: {error}", file.display())).with_next_step("nothing was written")
        }
        // `Alone`: the configuration is for a standalone node.
        NotRestored::Alone | NotRestored::Node(_) => Failure::usage(error),
        NotRestored::Restore(error) => Failure::error(error),
    }
}

fn show(file: &Path, summary: &ArchiveSummary, format: Format) {
    match format {
        Format::Json => output::json(&summary_json(summary)),
        Format::Table | Format::Svg => {
            output::line(format!("{}: {}", file.display(), headline(summary)));
            let columns =
                [text("part"), text("from node"), number("bytes"), number("counters"), number("leases")];
            output::raw(&table(&columns, summary.parts.iter().map(part_row)));
            output::line(format!("sha256 {}", hex(&summary.hash)));
            output::line("good; it contains counter keys, so only its owner may read it");
        }
    }
}

/// One line about a file.
fn headline(summary: &ArchiveSummary) -> String {
    let head = &summary.head;
    let counters: u64 =
        summary.parts.iter().filter(|part| part.shard.is_some()).map(|part| part.entries).sum();
    format!(
        "cluster {} ({}), {}, {} counters, {} bytes",
        visible(&head.name),
        head.cluster,
        plural(usize::try_from(head.shards).unwrap_or(usize::MAX), "shard"),
        count(counters),
        count(summary.bytes)
    )
}

/// A part is one group's state. For a shard, `entries` counts its counters and `others` its leases.
fn part_row(part: &PartSummary) -> Vec<String> {
    let (name, counters, leases) = match part.shard {
        Some(shard) => (format!("shard {shard}"), count(part.entries), count(part.others)),
        None => ("control".to_owned(), "-".to_owned(), "-".to_owned()),
    };
    vec![name, part.node.to_string(), count(part.bytes), counters, leases]
}

fn summary_json(summary: &ArchiveSummary) -> Value {
    let head = &summary.head;
    let part = |part: &PartSummary| {
        let (counters, leases) = match part.shard {
            Some(_) => (Some(part.entries), Some(part.others)),
            None => (None, None),
        };
        let last_timestamp = part.last;
        json!({
            "shard": part.shard.map(|shard| shard.0),
            "node": part.node.0,
            "bytes": part.bytes,
            "at_unix_ms": last_timestamp.0 / 1_000_000,
            "counters": counters,
            "leases": leases,
        })
    };
    json!({
        "format": head.format,
        "cluster": head.cluster.to_string(),
        "name": head.name,
        "saved_at_unix_ms": head.saved_at.0 / 1_000_000,
        "program": head.program,
        "feature_level": head.feature_level,
        "shards": head.shards,
        "bytes": summary.bytes,
        "sha256": hex(&summary.hash),
        "parts": summary.parts.iter().map(part).collect::<Vec<_>>(),
    })
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
