//! A running sidecar: startup, its listeners, and graceful shutdown.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use leasehold_client::stream::{Address, StreamConfig};
use leasehold_client::{AuthoritySettings, Counts, LeaseAuthority, NodeStream, SystemClock};
use leasehold_decide::{Decider as _, decision_budget};
use leasehold_front::emulation::Backend;
use leasehold_front::events::EventKind;
use leasehold_front::{
    Admin, Authenticator, ClientHandler, ListenerOptions, Readiness, SocketError, SocketListener,
    admin_router,
};
use leasehold_identity::{Credentials, Domains, Role};
use leasehold_platform::wall_time;
use leasehold_service::listeners::{
    self, ADMIN_DRAIN, CLOSE_GRACE, CloseError, RunningListener, SETTLEMENTS_TIMEOUT,
};
use leasehold_service::metrics::CertificateMeters;
use leasehold_service::security::{FileError, Watch};
use leasehold_service::{NewEvent, Security};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::OwnRules;
use crate::config::Config;
use crate::core::SharedState;
use crate::events::record_events;
use crate::metrics::metrics;
use crate::startup_rules::StartupRules;

/// The least time allowed for closing the stream after the leases are returned.
const STREAM_CLOSE_TIMEOUT_MIN: Duration = Duration::from_secs(1);

/// Why a sidecar did not start. Nothing is left running.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A port could not be bound.
    #[error("binding {field} to {addr}: {source}")]
    Bind {
        /// The field of the configuration.
        field: &'static str,
        /// The configured address.
        addr: SocketAddr,
        /// The I/O error.
        source: std::io::Error,
    },
    /// Certificates, API keys or rules are unreadable or malformed.
    #[error(transparent)]
    File(#[from] FileError),
    /// The certificate has the wrong role or domains for this sidecar.
    #[error("tls.certificate: {0}")]
    Certificate(String),
    /// The task that reads the files panicked or was cancelled.
    #[error("reading certificates: {0}")]
    Reading(#[from] tokio::task::JoinError),
    /// The Unix socket could not be bound.
    #[error("clients.unix {path}: {source}")]
    Socket {
        /// The configured path.
        path: PathBuf,
        /// The cause.
        source: SocketError,
    },
}

/// See [`Edge::start_with`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct StartOptions {
    /// Rules to enforce in place of the cluster's.
    pub own_rules: Option<OwnRules>,
    /// TCP clients are told to reconnect after about this long.
    pub connection_age_max: Option<Duration>,
}

/// A sidecar that serves until it is [drained](Self::drain). Dropping it stops it at once, and leaves its leases to expire.
#[derive(Debug)]
pub struct Edge {
    core: Arc<SharedState>,
    clients: Option<RunningListener>,
    socket: Option<RunningListener<PathBuf>>,
    admin: RunningListener,
    rule_watcher: JoinHandle<()>,
    event_recorder: JoinHandle<()>,
    drain_timeout: Duration,
    stop: CancellationToken,
    _stopped: DropGuard,
}

/// The listeners, bound but not served yet.
struct Ports {
    clients: Option<(TcpListener, SocketAddr)>,
    socket: Option<(SocketListener, PathBuf)>,
    admin: (TcpListener, SocketAddr),
}

