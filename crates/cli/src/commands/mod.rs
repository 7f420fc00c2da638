//! Defines the subcommands and dispatches to them.

mod bench;
mod certs;
mod chaos;
mod check;
mod cluster;
mod config;
mod debug;
mod dev;
mod doctor;
mod edge;
mod events;
mod keys;
mod leases;
mod node;
mod overrides;
mod ratelimit;
mod round_trips;
mod rules;
mod serving;
mod simulate;
mod snapshot;
mod top;
mod usage;

use std::sync::OnceLock;

use anyhow::anyhow;
use clap::{CommandFactory, Parser, Subcommand};
use clap_complete::Shell;

use crate::failure::{Failure, Outcome};
use crate::output::Format;

/// The output of `--check-config` for a valid file.
const CONFIG_IS_VALID: &str =
    "ok: the configuration is valid; leasehold doctor also checks files, ports and peers";

#[cfg(test)]
mod tests;

/// The version, and the commit it was built from where the build says so (`LEASEHOLD_COMMIT=abc1234 cargo build`).
fn version() -> &'static str {
    static VERSION: OnceLock<String> = OnceLock::new();
    VERSION.get_or_init(|| match option_env!("LEASEHOLD_COMMIT") {
        Some(commit) => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
        None => env!("CARGO_PKG_VERSION").to_owned(),
    })
}

/// A distributed rate limiter for HTTP, gRPC and Envoy.
///
/// Start with `leasehold dev`. Exit codes: 0 ok, 1 error, 2 usage or bad configuration, 3 denied, 10 unhealthy.
#[derive(Debug, Parser)]
#[command(name = "leasehold", version = version(), propagate_version = true, max_term_width = 100)]
pub(crate) struct Cli {
    /// The output format.
    #[arg(long, global = true, value_enum, default_value_t = Format::Table, value_name = "FORMAT")]
    output: Format,

    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start a local node or cluster with example rules.
    Dev(dev::Args),
    /// Run a node from a configuration file.
    Node(node::Args),
    /// Run a sidecar that decides locally from leased tokens.
    Edge(edge::Args),
    /// Run a node in place of envoyproxy/ratelimit, with its files, ports and environment variables.
    Ratelimit(ratelimit::Args),
    /// Charge a request to every matching limit, or to none; exits 3 when denied.
    Check(check::CheckArgs),
    /// Show what a check would answer without charging; exits 3 when it would be denied.
    Peek(check::PeekArgs),
    /// Reset every counter that a check with these attributes uses, even those that all clients share.
    Reset(check::ResetArgs),
    /// Show what a customer has used of each rule.
    Usage(usage::Args),
    /// Set, list and remove single customers' limits.
    #[command(subcommand)]
    Overrides(overrides::Command),
    /// Check, explain and change rules.
    #[command(subcommand)]
    Rules(rules::Command),
    /// Show the status of a node and its cluster.
    Status(cluster::StatusArgs),
    /// Report problems and which failures the cluster survives; exits 10 when unhealthy.
    Health(cluster::health::Args),
    /// List a cluster's nodes; activate one, declare it dead or forget it.
    Members(cluster::MembersArgs),
    /// List shards with their replicas and leaders, or move a leader.
    Shards(cluster::ShardsArgs),
    /// Move leadership and traffic away from a node until its next start.
    Drain(cluster::DrainArgs),
    /// Move a node's replicas to other nodes and remove it permanently.
    Decommission(cluster::DecommissionArgs),
    /// Show the cluster's feature level, or raise it after an upgrade.
    #[command(subcommand)]
    FeatureLevel(cluster::LevelCommand),
    /// Back up a cluster, inspect a backup or restore one.
    #[command(subcommand)]
    Snapshot(snapshot::Command),
    /// Show the tokens leased to sidecars and clients.
    #[command(subcommand)]
    Leases(leases::Command),
    /// Show hot keys.
    #[command(subcommand)]
    Keys(keys::Command),
    /// Show a node's recent events.
    Events(events::Args),
    /// Watch a node and its cluster on one screen: decisions, leaders, hot keys, events.
    Top(top::Args),
    /// Check a node's or sidecar's configuration, ports, disk, clock, certificates and peers.
    Doctor(doctor::Args),
    /// Show a configuration.
    #[command(subcommand)]
    Config(config::Command),
    /// Collect diagnostics for a bug report.
    #[command(subcommand)]
    Debug(debug::Command),
    /// Create a CA, mTLS certificates and API keys.
    #[command(subcommand)]
    Certs(certs::Command),
    /// Replay access logs against rules, or compare algorithms, without a server.
    Simulate(simulate::Args),
    /// Put load on a server and measure it.
    Bench(bench::Args),
    /// Kill owners under load, and measure overshoot, false denials and failover time.
    Chaos(Box<chaos::Args>),
    /// Print a completion script for a shell.
    ///
    /// For example: leasehold completions bash > /etc/bash_completion.d/leasehold
    Completions {
        /// For which shell.
        shell: Shell,
    },
}

/// Runs one command to its end.
///
/// # Errors
/// The command's failure, with its exit code.
pub(crate) fn run(cli: Cli) -> Result<Outcome, Failure> {
    let format = cli.output;
    if format == Format::Svg && !matches!(cli.command, Command::Simulate(_)) {
        return Err(Failure::usage(anyhow!("--output svg is only made by `leasehold simulate`")));
    }
    match cli.command {
        Command::Dev(args) => dev::run(&args),
        Command::Node(args) => node::run(&args),
        Command::Edge(args) => edge::run(&args),
        Command::Ratelimit(args) => ratelimit::run(&args),
        Command::Check(args) => check::check(&args, format),
        Command::Peek(args) => check::peek(&args, format),
        Command::Reset(args) => check::reset(&args, format),
        Command::Usage(args) => usage::run(&args, format),
        Command::Overrides(command) => overrides::run(command, format),
        Command::Rules(command) => rules::run(&command, format),
        Command::Status(args) => cluster::status(&args, format),
        Command::Health(args) => cluster::health::run(&args, format),
        Command::Members(args) => cluster::members(&args, format),
        Command::Shards(args) => cluster::shards(&args, format),
        Command::Drain(args) => cluster::drain(&args, format),
        Command::Decommission(args) => cluster::decommission(&args, format),
        Command::FeatureLevel(command) => cluster::feature_level(&command, format),
        Command::Snapshot(command) => snapshot::run(&command, format),
        Command::Leases(command) => leases::run(&command, format),
        Command::Keys(command) => keys::run(&command, format),
        Command::Events(args) => events::run(&args, format),
        Command::Top(args) => top::run(&args, format),
        Command::Doctor(args) => doctor::run(&args, format),
        Command::Config(command) => config::run(&command, format),
        Command::Debug(command) => debug::run(&command, format),
        Command::Certs(command) => certs::run(&command, format),
        Command::Simulate(args) => simulate::run(&args, format),
        Command::Bench(args) => bench::run(&args, format),
        Command::Chaos(args) => chaos::run(&args, format),
        Command::Completions { shell } => completions(shell),
    }
}

fn completions(shell: Shell) -> Result<Outcome, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), "leasehold", &mut script);
    crate::output::raw(&String::from_utf8_lossy(&script));
    Ok(Outcome::Done)
}
