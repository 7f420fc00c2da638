//! `/v1/report` records usage after the fact, and `/v1/refund` credits an overcharge.
//!
//! The body is that of one check, with an optional `rule`. The answer is 200 with the counters
//! afterwards, even if they are in debt.

use axum::extract::{Request, State};
use axum::response::Response;
use leasehold_decide::Usage;

use super::request::Check;
use super::routes::{ApiState, JsonApi, json_object, with_correlation_id};
use super::{answer, body};
use crate::access::caller::{may_reset, may_use_domain};
use crate::{Decider, is_unknown_domain};

/// `POST /v1/report`.
pub(super) async fn report<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    record(&api, Usage::Report, request).await
}

/// `POST /v1/refund`.
pub(super) async fn refund<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    record(&api, Usage::Refund, request).await
}

async fn record<D: Decider>(api: &JsonApi<D>, usage: Usage, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let work = async {
        let budget = body::budget(&parts.headers)?;
        let bytes = body::read_json(&parts.headers, body, api.config.check_bytes_max).await?;
        let (mut check, rule) = Check::parse_usage(&bytes)?;
        if let Some(key) = body::idempotency_key(&parts.headers)? {
            check.set_request_id(key)?;
        }
        let request = check.request(&*api.decider)?;
        may_use_domain(&parts.extensions, request.domain)?;
        // A refund is a partial reset, so most rules refund only for a caller that may reset counters.
        let may_reset = api.config.reset && may_reset(&parts.extensions);
        let options = check.options(budget).recording(usage, rule.as_deref()).may_reset(may_reset);
        let answer = api.decider.check_with(&request, options).await?;
        let response = json_object(|map| {
            answer::write_matched_rules(map, &answer);
            map.member("degraded", &answer.degraded);
            map.member("rules_version", &answer.rules_version.0);
            if is_unknown_domain(&*api.decider, request.domain, &answer) {
                map.member("unknown_domain", &true);
            }
        });
        Ok(api.with_readiness(&answer, response))
    };
    with_correlation_id(&parts.headers, work).await
}
