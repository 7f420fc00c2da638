//! The response in the form that envoyproxy/ratelimit gives, for domains that come from its files.
//!
//! Each descriptor has at most one limit. Unlike native rules, a limit in shadow mode shows in its status.

use leasehold_limit::CalendarUnit;
use leasehold_limit::check::{Answer, Outcome, RuleAnswer};
use leasehold_limit::rules::{Metadata, is_unlimited};
use leasehold_model::Nanos;
use prost_types::value::Kind;
use prost_types::{Struct, Value};

use super::quota_groups::{BACKEND_KEYS, QuotaGroups, backend};
use super::unit::unit_of_rule;
use super::{Code, HeaderValue, RateLimitDescriptor, RateLimitRequest, RateLimitResponse};
use crate::duration::to_proto_secs;
use crate::proto::envoy::service::ratelimit::v3::rate_limit_response::rate_limit::Unit;
use crate::proto::envoy::service::ratelimit::v3::rate_limit_response::{DescriptorStatus, RateLimit};

/// The settings of envoyproxy/ratelimit that change its responses.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ResponseOptions {
    /// The overall code is always OK.
    pub shadow_mode: bool,
    /// Every limit is in quota mode, in which limits are alternatives to each other.
    pub quota_mode: bool,
    /// Describe the request in `dynamic_metadata`.
    pub dynamic_metadata: bool,
    /// Names of the headers for the limit, what remains, and the seconds to the reset. `None`: no headers.
    pub headers: Option<[String; 3]>,
    /// The same for the request that goes upstream.
    pub request_headers: Option<[String; 3]>,
    /// Add headers for the strictest limit of each unit, such as `RateLimit-Remaining-Minutes`.
    pub per_unit_headers: bool,
    /// The units whose windows follow the UTC calendar.
    pub calendar_units: [Option<CalendarUnit>; 3],
    /// A request that exceeds some of its limits is not counted against the others.
    pub stop_increment_when_over_limit: bool,
    /// `/healthcheck` fails while no domain is loaded.
    pub healthy_only_with_rules: bool,
}

/// One descriptor of a call.
#[derive(Clone, Copy)]
struct Answered<'a> {
    sent: &'a RateLimitDescriptor,
    limit: Option<&'a RuleAnswer>,
    status: &'a DescriptorStatus,
    is_quota: bool,
}

impl Answered<'_> {
    fn is_over(&self) -> bool {
        self.status.code() == Code::OverLimit
    }
}

impl ResponseOptions {
    /// The response, in the form of the answer's rules. `None`: an outage leaves the request undecided, and the call must
    /// fail.
    #[must_use]
    pub fn response(&self, request: &RateLimitRequest, answer: &Answer) -> Option<RateLimitResponse> {
        let is_native = answer.matched().any(|one| one.rule.ratelimit().is_none());
        let mut response = if is_native { answer.into() } else { self.compatible(request, answer)? };
        if self.shadow_mode {
            response.set_overall_code(Code::Ok);
        }
        Some(response)
    }

    fn compatible(&self, request: &RateLimitRequest, answer: &Answer) -> Option<RateLimitResponse> {
        let limits = answer.descriptors.iter().map(|descriptor| descriptor.matched.first());
        let limits = request.descriptors.iter().zip(limits);
        let statuses: Vec<_> = limits.clone().map(|(sent, limit)| status(sent, limit)).collect();
        let is_quota =
            |limit: &RuleAnswer| (self.quota_mode || limit.rule.quota_mode()) && !is_unlimited(&limit.limit);
        let answered = limits.zip(&statuses).map(|((sent, limit), status)| Answered {
            sent,
            limit,
            status,
            is_quota: limit.is_some_and(is_quota),
        });
        let mut quotas = QuotaGroups::default();
        answered.clone().filter(|one| one.is_quota).for_each(|one| quotas.add(one.sent, one.is_over()));
        let refusing = answered.clone().filter(|one| one.is_over() && !one.is_quota);
        let refusing = refusing.rev().map(|one| one.status).min_by_key(|status| status.limit_remaining);
        let is_over = refusing.is_some() || quotas.refuse();
        if !is_over && answer.matched().any(is_undecided) {
            return None;
        }
        let headers = |names: &Option<[String; 3]>| {
            let names = names.as_ref()?;
            limit_headers(names, refusing.or_else(|| strictest(statuses.iter()))?)
        };
        let mut response_headers_to_add =
            if self.per_unit_headers { per_unit_headers(&statuses) } else { Vec::new() };
        response_headers_to_add.extend(headers(&self.headers).into_iter().flatten());
        Some(RateLimitResponse {
            overall_code: code(is_over),
            response_headers_to_add,
            request_headers_to_add: headers(&self.request_headers).map(Vec::from).unwrap_or_default(),
            dynamic_metadata: self.dynamic_metadata.then(|| dynamic_metadata(request, answered, &quotas)),
            statuses,
            ..RateLimitResponse::default()
        })
    }
}

