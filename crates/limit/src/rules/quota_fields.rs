//! The rule fields `concurrency`, `reservation_ttl` and `caller_limit`, and limits whose rate and
//! burst arrive at run time.

use leasehold_model::Nanos;

use super::error::{Position, Report};
use super::fields::{BOOL, Fields};
use super::limit_fields::{LimitFields, is_blocked, is_unlimited, read_duration};
use super::rule::choice_or_default;
use super::yaml::{Entry, Node, Value};
use super::{Rule, rate};
use crate::{Algorithm, Limit};

const SLOT_TTL_DEFAULT: Nanos = Nanos::from_secs(30);
const TTL_DEFAULT: Nanos = Nanos::from_secs(3_600);
/// A shorter time would leave none to renew a slot from another region.
const TTL_MIN: Nanos = Nanos::from_secs(1);
const TTL_MAX: Nanos = Nanos::from_secs(31 * 86_400);

/// Fields that only a rate can have.
const RATE_FIELDS: [&str; 8] =
    ["limit", "burst", "queue", "algorithm", "zone", "post_paid", "block_for", "billing_day"];

/// A rule's settings for concurrency, reservations and caller-supplied limits.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct QuotaFields {
    ttl: Option<Nanos>,
    pub(super) caller_limit: bool,
}

impl QuotaFields {
    /// Also reads the rule's limit, which depends on these fields.
    pub(super) fn read(rule: &Fields<'_>, report: &mut Report<'_>) -> (Self, Option<LimitFields>) {
        for field in ["concurrency", "reservation_ttl", "caller_limit"] {
            if let Some(node) = rule.get(field) {
                report.needs_level_10(node.at, &rule.path(field), "this field");
            }
        }
        let path = rule.path("reservation_ttl");
        let ttl = rule.get("reservation_ttl").and_then(|node| read_duration(node, &path, report));
        if let Some(ttl) = ttl.filter(|ttl| !(TTL_MIN..=TTL_MAX).contains(ttl)) {
            report.add(
                rule.position("reservation_ttl"),
                &path,
                format!("{ttl} is out of range"),
                "write 1s to 31d",
            );
        }
        let fields = Self {
            ttl,
            caller_limit: choice_or_default(rule, "caller_limit", &BOOL, report).unwrap_or_default(),
        };
        if rule.get("concurrency").is_none() {
            return (fields, LimitFields::read(rule, report));
        }
        reject_rate_fields(rule, RATE_FIELDS.into_iter(), report);
        (fields, LimitFields::read_concurrency(rule, ttl.unwrap_or(SLOT_TTL_DEFAULT), report))
    }
}

pub(super) fn reject_rate_fields(
    from: &Fields<'_>,
    fields: impl Iterator<Item = &'static str>,
    report: &mut Report<'_>,
) {
    for field in fields.filter(|field| from.get(field).is_some()) {
        let message = format!("a concurrency rule has no {field}");
        report.add(
            from.position(field),
            &from.path(field),
            message,
            "leave it out, or write a second rule for the rate",
        );
    }
}

impl LimitFields {
    /// The limit that an override with these fields would have in a file.
    pub(super) fn limit_with(&self, limit: &str, burst: Option<u64>) -> Result<Limit, String> {
        let at = Position::START;
        let given = [("limit", Some(limit.to_owned())), ("burst", burst.map(|burst| burst.to_string()))];
        let entries = given
            .into_iter()
            .filter_map(|(key, text)| Some(Entry::new(key.into(), at, Node::new(at, Value::Scalar(text?)))));
        let (node, mut report) = (Node::new(at, Value::Map(entries.collect())), Report::new(""));
        let set = Fields::read(&node, "", &["limit", "burst"], &mut report);
        let limit = set.and_then(|set| self.with_override(&set, &mut report)?.limit(&set, &mut report));
        limit.filter(|_| report.is_empty()).ok_or_else(|| {
            let parts = report.into_errors().into_iter().flat_map(|error| [error.message, error.fix]);
            parts.filter(|part| !part.is_empty()).collect::<Vec<_>>().join("; ")
        })
    }
}

impl Limit {
    /// The same rate with the lockout of `other` and its billing day, on which a monthly window starts, as far
    /// as they apply to it.
    #[must_use]
    pub fn with_timing_of(self, other: &Self) -> Self {
        if [&self, other].into_iter().any(|limit| is_unlimited(limit) || is_blocked(limit)) {
            return self;
        }
        let limit = self.with_block_for(other.block_for().unwrap_or_default());
        limit.clone().with_billing_day(other.billing_day().unwrap_or(1)).unwrap_or(limit)
    }
}

impl Rule {
    /// Whether it limits requests in flight. Its limit is then a sliding log, whose period is the lifetime of a slot.
    #[must_use]
    pub fn is_concurrency(&self) -> bool {
        self.options.limit_fields.as_ref().is_some_and(LimitFields::is_concurrency)
    }

    /// How long a reservation stays open, or a slot is held, unless it is settled or renewed.
    #[must_use]
    pub fn reservation_ttl(&self) -> Nanos {
        self.options.quota.ttl.unwrap_or(if self.is_concurrency() { SLOT_TTL_DEFAULT } else { TTL_DEFAULT })
    }

    /// Whether callers may supply the rule's rate and burst.
    #[must_use]
    pub const fn caller_limit(&self) -> bool {
        self.options.quota.caller_limit
    }

    /// This rule's limit with another rate and burst. `limit` is spelled as in a rule file.
    ///
    /// # Errors
    /// What is wrong, and the fix.
    pub fn limit_with(&self, limit: &str, burst: Option<u64>) -> Result<Limit, String> {
        self.options
            .limit_fields
            .as_ref()
            .ok_or("only native rules take other numbers; edit the file")?
            .limit_with(limit, burst)
    }

    /// One of this rule's limits in words, such as `5/min` or `3 in flight`.
    #[must_use]
    pub fn describe(&self, limit: &Limit) -> String {
        if self.is_concurrency() && *limit.algorithm() == Algorithm::SlidingLog {
            format!("{} in flight", limit.n())
        } else {
            rate::describe(limit)
        }
    }

    /// The algorithm of one of this rule's limits, as users see it.
    #[must_use]
    pub fn algorithm_name(&self, limit: &Limit) -> &'static str {
        if self.is_concurrency() { "concurrency" } else { limit.algorithm().name() }
    }
}
