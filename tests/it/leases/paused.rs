//! A sidecar must not spend leases that expired while it was paused.

use std::time::Duration;

use leasehold_tests::load::{Answer, Source};
use leasehold_tests::{Deadline, Http, TestEdge, TestNode};
use rustix::process::Signal;
use serde_json::json;
use tokio::task::JoinSet;

use super::traffic::send_check;

/// The quota does not refill during the test, so admissions can be counted exactly.
const RULES: &str = "
domain: shop
limits:
  - { name: quota, per: [quota], limit: 400/8760h, algorithm: fixed_window, on_unavailable: deny }
";

const QUOTA: u64 = 400;

/// The paused sidecar's lease lifetime.
const LIFETIME: Duration = Duration::from_secs(2);

/// The owner expires a lease slightly later than its holder.
const MARGIN: Duration = Duration::from_millis(500);

/// The number of checks sent during the pause, and again after it.
const WAITING: usize = 16;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_sidecar_does_not_spend_expired_leases() {
    let node = TestNode::start(RULES);
    let lifetime = format!("wallet: {{ lifetime_ms: {}, idle_ms: 2000 }}", LIFETIME.as_millis());
    let mut edges = [&lifetime, ""].map(|config| TestEdge::launch(&[node.clients], config));
    for edge in &mut edges {
        edge.wait_until_ready();
    }
    let [paused, other] = edges;
    let http = paused.http();
    let (mut admitted, mut leased) = (0, 0);
    for _ in 0..100 {
        let answer = send_check(&http, "quota", 0).await;
        leased += u64::from(answer == Answer::Admitted(Source::Lease));
        admitted += u64::from(matches!(answer, Answer::Admitted(_)));
    }
    let page = paused.admin_http().get("/metrics").await;
    paused.process.pause();
    let value_of = |name| page.metric(name);
    let held = value_of("leasehold_wallet_granted_units_total")
        - value_of("leasehold_wallet_returned_units_total")
        - leased;
    assert!(held > 0, "the sidecar has no leased tokens:\n{}", page.text());

    let mut waiting = JoinSet::new();
    for _ in 0..WAITING {
        let http = paused.http();
        waiting.spawn(async move { send_check(&http, "quota", 0).await });
    }
    tokio::time::sleep(LIFETIME + MARGIN).await;
    admitted += drain(&node, &other).await;
    paused.process.signal(Signal::CONT);
    // The queued checks race with the sidecar's expiry timer.
    let mut answers = waiting.join_all().await;
    for _ in 0..WAITING {
        answers.push(send_check(&http, "quota", 0).await);
    }
    println!(
        "stopped for {LIFETIME:?} + {MARGIN:?} with {held} tokens held: {answers:?}; {admitted} of {QUOTA} admitted"
    );
    assert!(
        !answers.iter().any(|answer| matches!(answer, Answer::Admitted(_))),
        "{answers:?}, with {held} held before"
    );
    assert!(answers.contains(&Answer::Denied), "no check was denied: {answers:?}");
    assert!(admitted <= QUOTA, "{admitted}");
}

/// Exhausts the quota through this sidecar, and returns the number of admissions.
async fn drain(node: &TestNode, edge: &TestEdge) -> u64 {
    let (http, deadline) = (edge.http(), Deadline::after(Duration::from_secs(20)));
    let mut admitted = 0;
    loop {
        let answer = send_check(&http, "quota", 0).await;
        admitted += u64::from(matches!(answer, Answer::Admitted(_)));
        if answer == Answer::Denied && remaining(&node.http()).await == 0 {
            return admitted;
        }
        assert!(!deadline.passed(), "{admitted} admitted, and the node has some left");
    }
}

async fn remaining(http: &Http) -> u64 {
    let body = json!({ "domain": "shop", "attributes": { "quota": "v0" } });
    let reply = http.post("/v1/peek", &body).await.json();
    reply["matched"][0]["remaining"].as_u64().unwrap_or_else(|| panic!("no `remaining` in {reply}"))
}