impl Edge {
    /// Binds the ports, serves, and starts connecting to a node. The sidecar is ready once a node has sent its rules, or
    /// none is reachable and there are cached or local rules.
    ///
    /// # Errors
    /// [`StartError`] names the field to fix.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_with(config, StartOptions::default()).await
    }

    /// Like [`Self::start`], with options.
    ///
    /// # Errors
    /// [`StartError`] names the field to fix.
    pub async fn start_with(config: Config, options: StartOptions) -> Result<Self, StartError> {
        Self::boxed_start(config, options).await
    }

    /// Boxed, so that the server is compiled here once. An `async fn` is compiled again in every crate that awaits it.
    #[inline(never)]
    fn boxed_start(
        config: Config,
        options: StartOptions,
    ) -> Pin<Box<dyn Future<Output = Result<Self, StartError>> + Send>> {
        Box::pin(Self::boot(config, options))
    }

    async fn boot(config: Config, options: StartOptions) -> Result<Self, StartError> {
        let (tls, access) = (config.tls.clone(), config.access.clone());
        let security =
            leasehold_task::spawn_blocking(move || Security::load(tls.as_ref(), &access)).await??;
        check_certificate(&security, options.own_rules.is_some())?;
        let rules = config.rules.clone();
        let startup = leasehold_task::spawn_blocking(move || StartupRules::load(&rules)).await??;
        let ports = Ports::bind(&config).await?;
        let credentials = security.credentials.clone();
        let (addresses, region, name) =
            (config.upstreams.clone(), config.region.clone(), config.name.clone());
        addresses.iter().for_each(warn_of_plaintext);
        let stream = NodeStream::open(StreamConfig { addresses, region, name, credentials });
        // The failure mode must answer before the listener gives up.
        let timeout_max = decision_budget(Duration::from_millis(config.intake.request_timeout_ms));
        let patience = config.wallet.default_timeout().min(timeout_max);
        let settings = AuthoritySettings { patience, wallet: config.wallet.settings() };
        let authority =
            Arc::new(LeaseAuthority::start(Arc::new(stream.clone()), Arc::new(SystemClock), settings));
        let metrics = Arc::new(metrics(&authority));
        let credentials_watcher =
            Watch::new(security.clone(), metrics.certificates(), Arc::new(|| wall_time().epoch_seconds()));
        let (credentials, own_rules) = (security.credentials.clone(), options.own_rules);
        let core = Arc::new(SharedState::new(
            config.name.clone(),
            stream,
            Arc::clone(&authority),
            metrics,
            credentials,
            startup,
            own_rules,
        ));
        // Startup no longer holds readiness back. The sidecar still reports not ready until it has rules.
        core.readiness_gate.set(Readiness::Ready);
        let stop = CancellationToken::new();
        let event_recorder = leasehold_task::spawn(record_events(Arc::clone(&core), stop.clone()));
        let rule_watcher =
            leasehold_task::spawn(Arc::clone(&core).apply_rules(config.rules.cache.clone(), stop.clone()));
        leasehold_task::spawn(credentials_watcher.run(stop.clone()));
        let http = || {
            let unix_clock = Arc::new(|| wall_time().epoch_seconds());
            listeners::http_config(&config.http, &config.authorize, &config.addresses, unix_clock)
        };
        // The `intake` section bounds the connections and requests of clients.
        let limits = listeners::client_limits(&config.intake, config.drain_seconds);
        let api = || ClientHandler::new(Arc::clone(&core), http());
        let port = |port: (TcpListener, SocketAddr)| {
            let client_access = security.clients(config.clients.plaintext);
            security.warn_of_plaintext("clients.listen", port.1, &client_access);
            let listener = ListenerOptions::with_age_max(options.connection_age_max).apply(port.0);
            RunningListener::open((listener, port.1), api(), client_access, limits.clone(), &stop)
        };
        let admin_access = security.operators(config.admin.plaintext);
        security.warn_of_plaintext("admin.listen", ports.admin.1, &admin_access);
        let admin = admin_router(Arc::clone(&core));
        // The socket's file permissions are its only access control.
        let socket =
            |socket| RunningListener::open(socket, api(), Authenticator::open(), limits.clone(), &stop);
        let edge = Self {
            clients: ports.clients.map(port),
            socket: ports.socket.map(socket),
            admin: RunningListener::open(ports.admin, admin, admin_access, listeners::admin_limits(), &stop),
            core,
            drain_timeout: limits.drain_timeout,
            rule_watcher,
            event_recorder,
            _stopped: stop.clone().drop_guard(),
            stop,
        };
        let upstreams: Vec<_> = config.upstreams.iter().map(ToString::to_string).collect();
        tracing::info!(
            clients = edge.clients_addr().map(tracing::field::display),
            socket = edge.socket_path().map(|path| tracing::field::display(path.display())), admin = %edge.admin.addr,
            upstreams = upstreams.join(", "), "serving, and connecting to a node"
        );
        Ok(edge)
    }

    /// The bound address of the TCP client listener.
    #[must_use]
    pub fn clients_addr(&self) -> Option<SocketAddr> {
        self.clients.as_ref().map(|listener| listener.addr)
    }

    /// The path of the Unix socket.
    #[must_use]
    pub fn socket_path(&self) -> Option<&Path> {
        self.socket.as_ref().map(|listener| &*listener.addr)
    }

    /// The bound address of the admin listener.
    #[must_use]
    pub const fn admin_addr(&self) -> SocketAddr {
        self.admin.addr
    }

    /// Why the sidecar is not ready, or `None` if it is.
    #[must_use]
    pub fn not_ready(&self) -> Option<String> {
        match self.core.readiness() {
            Readiness::Ready => None,
            Readiness::NotReady(reason) => Some(reason),
        }
    }

    /// This sidecar as a backend for the listeners of envoyproxy/ratelimit.
    #[must_use]
    pub fn ratelimit_backend(&self) -> Backend {
        let [for_rules, for_metrics] = [&self.core; 2].map(Arc::clone);
        Backend::new(Arc::clone(&self.core), move || Admin::rules_status(&*for_rules))
            .with_metrics(move || Admin::metrics(&*for_metrics))
    }

    /// The TLS metrics, for a listener that the embedding program adds.
    #[must_use]
    pub fn certificate_meters(&self) -> CertificateMeters {
        self.core.metrics.certificates()
    }

    /// Decision and lease statistics since startup.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.core.authority.counts()
    }

    /// Reports not ready from now on, and goes on serving. [`Self::drain`] begins with this.
    pub fn report_draining(&self) {
        self.core.readiness_gate.drain();
    }

    /// Shuts down gracefully. The sidecar reports not ready, stops accepting connections, and returns its leases while
    /// owners decide the in-flight requests. Returns whether all of that finished within `drain_seconds`. Unreturned tokens
    /// are wasted.
    pub async fn drain(self) -> bool {
        tracing::info!(seconds = self.drain_timeout.as_secs(), "draining");
        let text = "this sidecar is stopping: it finishes requests in flight and returns its leases";
        self.core.events.record(wall_time(), NewEvent::new(EventKind::Draining, text));
        self.report_draining();
        let timeout = self.drain_timeout.saturating_add(CLOSE_GRACE);
        let deadline = Instant::now() + self.drain_timeout;
        let (clients, socket, returned) = tokio::join!(
            close(self.clients, timeout),
            close(self.socket, timeout),
            self.core.authority.return_leases(deadline)
        );
        let settlements =
            tokio::time::timeout(SETTLEMENTS_TIMEOUT, self.core.engine.finish_background_work());
        let _ = tokio::join!(
            settlements,
            self.core.authority.release_slots(Instant::now() + SETTLEMENTS_TIMEOUT)
        );
        let left = deadline.saturating_duration_since(Instant::now()).max(STREAM_CLOSE_TIMEOUT_MIN);
        let closed = self.core.stream.close(left).await;
        self.core.events.close();
        let _ = self.admin.close(ADMIN_DRAIN.saturating_add(CLOSE_GRACE)).await;
        self.stop.cancel();
        self.rule_watcher.abort();
        self.event_recorder.abort();
        if !returned {
            tracing::warn!("not all leased tokens were returned: the rest count as spent");
        }
        let finished = clients && socket;
        if !finished {
            tracing::warn!("stopped before everything in flight had finished");
        }
        tracing::info!(returned, closed, "stopped");
        finished && returned
    }
}

