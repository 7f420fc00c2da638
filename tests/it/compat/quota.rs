//! Counts how many more requests pass on keys that a release has partly used.
//!
//! The fixtures were recorded with the wall clock 60 years ahead. A shard's clock never runs backwards, so it resumes
//! from there and nothing refills as the fixtures age.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use leasehold_tests::{Deadline, Http};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::Instant;

/// How long tokens may take to come back from other regions and from leases.
const TIMEOUT: Duration = Duration::from_secs(30);
const CONCURRENT_KEYS: usize = 8;
const ANSWERS_SHOWN: usize = 40;

/// A step of an upgrade. Each has its own keys, which earlier steps leave as they were recorded.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Eq, PartialOrd, Ord)]
#[serde(rename_all = "lowercase")]
pub(super) enum Stage {
    Started,
    Raised,
    Restarted,
}

impl Stage {
    pub(super) const ALL: [Self; 3] = [Self::Started, Self::Raised, Self::Restarted];
}

#[derive(Debug, Deserialize)]
struct Key {
    stage: Stage,
    attributes: Value,
    cost: u64,
    /// The requests that an exact limiter still admits.
    left: u64,
    /// Refunded first, which shows the size of a debt.
    refund: Option<u64>,
    /// The node in whose region a `scope: region` key was used.
    only_node: Option<usize>,
}

/// Uses up the keys of `stage`, and checks that those of earlier stages are still used up.
pub(super) async fn assert_requests_left(keys: &Value, stage: Stage, nodes: &[Http]) {
    let keys = Vec::<Key>::deserialize(keys).expect("a list of keys");
    assert!(keys.iter().any(|key| key.stage == stage));
    let counts = keys.iter().filter(|key| key.stage <= stage).map(async |key| {
        let expected = if key.stage == stage { key.left } else { 0 };
        if let Some(refund) = key.refund.filter(|_| key.stage == stage) {
            let reply = nodes[0].post("/v1/refund", &key.request(refund)).await;
            assert_eq!(reply.status, 200, "{}", reply.text());
        }
        let mut answers = Vec::new();
        let passed = key.use_up(nodes, expected, &mut answers).await;
        answers.truncate(ANSWERS_SHOWN);
        (passed != expected).then(|| {
            format!("{}: {passed} passed, not {expected}\n  {}", key.attributes, answers.join("\n  "))
        })
    });
    let results: Vec<_> = stream::iter(counts).buffer_unordered(CONCURRENT_KEYS).collect().await;
    let wrong: Vec<_> = results.into_iter().flatten().collect();
    assert!(wrong.is_empty(), "{stage:?}:\n{}", wrong.join("\n"));
}

impl Key {
    fn request(&self, cost: u64) -> Value {
        json!({ "domain": "shop", "attributes": self.attributes, "cost": cost })
    }

    /// Sends requests to one node after the other until all refuse, and again while fewer than `expected` have passed.
    async fn use_up(&self, nodes: &[Http], expected: u64, answers: &mut Vec<String>) -> u64 {
        let nodes = self.only_node.and_then(|node| nodes.get(node..=node)).unwrap_or(nodes);
        let (deadline, mut passed) = (Deadline::after(TIMEOUT), 0);
        loop {
            for node in nodes {
                while self.passes(node, answers).await && !deadline.passed() {
                    passed += 1;
                }
            }
            if passed >= expected || deadline.passed() {
                return passed;
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    }

    async fn passes(&self, node: &Http, answers: &mut Vec<String>) -> bool {
        // A check that timed out may have been charged, so the timeout is the longest that a node allows.
        let headers = [("content-type", "application/json"), ("x-request-timeout-ms", "10000")];
        let body = self.request(self.cost).to_string();
        let sent = Instant::now();
        let reply = node.send(http::Method::POST, "/v1/check", &headers, body.into()).await;
        assert!(matches!(reply.status.as_u16(), 200 | 429), "{}: {}", self.attributes, reply.text());
        let remaining = &reply.json()["matched"][0]["remaining"];
        answers.push(format!("{} after {:?}, {remaining} remaining", reply.status, sent.elapsed()));
        reply.status == 200
    }
}
