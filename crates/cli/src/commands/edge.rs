//! `leasehold edge`: runs a sidecar until it receives a stop signal.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use leasehold_edge::config::{Flags, parse_upstream};
use leasehold_edge::{Config, DEFAULT_CONFIG_YAML, Edge, StartError, StartOptions};
use leasehold_service::config::fields::parse_listen;
use leasehold_service::files::{CONFIG_BYTES_MAX, read_text};
use leasehold_service::traces::Origin;
use leasehold_service::{descriptors, logging};

use super::serving::{bind_hint, until_stopped};
use crate::certificates::ServerCertificates;
use crate::failure::{Failure, Outcome};
use crate::output;

/// Arguments of `leasehold edge`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "For example: leasehold edge --upstream http://10.0.0.1:7600 --upstream http://10.0.0.2:7600 \
                  --unix /run/leasehold/edge.sock"
)]
pub(crate) struct Args {
    /// The YAML configuration. Flags override it.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// A node's client address. Repeat it for more nodes. Without a scheme, TLS is used if there are certificates.
    #[arg(long, value_name = "HOST:PORT|URL|unix:/PATH")]
    upstream: Vec<String>,
    /// This sidecar's region. Nodes in other regions are used only while none in it answers.
    #[arg(long, value_name = "NAME")]
    region: Option<String>,
    /// The client listener: HTTP, gRPC and Envoy RLS. Port 0 picks a free port.
    #[arg(long, value_name = "ADDR", value_parser = parse_listen)]
    http: Option<SocketAddr>,
    /// A Unix socket for clients. It replaces the port unless --http is given too.
    #[arg(long, value_name = "PATH")]
    unix: Option<PathBuf>,
    /// The admin listener: metrics, status page and admin API.
    #[arg(long, value_name = "ADDR", value_parser = parse_listen)]
    admin: Option<SocketAddr>,
    /// This sidecar's name in `leasehold leases ls`.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// A file that keeps the last rules received from a node, to start from during an outage.
    #[arg(long, value_name = "FILE")]
    rules_cache: Option<PathBuf>,
    /// A rule file or directory to start from when there is neither a node nor a cache; may be repeated.
    #[arg(long, value_name = "PATH")]
    rules: Vec<PathBuf>,
    #[command(flatten)]
    certificates: ServerCertificates,
    /// Serve loopback listeners without TLS, even with certificates. Other listeners and upstreams are not affected.
    #[arg(long)]
    plaintext: bool,
    /// Tell clients to reconnect after about this long, such as 5m, so that proxies spread over new servers.
    #[arg(long, value_name = "TIME", value_parser = crate::remote::parse_duration)]
    max_connection_age: Option<std::time::Duration>,
    /// Validate the configuration and exit.
    #[arg(long)]
    check_config: bool,
    /// Print the default configuration, every field with its comment, and exit.
    #[arg(long, exclusive = true)]
    print_default_config: bool,
}

/// Runs the command.
pub(super) fn run(args: &Args) -> Result<Outcome, Failure> {
    if args.print_default_config {
        output::raw(DEFAULT_CONFIG_YAML);
        return Ok(Outcome::Done);
    }
    let config = args.config.as_deref().map_or_else(|| Ok(Config::default()), read_config)?;
    let tls = args.certificates.tls()?;
    let upstreams =
        args.upstream.iter().map(|text| parse_upstream(text, tls.is_some() || config.tls.is_some()));
    let upstreams =
        upstreams.collect::<Result<_, _>>().map_err(|why| Failure::usage(anyhow!("--upstream: {why}")))?;
    let mut config = config
        .with(Flags {
            upstreams,
            region: args.region.clone(),
            name: args.name.clone(),
            http: args.http,
            unix: args.unix.clone(),
            admin: args.admin,
            tls,
        })
        .map_err(|message| Failure::usage(anyhow!(message)))?;
    config.rules.cache = args.rules_cache.clone().or(config.rules.cache);
    if !args.rules.is_empty() {
        config.rules.files.clone_from(&args.rules);
    }
    if args.plaintext {
        config.clients.plaintext |= config.clients.listen.is_some_and(|listen| listen.ip().is_loopback());
        config.admin.plaintext |= config.admin.listen.ip().is_loopback();
    }
    if args.check_config {
        output::line(super::CONFIG_IS_VALID);
        return Ok(Outcome::Done);
    }
    let name = config.name.clone();
    let origin = Origin { service: "leasehold-edge", instance: &name };
    let traces = logging::init_traced(&config.log, &config.traces, origin).map_err(Failure::usage)?;
    // Raises the limit on open files to fit the most client connections.
    let has_peers = false;
    descriptors::raise(descriptors::needed(config.intake.connections_max, has_peers));
    let mut options = StartOptions::default();
    options.connection_age_max = args.max_connection_age;
    let start = async { Edge::start_with(config, options).await.map_err(start_failure) };
    let outcome = until_stopped(start, Edge::drain);
    if let Some(traces) = traces {
        traces.finish();
    }
    outcome
}

fn read_config(path: &Path) -> Result<Config, Failure> {
    let name = path.display().to_string();
    let text = read_text(path, CONFIG_BYTES_MAX).with_context(|| format!("cannot read {name}")).map_err(
        |error| {
            Failure::usage(error)
                .with_next_step("print one to start from: leasehold edge --print-default-config")
        },
    )?;
    Config::from_yaml(&name, &text).map_err(Failure::usage)
}

/// Adds the exit code and next step to a sidecar's start error.
pub(super) fn start_failure(error: StartError) -> Failure {
    match error {
        StartError::Bind { field, addr, ref source } => {
            let next = bind_hint(field, &[("clients.listen", "--http"), ("admin.listen", "--admin")], source);
            Failure::error(anyhow::Error::new(error).context(format!("cannot listen on {addr}")))
                .with_next_step(next)
        }
        StartError::File(_) | StartError::Certificate(_) => Failure::usage(error),
        StartError::Reading(_) => Failure::error(error),
        StartError::Socket { .. } => Failure::error(error)
            .with_next_step("choose another path with --unix (in a configuration: clients.unix)"),
    }
}
