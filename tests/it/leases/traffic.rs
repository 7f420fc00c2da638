//! Checks through sidecars, each sent once and under no id, so that leases may decide it: as a load, singly and in batches.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use leasehold_tests::load::{Answer, Fate, Recorded, Servers};
use leasehold_tests::{Deadline, Http, Load, Reply, Timeline};
use serde_json::{Value, json};

/// A sidecar that is stopped answers when it goes on; who waits longer has given it up.
const ANSWER_WITHIN: Duration = Duration::from_secs(12);

/// Counters of one message of a walk, and the time between two messages: ten thousand take some ten seconds.
const WALKED_AT_ONCE: usize = 100;
const BETWEEN_WALKS: Duration = Duration::from_millis(100);

/// A load on so many counters that runs until its test stops it, with `pause_ms` between two checks of a worker.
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

/// Asks for one unit of each of so many counters, many in a message, through one sidecar after the other. One that nobody
/// decided about is asked for again.
///
/// # Panics
/// When none is decided about for as long as `within`.
pub(super) async fn walk(
    sidecars: Servers,
    clock: Timeline,
    (attribute, values): (&'static str, usize),
    within: Duration,
) -> Vec<Recorded> {
    let (mut sent, mut left) = (Vec::new(), (0..values).collect::<VecDeque<_>>());
    let (mut turn, mut next) = (0, Deadline::after(within));
    while !left.is_empty() {
        assert!(!next.passed(), "{} of {values} counters weren't decided about", left.len());
        let message: Vec<usize> = left.drain(..left.len().min(WALKED_AT_ONCE)).collect();
        let invoked_ns = clock.now_ns();
        let answers = ask_all(&Http::new(sidecars.get(turn)), attribute, &message).await;
        for (value, answer) in message.into_iter().zip(answers) {
            let one = Recorded::of(value, invoked_ns..clock.now_ns(), answer);
            sent.push(one);
            if one.fate == Fate::Unknown {
                left.push_back(value);
            } else {
                next = Deadline::after(within);
            }
        }
        turn += 1;
        tokio::time::sleep(BETWEEN_WALKS).await;
    }
    sent
}

/// One check of one unit.
///
/// # Panics
/// When it fails open.
pub(super) async fn ask(http: &Http, attribute: &str, value: usize) -> Answer {
    let Some(reply) = post(http, &check(attribute, value)).await else { return Answer::Failed };
    let answer = Answer::of_http(reply.status.as_u16(), || reply.json());
    assert_ne!(answer, Answer::FailedOpen, "{}", reply.text());
    answer
}

/// Checks of one unit each, in one message.
async fn ask_all(http: &Http, attribute: &str, values: &[usize]) -> Vec<Answer> {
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

/// The answer; `None` when none came in time.
async fn post(http: &Http, body: &Value) -> Option<Reply> {
    let json = [("content-type", "application/json")];
    let answer = http.try_send(Method::POST, "/v1/check", &json, Bytes::from(body.to_string()));
    tokio::time::timeout(ANSWER_WITHIN, answer).await.ok()?.ok()
}
