//! Previews: what a shard would answer an acquire, which is neither charged nor logged.
//!
//! From feature level 10 they travel in batches, as acquires under a reserved id. So do predictions.

use std::sync::Arc;

use leasehold_control::FeatureLevels;
use leasehold_model::{RequestId, ShardId};
use leasehold_shard::{Acquire, Batch, Command, LimitSpec, Reply};

use crate::calls::Kind;
use crate::{Group, Host, Request, RequestError, Router, Time, await_recall};

/// No other request has one of these sessions, which are otherwise random numbers or keyed hashes.
const PREVIEW_SESSION: u128 = u128::from_be_bytes(*b"preview-of-check");
const PREDICTION_SESSION: u128 = u128::from_be_bytes(*b"predict-of-check");

/// What an acquire under a reserved id asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Query {
    Preview,
    /// Whether the queued acquire with this [`fingerprint`] is going to pass.
    Prediction(u64),
}

impl Query {
    pub(crate) fn of(command: &Command) -> Option<(Self, &Acquire)> {
        let Command::Acquire(acquire) = command else { return None };
        match acquire.id? {
            RequestId { session: PREVIEW_SESSION, .. } => Some((Self::Preview, acquire)),
            RequestId { session: PREDICTION_SESSION, seq } => Some((Self::Prediction(seq), acquire)),
            RequestId { .. } => None,
        }
    }

    pub(crate) fn to_command(self, acquire: &Acquire) -> Command {
        let (session, seq) = match self {
            Self::Preview => (PREVIEW_SESSION, 0),
            Self::Prediction(fingerprint) => (PREDICTION_SESSION, fingerprint),
        };
        Command::Acquire(Acquire {
            id: Some(RequestId { session, seq }),
            remember_denial: false,
            demands: acquire.demands.clone(),
        })
    }
}

/// Whether a command only asks for a preview or a prediction, so that its reply grants nothing.
#[must_use]
pub fn is_query(command: &Command) -> bool {
    Query::of(command).is_some()
}

/// Tells an acquire from the others in a leader's queue. Those without an id differ only by their first counter.
pub(crate) fn fingerprint(acquire: &Acquire) -> u64 {
    let id = acquire.id.map_or(0, |id| (id.session >> 64) as u64 ^ id.seq.reverse_bits());
    id ^ acquire.demands.first().map_or(0, |demand| demand.key.high)
}

impl<H: Host> Router<H> {
    /// What one shard would answer an acquire now, without waiting for a recall.
    pub(crate) async fn preview_once(
        &self,
        shard: ShardId,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let request = if acquire.id.is_none() && self.supports_queries() {
            let query = Query::Preview.to_command(acquire);
            if let Some(reply) = self.host().answer_locally(shard, limits, &query) {
                return Ok(reply);
            }
            Request::Commands(Arc::new(Batch::of(limits.to_vec(), query)))
        } else {
            Request::Preview(Arc::new((limits.to_vec(), acquire.clone())))
        };
        self.query(shard, request, deadline).await
    }

    /// Whether every leader knows the reserved ids. An older one would charge the acquire.
    pub(crate) fn supports_queries(&self) -> bool {
        self.host().control().feature_level() >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES
    }

    /// Sends a query through the table of calls, so that it follows the commands that are due there.
    pub(crate) async fn query(
        &self,
        shard: ShardId,
        request: Request,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        self.call(Group::Shard(shard), Kind::of(&request), request, deadline, None)
            .await?
            .replies
            .pop()
            .ok_or(RequestError::Unreached)
    }

    /// What one shard would answer an acquire now, after a recall if it needs one.
    pub(crate) async fn preview_shard(
        &self,
        shard: ShardId,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let preview = || self.preview_once(shard, limits, acquire, deadline);
        await_recall::preview(self.host(), Some(deadline), preview, |reply| {
            !reply.is_provisional(limits, acquire)
        })
        .await
    }
}
