//! The response in the form that envoyproxy/ratelimit gives, for domains that come from its files.
//!
//! Each descriptor has at most one limit. Unlike native rules, a limit in shadow mode shows in its status.

use leasehold_limit::check::{Answer, Outcome, RuleAnswer};
use leasehold_limit::rules::{Metadata, is_unlimited};
use leasehold_model::Nanos;
use prost_types::value::Kind;
use prost_types::{Struct, Value};

use super::unit::unit_of_rule;
use super::{Code, HeaderValue, RateLimitDescriptor, RateLimitRequest, RateLimitResponse};
use crate::duration::to_proto_secs;
use crate::proto::envoy::service::ratelimit::v3::rate_limit_response::{DescriptorStatus, RateLimit};

/// The settings of envoyproxy/ratelimit that change its responses.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ResponseOptions {
    /// The overall code is always OK.
    pub shadow_mode: bool,
    /// Every limit is in quota mode, in which a request is refused only if all such limits refuse it.
    pub quota_mode: bool,
    /// Describe the request in `dynamic_metadata`.
    pub dynamic_metadata: bool,
    /// Names of the headers for the limit, what remains, and the seconds to the reset. `None`: no headers.
    pub headers: Option<[String; 3]>,
    /// A request that exceeds some of its limits is not counted against the others.
    pub stop_increment_when_over_limit: bool,
    /// `/healthcheck` fails while no domain is loaded.
    pub healthy_only_with_rules: bool,
}

/// A descriptor's limit and status.
type Limited<'a> = (&'a RuleAnswer, &'a DescriptorStatus);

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
        let statuses: Vec<_> = limits.clone().map(status).collect();
        let limited = limits.clone().zip(&statuses).filter_map(|(limit, status)| Some((limit?, status)));
        let is_quota = |limit: &RuleAnswer| self.quota_mode || limit.rule.quota_mode();
        let refusing = limited.clone().rfind(|(limit, _)| limit.violated() && !is_quota(limit));
        // Explicitly unlimited descriptors are skipped. If `quota_mode` is on globally, a descriptor that matches
        // no rule counts as a quota that allows the request.
        let mut quotas = limits
            .filter(|limit| {
                limit.map_or(self.quota_mode, |limit| is_quota(limit) && !is_unlimited(&limit.limit))
            })
            .peekable();
        let is_over = refusing.is_some()
            || quotas.peek().is_some() && quotas.all(|limit| limit.is_some_and(RuleAnswer::violated));
        if !is_over && answer.matched().any(is_undecided) {
            return None;
        }
        let counted = limited.filter(|(_, status)| status.current_limit.is_some());
        let strictest = refusing.or_else(|| counted.min_by_key(|(_, status)| status.limit_remaining));
        Some(RateLimitResponse {
            overall_code: code(is_over),
            response_headers_to_add: strictest
                .and_then(|strictest| self.header_values(strictest))
                .unwrap_or_default(),
            dynamic_metadata: self.dynamic_metadata.then(|| dynamic_metadata(request, answer)),
            statuses,
            ..RateLimitResponse::default()
        })
    }

    fn header_values(&self, (strictest, status): Limited<'_>) -> Option<Vec<HeaderValue>> {
        let (names, reset) = (self.headers.clone()?, status.duration_until_reset?.seconds);
        let values = [strictest.limit.n().to_string(), status.limit_remaining.to_string(), reset.to_string()];
        Some(
            names
                .into_iter()
                .zip(values)
                .map(|(key, value)| HeaderValue { key, value, ..HeaderValue::default() })
                .collect(),
        )
    }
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

fn status(limit: Option<&RuleAnswer>) -> DescriptorStatus {
    let mut status = DescriptorStatus {
        code: code(limit.is_some_and(RuleAnswer::violated)),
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

fn dynamic_metadata(request: &RateLimitRequest, answer: &Answer) -> Struct {
    let mut merged = Struct::default();
    let passed = answer.matched().filter(|limit| !limit.violated() && !is_unlimited(&limit.limit));
    for settings in passed.filter_map(|limit| limit.rule.ratelimit()) {
        merge(&mut merged, settings.metadata());
    }
    object([
        ("domain", Some(request.domain.clone().into())),
        ("descriptors", Some(request.descriptors.iter().map(describe).collect::<Vec<_>>().into())),
        ("hitsAddend", (request.hits_addend != 0).then(|| request.hits_addend.into())),
        ("metadata", (!merged.fields.is_empty()).then(|| Kind::StructValue(merged).into())),
    ])
}

fn describe(descriptor: &RateLimitDescriptor) -> Value {
    let entries =
        descriptor.entries.iter().map(|entry| Value::from(format!("{}={}", entry.key, entry.value)));
    let limit = descriptor.limit.as_ref();
    let limit = limit.map(|limit| {
        format!("requests_per_unit:{} unit:{}", limit.requests_per_unit, limit.unit().as_str_name())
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
