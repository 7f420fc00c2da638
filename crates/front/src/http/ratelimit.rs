//! The HTTP routes of envoyproxy/ratelimit: `/json`, which is `ShouldRateLimit` in proto3 JSON, and `/healthcheck`.

use std::future::{self, Ready};
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::StatusCode;
use leasehold_wire::proto::envoy::config::core::v3::HeaderValue;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::{
    Entry, RateLimitOverride,
};
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::{Code, DescriptorStatus};
use leasehold_wire::proto::envoy::service::ratelimit::v3::{RateLimitRequest, RateLimitResponse};
use leasehold_wire::rls::{Call, QuotaMode, Struct, ValueKind, override_unit_number};
use serde_json::{Value, json};

use super::body;
use super::json::{Json, Path};
use super::problem::Problem;
use super::routes::{self, ApiState};
use crate::rls::{QUOTA_MODES, RlsService};
use crate::{CheckError, Decider, Readiness};

/// `GET /healthcheck`: 200 `OK` when ready, else 500.
pub(super) fn healthcheck<D: Decider>(State(api): ApiState<D>) -> Ready<(StatusCode, &'static str)> {
    future::ready(match api.decider.readiness() {
        Readiness::Ready => (StatusCode::OK, "OK"),
        Readiness::NotReady(_) => (StatusCode::INTERNAL_SERVER_ERROR, ""),
    })
}

/// `/json`, with any method and content type: 200 or 429 with the response.
pub(super) async fn should_rate_limit<D: Decider>(
    State(api): ApiState<D>,
    request: Request,
) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let budget = body::budget(&parts.headers)?;
    let bytes = body::read(&parts.headers, body, api.config.batch_bytes_max).await?;
    let call = parse(&bytes)?;
    let may_reset_counters = api.config.reset;
    let service = RlsService::new(Arc::clone(&api.decider), may_reset_counters);
    let response = service.decide(&call, &parts.extensions, budget).await?;
    let is_over = response.overall_code() == Code::OverLimit;
    let status = if is_over { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::OK };
    Ok((status, routes::json(&render(&response, call.quota_mode()))).into_response())
}

/// Proto3 JSON takes each field under its camel-case name and under its own.
fn parse(body: &[u8]) -> Result<Call, CheckError> {
    let at = Path::Root;
    let [domain, descriptors, hits, hits_alias, mode, mode_alias] = Json::parse(body)?
        .fields(&at, ["domain", "descriptors", "hitsAddend", "hits_addend", "quotaMode", "quota_mode"])?;
    let message = RateLimitRequest {
        domain: text(domain, &at.field("domain"))?,
        descriptors: list(descriptors, &at.field("descriptors"), descriptor)?,
        hits_addend: number(hits.or(hits_alias), &at.field("hitsAddend"))?.unwrap_or(0),
    };
    let mode = mode.or(mode_alias).map(|mode| quota_mode(mode, &at.field("quotaMode"))).transpose()?;
    Ok(Call::from(message).with_quota_mode(mode.unwrap_or_default()))
}

fn quota_mode(json: Json<'_>, at: &Path<'_>) -> Result<QuotaMode, CheckError> {
    QuotaMode::from_json(&json.scalar(at)?).ok_or_else(|| at.wrong_value_error(QUOTA_MODES, "no mode"))
}

fn descriptor(json: Json<'_>, at: &Path<'_>) -> Result<RateLimitDescriptor, CheckError> {
    let [entries, limit, hits, hits_alias, negative, negative_alias] = json.fields(
        at,
        ["entries", "limit", "hitsAddend", "hits_addend", "isNegativeHits", "is_negative_hits"],
    )?;
    Ok(RateLimitDescriptor {
        entries: list(entries, &at.field("entries"), entry)?,
        limit: limit.map(|limit| limit_override(limit, &at.field("limit"))).transpose()?,
        hits_addend: number(hits.or(hits_alias), &at.field("hitsAddend"))?,
        is_negative_hits: match negative.or(negative_alias) {
            None => false,
            Some(Json::Bool(negative)) => negative,
            Some(other) => {
                return Err(at.field("isNegativeHits").wrong_value_error("true or false", other.kind()));
            }
        },
    })
}

fn entry(json: Json<'_>, at: &Path<'_>) -> Result<Entry, CheckError> {
    let [key, value] = json.fields(at, ["key", "value"])?;
    Ok(Entry { key: text(key, &at.field("key"))?, value: text(value, &at.field("value"))? })
}

