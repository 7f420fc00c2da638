//! The Prometheus metrics of envoyproxy/ratelimit, which calls tokens *hits*.
//!
//! The page is written here because its counters lack the `_total` suffix that an OpenMetrics encoder adds.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;
use std::time::Duration;

use leasehold_limit::Decision;
use leasehold_limit::check::{Answer, Request, RuleAnswer};
use leasehold_limit::rules::is_unlimited;
use leasehold_wire::proto::envoy::service::ratelimit::v3::RateLimitRequest;
use parking_lot::Mutex;
use tonic::Code;

use crate::RulesStatus;

/// Most label sets. `detailed_metric` puts callers' values into them; past the bound a domain's new ones share one set.
const SERIES_MAX: usize = 10_000;

/// Bytes of a label value. A longer one is cut. Envoy Gateway's have a route's namespace and name twice.
const LABEL_BYTES_MAX: usize = 1024;

/// Bytes that a typical label set takes; a guess that saves growing the buffer for every hit.
const LABELS_BYTES: usize = 256;

const HIT_METRICS: [&str; 5] = ["total_hits", "within_limit", "near_limit", "over_limit", "shadow_mode"];
const BUCKETS_SECONDS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];
const METHOD: &str = r#"grpc_method="ShouldRateLimit""#;

#[derive(Debug)]
pub(super) struct Metrics {
    near_limit_ratio: f32,
    counts: Mutex<Counts>,
}

#[derive(Clone, Debug, Default)]
struct Counts {
    /// By labels, in the order of [`HIT_METRICS`]. A scrape copies them under the lock that every call takes.
    hits: BTreeMap<Arc<str>, [u64; HIT_METRICS.len()]>,
    calls: u64,
    time: Duration,
    buckets: [u64; BUCKETS_SECONDS.len()],
    store_errors: u64,
    service_errors: u64,
}

impl Metrics {
    pub(super) fn new(near_limit_ratio: f32) -> Self {
        Self { near_limit_ratio, counts: Mutex::default() }
    }

    pub(super) fn record_call(&self, took: Duration, error: Option<Code>) {
        let mut counts = self.counts.lock();
        counts.calls += 1;
        counts.time += took;
        for (count, bound) in counts.buckets.iter_mut().zip(BUCKETS_SECONDS) {
            *count += u64::from(took.as_secs_f64() <= bound);
        }
        counts.store_errors += u64::from(error == Some(Code::Unavailable));
        counts.service_errors += u64::from(!matches!(error, None | Some(Code::Ok | Code::Unavailable)));
    }

    /// Counts an error of `/json`. The calls and their times are those of gRPC only.
    pub(super) fn record_json_status(&self, status: http::StatusCode) {
        let mut counts = self.counts.lock();
        counts.store_errors += u64::from(status == http::StatusCode::SERVICE_UNAVAILABLE);
        counts.service_errors += u64::from(status == http::StatusCode::BAD_REQUEST);
    }

    pub(super) fn record_hits(&self, message: &RateLimitRequest, request: &Request<'_>, answer: &Answer) {
        let descriptors = message.descriptors.iter().zip(&request.descriptors).zip(&answer.descriptors);
        for ((sent, descriptor), answered) in descriptors.filter(|((sent, _), _)| !sent.is_negative_hits) {
            let Some(limit) = answered.matched.first().filter(|one| !is_unlimited(&one.limit)) else {
                continue;
            };
            let (Some(settings), Some(decision)) = (limit.rule.ratelimit(), limit.decision()) else {
                continue;
            };
            let mut series = labels(request.domain, &settings.metric_path(&descriptor.attributes));
            let hits = &mut self.counts.lock().hits;
            if hits.len() >= SERIES_MAX && !hits.contains_key(&*series) {
                series = labels(request.domain, &["overflow".to_owned()]);
            }
            let counts = match hits.get_mut(&*series) {
                Some(counts) => counts,
                None => hits.entry(series.into()).or_default(),
            };
            for (count, more) in counts.iter_mut().zip(self.classify(
                limit,
                decision,
                sent.hits_addend.unwrap_or(message.hits_addend.max(1).into()),
            )) {
                *count = count.saturating_add(more);
            }
        }
    }

