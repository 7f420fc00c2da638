//! Renders a check's answer as JSON.
//!
//! An allowed request is answered with 200 and
//!
//! ```json
//! {"verdict": "allowed", "allowed": true,
//!  "matched": [{"rule": "login", "limit": "5/min", "algorithm": "sliding_log", "n": 5, "period_ns": 60000000000,
//!               "allowed": true, "source": "owner", "remaining": 4, "reset_after_ms": 60000}],
//!  "shadow_denied": [], "degraded": false, "rules_version": 1}
//! ```
//!
//! - `verdict`: `allowed`, `over_limit` or `unavailable`; `allowed` says whether to go ahead. A peek adds `would_allow`.
//! - `wait_ms`: only with shapers, the time to wait before going ahead.
//! - `matched`: every rule that applied, in rule order; `descriptor` is there when the request had several. Buckets add
//!   `burst`, shapers `queue`; a refused one adds `retry_after_ms` and `retry_after_ns`, or `"retryable": false`.
//!   `source` says who decided: the counter's `owner`, a sidecar's `lease` or its `deny_cache`, or, when the owner could
//!   not be reached, the `fallback` reserve. An undecided rule has `outcome` instead: `unavailable`,
//!   `unidentified` because an attribute of its key is absent or ambiguous, or `not_asked` because another limit had
//!   refused.
//! - `unknown_domain`: present and true when no rules are loaded for the domain.
//! - `shadow_denied`: shadow rules that would have refused.
//! - Milliseconds are rounded up; `_ns` members are exact.
//!
//! A refused request is answered with 429 (or 503 when it can't be decided) and a problem (RFC 9457) that has the members
//! above and `retry_after_ms` or `"retryable": false`, `max_cost`, `violated-policies`.

use std::fmt;

use axum::body::Body;
use axum::response::Response;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, StatusCode};
use leasehold_decide::Reservation;
use leasehold_decide::headers::{self, status};
use leasehold_limit::check::{Answer, Outcome, RuleAnswer, Verdict};
use leasehold_limit::rules::OnUnavailable;
use leasehold_limit::{Algorithm, Limit, RetryAfter, Window};
use leasehold_model::Nanos;
use serde::ser::{Serialize, Serializer};

use super::config::HttpConfig;
use super::object::Object;
use super::problem::{PROBLEM_JSON, QUOTA_EXCEEDED, REDUCED_CAPACITY};

const JSON: HeaderValue = HeaderValue::from_static("application/json");

/// Bytes that a body with one or two rules takes; a guess that saves growing the buffer.
const BODY_BYTES: usize = 512;

/// Whether and when the caller should retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Retry {
    /// The request was allowed.
    NotNeeded,
    After(Nanos),
    /// The request can never pass: its cost is too high, or it lacks an attribute that the rule counts by.
    Never {
        /// The largest cost that every limit could ever admit, where cost was the reason.
        max_cost: Option<u64>,
    },
}

impl Retry {
    pub(super) fn of(answer: &Answer) -> Self {
        match answer.retry_after() {
            None => Self::NotNeeded,
            Some(RetryAfter::In(wait)) => Self::After(wait),
            Some(RetryAfter::Never) => Self::Never { max_cost: max_cost(answer) },
        }
    }
}

/// The smallest capacity among the limits that the request's cost exceeds, if there are any.
fn max_cost(answer: &Answer) -> Option<u64> {
    let never = |matched: &&RuleAnswer| {
        matched.decision().is_some_and(|decision| decision.retry_after == Some(RetryAfter::Never))
    };
    answer.violated().filter(never).map(|matched| matched.owners_limit().cap()).min()
}

/// Adds the configured rate limit headers.
pub(super) fn insert_headers(answer: &Answer, config: &HttpConfig, headers: &mut HeaderMap) {
    headers::insert(answer, config.rate_limit, &config.x_rate_limit, headers);
}

/// A whole response to a single check.
pub(super) fn respond(decision: &DecisionBody<'_>, config: &HttpConfig) -> Response {
    let answer = decision.answer;
    let mut response = Response::new(Body::from(decision.to_json()));
    *response.status_mut() = status(answer.verdict);
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, if answer.verdict == Verdict::Allowed { JSON } else { PROBLEM_JSON });
    insert_headers(answer, config, headers);
    response
}

