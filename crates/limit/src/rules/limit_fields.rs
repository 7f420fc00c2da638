//! Parses a rule's rate, burst, algorithm and related fields into a limit.
//!
//! Invariant: [`LimitFields`] holds only what the file says, so defaults are derived again when an override
//! replaces a field. For example, an absent `burst` follows the new rate. Only `blocked` never admits.
//!
//! The `level_4` methods record syntax that a cluster below feature level 4 must refuse.

use leasehold_model::Nanos;

use super::error::{Report, quoted};
use super::fields::{
    Fields, expect_one_of, expect_text, expect_whole_number, expect_whole_number_with_fix, normalize_keyword,
};
use super::quota_fields::reject_rate_fields;
use super::rate::{self, Period, Rate};
use super::yaml::Node;
use crate::{Algorithm, Limit, LimitError, Window, Zone};

/// The largest valid n of a sliding log. With entries of 16 bytes, a counter stays within 160 kB and is scanned in
/// microseconds.
pub(super) const SLIDING_LOG_MAX: u64 = 10_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    TokenBucket,
    LeakyBucket,
    Shaper,
    FixedWindow,
    SlidingLog,
    SlidingCounter,
}

const KINDS: [(&str, Kind); 6] = [
    ("token_bucket", Kind::TokenBucket),
    ("leaky_bucket", Kind::LeakyBucket),
    ("shaper", Kind::Shaper),
    ("fixed_window", Kind::FixedWindow),
    ("sliding_log", Kind::SlidingLog),
    ("sliding_counter", Kind::SlidingCounter),
];

impl Kind {
    fn name(self) -> &'static str {
        KINDS.iter().find(|(_, kind)| *kind == self).map_or("", |(name, _)| name)
    }

    fn has_burst(self) -> bool {
        matches!(self, Self::TokenBucket | Self::LeakyBucket)
    }
}

/// The period that marks `unlimited` and `blocked`. Both are valid limits that decide as their names say.
const KEYWORD_PERIOD: Nanos = Nanos(1);

/// `n` in fixed windows that start at multiples of `period`.
pub(super) fn window(n: u64, period: Nanos) -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), n, period).expect("the period is not zero")
}

pub(super) fn unlimited() -> Limit {
    window(u64::MAX, KEYWORD_PERIOD)
}

/// Whether a rule or an override says `unlimited`.
#[must_use]
pub fn is_unlimited(limit: &Limit) -> bool {
    limit.n() == u64::MAX && *limit == unlimited()
}

pub(super) fn is_blocked(limit: &Limit) -> bool {
    limit.n() == 0 && limit.period() == KEYWORD_PERIOD
}

/// The limit that `node` stands for if it says `unlimited` or `blocked`.
pub(super) fn read_unlimited_or_blocked(node: &Node, path: &str, report: &mut Report<'_>) -> Option<Limit> {
    let word = normalize_keyword(node.text()?);
    let limit = match word.as_str() {
        "unlimited" => unlimited(),
        "blocked" => window(0, KEYWORD_PERIOD),
        _ => return None,
    };
    report.needs_level_4(node.at, path, &word);
    Some(limit)
}

/// The value of `limit`.
#[derive(Clone, Debug)]
enum Amount {
    Rate(Rate),
    Keyword(Limit),
}

/// A rule's limit fields as written.
#[derive(Clone, Debug)]
pub(super) struct LimitFields {
    kind: Kind,
    rate: Amount,
    burst: Option<u64>,
    queue: Option<u64>,
    zone: Option<Zone>,
    block_for: Option<Nanos>,
    billing_day: Option<u64>,
    /// Present for a concurrency rule, which is a sliding log with this period.
    slot_ttl: Option<Nanos>,
}

