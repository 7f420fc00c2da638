//! Connects to a running server, and turns its error statuses into messages with a next step.

mod addresses;
mod fetch;

use std::io::{self, ErrorKind};
use std::time::Duration;

use anyhow::{Context, anyhow, ensure};
use leasehold_identity::{Callee, Connector};
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Response, Status};

use crate::certificates::{ApiKey, Certificates, Secret};
use crate::failure::Failure;
use leasehold_loadgen::plan::http_url;

/// Where a server is and how long to wait for it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Server {
    /// The server's client address.
    #[arg(
        long,
        env = "LEASEHOLD_SERVER",
        hide_env_values = true,
        default_value = "127.0.0.1:7600",
        value_name = "URL"
    )]
    server: String,
    #[command(flatten)]
    certificates: Certificates,
    #[command(flatten)]
    api_key: ApiKey,
    #[command(flatten)]
    wait: TimeoutArg,
}

/// The flags for connecting to an admin listener.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct AdminServer {
    /// The server's admin address.
    #[arg(
        long,
        env = "LEASEHOLD_ADMIN",
        hide_env_values = true,
        default_value = "127.0.0.1:7602",
        value_name = "URL"
    )]
    admin: String,
    #[command(flatten)]
    certificates: Certificates,
    #[command(flatten)]
    wait: TimeoutArg,
}

/// How long to wait for a server.
#[derive(Clone, Copy, Debug, clap::Args)]
struct TimeoutArg {
    /// The timeout of each call to the server, such as 500ms or 2s.
    #[arg(long, default_value = "5s", value_parser = parse_duration, value_name = "TIME")]
    timeout: Duration,
}

/// An open connection, with its request timeout and API key.
pub(crate) struct Remote {
    pub(crate) channel: Channel,
    url: String,
    pub(crate) timeout: Duration,
    authorization: Option<MetadataValue<Ascii>>,
}

/// The arguments of [`Remote::connect`].
pub(crate) struct ConnectOptions<'a> {
    /// Its URL; without a scheme it is `https` where there are certificates.
    pub(crate) url: &'a str,
    /// The flag that named it.
    pub(crate) flag: &'a str,
    /// The client's credentials.
    pub(crate) certificates: &'a Certificates,
    /// How long to wait for it.
    pub(crate) timeout: Duration,
}

impl Server {
    pub(crate) async fn connect(&self) -> Result<Remote, Failure> {
        let (url, flag, certificates) = (&*self.server, "--server", &self.certificates);
        let remote =
            Remote::connect(ConnectOptions { url, flag, certificates, timeout: self.wait.timeout }).await?;
        remote.with_key(&self.api_key)
    }
}

impl AdminServer {
    pub(crate) async fn connect(&self) -> Result<Remote, Failure> {
        let (url, flag, certificates) = (&*self.admin, "--admin", &self.certificates);
        Remote::connect(ConnectOptions { url, flag, certificates, timeout: self.wait.timeout }).await
    }

    /// Connects and makes one blocking call.
    pub(crate) fn call<T, R>(
        &self,
        message: T,
        rpc: impl AsyncFnOnce(&mut AdminClient<Channel>, Request<T>) -> Result<Response<R>, Status>,
    ) -> Result<R, Failure> {
        block_on(async {
            let remote = self.connect().await?;
            let mut client = AdminClient::new(remote.channel.clone());
            let answered = rpc(&mut client, remote.request(message)).await;
            answered.map(Response::into_inner).map_err(|status| remote.failure_from(&status))
        })
    }
}

impl Remote {
    pub(crate) async fn connect(options: ConnectOptions<'_>) -> Result<Self, Failure> {
        let ConnectOptions { url, flag, certificates, timeout } = options;
        let full = server_url(url, flag, certificates.are_given()).map_err(Failure::usage)?;
        let endpoint = Endpoint::from_shared(full.clone())
            .with_context(|| {
                format!("{flag}: {url:?} is not a URL; write http://HOST:PORT or https://HOST:PORT")
            })
            .map_err(Failure::usage)?;
        let is_tls = full.starts_with("https://");
        let credentials = certificates.credentials()?.filter(|_| is_tls);
        if is_tls && credentials.is_none() {
            return Err(Failure::usage(anyhow!("{flag}: https takes --ca FILE, the CA of its certificate")));
        }
        let connect = async |endpoint: Endpoint| {
            let endpoint = endpoint.connect_timeout(timeout).tcp_nodelay(true);
            match credentials.clone() {
                Some(credentials) => {
                    endpoint.connect_with_connector(Connector::new(credentials, Callee::Server)).await
                }
                None => endpoint.connect().await,
            }
        };
        let connected = addresses::connect_to_name(endpoint, timeout, connect).await;
        let channel = connected.map_err(|error| {
            let next = if is_tls && is_unanswered(&error) {
                format!("start that server, or name another with {flag}")
            } else if is_tls {
                "check that --ca signed the server's certificate; for mTLS, add --cert, with any intermediates, and --key".to_owned()
            } else {
                format!(
                    "start a server with `leasehold dev`, or name the one you mean with {flag}: https://HOST:PORT, with --ca, \
                     if it has certificates"
                )
            };
            Failure::error(error.context(format!("cannot reach {full}"))).with_next_step(next)
        })?;
        Ok(Self { channel, url: full, timeout, authorization: None })
    }