/// Checks that the certificate, if there is one, has the role `edge` and suitable domains.
fn check_certificate(security: &Security, has_own_rules: bool) -> Result<(), StartError> {
    let Some(name) = security.credentials.as_ref().and_then(Credentials::name) else { return Ok(()) };
    if name.role != Role::Edge {
        return Err(StartError::Certificate(format!(
            "it is for {}, but a sidecar needs the role edge; make one with leasehold certs issue edge NAME --domain DOMAIN",
            name.display_name()
        )));
    }
    if has_own_rules && name.domains != Domains::All {
        return Err(StartError::Certificate(format!(
            "{} is bound to domains, but brings its own rules; make one with leasehold certs issue edge NAME --domain '*'",
            name.display_name()
        )));
    }
    if matches!(&name.domains, Domains::These(these) if these.is_empty()) {
        return Err(StartError::Certificate(format!(
            "{} is not allowed any domain by it; make one with leasehold certs issue edge NAME --domain DOMAIN",
            name.display_name()
        )));
    }
    Ok(())
}

/// Warns if the connection to a node on another machine is unencrypted.
fn warn_of_plaintext(node: &Address) {
    let Address::Tcp(host) = node else { return };
    let bare = host.rsplit_once(':').map_or(host.as_str(), |(host, _)| host);
    let bare = bare.trim_start_matches('[').trim_end_matches(']');
    let is_loopback = bare.parse::<std::net::IpAddr>().map_or(bare == "localhost", |ip| ip.is_loopback());
    if !is_loopback {
        tracing::warn!(%node, "talks to a node on another machine unencrypted");
    }
}

/// Closes a listener, if there is one. Returns whether all its in-flight requests finished.
async fn close<A>(server: Option<RunningListener<A>>, timeout: Duration) -> bool {
    match server {
        None => true,
        Some(server) => match server.close(timeout).await {
            Ok(cut_off) => cut_off == 0,
            Err(CloseError) => false,
        },
    }
}

impl Ports {
    async fn bind(config: &Config) -> Result<Self, StartError> {
        let clients = match config.clients.listen {
            Some(addr) => Some(bind("clients.listen", addr).await?),
            None => None,
        };
        let socket = match &config.clients.unix {
            Some(path) => {
                let listener = SocketListener::bind(path, config.clients.unix_mode.0).await;
                let listener =
                    listener.map_err(|source| StartError::Socket { path: path.clone(), source })?;
                Some((listener, path.clone()))
            }
            None => None,
        };
        Ok(Self { clients, socket, admin: bind("admin.listen", config.admin.listen).await? })
    }
}

async fn bind(field: &'static str, addr: SocketAddr) -> Result<(TcpListener, SocketAddr), StartError> {
    listeners::bind(addr).await.map_err(|source| StartError::Bind { field, addr, source })
}