impl LimitFields {
    /// Reads a rule's algorithm, rate and related fields.
    pub(super) fn read(rule: &Fields<'_>, report: &mut Report<'_>) -> Option<Self> {
        let rate = rule.require("limit", "write limit: tokens per period, such as limit: 5/min", report);
        let rate = rate.map(|_| read_rate(rule, report));
        let kind = match rule.get("algorithm") {
            Some(node) => read_kind(node, &rule.path("algorithm"), report),
            None => Some(Kind::TokenBucket),
        };
        let burst = rule.get("burst").map(|node| read_count(node, rule, "burst", report));
        let queue = rule.get("queue").map(|node| read_count(node, rule, "queue", report));
        let zone = rule.get("zone").map(|_| read_zone(rule, report));
        let timing = read_timing(rule, report);
        // Stop at an invalid field, to avoid follow-up errors.
        let (burst, queue, zone) = (unless_invalid(burst)?, unless_invalid(queue)?, unless_invalid(zone)?);
        let (block_for, billing_day) = timing?;
        Some(Self { kind: kind?, rate: rate??, burst, queue, zone, block_for, billing_day, slot_ttl: None })
    }

    /// Reads the slot count of a rule with `concurrency`.
    pub(super) fn read_concurrency(rule: &Fields<'_>, ttl: Nanos, report: &mut Report<'_>) -> Option<Self> {
        let (kind, rate) = (Kind::SlidingLog, read_slots(rule, "concurrency", ttl, report)?);
        Some(Self {
            kind,
            rate,
            burst: None,
            queue: None,
            zone: None,
            block_for: None,
            billing_day: None,
            slot_ttl: Some(ttl),
        })
    }

    pub(super) const fn is_concurrency(&self) -> bool {
        self.slot_ttl.is_some()
    }

    pub(super) fn is_shaper(&self) -> bool {
        self.kind == Kind::Shaper
    }

    /// A copy with the fields that an override sets.
    pub(super) fn with_override(&self, set: &Fields<'_>, report: &mut Report<'_>) -> Option<Self> {
        let mut limit_fields = self.clone();
        if let Some(ttl) = self.slot_ttl {
            let field = if set.get("concurrency").is_some() { "concurrency" } else { "limit" };
            let others = ["limit", "burst", "queue", "block_for", "billing_day"];
            reject_rate_fields(set, others.into_iter().filter(|other| *other != field), report);
            return Some(Self { rate: read_slots(set, field, ttl, report)?, ..limit_fields });
        }
        if let Some(node) = set.get("concurrency") {
            report.add(node.at, &set.path("concurrency"), "the rule limits a rate", "write limit");
        }
        let rate = set.get("limit").map(|_| read_rate(set, report));
        let burst = set.get("burst").map(|node| read_count(node, set, "burst", report));
        let queue = set.get("queue").map(|node| read_count(node, set, "queue", report));
        let (block_for, billing_day) = read_timing(set, report)?;
        let (rate, burst, queue) = (unless_invalid(rate)?, unless_invalid(burst)?, unless_invalid(queue)?);
        limit_fields.rate = rate.unwrap_or(limit_fields.rate);
        limit_fields.burst = burst.or(limit_fields.burst);
        limit_fields.queue = queue.or(limit_fields.queue);
        limit_fields.block_for = block_for.or(limit_fields.block_for);
        limit_fields.billing_day = billing_day.or(limit_fields.billing_day);
        Some(limit_fields)
    }

