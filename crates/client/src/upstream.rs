//! The interface through which a lease holder reaches the owners of counters.

use std::future::Future;
use std::sync::Arc;

use leasehold_decide::{LeaseSettings, Proposal, ProposeError, RetryWindow};
use leasehold_lease::recall::Notice;
use leasehold_lease::{EdgeId, LeaseReply, LeaseRequest};
use leasehold_limit::late::WhenLate;
use leasehold_model::{Key, Nanos, RequestId, ShardId};
use leasehold_shard::{Acquire, Demand, LimitSpec, Refusal, Reply, Settled};
use tokio::sync::{broadcast, mpsc};
use tokio::time::Instant;

use crate::KeySamples;

/// Sends requests to the owners of counters. Retries keep their id, so that an owner applies each request once.
pub trait Upstream: Send + Sync + 'static {
    /// The holder id for lease requests, unique to this run of the process.
    fn edge(&self) -> EdgeId;

    /// Queues lease requests and returns immediately. Each gets one response on `answers` by `deadline`, delivered
    /// separately so that a slow owner delays no other. A duplicate of a pending request gets no second response.
    ///
    /// A request that times out may still be applied. `settled` says which requests of the session will not be retried.
    fn lease(&self, asks: Vec<UpstreamRequest>, settled: Settled, deadline: Instant, answers: &AnswerSender);

    /// Sends one command to the owners of its counters. The future does nothing until polled, and completes by
    /// `deadline`.
    ///
    /// # Errors
    /// The command was not applied, or its outcome is unknown.
    fn propose(
        &self,
        proposal: Proposal,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, ProposeError>> + Send;

    /// A dry run of an acquire, which changes nothing and completes by `deadline`. `terms[i]` belongs to `limits[i]`.
    ///
    /// # Errors
    /// An owner is unreachable.
    fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        deadline: Instant,
    ) -> impl Future<Output = Result<Reply, ProposeError>> + Send;

    /// The reply to a check of one counter whose owner is this process, if that needs no waiting. `None`: nothing was charged.
    fn check_locally(&self, spec: &LimitSpec, demand: Demand) -> Option<Reply> {
        let _ = (spec, demand);
        None
    }

    /// The counter's shard. Fallback slots are assigned per shard.
    fn shard(&self, key: Key) -> ShardId {
        let _ = key;
        ShardId(0)
    }

    /// Whether the counter's owner is in this process.
    fn is_here(&self, key: Key) -> bool {
        let _ = key;
        false
    }

    /// Whether the counter's owner is in this region. A check that it may answer from memory then goes straight to it, and
    /// only hot keys are leased, even if the owner [is here](Self::is_here).
    fn is_near(&self, key: Key) -> bool {
        let _ = key;
        false
    }

    /// As [`Authority::accepts_parts`](leasehold_decide::Authority::accepts_parts).
    fn accepts_parts(&self) -> bool {
        false
    }

    /// `Some` if the upstream is known to be unavailable. Checks then use their failure mode without waiting.
    fn away(&self) -> Option<UpstreamUnavailable> {
        None
    }

    /// A handle to the owners' retry window, which follows what the upstream learns of it.
    fn retry_window(&self) -> RetryWindow {
        RetryWindow::default()
    }

    /// The buffer for sampled keys to report upstream, or `None` if no reports are needed.
    fn asked_keys(&self) -> Option<Arc<KeySamples>> {
        None
    }

    /// Subscribes to the owners' notices. `None`: there are none, or they are passed to
    /// [`LeaseAuthority::notify`](crate::LeaseAuthority::notify).
    fn notices(&self) -> Option<broadcast::Receiver<Notice>> {
        None
    }

    /// The recent round-trip time of requests.
    fn round_trip(&self) -> Nanos;
}

/// Receives lease responses. The requests in flight bound its length, because each gets at most one.
pub type AnswerSender = mpsc::UnboundedSender<UpstreamAnswer>;

/// A lease request with its id and limit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamRequest {
    /// The idempotency key.
    pub id: RequestId,
    /// The limit.
    pub spec: Arc<LimitSpec>,
    /// The rule's lease and failure options.
    pub terms: LeaseSettings,
    /// The request, made under the id from [`Upstream::edge`].
    pub ask: LeaseRequest,
}

/// The answer to one [`UpstreamRequest`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UpstreamAnswer {
    /// The request's id.
    pub id: RequestId,
    /// The grant or error.
    pub outcome: Result<Grant, LeaseError>,
}

/// A lease response from an owner or broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    /// The leased tokens, or the denial.
    pub leased: LeaseReply,
    /// This holder gets `1 / slot_parts` of the share of [`LeaseReply::slot`]. At least 1.
    pub slot_parts: u32,
}

/// Why a lease request failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseError {
    /// The request timed out, and may or may not have been applied.
    #[error("no node answered in time")]
    Unreachable,
    /// The request was not applied because of overload.
    #[error("the upstream is overloaded")]
    Overloaded,
    /// The owner rejected the request, and would reject a retry too.
    #[error("{0}")]
    Refused(Refusal),
}

/// The upstream is currently unavailable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no node can be reached: {why}")]
pub struct UpstreamUnavailable {
    /// When the connection was lost.
    pub since: Instant,
    /// The error of the last connection attempt.
    pub why: Arc<str>,
}

/// Whether this is the limit of a report or refund that the engine wants recorded even late.
pub(crate) fn outlasts_deadline(LimitSpec { limit, .. }: &LimitSpec) -> bool {
    limit.operation().is_report_or_refund() && limit.when_late() != WhenLate::Unspecified
}
