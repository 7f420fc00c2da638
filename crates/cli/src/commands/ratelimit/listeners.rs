//! The gRPC, HTTP and Prometheus listeners of envoyproxy/ratelimit.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Context;
use leasehold_front::emulation::Backend;
use leasehold_front::{ListenerOptions, ServerLimits, SocketListener, bind_dual_stack};
use leasehold_service::listeners::{self, CLOSE_GRACE, RunningListener};
use leasehold_service::metrics::CertificateMeters;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::environment::Settings;
use crate::failure::Failure;

/// The process's user and group may connect.
const SOCKET_MODE: u32 = 0o660;

pub(super) struct Listeners {
    all: Vec<RunningListener<()>>,
    close_within: Duration,
}

impl Listeners {
    /// `RunningListener` takes a socket with its address, which is `()` here because nothing reads it.
    pub(super) async fn open(
        backend: Backend,
        settings: &Settings,
        limits: ServerLimits,
        meters: CertificateMeters,
        tasks: &mut JoinSet<()>,
    ) -> Result<Self, Failure> {
        // Serves envoyproxy/ratelimit's APIs from `backend`, a node or a sidecar.
        let emulation = backend.emulate(settings.responses.clone(), settings.near_limit_ratio);
        let (mut all, close_within) = (Vec::new(), limits.drain_timeout + CLOSE_GRACE);
        if let Some((address, path)) = settings.prometheus.clone() {
            let port = bind("PROMETHEUS_ADDR", address).await?;
            all.push(RunningListener::plaintext(
                (port, ()),
                emulation.prometheus(path),
                listeners::admin_limits(),
            ));
        }
        let mut grpc = ListenerOptions::with_age_max(Some(settings.connection_age_max));
        grpc.tls = settings
            .tls
            .clone()
            .map(|tls| tls.acceptor(meters, tasks))
            .transpose()
            .map_err(Failure::usage)?;
        all.push(if let Some(path) = &settings.grpc_socket {
            let socket = SocketListener::bind(path, SOCKET_MODE).await;
            let socket = socket.with_context(|| format!("GRPC_UDS: cannot listen on {}", path.display()))?;
            RunningListener::plaintext((grpc.apply(socket), ()), emulation.clone(), limits.clone())
        } else {
            let port = bind("GRPC_PORT", settings.grpc).await?;
            RunningListener::plaintext((grpc.apply(port), ()), emulation.clone(), limits.clone())
        });
        // The port of /healthcheck opens last.
        all.push(RunningListener::plaintext((bind("PORT", settings.http).await?, ()), emulation, limits));
        Ok(Self { all, close_within })
    }

    /// Returns whether every call in flight finished.
    pub(super) async fn close(self) -> bool {
        let closing: JoinSet<_> =
            self.all.into_iter().map(|listener| listener.close(self.close_within)).collect();
        closing.join_all().await.iter().all(|connections_cut_off| *connections_cut_off == Ok(0))
    }
}

async fn bind(variable: &str, address: SocketAddr) -> Result<TcpListener, Failure> {
    // To a Go program, `0.0.0.0` means IPv6 as well, where the machine has it.
    let dual_stack = address.ip().is_unspecified().then(|| bind_dual_stack(address.port()).ok()).flatten();
    let bound = match dual_stack {
        Some(listener) => listener.local_addr().map(|address| (listener, address)),
        None => listeners::bind(address).await,
    };
    let bound = bound.with_context(|| format!("cannot listen on {address}"));
    let (listener, address) = bound.map_err(|error| {
        Failure::error(error).with_next_step(format!("choose another port with {variable}"))
    })?;
    tracing::info!(variable, %address, "listening");
    Ok(listener)
}