    /// Builds the limit. Errors are reported at the fields of `from`.
    pub(super) fn limit(&self, from: &Fields<'_>, report: &mut Report<'_>) -> Option<Limit> {
        let rate = match &self.rate {
            Amount::Rate(rate) => *rate,
            Amount::Keyword(limit) => {
                for field in ["burst", "queue", "block_for", "billing_day"]
                    .into_iter()
                    .filter(|field| from.get(field).is_some())
                {
                    let message = format!("a limit that is {} has no {field}", rate::describe(limit));
                    report.add(
                        from.position(field),
                        &from.path(field),
                        message,
                        "leave it out, or write a rate",
                    );
                }
                return Some(limit.clone());
            }
        };
        let fits = [
            self.check_rate(rate, from, report),
            self.check_burst(from, report),
            self.check_queue(from, report),
            self.check_zone(rate, from, report),
        ];
        if fits.contains(&false) {
            return None;
        }
        let n = rate.n;
        let algorithm = match self.kind {
            Kind::TokenBucket => Algorithm::TokenBucket { burst: self.burst.unwrap_or(n) },
            Kind::LeakyBucket => Algorithm::LeakyBucket { burst: self.burst.unwrap_or(n) },
            Kind::Shaper => Algorithm::Shaper { queue: self.queue? },
            Kind::FixedWindow => Algorithm::FixedWindow(self.window(rate)),
            Kind::SlidingLog => Algorithm::SlidingLog,
            Kind::SlidingCounter => Algorithm::SlidingCounter,
        };
        match Limit::new(algorithm, n, rate.per.length()) {
            Ok(limit) => self.with_timing(limit, from, report),
            Err(error) => {
                let field = self.field_of(&error, from);
                report.add(from.position(field), &from.path(field), error.to_string(), "");
                None
            }
        }
    }

    /// Adds `block_for` and `billing_day`.
    fn with_timing(&self, limit: Limit, from: &Fields<'_>, report: &mut Report<'_>) -> Option<Limit> {
        let limit = limit.with_block_for(self.block_for.unwrap_or(Nanos::ZERO));
        let Some(day) = self.billing_day else { return Some(limit) };
        let billed = u8::try_from(day).ok().and_then(|day| limit.with_billing_day(day));
        if billed.is_none() {
            let (field, fix) = if from.get("billing_day").is_some() {
                (
                    "billing_day",
                    "write a day from 1 to 31, with algorithm: fixed_window and a limit such as 1000/month",
                )
            } else {
                ("limit", "the rule has a billing_day, so write a monthly limit such as 1000/month")
            };
            report.add(
                from.position(field),
                &from.path(field),
                format!("this limit cannot renew on day {day}"),
                fix,
            );
        }
        billed
    }

    fn window(&self, rate: Rate) -> Window {
        match rate.per {
            Period::Calendar(unit) => {
                Window::Calendar { unit, zone: self.zone.clone().unwrap_or_else(Zone::utc) }
            }
            Period::Second | Period::Length(_) => Window::Epoch,
        }
    }

