//! Envoy's rate limit service over a [`Decider`].
//!
//! | what happened | answer |
//! |---|---|
//! | decided | OK; `overall_code` is OVER_LIMIT when any enforced limit refused, with `retry-after` for the client |
//! | owner unavailable | as each limit declares: `allow` is OK, `deny` is OVER_LIMIT; the client's response is marked with `x-leasehold-degraded: true` |
//! | too large to decide | OVER_LIMIT: an end user may have caused it, and Envoy fails open on errors |
//! | Envoy's configuration is wrong | `INVALID_ARGUMENT` that names the field |
//! | overload, and no rule refuses | `UNAVAILABLE`, so Envoy's own failure mode decides |
//!
//! A decided request has one status for each descriptor: Envoy builds its `x-ratelimit-*` headers from them.

pub mod emulation;
mod server;

use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{CheckOptions, Hits, Step};
use leasehold_limit::check::{Request, RuleAnswer};
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::Code;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_service_server::{
    RateLimitService, RateLimitServiceServer,
};
use leasehold_wire::proto::envoy::service::ratelimit::v3::{RateLimitRequest, RateLimitResponse};
use leasehold_wire::rls::{Call, QuotaMode};
use smallvec::SmallVec;
use tokio::time::Instant;
use tonic::{Extensions, Response, Status};

use crate::access::caller::{may_reset, may_use_domain};
use crate::grpc::{budget, check_status};
use crate::request::timeout;
use crate::{CheckError, Decider, bounds};

/// Descriptors of one call, and entries of one descriptor: they bound the work of matching. More: OVER_LIMIT.
const ITEMS_MAX: usize = 256;
/// The values of `quota_mode`, for messages.
pub(crate) const QUOTA_MODES: &str = "DEFAULT, CHECK_AND_CONSUME, CHECK or CONSUME";

/// Serves a [`Decider`] to Envoy.
#[derive(Debug)]
pub struct RlsService<D> {
    decider: Arc<D>,
    /// Whether callers may reset counters. Most refunds need that right, because they are partial resets.
    allows_reset: bool,
}