/// An answer as JSON: a plain decision when it is allowed, a problem with the decision's members when not.
pub(super) struct DecisionBody<'a> {
    pub(super) answer: &'a Answer,
    pub(super) is_peek: bool,
    pub(super) unknown_domain: bool,
    pub(super) reservation: Option<&'a Reservation>,
    /// Items of a batch carry their status also when allowed.
    pub(super) in_batch: bool,
    /// The value of the `status` member.
    pub(super) status: StatusCode,
}

impl<'a> DecisionBody<'a> {
    /// The body for a single check, outside a batch.
    pub(super) const fn new(answer: &'a Answer, is_peek: bool) -> Self {
        Self {
            answer,
            is_peek,
            unknown_domain: false,
            reservation: None,
            in_batch: false,
            status: status(answer.verdict),
        }
    }

    fn problem(&self, map: &mut Object<'_>) {
        let answer = self.answer;
        let over = answer.verdict == Verdict::OverLimit;
        let (kind, title) = if over {
            (QUOTA_EXCEEDED, "Over the limit")
        } else {
            (REDUCED_CAPACITY, "The limit can't be decided for now")
        };
        let retry = Retry::of(answer);
        map.member("type", kind);
        map.member("title", title);
        map.member("status", &self.status.as_u16());
        map.member("detail", &Text(Detail { answer, retry }));
        match retry {
            Retry::NotNeeded => {}
            Retry::After(wait) => map.member("retry_after_ms", &wait.millis_ceil()),
            Retry::Never { max_cost } => {
                map.member("retryable", &false);
                if let Some(max_cost) = max_cost {
                    map.member("max_cost", &max_cost);
                }
            }
        }
        map.member("violated-policies", &RuleNames { answer, of: &causes_of_denial(answer) });
    }

    pub(super) fn to_json(&self) -> Vec<u8> {
        let mut json = Vec::with_capacity(BODY_BYTES);
        Object::write(&mut json, |map| self.members(map));
        json
    }

    pub(super) fn members(&self, map: &mut Object<'_>) {
        let answer = self.answer;
        let allowed = answer.verdict == Verdict::Allowed;
        if !allowed {
            self.problem(map);
        } else if self.in_batch {
            map.member("status", &self.status.as_u16());
        }
        map.member("verdict", answer.verdict.name());
        map.member("allowed", &allowed);
        if let Some(reservation) = self.reservation {
            map.member("reservation", &Text(reservation));
            if let Some(ttl) = reservation.slot_ttl() {
                map.member("expires_in_ms", &ttl.millis_ceil());
            }
        }
        if self.is_peek {
            map.member("would_allow", &allowed);
        }
        if let Some(wait) = wait(answer) {
            map.member("wait_ms", &wait.millis_ceil());
        }
        if self.unknown_domain {
            map.member("unknown_domain", &true);
        }
        write_matched_rules(map, answer);
        map.member("shadow_denied", &RuleNames { answer, of: &|m| m.rule.shadow && m.refused() });
        map.member("degraded", &answer.degraded);
        map.member("rules_version", &answer.rules_version.0);
    }
}

/// Selects the limits that a denial names. Undecided ones that fail closed are left out if another limit has refused.
pub(crate) fn causes_of_denial(answer: &Answer) -> impl Fn(&RuleAnswer) -> bool + use<> {
    let is_decided = |matched: &RuleAnswer| matched.outcome != Outcome::Unavailable;
    let (blocks, has_refusal) = (answer.blocks(), answer.violated().any(is_decided));
    move |matched| blocks(matched) && (is_decided(matched) || !has_refusal)
}

/// How long an allowed request must wait for its turn: the longest of all shapers.
fn wait(answer: &Answer) -> Option<Nanos> {
    let enforced = answer.matched().filter(|matched| !matched.rule.shadow);
    enforced.filter_map(RuleAnswer::decision).filter_map(|decision| decision.wait).max()
}

/// Names of the rules that a condition holds for, each once.
struct RuleNames<'a> {
    answer: &'a Answer,
    of: &'a dyn Fn(&RuleAnswer) -> bool,
}

impl<'a> RuleNames<'a> {
    fn iter(&self) -> impl Iterator<Item = &'a str> {
        let matched = || self.answer.matched().filter(|matched| (self.of)(matched));
        matched()
            .enumerate()
            .filter(move |(index, this)| {
                !matched().take(*index).any(|earlier| earlier.rule.name == this.rule.name)
            })
            .map(|(_, matched)| &*matched.rule.name)
    }
}

impl Serialize for RuleNames<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}