/// Of the statuses with a limit, the first that refuses or has the least left.
fn strictest<'a>(statuses: impl Iterator<Item = &'a DescriptorStatus>) -> Option<&'a DescriptorStatus> {
    let limited = statuses.filter(|status| status.current_limit.is_some());
    limited.min_by_key(|status| (status.code() != Code::OverLimit, status.limit_remaining))
}

fn limit_headers(names: &[String; 3], status: &DescriptorStatus) -> Option<[HeaderValue; 3]> {
    let [limit, remaining, reset] = names.clone();
    Some([
        header(limit, status.current_limit.as_ref()?.requests_per_unit),
        header(remaining, status.limit_remaining),
        header(reset, status.duration_until_reset?.seconds),
    ])
}

/// Units are in the order of their first descriptor.
fn per_unit_headers(statuses: &[DescriptorStatus]) -> Vec<HeaderValue> {
    let unit = |status: &DescriptorStatus| status.current_limit.as_ref().map(RateLimit::unit);
    let (mut seen, mut headers) = (Vec::new(), Vec::new());
    for own in statuses.iter().filter_map(unit) {
        let of_unit = statuses.iter().filter(|status| unit(status) == Some(own));
        if !seen.contains(&own)
            && let Some(DescriptorStatus { current_limit: Some(limit), limit_remaining, .. }) =
                strictest(of_unit)
        {
            seen.push(own);
            let (initial, rest) = own.as_str_name().split_at(1);
            let name = |what| format!("RateLimit-{what}-{initial}{}s", rest.to_lowercase());
            headers.push(header(name("Limit"), limit.requests_per_unit));
            headers.push(header(name("Remaining"), limit_remaining));
        }
    }
    headers
}

fn header(key: String, value: impl ToString) -> HeaderValue {
    HeaderValue { key, value: value.to_string(), ..HeaderValue::default() }
}

/// Whether an enforced counter is unavailable and its file sets no `on_unavailable`, so that the proxy must decide.
fn is_undecided(limit: &RuleAnswer) -> bool {
    limit.outcome == Outcome::Unavailable
        && !limit.rule.shadow
        && limit.rule.ratelimit().is_some_and(|settings| !settings.declares_failure_mode())
}

fn code(is_over: bool) -> i32 {
    i32::from(if is_over { Code::OverLimit } else { Code::Ok })
}

fn status(sent: &RateLimitDescriptor, limit: Option<&RuleAnswer>) -> DescriptorStatus {
    // A limit of 0 refuses even a call without hits.
    let is_closed = |limit: &RuleAnswer| limit.limit.n() == 0 && !limit.rule.shadow && !sent.is_negative_hits;
    let mut status = DescriptorStatus {
        code: code(limit.is_some_and(|limit| limit.violated() || is_closed(limit))),
        ..DescriptorStatus::default()
    };
    let Some((answer, decision)) = limit.and_then(|limit| Some((limit, limit.decision()?))) else {
        return status;
    };
    status.limit_remaining = u32::try_from(decision.remaining).unwrap_or(u32::MAX);
    if !is_unlimited(&answer.limit) {
        let period = unit_of_rule(answer, answer.limit.period());
        status.current_limit = Some(RateLimit {
            requests_per_unit: u32::try_from(answer.limit.n()).unwrap_or(u32::MAX),
            unit: period.unit.into(),
            name: answer.rule.ratelimit().map(|settings| settings.name().to_owned()).unwrap_or_default(),
            unit_multiplier: (period.count != 1).then_some(period.count),
        });
        let is_fresh = decision.reset_after == Nanos::ZERO;
        status.duration_until_reset =
            Some(to_proto_secs(if is_fresh { answer.limit.period() } else { decision.reset_after }));
    }
    status
}