/// The service behind tonic's generated server, which rejects values that are not UTF-8 and ignores `quota_mode`.
/// [`client_routes`](crate::grpc::client_routes) serves it without these restrictions.
#[must_use]
pub fn rls_server<D: Decider>(decider: Arc<D>) -> RateLimitServiceServer<RlsService<D>> {
    RateLimitServiceServer::new(RlsService::new(decider, false))
        .max_decoding_message_size(bounds::MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl<D: Decider> RateLimitService for RlsService<D> {
    async fn should_rate_limit(
        &self,
        request: tonic::Request<RateLimitRequest>,
    ) -> Result<Response<RateLimitResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let decided = self.decide(&message.into(), &extensions, budget(&metadata.into_headers())).await;
        decided.map(Response::new).map_err(|error| check_status(&error))
    }
}

impl<D: Decider> RlsService<D> {
    pub(crate) const fn new(decider: Arc<D>, allows_reset: bool) -> Self {
        Self { decider, allows_reset }
    }

    /// Answers one call, whether it came over gRPC or as JSON.
    pub(crate) async fn decide(
        &self,
        call: &Call,
        extensions: &Extensions,
        budget: Option<Duration>,
    ) -> Result<RateLimitResponse, CheckError> {
        let mut request = validated_request(call)?;
        may_use_domain(extensions, request.domain)?;
        let sent = &call.message().descriptors;
        if sent.len() > ITEMS_MAX || sent.iter().any(|descriptor| descriptor.entries.len() > ITEMS_MAX) {
            return Ok(too_large(&format!("more than {ITEMS_MAX} descriptors or entries"), extensions));
        }
        let hits: SmallVec<[_; 16]> = sent.iter().map(hits).collect();
        let step = step(call)?;
        let settings = emulation::options(extensions);
        // envoyproxy/ratelimit's option to charge no other limit of a request that exceeds one.
        let spares_other_limits = settings.is_some_and(|settings| settings.stop_increment_when_over_limit);
        let units = settings.map(|settings| settings.calendar_units).unwrap_or_default();
        let mut options = timeout::for_proxy(budget).with_calendar_units(units);
        if sent.len() > 1 && spares_other_limits && step.is_none() {
            let started = Instant::now();
            let peeking = timeout::for_proxy(budget.map(|budget| budget / 2)).with_calendar_units(units);
            Box::pin(self.spare_other_limits(&mut request, &hits, peeking)).await;
            // Without a caller's timeout, the check has a server's timeout of its own.
            options = options.after_waiting(budget.map_or(Duration::ZERO, |_| started.elapsed()));
        }
        // Peeks rely on exact remaining counts, so they turn leases off.
        let options = options
            .with_hits(&hits)
            .in_step(step)
            .exact_counts(spares_other_limits || step.is_some())
            .may_reset(self.allows_reset && may_reset(extensions));
        let answer = match self.decider.check_with(&request, options).await {
            Err(CheckError::Invalid { field, message }) if field == "descriptors" => {
                return Ok(too_large(&message, extensions));
            }
            answer => answer?,
        };
        crate::emulation::respond(call, &request, &answer, extensions)
    }

    /// If some descriptors are about to exceed their limit, sets the cost of the others to zero. As in envoyproxy/ratelimit,
    /// this read and the later count are not atomic. A failed read changes nothing.
    async fn spare_other_limits(&self, request: &mut Request<'_>, hits: &[Hits], options: CheckOptions<'_>) {
        let mut peek = request.clone();
        peek.descriptors.iter_mut().for_each(|descriptor| descriptor.cost = 0);
        let Ok(before) = self.decider.check_with(&peek, options).await else { return };
        let descriptors = request.descriptors.iter_mut().zip(&before.descriptors).zip(hits);
        let counted = descriptors.filter(|(_, hits)| **hits != Hits::Negative).map(|(pair, _)| pair);
        let (over, within): (Vec<_>, Vec<_>) = counted.partition(|(descriptor, before)| {
            before.matched.first().is_some_and(|limit| would_exceed(limit, descriptor.cost))
        });
        if !over.is_empty() {
            within.into_iter().for_each(|(descriptor, _)| descriptor.cost = 0);
        }
    }
}

/// Whether `cost` does not fit into what a peek found left of an envoyproxy/ratelimit limit.
fn would_exceed(peeked: &RuleAnswer, cost: u64) -> bool {
    // A limit of 0 has no counter, so only hits can exceed it.
    let counter = peeked.decision().filter(|_| peeked.limit.n() > 0);
    let (allowed, remaining) =
        counter.map_or((true, peeked.limit.n()), |left| (left.allowed, left.remaining));
    peeked.rule.ratelimit().is_some() && (!allowed || remaining < cost)
}

/// Which of a request's two calls this is, if it has two.
fn step(call: &Call) -> Result<Option<Step>, CheckError> {
    let refund = || call.message().descriptors.iter().position(|descriptor| descriptor.is_negative_hits);
    match call.quota_mode() {
        Some(QuotaMode::Default | QuotaMode::CheckAndConsume) => Ok(None),
        Some(QuotaMode::Consume) => Ok(Some(Step::Consume)),
        Some(QuotaMode::Check) => refund().map_or(Ok(Some(Step::Check)), |index| {
            let field = format!("descriptors[{index}].is_negative_hits");
            Err(bounds::invalid(field, "a CHECK changes nothing; send the refund with quota_mode CONSUME"))
        }),
        Some(_) | None => Err(bounds::invalid("quota_mode", format!("it is unknown; use {QUOTA_MODES}"))),
    }
}

/// The request. Only what Envoy's configuration sets can be invalid here, nothing that an end user sends.
fn validated_request(call: &Call) -> Result<Request<'_>, CheckError> {
    bounds::native_or_ratelimit_domain(&call.message().domain)?;
    call.request().map_err(|error| bounds::invalid(error.field(), error.to_string()))
}

/// Whether a descriptor is a refund, has a cost of its own, or shares the cost of the request.
const fn hits(descriptor: &RateLimitDescriptor) -> Hits {
    match (descriptor.is_negative_hits, descriptor.hits_addend) {
        (true, _) => Hits::Negative,
        (false, Some(_)) => Hits::OfDescriptor,
        (false, None) => Hits::OfRequest,
    }
}

/// A refusal whose body says which bound the request exceeds. In global shadow mode nothing is refused.
fn too_large(bound: &str, extensions: &Extensions) -> RateLimitResponse {
    if emulation::options(extensions).is_some_and(|settings| settings.shadow_mode) {
        return RateLimitResponse { overall_code: Code::Ok.into(), ..RateLimitResponse::default() };
    }
    let raw_body = format!("the request is too large for the rate limiter: {bound}\n").into();
    RateLimitResponse { overall_code: Code::OverLimit.into(), raw_body, ..RateLimitResponse::default() }
}

#[cfg(test)]
mod tests;