/// Adds `matched`: every rule that applied.
pub(super) fn write_matched_rules(map: &mut Object<'_>, answer: &Answer) {
    let several = answer.descriptors.len() > 1;
    let rules = answer.descriptors.iter().enumerate().flat_map(|(index, descriptor)| {
        descriptor.matched.iter().map(move |matched| Rule { matched, descriptor: several.then_some(index) })
    });
    map.list("matched", rules, |json, rule| Object::write(json, |map| rule.members(map)));
}

/// One matched rule.
struct Rule<'a> {
    matched: &'a RuleAnswer,
    descriptor: Option<usize>,
}

impl Rule<'_> {
    fn members(&self, map: &mut Object<'_>) {
        let RuleAnswer { rule, limit, outcome, source } = self.matched;
        map.member("rule", &*rule.name);
        if let Some(descriptor) = self.descriptor {
            map.member("descriptor", &descriptor);
        }
        map.member("limit", &rule.describe(limit));
        map.member("algorithm", rule.algorithm_name(limit));
        limit_members(map, limit);
        map.member("allowed", &!self.matched.refused());
        match outcome {
            Outcome::Decided(_) if self.matched.decision().is_none() => map.member("outcome", "not_asked"),
            Outcome::Decided(decision) => {
                map.member("source", source.name());
                decision_members(map, decision);
            }
            Outcome::Unavailable => {
                map.member("outcome", "unavailable");
                map.member("on_unavailable", on_unavailable(rule.on_unavailable));
            }
            Outcome::Unidentified => map.member("outcome", "unidentified"),
        }
        if rule.shadow {
            map.member("shadow", &true);
        }
    }
}

fn limit_members(map: &mut Object<'_>, limit: &Limit) {
    map.member("n", &limit.n());
    map.member("period_ns", &limit.period().0);
    match limit.algorithm() {
        Algorithm::TokenBucket { burst } | Algorithm::LeakyBucket { burst } => map.member("burst", burst),
        Algorithm::Shaper { queue } => map.member("queue", queue),
        Algorithm::FixedWindow(Window::Calendar { zone, .. }) => map.member("zone", zone.name()),
        Algorithm::FixedWindow(Window::Epoch) | Algorithm::SlidingLog | Algorithm::SlidingCounter => {}
    }
}

fn decision_members(map: &mut Object<'_>, decision: &leasehold_limit::Decision) {
    map.member("remaining", &decision.remaining);
    match decision.retry_after {
        None => {}
        Some(RetryAfter::In(wait)) => {
            map.member("retry_after_ms", &wait.millis_ceil());
            map.member("retry_after_ns", &wait.0);
        }
        Some(RetryAfter::Never) => map.member("retryable", &false),
    }
    map.member("reset_after_ms", &decision.reset_after.millis_ceil());
    if let Some(wait) = decision.wait {
        map.member("wait_ms", &wait.millis_ceil());
        map.member("wait_ns", &wait.0);
    }
}

const fn on_unavailable(declared: OnUnavailable) -> &'static str {
    match declared {
        OnUnavailable::Allow => "allow",
        OnUnavailable::Deny => "deny",
        OnUnavailable::Local => "local",
    }
}

/// Anything that prints, as a JSON string.
struct Text<T>(T);

impl<T: fmt::Display> Serialize for Text<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(&self.0)
    }
}

/// The human-readable `detail` of a denial.
struct Detail<'a> {
    answer: &'a Answer,
    retry: Retry,
}

impl fmt::Display for Detail<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.answer.verdict {
            Verdict::Unavailable => write!(f, "{}; failing closed: ", self.answer.unavailable_reason())?,
            Verdict::Allowed | Verdict::OverLimit => f.write_str("over the limit of ")?,
        }
        let names = RuleNames { answer: self.answer, of: &causes_of_denial(self.answer) };
        for (index, name) in names.iter().enumerate() {
            write!(f, "{}{name}", if index == 0 { "" } else { ", " })?;
        }
        match self.retry {
            Retry::NotNeeded => Ok(()),
            Retry::After(wait) => write!(f, "; retry in {} ms", wait.millis_ceil()),
            Retry::Never { max_cost: Some(max) } => {
                write!(f, "; it costs more than the limit ever admits, at most {max}")
            }
            Retry::Never { max_cost: None } => {
                f.write_str("; an attribute that the rule counts by is absent or ambiguous, send it")
            }
        }
    }
}
