//! `leasehold dev`: runs a node or a whole cluster in this process, with example rules.

mod cluster;
mod load;
mod regions;
mod sample;
mod sidecars;
mod watch;

use std::net::SocketAddr;
use std::path::PathBuf;

use anyhow::anyhow;
use leasehold_limit::rules::RuleBook;
use leasehold_node::{Config, DevOptions, Node};
use leasehold_service::config::fields::parse_listen;

use super::node::serve;
use crate::failure::{Failure, Outcome};
use crate::output::{self, text};
use regions::Regions;

/// Arguments of `leasehold dev`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A rule file, or a folder of them, instead of the example rules. A single node picks changes up.
    #[arg(long, value_name = "FILE")]
    rules: Option<PathBuf>,
    /// How many nodes [default: 1, or 3 in each region]. Several form a cluster; each has the ports of the one before it
    /// plus 10.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: Option<u16>,
    /// Regions of a cluster, each with its own nodes.
    #[arg(long, value_name = "A,B,...", value_delimiter = ',')]
    regions: Vec<String>,
    /// Simulated round-trip times between regions: 80ms for all pairs, or eu-us=80ms for one [default: 0].
    #[arg(long, value_name = "[A-B=]TIME,...", value_delimiter = ',')]
    rtt: Vec<String>,
    /// Send each region's sidecar N requests per second (100 without N) and show live statistics. 0 sends none.
    #[arg(long, value_name = "N", num_args = 0..=1, default_missing_value = "100", requires = "regions",
          value_parser = clap::value_parser!(u32).range(0..=10_000))]
    load: Option<u32>,
    /// Keep a cluster's data in this directory instead of a temporary one.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The client listener: HTTP, gRPC and Envoy RLS. Port 0 picks a free port.
    #[arg(long, value_name = "ADDR", value_parser = parse_listen, default_value = "127.0.0.1:7600")]
    http: SocketAddr,
    /// The admin listener: metrics, status page and admin API.
    #[arg(long, value_name = "ADDR", value_parser = parse_listen, default_value = "127.0.0.1:7602")]
    admin: SocketAddr,
    /// Log more: -v state changes, -vv details, -vvv every request.
    #[arg(short, long, action = clap::ArgAction::Count)]
    verbose: u8,
}

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<Outcome, Failure> {
    if args.http == args.admin && args.http.port() != 0 {
        let failure = Failure::usage(anyhow!("--admin: {} is the clients' address already", args.admin));
        return Err(failure
            .with_next_step("give the admin listener its own port, for example --admin 127.0.0.1:7602"));
    }
    let regions = Regions::read(&args.regions, &args.rtt)?;
    let is_cluster = regions.is_some() || args.nodes.is_some_and(|nodes| nodes > 1);
    let level = match args.verbose {
        // Hides the warning about the built-in gossip key, which is expected here.
        0 if is_cluster => "warn,leasehold_node::boot=error",
        // Shows rule reloads, so that the user sees the result of editing a file.
        0 => "warn,leasehold_node::rules=info,leasehold_node::durability=off",
        1 => "info",
        2 => "debug",
        3.. => "trace",
    };
    if is_cluster {
        return cluster::run(args, regions.as_ref(), level);
    }
    if args.data.is_some() {
        let failure =
            Failure::usage(anyhow!("--data: a single development node keeps its counters in memory"));
        return Err(failure
            .with_next_step("add --nodes 3, or run `leasehold node` with `data: DIR` in its configuration"));
    }
    let mut config = Config::dev(DevOptions {
        rules: args.rules.clone(),
        clients: Some(args.http),
        admin: Some(args.admin),
    });
    config.log.level = level.to_owned();
    leasehold_node::logging::init(&config.log).map_err(Failure::usage)?;
    serve(config, |node| output::raw(&banner(node)))
}

fn banner(node: &Node) -> String {
    let (clients, admin) = (node.client_addr(), node.admin_addr());
    let book = node.rules();
    let source = node.rules_status().source;
    format!(
        "leasehold {version} is ready\n\n\
         \x20 clients    http://{clients}   HTTP, gRPC, Envoy RLS\n\
         \x20 admin      http://{admin}   /metrics, /v1/status\n\
         \x20 rules      {source}\n\
         \x20 counters   in memory: a restart resets them\n\n\
         {rules}\n\
         Try it:\n\n{curl}\n\n\
         Ctrl-C ends it.\n",
        version = env!("CARGO_PKG_VERSION"),
        rules = rules_table(&book),
        curl = example_curl(&book, clients),
    )
}

/// Rules shown at the start; more are counted, so that the banner fits a screen.
const RULES_SHOWN_MAX: usize = 12;

fn rules_table(book: &RuleBook) -> String {
    let rules: Vec<_> = book.domains.values().flat_map(|domain| &domain.rules).collect();
    let columns = [text("domain"), text("rule"), text("limit"), text("algorithm"), text("per")];
    let rows = rules.iter().take(RULES_SHOWN_MAX).map(|rule| {
        let per: Vec<_> = rule.per.iter().map(|dimension| &*dimension.attribute).collect();
        vec![
            rule.domain.to_string(),
            rule.name.to_string(),
            rule.describe(&rule.limit),
            rule.algorithm_name(&rule.limit).to_owned(),
            if per.is_empty() { "-".to_owned() } else { per.join(", ") },
        ]
    });
    let mut table = output::table(&columns, rows);
    if let Some(more) = rules.len().checked_sub(RULES_SHOWN_MAX).filter(|more| *more > 0) {
        table.push_str(&format!("and {more} more\n"));
    }
    table
}

/// A request that the first rule applies to, as a command that can be pasted.
fn example_curl(book: &RuleBook, clients: SocketAddr) -> String {
    let Some(rule) = book.domains.values().find_map(|domain| domain.rules.first()) else {
        return "  (there are no rules yet)".to_owned();
    };
    let attributes = sample::attributes(rule, "203.0.113.7", "alice");
    let body = serde_json::json!({ "domain": &*rule.domain, "attributes": attributes });
    format!(
        "  curl -i http://{clients}/v1/check -H 'content-type: application/json' \\\n    -d '{}'",
        body.to_string().replace('\'', "'\\''")
    )
}
