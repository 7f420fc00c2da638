//! Global limits in a cluster below feature level 10, and its upgrade. Nothing here refills while a test runs.

use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use leasehold_tests::regions::Regions;
use leasehold_tests::require::older_build;
use leasehold_tests::{Deadline, Reply};
use serde_json::{Value, json};

use super::{GLOBAL_RULES, LIMIT, RULES, WITHIN, check_with_retries, request, spend, spend_until};

async fn start() -> Regions {
    let mut regions = Regions::prepare(3, 1, Some(4), RULES).await;
    let program = regions.cluster.folder().join("level-9");
    std::os::unix::fs::symlink(env!("CARGO_BIN_EXE_leasehold-previous"), &program).expect("a link");
    (0..regions.nodes(2).end).for_each(|node| regions.cluster.set_program(node, Some(&program)));
    regions.start().await;
    regions
}

/// The decisions that the status page shows as not local.
async fn cross_region_decisions(regions: &Regions) -> u64 {
    let status = regions.cluster.admin_http(0).get("/v1/regions").await.json();
    let non_local = |region: &Value| {
        region["decisions"].as_u64().expect("a count") - region["local_decisions"].as_u64().expect("a count")
    };
    status["regions"].as_array().expect("a list").iter().map(non_local).sum()
}

fn remaining(reply: &Reply) -> u64 {
    reply.json()["matched"][0]["remaining"].as_u64().unwrap_or_else(|| panic!("{}", reply.text()))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn regions_decide_locally_and_together_admit_exactly_the_limit() {
    let regions = start().await;
    let sidecars: Vec<_> = regions.sidecars.iter().map(|sidecar| sidecar.http()).collect();
    let cross_region_calls = regions.cross_region_calls().await;
    for (user, sidecar) in sidecars.iter().cycle().take(30).enumerate() {
        for rule in GLOBAL_RULES {
            assert_eq!(
                remaining(&check_with_retries(sidecar, &request(rule, &format!("new {user}"), 1)).await),
                LIMIT - 1
            );
        }
    }
    assert_eq!(regions.cross_region_calls().await, cross_region_calls, "first requests stay in their region");
    assert_eq!(cross_region_decisions(&regions).await, 0);

    let each_rule = GLOBAL_RULES.map(async |rule| {
        assert_eq!(spend(&sidecars[0], rule, "stays", 2 * LIMIT).await, LIMIT, "{rule}");
        assert_eq!(spend(&sidecars[1], rule, "stays", 1).await, 0, "{rule}");

        let mut passed = 0;
        for sidecar in sidecars.iter().cycle().take(5) {
            passed += spend(sidecar, rule, "moves", 25).await;
        }
        assert_eq!(passed, LIMIT, "{rule}");

        let everywhere =
            join_all(sidecars.iter().map(|sidecar| spend(sidecar, rule, "everywhere", 2 * LIMIT))).await;
        let passed: u64 = everywhere.iter().sum();
        assert!((LIMIT - 3..=LIMIT).contains(&passed), "{rule}: {everywhere:?}");

        let reset = regions
            .cluster
            .http(2)
            .post("/v1/reset", &json!({ "domain": "shop", "attributes": { rule: "stays" } }))
            .await;
        assert_eq!(reset.status, 200, "{}", reset.text());
        let node = regions.cluster.http(1);
        let large = check_with_retries(&node, &request(rule, "stays", 70)).await;
        assert_eq!((large.status.as_u16(), remaining(&large)), (200, 20), "{rule}: a cost above one share");
        assert_eq!(check_with_retries(&node, &request(rule, "stays", 40)).await.status, 429, "{rule}");
        // The parts of the refused cost are rolled back in the background.
        assert_eq!(spend_until(&node, rule, "stays", 20).await, 20, "{rule}");

        let report = sidecars[0].post("/v1/report", &request(rule, "in debt", 10 * LIMIT)).await;
        assert_eq!(
            (report.status.as_u16(), spend(&sidecars[1], rule, "in debt", 1).await),
            (200, 0),
            "{rule}"
        );

        let mut retried = request(rule, "retries", 10);
        retried["request_id"] = rule.into();
        for sidecar in &sidecars {
            assert_eq!(remaining(&check_with_retries(sidecar, &retried).await), LIMIT - 10, "{rule}");
        }
        assert_eq!(spend(&sidecars[2], rule, "retries", LIMIT).await, LIMIT - 10, "{rule}: charged once");
    });
    join_all(each_rule).await;
    let deadline = Deadline::after(WITHIN);
    while cross_region_decisions(&regions).await == 0 {
        assert!(!deadline.passed(), "retries and large costs go to other regions");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    regions.cluster.wait_until_equal(WITHIN).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_side_of_a_cut_decides_every_key_and_the_majority_takes_over_the_refill() {
    let regions = start().await;
    let (majority, alone) = (regions.sidecars[1].http(), regions.sidecars[0].http());
    regions.wait_until_refill_is_leased().await;
    regions.cut_off(0);
    for user in 0..20 {
        for side in [&majority, &alone] {
            let reply = check_with_retries(side, &request("bucket", &format!("new {user}"), 1)).await;
            assert_eq!((reply.status.as_u16(), reply.header("x-leasehold-degraded")), (200, None));
        }
    }
    let both = GLOBAL_RULES
        .map(async |rule| tokio::join!(spend(&majority, rule, "a", LIMIT), spend(&alone, rule, "a", LIMIT)));
    assert_eq!(join_all(both).await, [(60, 30); 2]);
    assert_eq!(spend(&alone, "window", "b", LIMIT).await, 30);

    wait_for_refill(&regions, [20, 140, 140]).await;
    assert_eq!(regions.cluster.admin_http(0).get("/readyz").await.status, 200, "it serves its region");

    regions.cluster.links().drop_cut();
    regions.cluster.links().heal();
    // A transfer that was in progress during the cut may be lost, with at most one share.
    assert!(spend_until(&alone, "window", "b", 30).await <= LIMIT - 30);
    wait_for_refill(&regions, [100; 3]).await;
    regions.cluster.wait_until_equal(WITHIN).await;
}

/// Waits until each region's node refills at this percentage of its share.
async fn wait_for_refill(regions: &Regions, expected: [u64; 3]) {
    let deadline = Deadline::after(WITHIN);
    loop {
        let percent = async |node| {
            let page = regions.cluster.admin_http(node).get("/metrics").await.text();
            let ratio = page.lines().find_map(|line| line.strip_prefix("leasehold_cluster_refill_ratio "));
            format!("{:.0}", ratio.and_then(|ratio| ratio.parse::<f64>().ok()).expect("the gauge") * 100.0)
        };
        let percents = join_all([0, 1, 2].map(percent)).await;
        if percents == expected.map(|percent| percent.to_string()) {
            return;
        }
        assert!(!deadline.passed(), "{percents:?}, not {expected:?}");
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// Spends under `older` nodes, upgrades them, raises the feature level, and spends the rest in the other region.
async fn upgrade(older: &Path, old_sidecar: bool) {
    let mut regions = Regions::prepare(2, 1, Some(4), RULES).await;
    (0..2).for_each(|node| regions.cluster.set_program(node, Some(older)));
    regions.start().await;
    if old_sidecar {
        regions.sidecars[0].restart_as(older);
        regions.sidecars[0].wait_until_ready();
    }
    for rule in ["bucket", "window", "exact", "regional"] {
        assert_eq!(check_with_retries(&regions.cluster.http(0), &request(rule, "a", 50)).await.status, 200);
    }
    for node in 0..2 {
        regions.cluster.stop(node).await;
        regions.cluster.set_program(node, None);
        regions.cluster.restart(node);
        regions.cluster.wait_until_ready(node).await;
    }
    regions
        .cluster
        .wait_for_on_node(1, "the level can be raised", WITHIN, |status| {
            (status.feature_level_max >= 10).then_some(())
        })
        .await;
    let raised = tokio::task::block_in_place(|| regions.cluster.run_cli(1, &["feature-level", "raise"]));
    assert!(raised.status.success(), "{raised:?}");

    let (first, second) = (regions.sidecars[0].http(), regions.sidecars[1].http());
    let cross_region_calls = regions.cross_region_calls().await;
    for user in 0..10 {
        assert_eq!(spend(&second, "bucket", &format!("new {user}"), 1).await, 1);
    }
    assert_eq!(regions.cross_region_calls().await, cross_region_calls, "each region has a copy");
    for rule in GLOBAL_RULES {
        assert_eq!(
            spend(&first, rule, "a", 10).await + spend(&second, rule, "a", LIMIT).await,
            LIMIT - 50,
            "{rule}"
        );
    }
    assert_eq!(spend(&first, "exact", "a", 5).await + spend(&second, "exact", "a", LIMIT).await, 10);
    assert_eq!(spend(&first, "regional", "a", LIMIT).await, LIMIT - 50);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn used_quota_stays_used_when_a_cluster_begins_to_replicate_its_limits() {
    upgrade(Path::new(env!("CARGO_BIN_EXE_leasehold-previous")), false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_of_an_older_build_replicates_its_limits_with_an_old_sidecar_attached() {
    let Some(older) = older_build() else { return };
    upgrade(&older, true).await;
}
