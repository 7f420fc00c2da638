//! Global limits whose usage regions replicate, over real processes. Nothing here refills while a test runs.

use std::time::Duration;

use futures_util::future::join_all;
use leasehold_tests::regions::Regions;
use leasehold_tests::{Deadline, Http, Reply, TestNode};
use serde_json::{Value, json};

use super::{GLOBAL_RULES, LIMIT, RULES, WITHIN, check_with_retries, request, spend};

const MORE_RULES: &str = "  - { name: open, per: [open], limit: 90/year, algorithm: sliding_counter }
  - { name: lockout, per: [lockout], limit: 90/year, algorithm: sliding_log, block_for: 1h, on_unavailable: deny }
  - { name: debt, per: [debt], limit: 90/year, post_paid: true }
";

async fn start() -> Regions {
    let mut regions = Regions::prepare(3, 1, Some(4), &[RULES, MORE_RULES].concat()).await;
    regions.start().await;
    regions
}

fn outcome(reply: &Reply) -> (u16, Value) {
    (reply.status.as_u16(), reply.json()["matched"][0]["remaining"].clone())
}

async fn peek(http: &Http, rule: &str, user: &str) -> Value {
    outcome(&http.post("/v1/check", &request(rule, user, 0)).await).1
}

async fn wait_until_all_have(regions: &Regions, rule: &str, user: &str, remaining: &Value) {
    let deadline = Deadline::after(WITHIN);
    for http in (0..3).map(|node| regions.cluster.http(node)) {
        while peek(&http, rule, user).await != *remaining {
            assert!(!deadline.passed(), "{rule}: {} left, not {remaining}", peek(&http, rule, user).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_regions_answer_as_a_standalone_node_does() {
    let (regions, standalone) = (start().await, TestNode::start(&[RULES, MORE_RULES].concat()));
    let (oracle, cross_region_calls) = (standalone.http(), regions.cross_region_calls().await);
    let history = [
        ("check", 1, 0),
        ("check", 70, 1),
        ("check", 70, 1),
        ("refund", 30, 2),
        ("check", 60, 3),
        ("check", 1, 4),
        ("reset", 0, 5),
        ("report", 100, 6),
        ("check", 1, 7),
        ("refund", 15, 8),
    ];
    let each_rule = ["bucket", "window", "open", "lockout", "debt"].map(async |rule| {
        for (step, (call, cost, id)) in history.into_iter().enumerate() {
            let (path, mut body) =
                (format!("/v1/{call}"), json!({ "domain": "shop", "attributes": { rule: "a" } }));
            if cost > 0 {
                (body["cost"], body["request_id"]) = (cost.into(), format!("{rule} {id}").into());
            }
            let node = regions.cluster.http(step % 3);
            let got = if call == "check" {
                check_with_retries(&node, &body).await
            } else {
                node.post(&path, &body).await
            };
            assert!([200, 429].contains(&got.status.as_u16()), "{}", got.text());
            assert_eq!(outcome(&got), outcome(&oracle.post(&path, &body).await), "{rule}, step {step}");
            regions.wait_until_replicated().await;
            wait_until_all_have(&regions, rule, "a", &peek(&oracle, rule, "a").await).await;
        }
    });
    join_all(each_rule).await;

    for rule in GLOBAL_RULES {
        let everywhere = join_all(
            regions.sidecars.iter().map(async |sidecar| spend(&sidecar.http(), rule, "b", 2 * LIMIT).await),
        )
        .await;
        assert!((LIMIT - 3..=LIMIT).contains(&everywhere.iter().sum()), "{rule}: {everywhere:?}");
    }
    assert_eq!(regions.cross_region_calls().await, cross_region_calls, "no request left its region");
    regions.cluster.wait_until_equal(WITHIN).await;

    let file = standalone.rules_path().display().to_string();
    let applied = tokio::task::block_in_place(|| regions.cluster.run_cli(0, &["rules", "apply", &file]));
    let warnings = String::from_utf8_lossy(&applied.stderr);
    assert!(
        applied.status.success() && warnings.contains("shop/exact") && !warnings.contains("shop/lockout"),
        "{applied:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn apply_warns_of_a_changed_scope_in_a_cluster_with_regions() {
    let (regions, file) = (start().await, tempfile::NamedTempFile::new().unwrap());
    let rules = [RULES, MORE_RULES].concat().replace("name: open,", "name: open, scope: region,");
    std::fs::write(&file, rules).unwrap();
    let args = ["rules", "apply", file.path().to_str().unwrap()];
    let applied = tokio::task::block_in_place(|| regions.cluster.run_cli(0, &args));
    let warnings = String::from_utf8_lossy(&applied.stderr);
    assert!(
        applied.status.success() && warnings.contains("warning: shop/open: scope has changed"),
        "{applied:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_sides_of_a_partition_keep_serving_and_lose_no_usage_in_a_restart() {
    let mut regions = start().await;
    let (alone, majority) = (regions.cluster.http(0), regions.cluster.http(1));
    assert_eq!(check_with_retries(&alone, &request("regional", "a", 40)).await.status, 200);
    regions.cut_off(0);
    for (side, rule, cost) in
        [(&alone, "window", 30), (&majority, "window", 55), (&alone, "open", 10), (&majority, "open", 75)]
    {
        let reply = check_with_retries(side, &request(rule, "a", cost)).await;
        assert_eq!((reply.status.as_u16(), reply.header("x-leasehold-degraded")), (200, None), "{rule}");
    }
    assert_eq!(majority.post("/v1/check", &request("window", "a", 6)).await.status, 429);

    regions.cluster.kill(0);
    regions.cluster.restart(0);
    regions.cluster.wait_until_ready(0).await;
    let alone = regions.cluster.http(0);
    assert_eq!(outcome(&check_with_retries(&alone, &request("regional", "a", 1)).await), (200, 49.into()));
    assert_eq!(alone.post("/v1/check", &request("window", "a", 1)).await.status, 429);

    regions.cluster.links().drop_cut();
    regions.cluster.links().heal();
    for rule in ["window", "open"] {
        wait_until_all_have(&regions, rule, "a", &5.into()).await;
        assert_eq!(spend(&alone, rule, "a", LIMIT).await, 5, "{rule}");
    }
    regions.cluster.wait_until_equal(WITHIN).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_regions_that_only_reach_a_third_share_their_usage_through_it() {
    let regions = start().await;
    regions.cluster.links().cut(0, 1);
    for (node, cost) in [(0, 30), (1, 25)] {
        let reply = check_with_retries(&regions.cluster.http(node), &request("open", "a", cost)).await;
        assert_eq!(reply.status, 200);
    }
    wait_until_all_have(&regions, "open", "a", &35.into()).await;
    assert_eq!(spend(&regions.cluster.http(0), "window", "a", 2 * LIMIT).await, LIMIT);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_quiet_sidecar_keeps_its_node_while_it_asks_for_the_key_of_a_lost_region() {
    let mut regions = Regions::prepare(2, 1, Some(4), RULES).await;
    regions.start().await;
    let (sidecar, deadline) = (regions.sidecars[0].http(), Deadline::after(WITHIN));
    check_with_retries(&sidecar, &request("window", "a", 1)).await;
    regions.cluster.kill(1);
    let query = async |user: u32| {
        let body = json!({ "domain": "shop", "attributes": { "exact": user.to_string() } });
        sidecar.post("/v1/usage", &body).await.status
    };
    let mut user = 0;
    while query(user).await == 200 {
        assert!(!deadline.passed(), "every key is at home in the first region");
        user += 1;
    }
    for _ in 0..3 {
        assert_eq!(query(user).await, 503);
    }
    let log = regions.sidecars[0].process.printed();
    assert!(!log.contains("the node reaches no owner"), "{log}");
}
