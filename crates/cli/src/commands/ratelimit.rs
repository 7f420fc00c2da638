//! `leasehold ratelimit`: a node that also listens where envoyproxy/ratelimit does, configured by its environment.

mod environment;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context;
use leasehold_node::{Config, Node};
use leasehold_service::doors::{self, CUT_OFF_WITHIN, Served};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use self::environment::Settings;
use super::node;
use super::serving::until_stopped_or;
use crate::failure::{Failure, Outcome};

/// Arguments of `leasehold ratelimit`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Rules are read from $RUNTIME_ROOT/$RUNTIME_SUBDIRECTORY/config. Envoy connects to GRPC_PORT (8081); \
                        /json and /healthcheck are on PORT (8080). See docs/migrating-from-ratelimit.md."
)]
pub(crate) struct Args {
    /// A node configuration. Replicas share counters only if it has a `cluster:` section.
    #[arg(long, value_name = "FILE", env = "LEASEHOLD_CONFIG")]
    config: Option<PathBuf>,
}

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<Outcome, Failure> {
    let variables =
        std::env::vars_os().map(|(name, value)| (name.display().to_string(), value.display().to_string()));
    let settings = Settings::read(variables).map_err(Failure::usage)?;
    node::observed(config(args, &settings)?, |config| {
        settings.warn_of_ignored();
        config.rules.iter().for_each(|folder| warn_of_skipped_files(folder));
        if config.cluster.is_none() {
            tracing::warn!(
                "this process counts by itself: to run several replicas, name a cluster in LEASEHOLD_CONFIG"
            );
        }
        let within =
            doors::client_limits(&config.intake, config.drain_seconds).drain_timeout + CUT_OFF_WITHIN;
        let drain = async |(nodes, listeners): (Vec<Node>, Vec<Served>)| {
            let closing: JoinSet<_> = listeners.into_iter().map(|listener| listener.close(within)).collect();
            let closed = closing.join_all().await.iter().all(|cut_off| *cut_off == Ok(0));
            node::drain(nodes).await && closed
        };
        until_stopped_or(Box::pin(start(config, settings)), async |(nodes, _)| nodes[0].left().await, drain)
    })
}

fn config(args: &Args, settings: &Settings) -> Result<Config, Failure> {
    let mut config = args.config.as_deref().map(node::read_config).transpose()?.unwrap_or_else(|| {
        let mut config = Config::default();
        config.clients.listen = (Ipv4Addr::LOCALHOST, 0).into();
        config.admin.listen.set_port(settings.debug_port.unwrap_or(config.admin.listen.port()));
        config
    });
    config.rules.get_or_insert_with(|| settings.rules.clone());
    config.log.format = settings.log_format.unwrap_or(config.log.format);
    config.log.level = settings.log_level.map_or(config.log.level, str::to_owned);
    Ok(config)
}

/// envoyproxy/ratelimit reads files of any name.
fn warn_of_skipped_files(folder: &Path) {
    let read = leasehold_node::rule_files(folder).unwrap_or_default();
    for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
        if !entry.file_name().as_encoded_bytes().starts_with(b".") && !read.contains(&entry.path()) {
            tracing::warn!(path = %entry.path().display(), "skipped: rule files end in .yaml or .yml");
        }
    }
}

async fn start(config: Config, settings: Settings) -> Result<(Vec<Node>, Vec<Served>), Failure> {
    let limits = doors::client_limits(&config.intake, config.drain_seconds);
    let nodes = node::start(vec![config.into()]).await?;
    let emulation = nodes[0].ratelimit_backend().emulate(settings.responses, settings.near_limit_ratio);
    let mut listeners = Vec::new();
    if let Some((address, path)) = settings.prometheus {
        let port = bind("PROMETHEUS_ADDR", address).await?;
        listeners.push(Served::plaintext(port, emulation.prometheus(path), doors::admin_limits()));
    }
    // The port of /healthcheck opens last.
    for (variable, address) in [("GRPC_PORT", settings.grpc), ("PORT", settings.http)] {
        listeners.push(Served::plaintext(bind(variable, address).await?, emulation.clone(), limits.clone()));
    }
    Ok((nodes, listeners))
}

async fn bind(variable: &str, address: SocketAddr) -> Result<(TcpListener, SocketAddr), Failure> {
    let bound = doors::bind(address).await.with_context(|| format!("cannot listen on {address}"));
    let bound =
        bound.map_err(|error| Failure::error(error).next(format!("choose another port with {variable}")))?;
    tracing::info!(variable, address = %bound.1, "listening without TLS or authentication");
    Ok(bound)
}
