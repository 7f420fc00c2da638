//! The opening and the end of one stream with a sidecar.
//!
//! Invariant: only the sidecar's `Hello` is read before the node sends `Welcome`, and a stream that
//! fails ends with a status that says why.

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryStreamExt as _;
use leasehold_wire::lease::{FEATURE_LEVEL, Hello, StreamRequest, StreamResponse, Welcome};
use leasehold_wire::status;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::Status;

use super::allowed_domains::AllowedDomains;
use super::stream::{Responses, Role, SidecarStream, malformed};
use super::{IN_FLIGHT_PER_STREAM_MAX, NodeInfo, Owners, Requests, Shared};

/// How long a sidecar may take to send its hello.
const HELLO_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the final status of a stream may wait to be written.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// What a node knows of a sidecar from its certificate and headers.
#[derive(Default)]
pub(super) struct Sidecar {
    pub(super) allowed_domains: AllowedDomains,
    /// It belongs to another region, and leaves as soon as a node there answers.
    pub(super) is_remote: bool,
}

/// A new sidecar stream, before its `Hello` has arrived.
pub(super) struct Handshake<O> {
    shared: Arc<Shared<O>>,
    sidecar: Sidecar,
    requests: Requests,
    responses: Responses,
}

impl<O: Owners> Handshake<O> {
    pub(super) const fn new(
        shared: Arc<Shared<O>>,
        sidecar: Sidecar,
        requests: Requests,
        responses: Responses,
    ) -> Self {
        Self { shared, sidecar, requests, responses }
    }

    /// Serves the stream to its end. `permit` counts it against the node's bound on streams.
    pub(super) async fn run(mut self, permit: OwnedSemaphorePermit) {
        if let Err(status) = self.serve(permit).await {
            if status.code() == tonic::Code::InvalidArgument {
                self.shared.meters.malformed.inc();
            }
            tracing::debug!(code = ?status.code(), reason = status.message(), "sidecar stream ended");
            // The sidecar may be gone, or not reading.
            let _ = timeout(STATUS_TIMEOUT, self.responses.send(Err(status))).await;
        }
    }

    async fn serve(&mut self, permit: OwnedSemaphorePermit) -> Result<(), Status> {
        let first = timeout(HELLO_TIMEOUT, self.requests.try_next()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("hello: not received in time"))??;
        let Some(first) = first else { return Ok(()) };
        let shared = Arc::clone(&self.shared);
        match StreamRequest::try_from(first).map_err(malformed)? {
            StreamRequest::Hello(hello) => {
                let _registration = shared.names.register(hello.edge, &hello.name);
                shared.meters.streams.inc();
                let ended = self.welcome_and_run(&hello, Role::Primary).await;
                shared.meters.streams.dec();
                ended
            }
            StreamRequest::DirectHello(hello) => {
                drop(permit);
                let full = |_| Status::unavailable("the node is at its limit on direct streams");
                let _permit = shared.direct_streams.try_acquire().map_err(full)?;
                self.welcome_and_run(&hello, Role::Direct).await
            }
            // `Asked` carries samples of hot keys, and `Decisions` the sidecar's counts of decided requests.
            // `Later` is a message from a newer version.
            StreamRequest::Asks(_)
            | StreamRequest::Bye
            | StreamRequest::Asked(_)
            | StreamRequest::Decisions(_)
            | StreamRequest::Later => Err(status::invalid("hello", "must be the first message of a stream")),
        }
    }

    async fn welcome_and_run(&mut self, hello: &Hello, role: Role) -> Result<(), Status> {
        let Hello { name, version, feature_level: level, .. } = hello;
        tracing::debug!(name, version, level, ?role, "sidecar connected");
        let welcome = StreamResponse::Welcome(welcome(&self.shared.node_info, *level));
        if self.responses.send(Ok(welcome.into())).await.is_err() {
            return Ok(());
        }
        let mut stream =
            SidecarStream::new(Arc::clone(&self.shared), std::mem::take(&mut self.sidecar), hello, role);
        stream.run(&mut self.requests, &self.responses).await
    }
}

pub(super) fn welcome(node_info: &NodeInfo, sidecar_level: u32) -> Welcome {
    Welcome {
        feature_level: sidecar_level.min(FEATURE_LEVEL),
        node: node_info.id(),
        node_name: node_info.name.clone(),
        region: node_info.region.clone(),
        asks_max: u32::try_from(IN_FLIGHT_PER_STREAM_MAX).unwrap_or(u32::MAX),
    }
}
