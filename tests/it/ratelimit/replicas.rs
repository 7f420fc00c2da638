//! Several servers with the same files: stateless replicas in front of a cluster, and nodes that follow their files.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_share_counters_keep_their_own_rules_and_outlive_the_cluster() {
    let mut cluster = TestCluster::start(Plan::of_three(NATIVE)).await;
    let nodes = cluster.all_clients();
    let replica = |node: usize, prefix| {
        Service::start(
            &[CONFIG],
            &[("LEASEHOLD_UPSTREAM", &nodes[node].to_string()), ("CACHE_KEY_PREFIX", prefix)],
        )
    };
    let (a, b, apart, cy) = (replica(0, ""), replica(1, ""), replica(2, "staging"), [("user", "cy")]);
    for service in [&a, &b, &apart] {
        wait_for_limit(service.http, Some(3)).await;
    }
    check_counting(a.http, b.http).await;
    assert_eq!(codes(a.http, 3, &cy).await, "200, OK 0");
    assert_eq!(codes(apart.http, 1, &cy).await, "200, OK 2");

    write_files(&a.folder.path().join("ratelimit/config"), &[&per_user(10)]);
    wait_for_limit(a.http, Some(10)).await;
    assert_eq!(codes(a.http, 1, &cy).await, "200, OK 6");
    assert_eq!(codes(b.http, 1, &cy).await, "429, OVER_LIMIT 0");
    assert_eq!(codes(a.http, 1, &cy).await, "200, OK 4");

    (0..3).for_each(|node| cluster.kill(node));
    let late = replica(0, "");
    for service in [&a, &late] {
        assert_eq!(Http::new(service.http).get("/healthcheck").await.status, 200);
    }
    assert_eq!(codes(late.http, 1, &cy).await, "503");
    (0..3).for_each(|node| cluster.restart(node));
    cluster.wait_until_all_ready().await;
    wait_for_limit(late.http, Some(3)).await;
    assert_eq!(codes(late.http, 1, &cy).await, "429, OVER_LIMIT 0");
}

#[tokio::test]
async fn a_replica_that_has_reached_no_node_keeps_its_counts_across_a_reload() {
    let file = |requests| per_user(requests) + "on_unavailable: best_effort\n";
    let replica = Service::start(&[&file(3)], &[("LEASEHOLD_UPSTREAM", &localhost_port().to_string())]);
    wait_for_limit(replica.http, Some(3)).await;
    assert_eq!(codes(replica.http, 3, &[("user", "cy")]).await, "200, OK 0");

    write_files(&replica.folder.path().join("ratelimit/config"), &[&file(5)]);
    wait_for_limit(replica.http, Some(5)).await;
    assert_eq!(codes(replica.http, 1, &[("user", "cy")]).await, "200, OK 1");
}

#[tokio::test]
async fn a_replica_shows_the_metrics_that_the_alerts_need() {
    let (node, admin) = (TestNode::start(NATIVE), localhost_port());
    let variables =
        [("LEASEHOLD_UPSTREAM", &*node.clients.to_string()), ("DEBUG_PORT", &*admin.port().to_string())];
    let replica = Service::start(&[CONFIG], &variables);
    wait_for_limit(replica.http, Some(3)).await;

    write_files(&replica.folder.path().join("ratelimit/config"), &["typo: ["]);
    let deadline = Deadline::after(STARTED_WITHIN);
    let page = loop {
        let page = Http::new(replica.metrics).get("/metrics").await;
        if page.metric(r#"leasehold_rules_reloads_total{result="refused"}"#) == 1 {
            break page;
        }
        assert!(!deadline.passed(), "{}", page.text());
        tokio::time::sleep(Duration::from_millis(50)).await;
    };

    assert_eq!(page.metric("leasehold_upstream_connected"), 1);
    assert_ne!(page.metric("leasehold_rules_errors"), 0);
    assert_eq!(page.text().matches("# TYPE leasehold_http2_errors_total counter\n").count(), 1);
    assert!(!page.text().contains(" info\n") && !page.text().contains("# EOF"), "{}", page.text());
    let status = Http::new(admin).get("/v1/rules").await.json();
    assert!(status["errors"][0]["file"].as_str().is_some_and(|file| file.ends_with("0.yaml")), "{status}");
}

