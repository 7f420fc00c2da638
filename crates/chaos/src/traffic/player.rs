//! Sends a [`Workload`] at its own pace, and records what each rule answered.
//!
//! Requests carry no id, because an id bypasses leases. One that gets no response is sent to the next endpoint, as a load
//! balancer would.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use leasehold_limit::rules::{Rule, Scope};
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use serde::Deserialize;
use tokio::task::JoinSet;

use crate::history::{Check, Event, Outcome, Source};
use crate::kit::{Http, Timeline};
use crate::recorder::HistoryRecorder;
use crate::workload::{RATE_MAX, Request, Workload};

/// Requests in flight. At the bound, further ones are sent late.
const IN_FLIGHT_MAX: usize = 128;

/// How long after its timeout a request counts as unanswered.
const GRACE: Duration = Duration::from_secs(1);

/// The status and body of an HTTP response.
pub type Response<'a> = Pin<Box<dyn Future<Output = io::Result<(u16, Bytes)>> + Send + 'a>>;

/// A connection to a node or a sidecar.
pub trait Transport: Send + Sync {
    /// Sends `POST /v1/check` with these headers and this body.
    fn check<'a>(&'a self, headers: &'a [(&'a str, &'a str)], body: Bytes) -> Response<'a>;
}

impl Transport for Http {
    fn check<'a>(&'a self, headers: &'a [(&'a str, &'a str)], body: Bytes) -> Response<'a> {
        Box::pin(async move {
            let reply = self
                .try_send(http::Method::POST, "/v1/check", headers, body)
                .await
                .map_err(io::Error::other)?;
            Ok((reply.status.as_u16(), reply.body))
        })
    }
}

/// Where checks are sent.
pub struct Endpoint {
    name: String,
    region: Option<String>,
    transport: Box<dyn Transport>,
}

impl Endpoint {
    /// Endpoints of one `region` share the counters of `scope: region` rules.
    #[must_use]
    pub fn new(name: String, region: Option<String>, transport: Box<dyn Transport>) -> Self {
        Self { name, region, transport }
    }
}

pub(crate) struct WorkloadSender {
    pub(crate) workload: Arc<Workload>,
    /// There is at least one endpoint.
    pub(crate) endpoints: Vec<Endpoint>,
    pub(crate) recorder: HistoryRecorder,
    pub(crate) seed: u64,
}

impl WorkloadSender {
    /// Sends requests until `work` is done, and waits for their responses.
    ///
    /// # Errors
    /// When `work` fails, or an endpoint rejects a request or has other rules.
    pub(crate) async fn during(self, work: impl Future<Output = io::Result<()>>) -> io::Result<()> {
        let (stop, mut task) = (Arc::new(AtomicBool::new(false)), JoinSet::new());
        task.spawn(Arc::new(self).play(Arc::clone(&stop)));
        let played = tokio::select! {
            played = task.join_next() => played,
            done = work => {
                done?;
                stop.store(true, Ordering::Relaxed);
                task.join_next().await
            }
        };
        played.map_or(Ok(()), |played| played?)
    }

    async fn play(self: Arc<Self>, stop: Arc<AtomicBool>) -> io::Result<()> {
        let (requests, gap) = (&self.workload.requests, Duration::from_secs(1) / RATE_MAX);
        let round = requests.last().map_or(Duration::ZERO, |last| last.at) + self.workload.pause;
        let (clock, mut random, mut in_flight) =
            (Timeline::start(), SmallRng::seed_from_u64(self.seed), JoinSet::new());
        let mut due = Duration::ZERO;
        'rounds: for rounds in 0_u32.. {
            for (number, request) in requests.iter().enumerate() {
                // After a stall, a backlog of more than the grace period is not sent in one burst.
                due = (round * rounds + request.at).max(due + gap).max(clock.elapsed().saturating_sub(GRACE));
                while !stop.load(Ordering::Relaxed) && clock.elapsed() < due {
                    tokio::time::sleep(due.saturating_sub(clock.elapsed()).min(GRACE)).await;
                }
                if stop.load(Ordering::Relaxed) {
                    break 'rounds;
                }
                let full = in_flight.len() >= IN_FLIGHT_MAX;
                if let Some(sent) = if full { in_flight.join_next().await } else { in_flight.try_join_next() }
                {
                    sent??;
                }
                in_flight.spawn(Arc::clone(&self).send(number, random.random_range(0..self.endpoints.len())));
            }
        }
        while let Some(sent) = in_flight.join_next().await {
            sent??;
        }
        Ok(())
    }

    async fn send(self: Arc<Self>, number: usize, first: usize) -> io::Result<()> {
        let (request, timeout) = (&self.workload.requests[number], self.workload.timeout);
        let timeout_ms = timeout.as_millis().to_string();
        let headers = [("content-type", "application/json"), ("x-request-timeout-ms", &*timeout_ms)];
        for attempt in 0..self.endpoints.len() {
            let endpoint = &self.endpoints[(first + attempt) % self.endpoints.len()];
            let invoked = self.recorder.now_ns();
            let sent = tokio::time::timeout(
                timeout + GRACE,
                endpoint.transport.check(&headers, request.body.clone()),
            )
            .await;
            let retried = matches!(sent, Ok(Err(_))) && attempt + 1 < self.endpoints.len();
            let line = Check {
                invoked,
                returned: Some(self.recorder.now_ns()),
                endpoint: endpoint.name.clone(),
                cost: request.cost,
                tries: 1,
                // Only the last attempt counts towards availability.
                gave_up_early: retried,
                ..Check::default()
            };
            let lines = lines(request, endpoint, &line, sent.ok().and_then(Result::ok));
            let lines = lines.map_err(|problem| io::Error::other(format!("{} {problem}", endpoint.name)))?;
            lines.into_iter().for_each(|line| self.recorder.write(&Event::Check(line)));
            if !retried {
                break;
            }
        }
        Ok(())
    }
}

