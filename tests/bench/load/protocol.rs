//! What each server is sent, and what its responses mean. A request is encoded once; only its keys change.

use anyhow::{Result, bail};
use leasehold_wire::Message as _;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::RateLimitDescriptor;
use leasehold_wire::proto::envoy::extensions::common::ratelimit::v3::rate_limit_descriptor::Entry;
use leasehold_wire::proto::envoy::service::ratelimit::v3::rate_limit_response::Code;
use leasehold_wire::proto::envoy::service::ratelimit::v3::{RateLimitRequest, RateLimitResponse};
use leasehold_wire::proto::leasehold::v1;
use leasehold_wire::rls::DEGRADED_HEADER;

use crate::framing::{Framing, Http2};
use crate::rows::Load;
use crate::rules::{DAILY, Kind, OVERALL, Rule};

/// Every key has this length. Its digits are overwritten for each request.
const KEY: &str = "caller-00000000";
const KEY_DIGITS: usize = 8;

/// A token bucket as Redis users write it: two fields per key, the server's clock, one call.
pub(crate) const TOKEN_BUCKET: &str = r"
local burst, period, cost = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local time = redis.call('TIME')
local now = time[1] + time[2] / 1000000
local bucket = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = tonumber(bucket[1]) or burst
local at = tonumber(bucket[2]) or now
tokens = math.min(burst, tokens + (now - at) * burst / period)
local allowed = tokens >= cost
if allowed then tokens = tokens - cost end
redis.call('HSET', KEYS[1], 'tokens', tokens, 'at', now)
redis.call('EXPIRE', KEYS[1], period)
return allowed and 1 or 0
";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    /// Envoy's `ShouldRateLimit`.
    Rls,
    /// `leasehold.v1.Limiter/CheckBatch`.
    Batch,
    /// `POST /v1/check`.
    Http,
    Redis,
    Gubernator,
    ThrottlecrabGrpc,
    ThrottlecrabHttp,
}

/// Checks by their outcome.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) allowed: u64,
    pub(crate) denied: u64,
    /// Errors, and answers that no counter decided.
    pub(crate) failed: u64,
    /// The reports among them.
    pub(crate) failed_reports: u64,
}

/// An encoded request.
#[derive(Debug)]
pub(crate) struct Template {
    bytes: Vec<u8>,
    /// Where each key ends.
    key_ends: Vec<usize>,
    /// Whether each position gets a different key.
    is_batch: bool,
    /// Nobody waits for a report, so its latency does not count.
    pub(crate) is_report: bool,
}

/// The kinds of request within one load.
#[derive(Clone, Copy, Debug)]
enum Call {
    Check,
    Path(&'static str),
    Peek,
    Report,
}

impl Template {
    /// The load's requests, which are sent round-robin.
    pub(crate) fn all(load: &Load) -> Vec<Self> {
        let path = |nth| {
            if nth == 1 {
                "/login"
            } else if nth % 20 == 0 {
                "/chat"
            } else {
                "/"
            }
        };
        let calls = match load.rule.kind {
            Kind::PostPaid => vec![Call::Peek, Call::Report],
            Kind::Given => (0..200).map(|nth| Call::Path(path(nth))).collect(),
            Kind::Single(_) | Kind::RatelimitFile | Kind::Plan(_) => vec![Call::Check],
        };
        calls.into_iter().map(|call| Self::new(load, call)).collect()
    }

    fn new(load: &Load, call: Call) -> Self {
        let bytes = encode(load, call);
        let windows = bytes.windows(KEY.len()).enumerate();
        let key_ends = windows.filter(|(_, text)| *text == KEY.as_bytes()).map(|(at, _)| at + KEY.len());
        Self {
            key_ends: key_ends.collect(),
            bytes,
            is_batch: load.batch > 1,
            is_report: matches!(call, Call::Report),
        }
    }