#[tokio::test]
async fn a_limit_of_zero_is_never_among_the_spared_limits() {
    let node = TestNode::start(NATIVE);
    let variables = [
        ("LEASEHOLD_UPSTREAM", &*node.clients.to_string()),
        ("STOP_CACHE_KEY_INCREMENT_WHEN_OVERLIMIT", "1"),
    ];
    let (replica, ann) = (Service::start(&[CONFIG], &variables), ("user", "ann"));
    wait_for_limit(replica.http, Some(3)).await;
    assert_eq!(codes(replica.http, 4, &[ann]).await, "429, OVER_LIMIT 0");
    assert_eq!(codes(replica.http, 1, &[ann, ("user", "banned")]).await, "429, OVER_LIMIT 0, OVER_LIMIT 0");
}

/// Waits until a node has printed `text` more than `before` times.
async fn wait_for_line(cluster: &TestCluster, node: usize, text: &str, before: usize) {
    let deadline = Deadline::after(STARTED_WITHIN);
    while cluster.printed(node).matches(text).count() <= before {
        assert!(!deadline.passed(), "node {node} does not print {text:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_follows_the_files_of_a_majority() {
    let mut cluster = TestCluster::prepare(Plan::of_three("")).await;
    let mounts = [0, 1, 2].map(|node| cluster.folder().join(format!("mount{node}")));
    let write =
        |nodes: &[usize], text: &str| nodes.iter().for_each(|&node| write_files(&mounts[node], &[text]));
    write(&[0, 1, 2], "typo: [");
    for node in 0..3 {
        cluster.reconfigure(node, "/rules.yaml", &format!("/mount{node}"));
        cluster.set_environment(node, &[("LEASEHOLD_FOLLOW_RULES", "true")]);
        cluster.restart(node);
    }
    cluster.wait_until_unready(0, "valid rule files", STARTED_WITHIN).await;
    write(&[0, 1, 2], &per_user(1));
    cluster.wait_until_all_ready().await;
    write(&[0, 1], &per_user(3));
    wait_for_limit(cluster.clients(2), Some(3)).await;

    // One node restarts with a version that the others skipped, and another with a typo.
    for (node, text, line) in [(2, &*per_user(2), "not in force"), (1, "typo: [", "rules refused")] {
        cluster.stop(node).await;
        let before = cluster.printed(node).matches(line).count();
        write(&[node], text);
        cluster.restart(node);
        cluster.wait_until_ready(node).await;
        wait_for_line(&cluster, node, line, before).await;
        wait_for_limit(cluster.clients(node), Some(3)).await;
    }
    assert_eq!(cluster.admin_http(0).get("/metrics").await.metric("leasehold_rules_version"), 2);
    let refused = cluster.run_cli(0, &["rules", "apply", mounts[2].to_str().unwrap()]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--follow-rules"), "{refused:?}");

    write(&[0, 1], &per_user(1));
    wait_for_limit(cluster.clients(2), Some(1)).await;
    mounts.iter().for_each(|mount| fs::remove_file(mount.join("0.yaml")).unwrap());
    wait_for_limit(cluster.clients(2), None).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_typo_in_the_bootstrap_rules_does_not_stop_a_restart() {
    let mut cluster = TestCluster::start(Plan::of_three(CONFIG)).await;
    cluster.kill(0);
    fs::write(cluster.folder().join("rules.yaml"), "typo: [").unwrap();
    cluster.restart(0);
    cluster.wait_until_ready(0).await;
    wait_for_limit(cluster.clients(0), Some(3)).await;
}
