//! The opening and the end of one stream with a sidecar.
//!
//! Invariant: nothing but a hello is read before the welcome, and a stream that fails ends with a status that says why.

use std::sync::Arc;
use std::time::Duration;

use leasehold_wire::lease::{FEATURE_LEVEL, Hello, LeaseRequest, LeaseResponse, Welcome};
use leasehold_wire::status;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::Status;

use super::bound::Bound;
use super::talk::{Requests, Responses, Role, Talk, malformed};
use super::{ASKS_MAX, Greeter, Lender, Owners, Shared};

/// How long a sidecar may take to send its hello.
const HELLO_MAX: Duration = Duration::from_secs(5);
/// How long the final status of a stream may wait to be written.
const STATUS_MAX: Duration = Duration::from_secs(1);

/// See the module.
pub(super) struct Conversation<O, L> {
    shared: Arc<Shared<O, L>>,
    bound: Bound,
    requests: Requests,
    responses: Responses,
}

impl<O: Owners, L: Lender> Conversation<O, L> {
    pub(super) const fn new(
        shared: Arc<Shared<O, L>>,
        bound: Bound,
        requests: Requests,
        responses: Responses,
    ) -> Self {
        Self { shared, bound, requests, responses }
    }

    /// Serves the stream to its end. `permit` counts it against the node's bound on streams.
    pub(super) async fn run(mut self, permit: OwnedSemaphorePermit) {
        if let Err(status) = self.serve(permit).await {
            if status.code() == tonic::Code::InvalidArgument {
                self.shared.meters.malformed.inc();
            }
            tracing::debug!(code = ?status.code(), reason = status.message(), "sidecar stream ended");
            // The sidecar may be gone, or not reading.
            let _ = timeout(STATUS_MAX, self.responses.send(Err(status))).await;
        }
    }

    async fn serve(&mut self, permit: OwnedSemaphorePermit) -> Result<(), Status> {
        let first = timeout(HELLO_MAX, self.requests.message()).await;
        let first = first.map_err(|_| Status::deadline_exceeded("hello: not received in time"))??;
        let Some(first) = first else { return Ok(()) };
        let shared = Arc::clone(&self.shared);
        match LeaseRequest::try_from(first).map_err(malformed)? {
            LeaseRequest::Hello(hello) => {
                let _greeted = shared.names.greet(hello.edge, &hello.name);
                shared.meters.streams.inc();
                let ended = self.talk(&hello, Role::Primary).await;
                shared.meters.streams.dec();
                ended
            }
            LeaseRequest::DirectHello(hello) => {
                drop(permit);
                let full = |_| Status::unavailable("the node is at its limit on direct streams");
                let _permit = shared.direct_streams.try_acquire().map_err(full)?;
                self.talk(&hello, Role::Direct).await
            }
            LeaseRequest::Asks(_)
            | LeaseRequest::Bye
            | LeaseRequest::Asked(_)
            | LeaseRequest::Decisions(_)
            | LeaseRequest::Later => Err(status::invalid("hello", "must be the first message of a stream")),
        }
    }

    async fn talk(&mut self, hello: &Hello, role: Role) -> Result<(), Status> {
        let Hello { name, version, feature_level: level, .. } = hello;
        tracing::debug!(name, version, level, ?role, "sidecar connected");
        let welcome = LeaseResponse::Welcome(welcome(&self.shared.greeter, hello));
        if self.responses.send(Ok(welcome.into())).await.is_err() {
            return Ok(());
        }
        let mut talk = Talk::new(Arc::clone(&self.shared), std::mem::take(&mut self.bound), hello, role);
        talk.on(&mut self.requests, &self.responses).await
    }
}

fn welcome(greeter: &Greeter, hello: &Hello) -> Welcome {
    Welcome {
        feature_level: hello.feature_level.min(FEATURE_LEVEL),
        node: greeter.id(),
        node_name: greeter.name.clone(),
        region: greeter.region.clone(),
        asks_max: u32::try_from(ASKS_MAX).unwrap_or(u32::MAX),
    }
}
