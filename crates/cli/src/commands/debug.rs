//! `leasehold debug bundle`: collects diagnostics into one archive that is safe to share.
//!
//! Invariant: it contains no counter key, secret or attribute value unless a flag asks for them, or a note warns of
//! the values in the rule names of a ratelimit file. Its size and collection time are bounded, and servers that do not
//! respond are skipped.

mod archive;
mod collect;
mod logs;
mod machine;
#[cfg(test)]
mod tests;

use std::fs::OpenOptions;
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, anyhow};
use clap::Subcommand;
use serde_json::json;

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, plural};
use crate::remote::{AdminServer, block_on, parse_duration};
use archive::Bundle;

/// What can be done to find a fault.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Collect diagnostics into one archive, without keys, secrets or attribute values.
    Bundle(BundleArgs),
}

/// Arguments of `leasehold debug bundle`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "The archive has each node's status, health, members, shards, metrics, events, audit log, lease totals and \
                  redacted rules, and facts about this machine. If no node answers, it is still written and the exit code \
                  is 1."
)]
pub(crate) struct BundleArgs {
    /// The file to write; `-` is standard output.
    #[arg(value_name = "OUT.tar.gz")]
    out: PathBuf,
    /// Overwrite an existing file.
    #[arg(long)]
    force: bool,
    /// The admin address of another node to include. Repeatable.
    #[arg(long, value_name = "URL")]
    also: Vec<String>,
    /// Include this configuration, redacted, and the `leasehold doctor` report on it.
    #[arg(long, value_name = "CONFIG")]
    config: Option<PathBuf>,
    /// Include the end of a log file. Lines below INFO are dropped, because they may contain keys.
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Include the rules unredacted. They may name paths, plans and customers.
    #[arg(long)]
    rules_as_written: bool,
    /// Stop collecting after this time and write the archive.
    #[arg(long, default_value = "60s", value_parser = parse_duration, value_name = "TIME")]
    within: Duration,
    #[command(flatten)]
    server: AdminServer,
}

/// Runs the command.
pub(super) fn run(command: &Command, format: Format) -> Result<Outcome, Failure> {
    let Command::Bundle(args) = command;
    let to_stdout = args.out.as_os_str() == "-";
    if to_stdout && io::stdout().is_terminal() {
        return Err(Failure::usage(anyhow!("-: a bundle is binary; name a file or use a pipe"))
            .with_next_step("name a file"));
    }
    // Create the file first, so that a bad path fails before the slow collection.
    let file = if to_stdout { None } else { Some(create(&args.out, args.force)?) };
    let (bundle, unanswered) = gather(args);
    let packed = archive::pack(&bundle).context("packing the bundle")?;
    match file {
        Some(mut file) => file
            .write_all(&packed)
            .and_then(|()| file.sync_all())
            .with_context(|| format!("writing {}", args.out.display()))?,
        None => output::bytes(&packed),
    }
    let servers = 1 + args.also.len();
    if to_stdout {
        output::note(summary(args, &bundle, packed.len(), &unanswered));
    } else {
        report(args, format, &bundle, packed.len(), &unanswered);
    }
    if unanswered.len() == servers {
        return Err(Failure::error(anyhow!("no node answered: the bundle covers only this machine"))
            .with_next_step("give a node's admin address with --admin"));
    }
    Ok(Outcome::Done)
}

fn create(path: &Path, force: bool) -> Result<std::fs::File, Failure> {
    let mut options = OpenOptions::new();
    options.write(true).mode(0o600);
    if force {
        options.create(true).truncate(true);
    } else {
        options.create_new(true);
    }
    options.open(path).map_err(|error| {
        let taken = error.kind() == io::ErrorKind::AlreadyExists;
        let failure = Failure::error(anyhow!(error).context(format!("cannot create {}", path.display())));
        if taken {
            failure.with_next_step("name another file, or write over it with --force")
        } else {
            failure
        }
    })
}

/// Returns the bundle, and the address and error of each server that did not respond in time.
fn gather(args: &BundleArgs) -> (Bundle, Vec<(String, String)>) {
    let mut bundle = Bundle::default();
    machine::add(&mut bundle);
    if let Some(config) = &args.config {
        collect::configuration(config, &mut bundle);
    }
    if let Some(log) = &args.log {
        logs::add(log, &mut bundle);
    }
    let servers =
        std::iter::once(args.server.clone()).chain(args.also.iter().map(|url| args.server.with_address(url)));
    let options = collect::Options { rules_as_written: args.rules_as_written };
    let mut unanswered = Vec::new();
    let deadline = leasehold_loadgen::clock::now() + args.within;
    for server in servers {
        let left = deadline.saturating_duration_since(leasehold_loadgen::clock::now());
        let result = block_on(async {
            let result = tokio::time::timeout(left, collect::server(&server, options, &mut bundle)).await;
            result
                .unwrap_or_else(|_| Err(Failure::error(anyhow!("no answer within {:?} in all", args.within))))
        });
        if let Err(failure) = result {
            let why = output::in_one_line(&failure.error);
            unanswered.push((server.address().to_owned(), why));
        }
    }
    bundle.add("summary.txt", summary_file_text(&bundle, &unanswered));
    (bundle, unanswered)
}

/// The text of `summary.txt`.
fn summary_file_text(bundle: &Bundle, unanswered: &[(String, String)]) -> String {
    let mut text = format!(
        "Made by leasehold {} on {}.\n\nLeft out: keys, secrets, values of attributes, log lines below INFO.\n\n",
        super::version(),
        crate::commands::events::format_utc(
            leasehold_node::clock::wall().0 / 1_000_000,
            "%Y-%m-%d %H:%M:%S UTC"
        ),
    );
    for (server, why) in unanswered {
        text.push_str(&format!("NOT ANSWERED: {server}: {why}\n"));
    }
    for note in &bundle.notes {
        text.push_str(&format!("NOTE: {note}\n"));
    }
    for file in &bundle.files {
        text.push_str(&format!("{:>9}  {}\n", file.bytes.len(), file.name));
    }
    text
}

fn summary(args: &BundleArgs, bundle: &Bundle, bytes: usize, unanswered: &[(String, String)]) -> String {
    let mut text = format!(
        "{}: {}, {} KiB\n",
        args.out.display(),
        plural(bundle.files.len(), "file"),
        bytes.div_ceil(1_024)
    );
    for (server, why) in unanswered {
        text.push_str(&output::wrapped("not answered: ", &format!("{server}: {why}")));
    }
    for note in &bundle.notes {
        text.push_str(&output::wrapped("note: ", note));
    }
    text
}

fn report(args: &BundleArgs, format: Format, bundle: &Bundle, bytes: usize, unanswered: &[(String, String)]) {
    match format {
        Format::Table | Format::Svg => {
            output::raw(&output::visible(&summary(args, bundle, bytes, unanswered)))
        }
        Format::Json => output::json(&to_json(&args.out, bundle, bytes, unanswered)),
    }
}

fn to_json(out: &Path, bundle: &Bundle, bytes: usize, unanswered: &[(String, String)]) -> serde_json::Value {
    let silent = unanswered.iter().map(|(server, why)| json!({ "server": server, "why": why }));
    json!({
        "file": out,
        "bytes": bytes,
        "parts": bundle.files.iter().map(|file| &file.name).collect::<Vec<_>>(),
        "unanswered": silent.collect::<Vec<_>>(),
        "notes": bundle.notes,
    })
}
