//! Clusters in several regions.

mod copies;
mod dev;
mod example;
mod membership;
mod shares;

use std::time::Duration;

use leasehold_tests::{Deadline, Http, Reply};
use serde_json::{Value, json};

const RULES: &str = "
domain: shop
limits:
  - { name: bucket, per: [bucket], limit: 90/year, on_unavailable: deny }
  - { name: window, per: [window], limit: 90/year, algorithm: fixed_window, on_unavailable: deny }
  - { name: exact, per: [exact], limit: 60/year, lease: never }
  - { name: regional, per: [regional], limit: 90/year, scope: region }
";
const LIMIT: u64 = 90;
const GLOBAL_RULES: [&str; 2] = ["bucket", "window"];
const WITHIN: Duration = Duration::from_secs(60);

fn request(rule: &str, user: &str, cost: u64) -> Value {
    json!({ "domain": "shop", "attributes": { rule: user }, "cost": cost })
}

/// Retries a check until it is admitted, or denied with a `Retry-After` other than one second.
async fn check_with_retries(http: &Http, request: &Value) -> Reply {
    let deadline = Deadline::after(WITHIN);
    loop {
        let reply = http.post("/v1/check", request).await;
        if reply.status == 200 || (reply.status == 429 && reply.header("retry-after") != Some("1")) {
            return reply;
        }
        assert!(!deadline.passed(), "{}", reply.text());
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// How many of `most` requests pass before the first refusal.
async fn spend(http: &Http, rule: &str, user: &str, most: u64) -> u64 {
    for passed in 0..most {
        if check_with_retries(http, &request(rule, user, 1)).await.status != 200 {
            return passed;
        }
    }
    most
}

/// Spends through refusals until at least `least` requests have passed, and returns how many did.
async fn spend_until(http: &Http, rule: &str, user: &str, least: u64) -> u64 {
    let (deadline, mut passed) = (Deadline::after(WITHIN), 0);
    while passed < least {
        assert!(!deadline.passed(), "{rule}: only {passed} passed");
        passed += spend(http, rule, user, LIMIT).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    passed
}