/// The body of a response.
#[derive(Debug, Default, Deserialize)]
struct Answer {
    #[serde(default)]
    matched: Vec<RuleAnswer>,
}

#[derive(Debug, Deserialize)]
struct RuleAnswer {
    rule: String,
    allowed: bool,
    source: Option<Source>,
    outcome: Option<String>,
    retry_after_ns: Option<u64>,
}

/// One line of the history for each counter of a request.
fn lines(
    request: &Request,
    endpoint: &Endpoint,
    line: &Check,
    response: Option<(u16, Bytes)>,
) -> Result<Vec<Check>, String> {
    let (status, answer) = match &response {
        None => (None, Answer::default()),
        Some((status @ (200 | 429 | 500..), body)) => {
            (Some(*status), serde_json::from_slice(body).unwrap_or_default())
        }
        Some((status, body)) => {
            return Err(format!("answered a check with {status}: {:.300}", String::from_utf8_lossy(body)));
        }
    };
    let of_counter = |(rule, key): &(Arc<Rule>, String)| {
        let region = endpoint.region.as_ref().filter(|_| rule.scope == Scope::Region);
        let keys = vec![region.map_or_else(|| key.clone(), |region| format!("{key}@{region}"))];
        let line = Check { keys, ..line.clone() };
        match (status, answer.matched.iter().find(|one| *one.rule == *rule.name)) {
            (None, _) => Ok(line),
            (Some(status), Some(answer)) => Ok(answered(line, rule, answer, status == 200)),
            (Some(500..), None) => Ok(Check { outcome: Outcome::Unavailable, ..line }),
            (Some(_), None) => Err(format!(
                "did not apply the rule {}/{}; compare its rules with `leasehold rules diff`",
                rule.domain, rule.name
            )),
        }
    };
    request.counters.iter().map(of_counter).collect()
}

/// A shadow rule counts as if it were enforced.
fn answered(line: Check, rule: &Rule, answer: &RuleAnswer, passed: bool) -> Check {
    let unavailable = answer.outcome.as_deref() == Some("unavailable");
    let degraded = unavailable || answer.source == Some(Source::Fallback);
    let outcome = match answer.allowed {
        // Another rule refused first, so this one gave no decision.
        _ if answer.outcome.as_deref() == Some("not_asked") => Outcome::DeniedByOtherRule,
        // The limits of an envoyproxy/ratelimit file are charged independently.
        true if passed || rule.ratelimit().is_some() => Outcome::Allowed,
        true => Outcome::DeniedByOtherRule,
        false if unavailable => Outcome::Unavailable,
        false => Outcome::OverLimit,
    };
    let source = if degraded && rule.best_effort() {
        answer.source.and(Some(Source::BestEffort))
    } else {
        answer.source
    };
    Check { outcome, degraded, source, retry_after_ns: answer.retry_after_ns, ..line }
}

#[cfg(test)]
mod tests {
    use leasehold_limit::KeySecret;

    use super::*;

    const RULES: &str = "domain: a\nlimits:\n  - { name: r, limit: 5/min, on_unavailable: best_effort }\n  \
                         - { name: s, limit: 5/min, scope: region }";

    fn read(status: u16, r: &str, s: &str) -> Result<Vec<Check>, String> {
        let domains = leasehold_limit::rules::parse_all("rules", RULES, &KeySecret::new([7; 16])).unwrap();
        let mut workload = Workload::new(domains, GRACE);
        assert!(workload.add(Duration::ZERO, "a", &[Vec::new()], 1));
        let http = Box::new(Http::new(([127, 0, 0, 1], 1).into()));
        let endpoint = Endpoint::new("edge-0".to_owned(), Some("eu".to_owned()), http);
        let body = format!(r#"{{"matched": [{{"rule": "r", {r}}}, {{{s}}}]}}"#);
        lines(&workload.requests[0], &endpoint, &Check::default(), Some((status, body.into())))
    }

    #[test]
    fn each_rule_of_a_request_has_its_own_outcome() {
        let fallback = r#""allowed": true, "source": "fallback""#;
        let passed = read(200, fallback, r#""rule": "s", "allowed": true, "source": "lease""#).unwrap();
        let found: Vec<_> = passed.iter().map(|line| (&*line.keys[0], line.degraded, line.source)).collect();
        let expected =
            [("a/r=key-0", true, Some(Source::BestEffort)), ("a/s=key-1@eu", false, Some(Source::Lease))];
        assert_eq!(found, expected);
        let refused =
            read(503, fallback, r#""rule": "s", "allowed": false, "outcome": "unavailable""#).unwrap();
        assert_eq!(
            [refused[0].outcome, refused[1].outcome],
            [Outcome::DeniedByOtherRule, Outcome::Unavailable]
        );
    }

    #[test]
    fn other_rules_and_rejected_requests_end_the_run() {
        let answer =
            |status| read(status, r#""allowed": true"#, r#""rule": "t", "allowed": true"#).unwrap_err();
        assert!(answer(200).contains("did not apply the rule a/s"));
        assert!(answer(401).contains("answered a check with 401"));
    }
}