    /// The request with the next keys.
    pub(crate) fn fill(&mut self, mut next_key: impl FnMut() -> u32) -> &[u8] {
        let only = (!self.is_batch).then(&mut next_key);
        for &end in &self.key_ends {
            let mut key = only.unwrap_or_else(&mut next_key);
            for digit in self.bytes[end - KEY_DIGITS..end].iter_mut().rev() {
                *digit = b'0' + (key % 10) as u8;
                key /= 10;
            }
        }
        &self.bytes
    }
}

fn encode(load: &Load, call: Call) -> Vec<u8> {
    let Rule { domain, count, period_s, .. } = load.rule;
    match load.protocol {
        Protocol::Rls => {
            let entry = |key: &str, value: &str| Entry { key: key.to_owned(), value: value.to_owned() };
            let mut descriptor =
                RateLimitDescriptor { entries: vec![entry("user", KEY)], ..Default::default() };
            match call {
                Call::Check => {}
                Call::Path(path) => descriptor.entries.push(entry("path", path)),
                Call::Peek => descriptor.hits_addend = Some(0),
                Call::Report => descriptor.hits_addend = Some(2_000),
            }
            let descriptors = vec![descriptor];
            RateLimitRequest { domain: domain.to_owned(), descriptors, hits_addend: 1 }.encode_to_vec()
        }
        Protocol::Batch => {
            let attributes = vec![v1::Attribute { name: "user".to_owned(), value: KEY.as_bytes().into() }];
            let check = v1::CheckRequest { domain: domain.to_owned(), attributes, ..Default::default() };
            v1::CheckBatchRequest { checks: vec![check; load.batch] }.encode_to_vec()
        }
        Protocol::Http => {
            post("/v1/check", &format!(r#"{{"domain":"{domain}","attributes":{{"user":"{KEY}"}}}}"#))
        }
        Protocol::Redis => {
            let script = redis::Script::new(TOKEN_BUCKET);
            let mut command = redis::cmd("EVALSHA");
            command
                .arg(script.get_hash())
                .arg(1)
                .arg(KEY)
                .arg(count)
                .arg(period_s)
                .arg(1)
                .get_packed_command()
        }
        Protocol::Gubernator => {
            let limits =
                [("own", KEY, (count, period_s)), ("daily", KEY, DAILY), ("overall", "all", OVERALL)];
            let used = if matches!(load.rule.kind, Kind::Plan(_)) { limits.len() } else { 1 };
            limits.into_iter().take(used).flat_map(gubernator_limit).collect()
        }
        Protocol::ThrottlecrabGrpc => {
            // Field 1 is the key; 2 to 5 are burst, count, period and quantity.
            let mut message = vec![0x0a];
            varint(KEY.len() as u64, &mut message);
            message.extend(KEY.as_bytes());
            for (tag, value) in [(0x10, count), (0x18, count), (0x20, period_s), (0x28, 1)] {
                message.push(tag);
                varint(value.into(), &mut message);
            }
            message
        }
        Protocol::ThrottlecrabHttp => post(
            "/throttle",
            &format!(
                r#"{{"key":"{KEY}","max_burst":{count},"count_per_period":{count},"period":{period_s}}}"#
            ),
        ),
    }
}

/// One element of field 1. Its fields 1 to 5 are name, key, hits, limit and period in milliseconds.
fn gubernator_limit((name, key, (count, period_s)): (&str, &str, (u32, u32))) -> Vec<u8> {
    let delimited =
        |tag, bytes: &[u8]| [&[tag, u8::try_from(bytes.len()).expect("a short field")], bytes].concat();
    let mut message = [delimited(0x0a, name.as_bytes()), delimited(0x12, key.as_bytes())].concat();
    for (tag, value) in [(0x18, 1), (0x20, count), (0x28, period_s * 1000)] {
        message.push(tag);
        varint(value.into(), &mut message);
    }
    delimited(0x0a, &message)
}

fn post(path: &str, body: &str) -> Vec<u8> {
    let head = "host: localhost\r\ncontent-type: application/json";
    format!("POST {path} HTTP/1.1\r\n{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).into_bytes()
}

fn varint(mut value: u64, into: &mut Vec<u8>) {
    while value >= 0x80 {
        into.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    into.push((value & 0x7f) as u8);
}

impl Protocol {
    pub(crate) fn framing(self, timeout_ms: Option<u16>, output: &mut Vec<u8>) -> Framing {
        let path = match self {
            Self::Rls => "/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit",
            Self::Batch => "/leasehold.v1.Limiter/CheckBatch",
            Self::Gubernator => "/pb.gubernator.V1/GetRateLimits",
            Self::ThrottlecrabGrpc => "/throttlecrab.RateLimiter/Throttle",
            Self::Http | Self::ThrottlecrabHttp => return Framing::Http1,
            Self::Redis => return Framing::Resp,
        };
        Framing::Http2(Http2::new(path, timeout_ms, output))
    }

    /// Counts the checks of one response. `None`: the request for `batch` checks ended with an error.
    pub(crate) fn count(self, response: Option<&[u8]>, batch: usize, tally: &mut Tally) -> Result<()> {
        let Some(body) = response else {
            tally.failed += batch as u64;
            return Ok(());
        };
        let has = |text: &str| str::from_utf8(body).is_ok_and(|body| body.contains(text));
        match self {
            Self::Rls => {
                let response = RateLimitResponse::decode(body)?;
                let degraded =
                    response.response_headers_to_add.iter().any(|header| header.key == DEGRADED_HEADER);
                let is_limited = matches!(&response.statuses[..], [status] if status.current_limit.is_some());
                tally.add(!degraded && is_limited, response.overall_code() == Code::Ok);
            }
            Self::Batch => {
                for result in v1::CheckBatchResponse::decode(body)?.results {
                    if let Some(v1::batch_result::Result::Response(response)) = result.result {
                        let decided = !response.degraded && response.matched.len() == 1;
                        tally.add(decided, response.verdict() == v1::Verdict::Allowed);
                    } else {
                        tally.failed += 1;
                    }
                }
            }
            Self::Http => tally.add(has("per-key") && !has(r#""degraded":true"#), has(r#""allowed":true"#)),
            Self::ThrottlecrabHttp => tally.add(has(r#""allowed":"#), has(r#""allowed":true"#)),
            // The first result starts with its limit if it is allowed, and with its status if it is denied.
            Self::Gubernator => {
                tally.add(matches!(body.get(2), Some(0x08 | 0x10)), body.get(2) == Some(&0x10))
            }
            // Its first field is `allowed`.
            Self::ThrottlecrabGrpc => tally.add(true, body.starts_with(&[0x08, 1])),
            Self::Redis => match body {
                b":1" | b":0" => tally.add(true, body == b":1"),
                _ => bail!("Redis answered {}", body.escape_ascii()),
            },
        }
        Ok(())
    }
}

impl Tally {
    const fn add(&mut self, decided: bool, allowed: bool) {
        match (decided, allowed) {
            (true, true) => self.allowed += 1,
            (true, false) => self.denied += 1,
            (false, _) => self.failed += 1,
        }
    }

    pub(crate) const fn merge(&mut self, other: Self) {
        self.allowed += other.allowed;
        self.denied += other.denied;
        self.failed += other.failed;
        self.failed_reports += other.failed_reports;
    }

    pub(crate) const fn decided(&self) -> u64 {
        self.allowed + self.denied
    }
}