    /// The field to blame: the capacity if it is written there, else the rate.
    fn field_of(&self, error: &LimitError, from: &Fields<'_>) -> &'static str {
        let capacity = if self.kind == Kind::Shaper { "queue" } else { "burst" };
        match error {
            LimitError::TooSlow { .. } | LimitError::ZeroBurst | LimitError::ZeroQueue
                if from.get(capacity).is_some() =>
            {
                capacity
            }
            LimitError::TooSlow { .. }
            | LimitError::ZeroBurst
            | LimitError::ZeroQueue
            | LimitError::ZeroPeriod
            | LimitError::ZeroRate => "limit",
            LimitError::UnknownZone(_) => "zone",
        }
    }

    fn check_rate(&self, rate: Rate, from: &Fields<'_>, report: &mut Report<'_>) -> bool {
        let (at, path) = (from.position("limit"), from.path("limit"));
        if rate.n == 0 {
            let fix = "write at least 1; to refuse every request, write limit: blocked";
            report.add(at, &path, "a limit of 0 can never admit", fix);
            return false;
        }
        if self.kind == Kind::SlidingLog && rate.n > SLIDING_LOG_MAX {
            let message =
                format!("sliding_log remembers every token: {} is more than {SLIDING_LOG_MAX}", rate.n);
            let fix =
                "use algorithm: sliding_counter or token_bucket, whose counters don't grow with the limit";
            report.add(at, &path, message, fix);
            return false;
        }
        true
    }

    fn check_burst(&self, from: &Fields<'_>, report: &mut Report<'_>) -> bool {
        let (at, path) = (from.position("burst"), from.path("burst"));
        match self.burst {
            Some(_) if !self.kind.has_burst() => {
                let message = format!("{} has no burst", self.kind.name());
                let fix = if self.kind == Kind::Shaper {
                    "use queue for the tokens that may wait"
                } else {
                    "leave it out, or use algorithm: token_bucket"
                };
                report.add(at, &path, message, fix);
                false
            }
            Some(0) => {
                let fix = "leave it out for burst = rate, or write at least 1";
                report.add(at, &path, "a burst of 0 can never admit", fix);
                false
            }
            Some(_) | None => true,
        }
    }

    fn check_queue(&self, from: &Fields<'_>, report: &mut Report<'_>) -> bool {
        let (at, path) = (from.position("queue"), from.path("queue"));
        match (self.kind, self.queue) {
            (Kind::Shaper, None) => {
                let fix = "write queue: the tokens that may wait their turn, such as queue: 20";
                report.add(from.at, &path, "a shaper needs a queue", fix);
                false
            }
            (Kind::Shaper, Some(0)) => {
                report.add(at, &path, "a queue of 0 can never admit", "write at least 1");
                false
            }
            (Kind::Shaper, Some(_)) | (_, None) => true,
            (_, Some(_)) => {
                let message = format!("{} has no queue", self.kind.name());
                report.add(at, &path, message, "leave it out, or use algorithm: shaper");
                false
            }
        }
    }

    fn check_zone(&self, rate: Rate, from: &Fields<'_>, report: &mut Report<'_>) -> bool {
        let message = match (&self.zone, self.kind, rate.per) {
            (None, _, _) | (Some(_), Kind::FixedWindow, Period::Calendar(_)) => return true,
            (Some(_), Kind::FixedWindow, Period::Second) => "a second is the same in every zone",
            (Some(_), Kind::FixedWindow, Period::Length(_)) => {
                "windows of a duration begin at multiples of it since 1970 and follow no zone"
            }
            (Some(_), _, _) => "only calendar windows follow a zone",
        };
        // An override inherits the zone, so a conflict is reported at its rate.
        let (field, fix) = if from.get("zone").is_some() {
            (
                "zone",
                "leave it out, or use algorithm: fixed_window with minute, hour, day, week, month or year",
            )
        } else {
            ("limit", "the rule has a zone, so write a limit per minute, hour, day, week, month or year")
        };
        report.add(from.position(field), &from.path(field), message, fix);
        false
    }
}

/// Turns an invalid optional field, `Some(None)`, into `None`, so that `?` stops only for errors.
fn unless_invalid<T>(field: Option<Option<T>>) -> Option<Option<T>> {
    match field {
        Some(None) => None,
        Some(Some(value)) => Some(Some(value)),
        None => Some(None),
    }
}

fn read_count(node: &Node, from: &Fields<'_>, field: &str, report: &mut Report<'_>) -> Option<u64> {
    expect_whole_number(node, &from.path(field), report)
}

/// Reads `block_for` and `billing_day`.
fn read_timing(from: &Fields<'_>, report: &mut Report<'_>) -> Option<(Option<Nanos>, Option<u64>)> {
    let block_for = from
        .get_level_4_field("block_for", report)
        .map(|node| read_duration(node, &from.path("block_for"), report));
    let billing_day = from.get_level_4_field("billing_day", report).map(|node| {
        let fix = "write a day from 1 to 31; a shorter month renews on its last day";
        expect_whole_number_with_fix(node, &from.path("billing_day"), Some(fix), report)
    });
    Some((unless_invalid(block_for)?, unless_invalid(billing_day)?))
}

pub(super) fn read_duration(node: &Node, path: &str, report: &mut Report<'_>) -> Option<Nanos> {
    let given = expect_text(node, path, "a duration such as 15m", report)?;
    let length = rate::spelling::duration(given);
    if length.is_none() {
        let fix = "write a number above 0 with its unit, such as 90s, 15m or 1h30m";
        report.add(node.at, path, format!("{} is not a duration", quoted(given)), fix);
    }
    length
}

fn read_slots(from: &Fields<'_>, field: &str, ttl: Nanos, report: &mut Report<'_>) -> Option<Amount> {
    let (node, path) = (from.get(field)?, from.path(field));
    if let Some(limit) = read_unlimited_or_blocked(node, &path, report) {
        return Some(Amount::Keyword(limit));
    }
    let n = expect_whole_number(node, &path, report)?;
    if !(1..=SLIDING_LOG_MAX).contains(&n) {
        let fix = format!("write 1 to {SLIDING_LOG_MAX}, unlimited or blocked");
        report.add(node.at, &path, format!("{n} is not a number of requests in flight"), fix);
        return None;
    }
    Some(Amount::Rate(Rate { n, per: Period::Length(ttl) }))
}

fn read_kind(node: &Node, path: &str, report: &mut Report<'_>) -> Option<Kind> {
    if node.text().is_some_and(|word| {
        matches!(&*normalize_keyword(word), "slidingwindow" | "rollingwindow" | "sliding")
    }) {
        let fix = "write sliding_log (exact, for low limits) or sliding_counter (an estimate, for any limit)";
        report.add(node.at, path, "there are two sliding window algorithms", fix);
        return None;
    }
    expect_one_of(node, path, &KINDS, report)
}

fn read_rate(from: &Fields<'_>, report: &mut Report<'_>) -> Option<Amount> {
    let (node, path) = (from.get("limit")?, from.path("limit"));
    if let Some(limit) = read_unlimited_or_blocked(node, &path, report) {
        return Some(Amount::Keyword(limit));
    }
    let given = expect_text(node, &path, "tokens per period, such as 5/min", report)?;
    // Try the spelling that every feature level reads first.
    let rate = rate::parse_plain(given).or_else(|_| {
        report.needs_level_4(node.at, &path, "this spelling of a rate");
        rate::parse(given)
    });
    rate.inspect_err(|error| report.add(node.at, &path, error.to_string(), error.fix()))
        .ok()
        .map(Amount::Rate)
}

fn read_zone(from: &Fields<'_>, report: &mut Report<'_>) -> Option<Zone> {
    let (node, path) = (from.get("zone")?, from.path("zone"));
    let given = expect_text(node, &path, "an IANA name such as Europe/Berlin", report)?;
    let zone = Zone::new(given).ok();
    if zone.is_none() {
        let fix = "use an IANA name such as UTC or Europe/Berlin";
        report.add(node.at, &path, format!("unknown time zone {}", quoted(given)), fix);
    }
    zone
}

/// A share such as 0.05 in parts per million, exactly.
pub(super) fn read_fraction_ppm(node: &Node, path: &str, report: &mut Report<'_>) -> Option<u32> {
    let given = expect_text(node, path, "a share such as 0.05", report)?;
    let share = parse_fraction_ppm(given);
    if share.is_none() {
        let fix = "write a number from 0 to 1 with at most six decimals, such as 0.05 for five percent";
        report.add(node.at, path, format!("{} is not a share", quoted(given)), fix);
    }
    share
}

const WHOLE_PPM: u32 = 1_000_000;

fn parse_fraction_ppm(text: &str) -> Option<u32> {
    let (whole, decimals) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |part: &str| !part.is_empty() && part.bytes().all(|byte| byte.is_ascii_digit());
    if !digits(whole) || !digits(decimals) {
        return None;
    }
    let decimals = decimals.trim_end_matches('0');
    if decimals.len() > 6 {
        return None;
    }
    let whole: u32 = whole.parse().ok()?;
    let fraction: u32 = format!("{decimals:0<6}").parse().ok()?;
    whole.checked_mul(WHOLE_PPM)?.checked_add(fraction).filter(|ppm| *ppm <= WHOLE_PPM)
}

#[cfg(test)]
mod tests;