fn limit_override(json: Json<'_>, at: &Path<'_>) -> Result<RateLimitOverride, CheckError> {
    let [requests, requests_alias, unit, multiplier, multiplier_alias] = json
        .fields(at, ["requestsPerUnit", "requests_per_unit", "unit", "unitMultiplier", "unit_multiplier"])?;
    let unit = unit.map_or(Ok(String::new()), |unit| number_text(unit, &at.field("unit")))?;
    let unit = override_unit_number(&unit).or_else(|| unit.parse().ok());
    Ok(RateLimitOverride {
        requests_per_unit: number(requests.or(requests_alias), &at.field("requestsPerUnit"))?.unwrap_or(0),
        unit: unit.ok_or_else(|| {
            at.field("unit").wrong_value_error("SECOND, MINUTE, HOUR, DAY, WEEK, MONTH or YEAR", "no unit")
        })?,
        unit_multiplier: number(multiplier.or(multiplier_alias), &at.field("unitMultiplier"))?,
    })
}

fn text(json: Option<Json<'_>>, at: &Path<'_>) -> Result<String, CheckError> {
    json.map_or(Ok(String::new()), |json| Ok(json.scalar(at)?.into_owned()))
}

/// Proto3 JSON takes numbers in quotes too.
fn number<T: std::str::FromStr>(json: Option<Json<'_>>, at: &Path<'_>) -> Result<Option<T>, CheckError> {
    let wanted = || format!("an unsigned integer of {} bits", 8 * size_of::<T>());
    let Some(json) = json else { return Ok(None) };
    let text = number_text(json, at)?;
    let found = if text.contains('.') { "not a whole number" } else { "out of range" };
    text.parse().map(Some).map_err(|_| at.wrong_value_error(&wanted(), found))
}

/// Protobuf's JSON takes `2.0` and `1e3` for integers.
fn number_text(json: Json<'_>, at: &Path<'_>) -> Result<String, CheckError> {
    Ok(if let Json::Fraction(number) = json { number.to_string() } else { json.scalar(at)?.into_owned() })
}

fn list<T>(
    json: Option<Json<'_>>,
    at: &Path<'_>,
    item: fn(Json<'_>, &Path<'_>) -> Result<T, CheckError>,
) -> Result<Vec<T>, CheckError> {
    let items = json.map_or(Ok(Vec::new()), |json| json.list(at, usize::MAX, "items"))?;
    items.into_iter().enumerate().map(|(index, json)| item(json, &at.index(index))).collect()
}

fn render(response: &RateLimitResponse, mode: Option<QuotaMode>) -> Value {
    let headers = |headers: &[HeaderValue]| {
        headers.iter().map(|header| json!({ "key": header.key, "value": header.value })).collect::<Value>()
    };
    without_defaults(json!({
        "overallCode": response.overall_code().as_str_name(),
        "statuses": response.statuses.iter().map(status).collect::<Value>(),
        "responseHeadersToAdd": headers(&response.response_headers_to_add),
        "requestHeadersToAdd": headers(&response.request_headers_to_add),
        "rawBody": STANDARD.encode(&response.raw_body),
        "dynamicMetadata": response.dynamic_metadata.as_ref().map(object),
        "quotaMode": mode.filter(|mode| *mode != QuotaMode::Default).map(QuotaMode::name),
    }))
}

fn status(status: &DescriptorStatus) -> Value {
    let limit = status.current_limit.as_ref().map(|limit| {
        without_defaults(json!({
            "name": limit.name,
            "requestsPerUnit": limit.requests_per_unit,
            "unit": limit.unit().as_str_name(),
            "unitMultiplier": limit.unit_multiplier,
        }))
    });
    without_defaults(json!({
        "code": status.code().as_str_name(),
        "currentLimit": limit,
        "limitRemaining": status.limit_remaining,
        "durationUntilReset": status.duration_until_reset.map(|duration| duration.to_string()),
    }))
}

/// Proto3 JSON omits fields that have their default value.
fn without_defaults(mut message: Value) -> Value {
    if let Some(fields) = message.as_object_mut() {
        fields.retain(|_, value| ![Value::Null, json!(0), json!(""), json!([])].contains(value));
    }
    message
}

fn object(object: &Struct) -> Value {
    object.fields.iter().map(|(name, field)| (name, value(field.kind.as_ref()))).collect()
}

fn value(kind: Option<&ValueKind>) -> Value {
    match kind {
        None | Some(ValueKind::NullValue(_)) => Value::Null,
        // Through text, so that a whole number is written without a fraction.
        Some(ValueKind::NumberValue(number)) => number.to_string().parse().unwrap_or_default(),
        Some(ValueKind::StringValue(text)) => json!(text),
        Some(ValueKind::BoolValue(flag)) => json!(flag),
        Some(ValueKind::StructValue(inner)) => object(inner),
        Some(ValueKind::ListValue(list)) => {
            list.values.iter().map(|item| value(item.kind.as_ref())).collect()
        }
    }
}
