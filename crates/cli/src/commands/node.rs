//! `leasehold node`: runs a node from a configuration file until it receives a stop signal.

use std::net::TcpListener;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use leasehold_node::files::{CONFIG_BYTES_MAX, read_text};
use leasehold_node::{Config, DEFAULT_CONFIG_YAML, Node, RuleSource, StartError, StartOptions};
use leasehold_service::traces::Origin;
use leasehold_service::{descriptors, logging};
use tokio::task::JoinSet;

use crate::commands::rules::show_mistakes;
use crate::commands::serving::{bind_hint, until_stopped_or};
use crate::failure::{Failure, Outcome};
use crate::output;

/// Arguments of `leasehold node`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The configuration, as YAML.
    #[arg(long, value_name = "FILE", required_unless_present = "print_default_config")]
    config: Option<PathBuf>,
    /// Validate the configuration and exit.
    #[arg(long, requires = "config")]
    check_config: bool,
    /// Print the default configuration, every field with its comment, and exit.
    #[arg(long, conflicts_with = "config")]
    print_default_config: bool,
    /// The node's name. Overrides `cluster.node` and the host name.
    #[arg(long, value_name = "NAME", requires = "config")]
    node: Option<String>,
    /// The data directory. Overrides `data` or `cluster.data`.
    #[arg(long, value_name = "DIR", requires = "config")]
    data: Option<PathBuf>,
    /// Make the files in `rules` the source of truth: a cluster applies what a majority of its nodes have.
    #[arg(long, env = "LEASEHOLD_FOLLOW_RULES")]
    follow_rules: bool,
    /// Tell clients to reconnect after about this long, such as 5m, so that proxies spread over new servers.
    #[arg(long, value_name = "TIME", value_parser = crate::remote::parse_duration)]
    max_connection_age: Option<std::time::Duration>,
}

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<Outcome, Failure> {
    let Some(path) = &args.config else {
        output::raw(DEFAULT_CONFIG_YAML);
        return Ok(Outcome::Done);
    };
    let config = read_config(path)?
        .on_this_machine(args.node.clone(), args.data.clone())
        .map_err(|message| Failure::usage(anyhow!("--node, --data: {message}")))?;
    if args.check_config {
        output::line(super::CONFIG_IS_VALID);
        return Ok(Outcome::Done);
    }
    let mut options = StartOptions::default();
    options.connection_age_max = args.max_connection_age;
    if args.follow_rules {
        // `Tree` reads a folder with its subfolders.
        (options.follow_rules, options.rule_source) = (true, RuleSource::Tree);
    }
    with_telemetry(config, |config| {
        let start = async { Node::start_with(config, options).await.map_err(start_failure) };
        // `left` completes when the node has been decommissioned.
        until_stopped_or(start, Node::left, Node::drain)
    })
}

/// Runs `serve` with the configuration's logs, traces and file limit in place.
pub(super) fn with_telemetry(
    config: Config,
    serve: impl FnOnce(Config) -> Result<Outcome, Failure>,
) -> Result<Outcome, Failure> {
    let instance = config.cluster.as_ref().and_then(|cluster| cluster.node.clone()).unwrap_or_default();
    let origin = Origin { service: "leasehold-node", instance: &instance };
    let traces = logging::init_traced(&config.log, &config.traces, origin).map_err(Failure::usage)?;
    // Raises the limit on open files to fit the client listener's connections, which `intake` bounds.
    descriptors::raise(descriptors::needed(config.intake.connections_max, config.cluster.is_some()));
    let outcome = serve(config);
    if let Some(traces) = traces {
        traces.finish();
    }
    outcome
}

pub(super) fn read_config(path: &Path) -> Result<Config, Failure> {
    let name = path.display().to_string();
    let text = read_text(path, CONFIG_BYTES_MAX).with_context(|| format!("cannot read {name}")).map_err(
        |error| {
            Failure::usage(error)
                .with_next_step("print one to start from: leasehold node --print-default-config")
        },
    )?;
    Config::from_yaml(&name, &text).map_err(Failure::usage)
}

pub(super) struct NodeToStart {
    pub(super) config: Config,
    /// Its port for peers, if that is open already.
    pub(super) peers: Option<TcpListener>,
}

impl From<Config> for NodeToStart {
    fn from(config: Config) -> Self {
        Self { config, peers: None }
    }
}

/// Starts a node, calls `started`, serves until SIGTERM or Ctrl-C, and then drains.
pub(super) fn serve(config: Config, started: impl FnMut(&Node)) -> Result<Outcome, Failure> {
    let start = async {
        let nodes = start(vec![config.into()]).await?;
        nodes.iter().for_each(started);
        Ok(nodes)
    };
    let decommissioned = async |nodes: &Vec<Node>| match nodes.as_slice() {
        [node] => node.left().await,
        _ => std::future::pending().await,
    };
    until_stopped_or(start, decommissioned, drain)
}

pub(super) async fn start(planned: Vec<NodeToStart>) -> Result<Vec<Node>, Failure> {
    let mut nodes = Vec::with_capacity(planned.len());
    for NodeToStart { config, peers } in planned {
        nodes.push(Node::start_on(config, peers).await.map_err(start_failure)?);
    }
    Ok(nodes)
}

/// Drains all concurrently. Returns whether they finished in time.
pub(super) async fn drain(nodes: Vec<Node>) -> bool {
    let mut draining: JoinSet<bool> = nodes.into_iter().map(Node::drain).collect();
    let mut finished = true;
    while let Some(drained) = draining.join_next().await {
        finished &= drained.unwrap_or(false);
    }
    finished
}

pub(super) fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Rules(mistakes) => {
            show_mistakes(&mistakes);
            Failure::usage(anyhow!("{} in the rules", output::plural(mistakes.len(), "mistake")))
                .with_next_step(
                    "fix them and try again; `leasehold rules lint` finds them without starting a node",
                )
        }
        StartError::Bind { field, addr, ref source } => {
            let next = bind_hint(field, &[("clients.listen", "--http"), ("admin.listen", "--admin")], source);
            Failure::error(anyhow::Error::new(error).context(format!("cannot listen on {addr}")))
                .with_next_step(next)
        }
        StartError::ReadRules { .. }
        | StartError::Secret { .. }
        | StartError::File(_)
        | StartError::Setting { .. } => Failure::usage(error),
        StartError::Cluster(_) | StartError::System { .. } => Failure::error(error),
    }
}