    /// What `hits` add to each of [`HIT_METRICS`].
    fn classify(&self, answer: &RuleAnswer, decision: &Decision, hits: u64) -> [u64; HIT_METRICS.len()] {
        if !decision.allowed {
            return [hits, 0, 0, hits, if answer.rule.shadow { hits } else { 0 }];
        }
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the floor of a positive number"
        )]
        let threshold = (answer.limit.n() as f32 * self.near_limit_ratio) as u64;
        let used = answer.limit.n().saturating_sub(decision.remaining);
        [hits, hits, used.saturating_sub(threshold).min(hits), 0, 0]
    }

    pub(super) fn render(&self, rules: &RulesStatus) -> String {
        let (counts, mut page) = (self.counts.lock().clone(), String::new());
        let mut family = |name: &str, kind: &str, samples: &[String]| {
            let _ = writeln!(page, "# TYPE ratelimit_service_{name} {kind}");
            page.extend(samples.iter().map(|sample| format!("ratelimit_service_{name}{sample}\n")));
        };
        for (index, name) in HIT_METRICS.iter().enumerate() {
            let samples: Vec<_> =
                counts.hits.iter().map(|(labels, hits)| format!("{{{labels}}} {}", hits[index])).collect();
            family(&format!("rate_limit_{name}"), "counter", &samples);
        }
        let errors = [("redis_error", counts.store_errors), ("service_error", counts.service_errors)];
        family(
            "should_rate_limit_error",
            "counter",
            &errors.map(|(kind, n)| format!("{{err_type=\"{kind}\"}} {n}")),
        );
        family("total_requests", "counter", &[format!("{{{METHOD}}} {}", counts.calls)]);
        family("response_time_seconds", "histogram", &counts.histogram());
        let loads = rules.reloads_accepted + u64::from(rules.version.0 > 0);
        family("config_load_success", "counter", &[format!(" {loads}")]);
        family("config_load_error", "counter", &[format!(" {}", rules.reloads_refused)]);
        page
    }
}

/// The HTTP/2 errors of this process, as OpenMetrics text.
pub(super) fn http2_errors() -> String {
    let mut page = "# TYPE leasehold_http2_errors counter\n".to_owned();
    for (reason, count) in crate::http2_errors() {
        let _ = writeln!(page, "leasehold_http2_errors_total{{reason=\"{reason}\"}} {count}");
    }
    page
}

/// Converts OpenMetrics text to this page's format, which has no `info` type and names a counter as its samples do.
pub(super) fn to_prometheus_text(open_metrics: &str) -> String {
    let convert = |line: &str| match line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' ')) {
        Some((name, "counter")) => Some(format!("# TYPE {name}_total counter\n")),
        Some((name, "info")) => Some(format!("# TYPE {name}_info gauge\n")),
        None if line.starts_with('#') => None,
        Some(_) | None => Some(format!("{line}\n")),
    };
    open_metrics.lines().filter_map(convert).collect()
}

impl Counts {
    fn histogram(&self) -> Vec<String> {
        let buckets = BUCKETS_SECONDS
            .iter()
            .map(f64::to_string)
            .zip(self.buckets)
            .chain([("+Inf".to_owned(), self.calls)]);
        let totals = [
            format!("_sum{{{METHOD}}} {}", self.time.as_secs_f64()),
            format!("_count{{{METHOD}}} {}", self.calls),
        ];
        buckets.map(|(bound, n)| format!("_bucket{{{METHOD},le=\"{bound}\"}} {n}")).chain(totals).collect()
    }
}

/// Levels past the second are dropped. The separators of statsd, and what would need escaping, become underscores.
fn labels(domain: &str, path: &[String]) -> String {
    let safe = |c: char| if c.is_control() || ".:|\"\\".contains(c) { '_' } else { c };
    let values = path.iter().map(|value| &value[..value.floor_char_boundary(LABEL_BYTES_MAX)]);
    let mut labels = String::with_capacity(LABELS_BYTES);
    labels.extend(["domain=\"", domain, "\""]);
    for (start, value) in [",key1=\"", ",key2=\""].into_iter().zip(values) {
        labels.push_str(start);
        labels.extend(value.chars().map(safe).chain(['"']));
    }
    labels
}
