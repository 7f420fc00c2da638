//! `leasehold ratelimit`: a node or a sidecar that listens where envoyproxy/ratelimit does, configured by its environment.

mod environment;
mod listeners;
mod replica;
mod tls;
mod xds;

use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::anyhow;
use leasehold_front::AdminError;
use leasehold_node::{Config, Node, RuleSource, StartOptions};
use tokio::task::JoinSet;

use self::environment::Settings;
use self::listeners::Listeners;
use self::replica::Replica;
use super::node;
use super::serving::until_stopped_or;
use crate::failure::{Failure, Outcome};

/// How often the start checks whether the first rules have arrived.
const STARTUP_POLL: Duration = Duration::from_millis(20);

/// The name and text of each rule file.
type RuleFiles = Vec<(String, String)>;

/// Arguments of `leasehold ratelimit`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Rules are read from $RUNTIME_ROOT/$RUNTIME_SUBDIRECTORY/config, or over xDS. Envoy connects to GRPC_PORT \
                  (8081); /json and /healthcheck are on PORT (8080). Replicas share counters through the cluster at \
                  LEASEHOLD_UPSTREAM. See docs/migrating-from-ratelimit.md."
)]
pub(crate) struct Args {
    /// A node configuration, to store counters or to be a node of a cluster.
    #[arg(long, value_name = "FILE", env = "LEASEHOLD_CONFIG")]
    config: Option<PathBuf>,
    /// As a node of a cluster, apply the rule files that a majority of the nodes have.
    #[arg(long, env = "LEASEHOLD_FOLLOW_RULES")]
    follow_rules: bool,
    /// Envoy AI Gateway's manifest passes this, and envoyproxy/ratelimit ignores it.
    #[arg(long = "quotaRateLimitServiceAddr", value_name = "ADDRESS", hide = true)]
    _quota_service_address: Option<String>,
}

/// What decides the requests.
enum Server {
    Node(Box<Node>),
    /// A stateless process that counts in a cluster through a sidecar, not a Raft replica.
    Replica(Box<Replica>),
}

struct Running {
    server: Arc<Server>,
    listeners: Listeners,
    /// The tasks that reload rules and certificates.
    tasks: JoinSet<()>,
}

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<Outcome, Failure> {
    let variables =
        std::env::vars_os().map(|(name, value)| (name.display().to_string(), value.display().to_string()));
    let settings = Settings::read(variables).map_err(Failure::usage)?;
    node::with_telemetry(config(args, &settings)?, |config| {
        settings.warn_of_ignored();
        let decommissioned = async |running: &Running| match &*running.server {
            Server::Node(node) => node.left().await,
            Server::Replica(_) => std::future::pending().await,
        };
        until_stopped_or(Box::pin(start(args, config, &settings)), decommissioned, drain)
    })
}

fn config(args: &Args, settings: &Settings) -> Result<Config, Failure> {
    if args.config.is_some() && settings.upstream.is_some() {
        return Err(Failure::usage(anyhow!(
            "LEASEHOLD_CONFIG is for a node, and LEASEHOLD_UPSTREAM for a client of nodes; unset one"
        )));
    }
    let mut config = args.config.as_deref().map(node::read_config).transpose()?.unwrap_or_else(|| {
        let mut config = Config::default();
        config.clients.listen = (Ipv4Addr::LOCALHOST, 0).into();
        config.admin.listen.set_port(settings.debug_port.unwrap_or(config.admin.listen.port()));
        config
    });
    if config.cluster.is_some() && settings.xds.is_some() {
        return Err(Failure::usage(anyhow!(
            "CONFIG_TYPE: a node of a cluster takes no rules over xDS; use LEASEHOLD_UPSTREAM"
        )));
    }
    config.rules.get_or_insert_with(|| settings.rules.clone());
    config.log.format = settings.log_format.unwrap_or(config.log.format);
    config.log.level = settings.log_level.map_or(config.log.level, str::to_owned);
    Ok(config)
}

async fn start(args: &Args, config: Config, settings: &Settings) -> Result<Running, Failure> {
    let (limits, mut tasks) =
        (leasehold_service::listeners::client_limits(&config.intake, config.drain_seconds), JoinSet::new());
    let (backend, server) = if let Some(upstream) = &settings.upstream {
        let replica = Replica::start(upstream, config.admin.listen).await?;
        if settings.xds.is_none() {
            tasks.spawn(replica.follow_files(settings.rules.clone())?);
        }
        (replica.edge.ratelimit_backend(), Arc::new(Server::Replica(Box::new(replica))))
    } else {
        let node = start_node(args, config, settings).await?;
        (node.ratelimit_backend(), Arc::new(Server::Node(Box::new(node))))
    };
    if let Some(xds) = &settings.xds {
        tasks.spawn(xds.clone().follow(Arc::clone(&server)));
    }
    let waits_for_rules =
        settings.xds.as_ref().map_or(settings.upstream.is_some(), |xds| !xds.starts_without_rules);
    while waits_for_rules && !server.has_rules() {
        tokio::time::sleep(STARTUP_POLL).await;
    }
    let meters = match &*server {
        Server::Node(node) => node.certificate_meters(),
        Server::Replica(replica) => replica.edge.certificate_meters(),
    };
    let listeners = Listeners::open(backend, settings, limits, meters, &mut tasks).await?;
    Ok(Running { server, listeners, tasks })
}

async fn start_node(args: &Args, config: Config, settings: &Settings) -> Result<Node, Failure> {
    let is_standalone = config.cluster.is_none();
    if is_standalone {
        tracing::warn!(
            "this process counts by itself: to run several replicas, name a cluster in LEASEHOLD_UPSTREAM"
        );
    }
    let mut options = StartOptions::default();
    options.follow_rules = args.follow_rules;
    // `Pushed` rules arrive through `replace_rules`. `Tree` reads a folder with its subfolders.
    options.rule_source = if settings.xds.is_some() { RuleSource::Pushed } else { RuleSource::Tree };
    let node = Node::start_with(config, options).await.map_err(node::start_failure)?;
    if is_standalone && settings.xds.is_none() && node.rules().domains.is_empty() {
        tracing::warn!(folder = node.rules_status().source, "there are no rules: all requests pass");
    }
    Ok(node)
}

async fn drain(Running { server, listeners, mut tasks }: Running) -> bool {
    // That ends the health watches, which would keep the listeners open.
    match &*server {
        Server::Node(node) => node.report_draining(),
        Server::Replica(replica) => replica.edge.report_draining(),
    }
    let closed = listeners.close().await;
    tasks.shutdown().await;
    let drained = match Arc::into_inner(server).expect("the tasks that shared it have ended") {
        Server::Node(node) => Box::pin(node.drain()).await,
        Server::Replica(replica) => Box::pin(replica.edge.drain()).await,
    };
    drained && closed
}

impl Server {
    fn has_rules(&self) -> bool {
        match self {
            Self::Node(node) => node.rules().version.0 > 0,
            Self::Replica(replica) => replica.edge.not_ready().is_none(),
        }
    }

    /// Returns only the first rule error.
    async fn replace_rules(&self, files: RuleFiles) -> Result<(), String> {
        let replaced = match self {
            Self::Node(node) => node.replace_rules(files).await,
            Self::Replica(replica) => replica.replace_rules(files).map_err(AdminError::Invalid),
        };
        replaced.map_err(|error| {
            let first = if let AdminError::Invalid(mistakes) = &error { mistakes.first() } else { None };
            first.map_or_else(|| error.to_string(), ToString::to_string)
        })
    }
}
