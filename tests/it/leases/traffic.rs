//! Loads, single checks and batches for sidecars. They carry no request ids, so that leases can decide them.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::load::{Answer, Outcome, Recorded, Servers};
use leasehold_tests::{Deadline, Http, Load, Reply, Timeline};
use serde_json::{Value, json};

/// Long enough for a paused sidecar to resume and respond.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);

/// With `BATCH_INTERVAL`, this covers 10,000 keys in about ten seconds.
const BATCH_SIZE: usize = 100;
const BATCH_INTERVAL: Duration = Duration::from_millis(100);

/// A skewed load over `values` keys that runs until it is stopped. Each worker waits `pause_ms` between checks.
pub(super) fn load(attribute: &str, values: usize, workers: usize, pause_ms: u64) -> Load {
    Load {
        values: (0..values).map(name).collect(),
        skewed: true,
        workers,
        pause: Duration::from_millis(pause_ms),
        checks_max: 100_000_000,
        within: Duration::from_secs(24 * 3600),
        ..Load::of("shop", attribute, "").sent_once()
    }
}

/// Checks each of `values` keys once, in batches that rotate through the sidecars. Undecided checks are sent again.
///
/// # Panics
/// If no check is decided for `within`.
pub(super) async fn check_every_key(
    sidecars: Servers,
    clock: Timeline,
    (attribute, values): (&'static str, usize),
    within: Duration,
) -> Vec<Recorded> {
    let (mut sent, mut pending) = (Vec::new(), (0..values).collect::<VecDeque<_>>());
    let (mut turn, mut deadline) = (0, Deadline::after(within));
    while !pending.is_empty() {
        assert!(!deadline.passed(), "{} of {values} counters are still undecided", pending.len());
        let batch: Vec<usize> = pending.drain(..pending.len().min(BATCH_SIZE)).collect();
        let invoked_ns = clock.now_ns();
        let answers = send_batch(&Http::new(sidecars.get(turn)), attribute, &batch).await;
        for (value, answer) in batch.into_iter().zip(answers) {
            let one = Recorded::of(value, invoked_ns..clock.now_ns(), answer);
            sent.push(one);
            if one.outcome == Outcome::Unknown {
                pending.push_back(value);
            } else {
                deadline = Deadline::after(within);
            }
        }
        turn += 1;
        tokio::time::sleep(BATCH_INTERVAL).await;
    }
    sent
}

/// Sends one check of cost 1.
///
/// # Panics
/// When it fails open.
pub(super) async fn send_check(http: &Http, attribute: &str, value: usize) -> Answer {
    let Some(reply) = post(http, &check(attribute, value)).await else { return Answer::Failed };
    let answer = Answer::of_http(reply.status.as_u16(), || reply.json());
    assert_ne!(answer, Answer::FailedOpen, "{}", reply.text());
    answer
}

async fn send_batch(http: &Http, attribute: &str, values: &[usize]) -> Vec<Answer> {
    let checks: Vec<Value> = values.iter().map(|&value| check(attribute, value)).collect();
    match post(http, &json!({ "checks": checks })).await {
        Some(reply) if reply.status == 200 => {
            let answer = reply.json();
            let results = answer["results"].as_array().unwrap_or_else(|| panic!("no results in {answer}"));
            assert_eq!(results.len(), values.len(), "{answer}");
            let status = |result: &Value| result["status"].as_u64().and_then(|status| status.try_into().ok());
            results
                .iter()
                .map(|result| Answer::of_http(status(result).unwrap_or(0), || result.clone()))
                .collect()
        }
        Some(reply) => vec![Answer::of_http(reply.status.as_u16(), || reply.json()); values.len()],
        None => vec![Answer::Failed; values.len()],
    }
}

fn name(value: usize) -> String {
    format!("v{value}")
}

fn check(attribute: &str, value: usize) -> Value {
    crate::clients::check("shop", &[(attribute, &name(value))])
}

/// Returns `None` on a timeout or a connection error.
async fn post(http: &Http, body: &Value) -> Option<Reply> {
    let json = [("content-type", "application/json")];
    let answer = http.try_send(Method::POST, "/v1/check", &json, Bytes::from(body.to_string()));
    tokio::time::timeout(ANSWER_WITHIN, answer).await.ok()?.ok()
}
