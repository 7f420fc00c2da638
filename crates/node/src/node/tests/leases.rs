//! Cluster nodes as lease holders, and as brokers for their region's sidecars.

use futures_util::FutureExt as _;
use leasehold_client::stream::Address;
use leasehold_client::{Client, Config as ClientConfig};
use leasehold_limit::check::Verdict;
use tokio::time::Instant;

use super::cluster::{ThreeNodes, wait_until_nothing_missing};
use super::edges::start_standalone;
use super::*;

/// The limit's capacity. It does not refill noticeably during a test.
const CAPACITY: usize = 3_000;
/// Large enough to be leased to every sidecar.
const RULES: &str = "
domain: d
limits:
  - { name: a, per: [user], limit: 3000/8760h, algorithm: fixed_window, on_unavailable: deny }
";
/// From one region to the other, and back.
const ROUND_TRIP: Duration = Duration::from_millis(160);
/// The lease duration of five seconds, plus the allowed clock drift.
const LEASE_EXPIRY: Duration = Duration::from_millis(5_500);
/// Longer than anything here may take.
const TIMEOUT: Duration = Duration::from_secs(90);

/// One check through a node: whether it was admitted, and who decided.
async fn check(addr: SocketAddr, user: &str) -> (bool, String) {
    let body = format!(r#"{{"domain":"d","attributes":{{"user":"{user}"}}}}"#);
    let (status, answer) = http_request(addr, "POST", "/v1/check", &body).await;
    let (_, source) = answer.split_once(r#""source":""#).unwrap_or_else(|| panic!("no source: {answer}"));
    (status == 200, source.split('"').next().expect("a word").to_owned())
}

/// The counter's remaining tokens at its owner, when none are leased.
async fn remaining(three: &ThreeNodes, node_index: usize, user: &str) -> usize {
    let node = three.nodes[node_index].as_ref().expect("it runs");
    let body = format!(r#"{{"domain":"d","attributes":{{"user":"{user}"}}}}"#);
    let (_, answer) = http_request(node.client_addr(), "POST", "/v1/peek", &body).await;
    let (_, rest) = answer.split_once(r#""remaining":"#).unwrap_or_else(|| panic!("none: {answer}"));
    let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
    digits.parse().expect("a number")
}

/// The value of a series without labels on a node's metrics page.
async fn metric(three: &ThreeNodes, node_index: usize, name: &str) -> usize {
    let (_, page) = three.admin_request(node_index, "GET", "/metrics", "").await;
    let line = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    line.and_then(|value| value.parse().ok()).unwrap_or_else(|| panic!("no {name} on\n{page}"))
}

/// The most tokens that can have been wasted so far, by the nodes' and the edges' own accounts. On a busy machine a check
/// times out after it was charged, or a lease expires before it is returned. Otherwise this is 0.
async fn wasted(three: &ThreeNodes, edges: &[Client]) -> usize {
    let timed_out_checks = edges.iter().map(|edge| edge.counts().undecided);
    let mut units: u64 = timed_out_checks.sum();
    for node_index in (0..3).filter(|&node_index| three.nodes[node_index].is_some()) {
        let (_, page) = three.admin_request(node_index, "GET", "/metrics", "").await;
        let is_waste = |line: &&str| {
            line.starts_with("leasehold_sub_lease_stranded_units_total")
                || (line.starts_with("leasehold_lease_ended_units_total") && line.contains("lapsed"))
        };
        let value = |line: &str| line.rsplit(' ').next()?.parse::<u64>().ok();
        units += page.lines().filter(is_waste).map(|line| value(line).expect("a count")).sum::<u64>();
    }
    usize::try_from(units).expect("few tokens")
}

/// Repeats `round`, which returns how many checks it had admitted, until every token is admitted or wasted.
async fn exhaust(
    three: &ThreeNodes,
    edges: &[Client],
    user: &str,
    mut admitted: usize,
    round: impl AsyncFn() -> usize,
) {
    let started = Instant::now();
    loop {
        let more = round().await;
        admitted += more;
        assert!(admitted <= CAPACITY, "{admitted} checks were admitted");
        if more == 0 {
            let wasted = wasted(three, edges).await;
            if admitted + wasted >= CAPACITY && remaining(three, 1, user).await == 0 {
                return;
            }
            assert!(started.elapsed() < TIMEOUT, "only {admitted} were admitted, and {wasted} wasted");
        }
    }
}

/// Finds a user whose counter the given node does not lead. Also returns the tokens spent in the search.
async fn user_owned_elsewhere(three: &ThreeNodes, node_index: usize) -> (String, usize) {
    let node = three.nodes[node_index].as_ref().expect("it runs").client_addr();
    for number in 0..32 {
        let user = format!("u{number}");
        for spent in 1..=8 {
            let (admitted, source) = check(node, &user).await;
            assert!(admitted);
            if source == "lease" {
                return (user, spent);
            }
        }
    }
    panic!("one node leads all four shards, or nothing is leased");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_hot_counter_of_another_node_is_spent_from_leases_and_never_beyond_its_limit() {
    let three = ThreeNodes::start(RULES).await;
    let (user, spent) = user_owned_elsewhere(&three, 0).await;
    let nodes: Vec<_> = three.nodes.iter().flatten().map(Node::client_addr).collect();
    let mut leased = 0;
    for _ in 0..2_000 {
        let (admitted, source) = check(nodes[0], &user).await;
        assert!(admitted);
        leased += usize::from(source == "lease");
    }
    assert!(leased > 1_900, "{leased} of 2000 checks were decided by leases");
    // All nodes spend the rest concurrently. Tokens that one holds while another is denied are returned.
    exhaust(&three, &[], &user, spent + 2_000, async || {
        let some = tokio::join!(check(nodes[0], &user), check(nodes[1], &user), check(nodes[2], &user));
        [some.0, some.1, some.2].iter().filter(|(admitted, _)| *admitted).count()
    })
    .await;
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_leases_disabled_forwards_every_check() {
    let three = ThreeNodes::start_with(RULES, |_, cluster| cluster.leases = false).await;
    for node in three.nodes.iter().flatten() {
        for _ in 0..20 {
            assert_eq!(check(node.client_addr(), "u").await, (true, "owner".to_owned()));
        }
    }
    assert_eq!(remaining(&three, 0, "u").await, CAPACITY - 60);
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_returns_its_leases_at_shutdown() {
    let mut three = ThreeNodes::start(RULES).await;
    let (user, mut spent) = user_owned_elsewhere(&three, 0).await;
    let node = three.nodes[0].take().expect("it runs");
    for _ in 0..100 {
        spent += usize::from(check(node.client_addr(), &user).await.0);
    }
    assert!(node.drain().await);
    // Leases last five seconds, so these tokens were returned rather than expired.
    assert_eq!(remaining(&three, 1, &user).await, CAPACITY - spent);
    three.stop().await;
}

/// Node `a` is in one region, and the majority, `b` and `c`, in another.
async fn cross_region() -> ThreeNodes {
    ThreeNodes::start_with(RULES, |node_index, cluster| {
        let (here, there) = if node_index == 0 { ("eu", "us") } else { ("us", "eu") };
        here.clone_into(&mut cluster.region);
        // Simulates the distance by delaying messages to the other region.
        cluster.delays = [(there.to_owned(), ROUND_TRIP / 2)].into();
    })
    .await
}

/// A sidecar of the node in the smaller region.
async fn edge(three: &ThreeNodes) -> Client {
    let address = three.nodes[0].as_ref().expect("it runs").client_addr().to_string();
    Client::connect(ClientConfig::new("test", [Address::Tcp(address)])).await.expect("it connects")
}

/// A sidecar that waits out a stall of the machine.
async fn patient_edge(node: &Node) -> Client {
    let mut config = ClientConfig::new("test", [Address::Tcp(node.client_addr().to_string())]);
    config.authority.patience = Duration::from_secs(30);
    Client::connect(config).await.expect("it connects")
}

/// One check in process.
async fn verdict(edge: &Client, user: &str) -> Verdict {
    edge.check("d", &[("user", user)], 1).await.expect("decided").verdict
}

async fn allowed(edge: &Client, user: &str) -> bool {
    verdict(edge, user).await == Verdict::Allowed
}

/// Finds a user whose counter is led in the other region, and so is brokered. Also returns the tokens spent in the search.
async fn brokered_user(three: &ThreeNodes, edge: &Client) -> (String, usize) {
    for number in 0..32 {
        let user = format!("f{number}");
        let mut spent = 0;
        for _ in 0..10 {
            match verdict(edge, &user).await {
                Verdict::Allowed => spent += 1,
                // On a busy machine the other region may be too late once.
                Verdict::Unavailable => {}
                Verdict::OverLimit => panic!("refused with {spent} of {CAPACITY} spent"),
            }
            if metric(three, 0, "leasehold_sub_leases").await > 0 {
                return (user, spent);
            }
        }
    }
    panic!("the broker grants no sub-lease");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn brokered_sidecars_seldom_wait_for_the_owner_and_never_exceed_the_limit() {
    let three = cross_region().await;
    let edges = [edge(&three).await, edge(&three).await];
    let (user, mut admitted) = brokered_user(&three, &edges[0]).await;
    let (mut checks, mut waited) = (0, 0);
    // Leases grow with demand, one round trip at a time, so the first half of the rounds only warms up.
    for round in 0..300 {
        for edge in &edges {
            let asked = Instant::now();
            admitted += usize::from(allowed(edge, &user).await);
            if round >= 150 {
                checks += 1;
                waited += usize::from(asked.elapsed() >= ROUND_TRIP);
            }
        }
        tokio::time::sleep(Duration::from_millis(4)).await;
    }
    assert!(waited * 10 < checks, "{waited} of {checks} checks waited for the other region");
    assert_eq!(metric(&three, 0, "leasehold_children").await, 2);
    exhaust(&three, &edges, &user, admitted, async || {
        let both = tokio::join!(allowed(&edges[0], &user), allowed(&edges[1], &user));
        usize::from(both.0) + usize::from(both.1)
    })
    .await;
    for edge in &edges {
        assert!(edge.close(TIMEOUT).await);
    }
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_returned_through_a_broker_reach_the_owner() {
    check_that_a_stopping_broker_loses_nothing(async |edge| assert!(edge.close(TIMEOUT).await)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_broker_takes_back_the_tokens_of_a_running_sidecar() {
    check_that_a_stopping_broker_loses_nothing(async |_| {}).await;
}

async fn check_that_a_stopping_broker_loses_nothing(before_stop: impl AsyncFnOnce(&Client)) {
    let mut three = cross_region().await;
    let edge = edge(&three).await;
    let (user, mut admitted) = brokered_user(&three, &edge).await;
    for _ in 0..200 {
        admitted += usize::from(allowed(&edge, &user).await);
    }
    let wasted = wasted(&three, std::slice::from_ref(&edge)).await;
    before_stop(&edge).await;
    assert!(three.nodes[0].take().expect("it runs").drain().await);
    wait_until_nothing_missing(async || {
        let known = remaining(&three, 1, &user).await + admitted;
        (known > CAPACITY || known + wasted < CAPACITY)
            .then(|| format!("{known} are admitted or left, {wasted} wasted"))
    })
    .await;
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_broker_that_takes_no_more_leases_passes_requests_to_the_owner() {
    let three = cross_region().await;
    let (first, second) = (edge(&three).await, patient_edge(three.nodes[0].as_ref().expect("it runs")).await);
    let (user, _) = brokered_user(&three, &first).await;
    assert!(first.close(TIMEOUT).await);
    let broker = three.nodes[0].as_ref().and_then(|node| node.leases.as_ref()).expect("it has leases");
    broker.return_leases(tokio::time::Instant::now() + TIMEOUT).await;
    for _ in 0..20 {
        assert!(allowed(&second, &user).await);
    }
    assert_eq!(second.counts().wallet.leases, 0, "it could not return them through the broker");
    three.stop().await;
}

/// Waits until the counter is stable long enough that nothing is in flight, and returns its remaining tokens.
async fn remaining_when_stable(three: &ThreeNodes, node_index: usize, user: &str) -> usize {
    let (mut before, mut since) = (remaining(three, node_index, user).await, Instant::now());
    while since.elapsed() < 6 * ROUND_TRIP {
        tokio::time::sleep(ROUND_TRIP / 8).await;
        let now = remaining(three, node_index, user).await;
        if now != before {
            (before, since) = (now, Instant::now());
        }
    }
    before
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn tokens_held_by_a_crashed_broker_and_its_sidecar_are_charged_once() {
    let mut three = cross_region().await;
    let edge = edge(&three).await;
    let (user, mut admitted) = brokered_user(&three, &edge).await;
    for _ in 0..200 {
        admitted += usize::from(allowed(&edge, &user).await);
    }
    // Dropping the broker returns nothing. Its sidecar spends the rest of its sub-lease.
    drop(three.nodes[0].take());
    let mut after_crash = 0;
    while allowed(&edge, &user).await {
        after_crash += 1;
    }
    // The broker's last request or return may have been in flight, so its total charge is known only now.
    let stable_remaining = remaining_when_stable(&three, 1, &user).await;
    assert!(
        stable_remaining + admitted + after_crash <= CAPACITY,
        "{stable_remaining} left after {admitted} and {after_crash}"
    );
    assert!(stable_remaining + admitted < CAPACITY, "it ended with nothing in hand");
    // Its leases end one by one, and nobody renews them.
    let rested = Instant::now();
    while rested.elapsed() < LEASE_EXPIRY {
        let left = remaining(&three, 1, &user).await;
        assert_eq!(left, stable_remaining, "{:?} after it had come to rest", rested.elapsed());
        tokio::time::sleep(ROUND_TRIP / 8).await;
    }
    three.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_begins_to_stop_still_takes_back_the_leases_of_its_sidecars() {
    let (node, _folder) = start_standalone(RULES).await;
    let edge = patient_edge(&node).await;
    for _ in 0..400 {
        assert!(allowed(&edge, "a").await);
    }
    // It stays at its first wait until it is polled again, however slow the machine is.
    let mut stopping = Box::pin(node.drain());
    assert!((&mut stopping).now_or_never().is_none());
    tokio::time::sleep(Duration::from_millis(100)).await;

    assert!(edge.close(TIMEOUT).await);

    assert!(stopping.await);
}