    /// Sends the API key, if there is one, with every request.
    pub(crate) fn with_key(self, key: &ApiKey) -> Result<Self, Failure> {
        let Some(Secret(key)) = &key.api_key else { return Ok(self) };
        let value = MetadataValue::try_from(format!("Bearer {key}"));
        let value = value
            .map_err(|_| Failure::usage(anyhow!("--api-key: not an API key; a key begins with lhk_")))?;
        Ok(Self { authorization: Some(value), ..self })
    }

    /// A request that carries the deadline.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.timeout);
        if let Some(key) = &self.authorization {
            request.metadata_mut().insert("authorization", key.clone());
        }
        request
    }

    /// Converts an error status to a failure with a next step.
    pub(crate) fn failure_from(&self, status: &Status) -> Failure {
        let message =
            if status.message().is_empty() { status.code().description() } else { status.message() };
        let failure = Failure::error(anyhow!("{message}").context(format!("{} refused", self.url)));
        let failure = Failure { grpc_code: Some(status.code()), ..failure };
        match status.code() {
            _ if is_not_grpc(status) => failure.with_next_step(
                "use the other port (checks go to --server, everything else to --admin), or https://HOST:PORT with --ca if the server uses TLS",
            ),
            Code::Unimplemented => {
                failure.with_next_step("use the other port: checks go to --server, everything else to --admin")
            }
            Code::DeadlineExceeded => failure.with_next_step("give it longer with --timeout"),
            Code::Cancelled => failure.with_next_step(
                "give it longer with --timeout; a server that requires mTLS closes the connection without --cert and --key",
            ),
            Code::Aborted => {
                failure.with_next_step("read the rules again with `leasehold rules get`, then apply to that version")
            }
            Code::Unauthenticated => failure.with_next_step(
                "authenticate with --ca, --cert and --key (LEASEHOLD_CA, LEASEHOLD_CERT, LEASEHOLD_KEY), or for checks an \
                 API key (LEASEHOLD_API_KEY)",
            ),
            Code::Ok
            | Code::Unknown
            | Code::InvalidArgument
            | Code::NotFound
            | Code::AlreadyExists
            | Code::PermissionDenied
            | Code::ResourceExhausted
            | Code::FailedPrecondition
            | Code::OutOfRange
            | Code::Internal
            | Code::Unavailable
            | Code::DataLoss => failure,
        }
    }
}

/// Whether the response was not gRPC, which suggests the wrong port or a TLS listener. Tonic shows this only in the
/// message.
fn is_not_grpc(status: &Status) -> bool {
    ["compression flag", "transport error", "h2 protocol error"]
        .iter()
        .any(|words| status.message().contains(words))
}

/// The URL of a server that `flag` named, with its scheme: `https` by default where there are certificates.
///
/// # Errors
/// The URL has another scheme, or contains credentials. The error does not repeat them.
pub(crate) fn server_url(url: &str, flag: &str, has_certificates: bool) -> anyhow::Result<String> {
    let rest = url.split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
    if let Some((_, rest)) =
        rest.or_else(|| Some(("", url)).filter(|_| has_certificates && !url.contains("://")))
    {
        ensure!(!url.contains('@'), "{flag}: a server takes no user or password; write https://HOST:PORT");
        return Ok(format!("https://{rest}"));
    }
    http_url(url, flag)
}

/// Runs a future on a single-threaded runtime.
pub(crate) fn block_on<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the network runtime")?;
    runtime.block_on(work)
}

/// Reads `500ms`, `2s`, `1m`.
///
/// # Errors
/// What to write instead.
pub(crate) fn parse_duration(text: &str) -> Result<Duration, String> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (amount, unit) = text.split_at(digits);
    let unit_millis = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" | "min" => 60_000,
        "h" => 3_600_000,
        _ => return Err("write a whole number and ms, s, m or h, for example 500ms or 10s".to_owned()),
    };
    let amount: u64 = amount.parse().map_err(|_| "write a whole number before the unit, for example 10s")?;
    let millis = amount.checked_mul(unit_millis).ok_or("it is too long")?;
    Ok(Duration::from_millis(millis))
}

/// Whether a connection failed before any certificate could matter.
fn is_unanswered(error: &anyhow::Error) -> bool {
    use ErrorKind::{ConnectionRefused, HostUnreachable, NetworkUnreachable, TimedOut};
    let mut kinds = error.chain().filter_map(|cause| Some(cause.downcast_ref::<io::Error>()?.kind()));
    kinds.any(|kind| matches!(kind, ConnectionRefused | HostUnreachable | NetworkUnreachable | TimedOut))
}