/// Describes the request, and the descriptors that it may still be routed by.
fn dynamic_metadata<'a>(
    request: &RateLimitRequest,
    answered: impl Iterator<Item = Answered<'a>>,
    quotas: &QuotaGroups<'a>,
) -> Struct {
    let (mut merged, mut backends) = (Struct::default(), Vec::new());
    for one in answered.filter(|one| one.limit.is_none_or(|limit| !is_unlimited(&limit.limit))) {
        if one.is_over() || (one.is_quota && quotas.is_exhausted(one.sent)) {
            continue;
        }
        if let Some(settings) = one.limit.and_then(|limit| limit.rule.ratelimit()) {
            merge(&mut merged, settings.metadata());
        }
        let new = backend(one.sent).filter(|backend| !backends.contains(backend));
        backends.extend(new);
    }
    let describe_backend = |values: [&str; 2]| {
        let fields = [0, 1].map(|index| (BACKEND_KEYS[index], Some(values[index].into())));
        Value::from(Kind::StructValue(object(fields)))
    };
    let backends: Vec<_> = backends.into_iter().map(describe_backend).collect();
    object([
        ("domain", Some(request.domain.clone().into())),
        ("descriptors", Some(request.descriptors.iter().map(describe).collect::<Vec<_>>().into())),
        ("hitsAddend", (request.hits_addend != 0).then(|| request.hits_addend.into())),
        ("metadata", (!merged.fields.is_empty()).then(|| Kind::StructValue(merged).into())),
        // An empty list tells the gateway that every backend is exhausted.
        ("passedBackends", (!quotas.is_empty()).then(|| backends.into())),
    ])
}

fn describe(descriptor: &RateLimitDescriptor) -> Value {
    let entries =
        descriptor.entries.iter().map(|entry| Value::from(format!("{}={}", entry.key, entry.value)));
    let limit = descriptor.limit.as_ref();
    let limit = limit.map(|limit| {
        let unit = Unit::try_from(limit.unit).unwrap_or_default();
        format!("requests_per_unit:{} unit:{}", limit.requests_per_unit, unit.as_str_name())
    });
    let described = object([
        ("entries", Some(entries.collect::<Vec<_>>().into())),
        ("limit", limit.map(Value::from)),
        ("hitsAddend", descriptor.hits_addend.map(|hits| (hits as f64).into())),
    ]);
    Kind::StructValue(described).into()
}

fn object<const N: usize>(fields: [(&str, Option<Value>); N]) -> Struct {
    Struct {
        fields: fields.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect(),
    }
}

/// The first value of a name stays, and maps are merged at every depth.
fn merge(into: &mut Struct, fields: &[(String, Metadata)]) {
    for (name, new) in fields {
        let existing = into.fields.entry(name.clone()).or_insert_with(|| value(new));
        if let (Some(Kind::StructValue(existing)), Metadata::Map(new)) = (&mut existing.kind, new) {
            merge(existing, new);
        }
    }
}

fn value(metadata: &Metadata) -> Value {
    match metadata {
        Metadata::Null => Kind::NullValue(0).into(),
        Metadata::Bool(truth) => (*truth).into(),
        Metadata::Number(number) => (*number).into(),
        Metadata::Text(text) => text.clone().into(),
        Metadata::List(items) => items.iter().map(value).collect::<Vec<_>>().into(),
        Metadata::Map(fields) => {
            let fields = fields.iter().map(|(name, field)| (name.clone(), value(field))).collect();
            Kind::StructValue(Struct { fields }).into()
        }
    }
}
