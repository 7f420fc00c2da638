//! The gRPC service `leasehold.v1.Limiter`: check, batch, peek, reset, report and refund.

pub(super) mod quotas;

use std::sync::Arc;

use axum::BoxError;
use bytes::Bytes;
use http::HeaderMap;
use http::request::Parts;
use hyper::body::Body;
use leasehold_decide::{CheckOptions, Usage};
use leasehold_limit::RetryAfter;
use leasehold_limit::check::{Answer, Descriptor, Request, Verdict};
use leasehold_wire::check::{attributes, descriptor, peek_descriptor, usage_descriptor};
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::proto::leasehold::v1::limiter_server::{Limiter, LimiterServer};
use leasehold_wire::{Message as _, status};
use tonic::{Code, Extensions, Response, Status};

use super::metadata::{budget, wants_denials_as_errors};
use super::{check_status, unary};
use crate::access::caller::{may_reset, may_use_domain};
use crate::http::RESET_DISABLED_MESSAGE;
use crate::request::batch::Batch;
use crate::request::timeout::reset_within;
use crate::{CheckError, Decider, ResetTarget, bounds, is_unknown_domain};

/// Serves a [`Decider`] over gRPC.
#[derive(Debug)]
pub struct LimiterService<D> {
    decider: Arc<D>,
    allows_reset: bool,
}

/// The tonic server. Unless `allows_reset` is set, a reset gets `PERMISSION_DENIED`.
#[must_use]
pub fn limiter_server<D: Decider>(decider: Arc<D>, allows_reset: bool) -> LimiterServer<LimiterService<D>> {
    LimiterServer::new(LimiterService::new(decider, allows_reset))
        .max_decoding_message_size(bounds::MESSAGE_BYTES_MAX)
}

#[tonic::async_trait]
impl<D: Decider> Limiter for LimiterService<D> {
    async fn check(
        &self,
        request: tonic::Request<v1::CheckRequest>,
    ) -> Result<Response<v1::CheckResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let headers = metadata.into_headers();
        let options = CheckOptions::within(budget(&headers));
        self.check_one(&message, &extensions, options, wants_denials_as_errors(&headers))
            .await
            .map(Response::new)
    }

    async fn check_batch(
        &self,
        request: tonic::Request<v1::CheckBatchRequest>,
    ) -> Result<Response<v1::CheckBatchResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        self.batch(&metadata.into_headers(), &extensions, &message.checks).await.map(Response::new)
    }

    async fn peek(
        &self,
        request: tonic::Request<v1::PeekRequest>,
    ) -> Result<Response<v1::CheckResponse>, Status> {
        let (metadata, extensions, message) = request.into_parts();
        let headers = metadata.into_headers();
        let validated = self.request(&message.domain, &extensions, peek_descriptor(&message), "");
        let options = CheckOptions::within(budget(&headers)).peeking(true);
        self.decide(validated, options, wants_denials_as_errors(&headers)).await.map(Response::new)
    }

    async fn reset(
        &self,
        request: tonic::Request<v1::ResetRequest>,
    ) -> Result<Response<v1::ResetResponse>, Status> {
        if !self.allows_reset {
            return Err(Status::permission_denied(RESET_DISABLED_MESSAGE));
        }
        let (metadata, extensions, message) = request.into_parts();
        let attributes = attributes(&message.attributes);
        bounds::domain(&message.domain).map_err(|error| check_status(&error))?;
        may_use_domain(&extensions, &message.domain).map_err(|error| check_status(&error))?;
        bounds::nonempty_attributes("attributes", &attributes).map_err(|error| check_status(&error))?;
        bounds::attributes("attributes", &attributes).map_err(|error| check_status(&error))?;
        let rule = (!message.rule.is_empty()).then_some(message.rule.as_str());
        let target = ResetTarget { domain: &message.domain, attributes: &attributes, rule };
        let reset = reset_within(&*self.decider, target, budget(metadata.as_ref())).await;
        Ok(Response::new(v1::ResetResponse { reset: reset.map_err(|error| check_status(&error))? }))
    }

    async fn report(
        &self,
        request: tonic::Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageResponse>, Status> {
        self.record(Usage::Report, request).await.map(Response::new).map_err(|error| check_status(&error))
    }

    async fn refund(
        &self,
        request: tonic::Request<v1::UsageRequest>,
    ) -> Result<Response<v1::UsageResponse>, Status> {
        self.record(Usage::Refund, request).await.map(Response::new).map_err(|error| check_status(&error))
    }
}

impl<D: Decider> LimiterService<D> {
    pub(crate) const CHECK_PATH: &str = "/leasehold.v1.Limiter/Check";

    pub(crate) const fn new(decider: Arc<D>, allows_reset: bool) -> Self {
        Self { decider, allows_reset }
    }

    /// Answers a request to [`Self::CHECK_PATH`].
    pub(crate) async fn serve_check<B>(&self, parts: Parts, body: B) -> http::Response<tonic::body::Body>
    where
        B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
    {
        let result = async {
            let Parts { headers, extensions, .. } = &parts;
            let message =
                v1::CheckRequest::decode(unary::read(headers, body).await?).map_err(unary::undecodable)?;
            let options = CheckOptions::within(budget(headers));
            self.check_one(&message, extensions, options, wants_denials_as_errors(headers)).await
        }
        .await;
        unary::respond(parts.headers, result)
    }

    /// Charges tokens that were already used (a *report*), or refunds some, without checking the limit.
    async fn record(
        &self,
        usage: Usage,
        request: tonic::Request<v1::UsageRequest>,
    ) -> Result<v1::UsageResponse, CheckError> {
        let (metadata, extensions, message) = request.into_parts();
        let request =
            self.request(&message.domain, &extensions, usage_descriptor(&message), &message.request_id)?;
        let options = CheckOptions::within(budget(&metadata.into_headers()))
            .recording(usage, Some(message.rule.as_str()).filter(|rule| !rule.is_empty()))
            .may_reset(self.allows_reset && may_reset(&extensions));
        let answer = self.decider.check_with(&request, options).await?;
        Ok(self.response(&request, &answer).into())
    }

    fn response(&self, request: &Request<'_>, answer: &Answer) -> v1::CheckResponse {
        v1::CheckResponse {
            unknown_domain: is_unknown_domain(&*self.decider, request.domain, answer),
            ..answer.into()
        }
    }

    async fn check_one(
        &self,
        message: &v1::CheckRequest,
        extensions: &Extensions,
        options: CheckOptions<'_>,
        denials_as_errors: bool,
    ) -> Result<v1::CheckResponse, Status> {
        let validated = self.request(&message.domain, extensions, descriptor(message), &message.request_id);
        self.decide(validated, options, denials_as_errors).await
    }

    async fn batch(
        &self,
        headers: &HeaderMap,
        extensions: &Extensions,
        checks: &[v1::CheckRequest],
    ) -> Result<v1::CheckBatchResponse, Status> {
        if checks.is_empty() {
            return Err(status::invalid("checks", "it is empty; send at least one check"));
        }
        bounds::at_most("checks", checks.len(), bounds::BATCH_MAX, "checks")
            .map_err(|error| check_status(&error))?;
        let denials_as_errors = wants_denials_as_errors(headers);
        let batch = &Batch::start(budget(headers));
        let items = checks.iter().map(|check| async move {
            self.check_one(check, extensions, batch.item(CheckOptions::within), denials_as_errors).await
        });
        let count_matched_limits = |decided: &Result<v1::CheckResponse, Status>| {
            decided.as_ref().map_or(0, |response| response.matched.len())
        };
        let batch_full_error = || Err(Status::out_of_range(bounds::BATCH_FULL_MESSAGE));
        let results = crate::request::batch::decide(items, count_matched_limits, batch_full_error)
            .await
            .into_iter()
            .map(|decided| {
                let result = match decided {
                    Ok(response) => v1::batch_result::Result::Response(response),
                    Err(error) => v1::batch_result::Result::Error(status::to_proto(&error)),
                };
                v1::BatchResult { result: Some(result) }
            });
        let results = results.collect();
        Ok(v1::CheckBatchResponse { results })
    }

    /// Validates and authorizes a request. An empty request id counts as absent.
    fn request<'a>(
        &self,
        domain: &'a str,
        extensions: &Extensions,
        descriptor: Descriptor<'a>,
        request_id: &str,
    ) -> Result<Request<'a>, CheckError> {
        bounds::domain(domain)?;
        may_use_domain(extensions, domain)?;
        bounds::nonempty_attributes("attributes", &descriptor.attributes)?;
        bounds::attributes("attributes", &descriptor.attributes)?;
        let request_id = match request_id {
            "" => None,
            text => {
                bounds::request_id(text)?;
                Some(self.decider.request_id(domain, text))
            }
        };
        Ok(Request { domain, descriptors: vec![descriptor], request_id })
    }

    async fn decide(
        &self,
        validated: Result<Request<'_>, CheckError>,
        options: CheckOptions<'_>,
        denials_as_errors: bool,
    ) -> Result<v1::CheckResponse, Status> {
        let request = validated.map_err(|error| check_status(&error))?;
        let answer =
            self.decider.check_with(&request, options).await.map_err(|error| check_status(&error))?;
        match denial_status(&answer) {
            Some(denial_status) if denials_as_errors => Err(denial_status),
            Some(_) | None => Ok(self.response(&request, &answer)),
        }
    }
}

/// A refusal as a status, for callers that asked for it.
fn denial_status(answer: &Answer) -> Option<Status> {
    let (code, what) = match answer.verdict {
        Verdict::Allowed => return None,
        Verdict::OverLimit => (Code::ResourceExhausted, "over the limit"),
        Verdict::Unavailable => (Code::Unavailable, answer.unavailable_reason()),
    };
    let is_cause = crate::http::causes_of_denial(answer);
    let names: Vec<_> =
        answer.matched().filter(|matched| is_cause(matched)).map(|matched| &*matched.rule.name).collect();
    let message = format!("{what}: {}", names.join(", "));
    Some(match answer.retry_after() {
        Some(RetryAfter::In(time)) => status::with_retry(code, &message, time),
        Some(RetryAfter::Never) | None => Status::new(code, message),
    })
}

#[cfg(test)]
mod tests;
