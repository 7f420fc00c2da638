//! The status page in a real browser: what it shows of a cluster, that it follows it, and what it says when it can't.
//!
//! What it looks like is drawn into `target/page/`, in both themes and two widths, for people to look at.

use std::time::Duration;

use leasehold_tests::browser::{Browser, View, drawing};
use leasehold_tests::cluster::{Plan, TestCluster};
use leasehold_tests::{TestEdge, TestNode};
use serde_json::json;

use crate::clients::check;

const RULES: &str = "
domain: api
limits:
  - { name: per-user, per: [user], limit: 3/8760h, algorithm: fixed_window, lease: never }
  - { name: login, when: { path: /login }, per: [ip], limit: 100/min }
  - { name: search, when: { path: /search }, per: [ip], limit: 100000/min }
";

const WIDE: View = View { width: 1280, dark: false };
const NARROW: View = View { width: 360, dark: false };

/// The page hears of everything within a second or two; a node that died is replaced within a few on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// An expression: what the health strip says under a title.
fn figure(title: &str) -> String {
    format!(
        "[...document.querySelectorAll('#strip > div')].find(pair => pair.children[0].textContent === {title:?})\
         ?.children[1].textContent"
    )
}

fn shows(title: &str, value: &str) -> String {
    format!("{} === {value:?}", figure(title))
}

/// An expression: whether the element's text holds this.
fn says(selector: &str, text: &str) -> String {
    format!("document.querySelector({selector:?})?.textContent.includes({text:?}) === true")
}

fn url(address: std::net::SocketAddr) -> String {
    format!("http://{address}/")
}

/// Fails on anything in the console. Who asks what is over its limit is told so by a status, which browsers note.
#[track_caller]
fn assert_quiet(browser: &Browser) {
    let is_refusal =
        |complaint: &&String| complaint.contains("status of 429") && complaint.contains("/v1/peek");
    let others: Vec<_> = browser.complaints().iter().filter(|complaint| !is_refusal(complaint)).collect();
    assert!(others.is_empty(), "{others:#?}");
}

async fn assert_fits(browser: &mut Browser, view: View) {
    let fits = "document.documentElement.scrollWidth <= document.documentElement.clientWidth";
    assert_eq!(browser.evaluate(fits).await, json!(true), "{view:?}: it scrolls sideways");
    let clipped = "[...document.querySelectorAll('.scroll')].filter(box => box.scrollWidth > box.clientWidth)\
                   .map(box => box.closest('section').id)";
    assert_eq!(browser.evaluate(clipped).await, json!([]), "{view:?}: tables are clipped");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_follows_a_cluster_while_nodes_die_and_shows_what_one_knows_that_is_left_alone() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let admits = check("api", &[("user", "ann"), ("path", "/login"), ("ip", "203.0.113.7")]);
    assert_eq!(cluster.http(0).post("/v1/check", &admits).await.status, 200);
    browser.open(&url(cluster.admin(0)), WIDE).await;
    browser.wait_for("all nodes answer", &shows("Nodes", "3 of 3"), SOON).await;
    browser.wait_for("all shards are led", &shows("Shards without leader", "0 of 8"), SOON).await;
    browser.wait_for("its region is listed", &says("#regions-rows", "(here)"), SOON).await;
    browser.wait_for("rules are counted", &says("#rules-rows", "api / login"), SOON).await;
    browser.wait_for("with their limits", &says("#rules-rows", "100/min"), SOON).await;
    browser.wait_for("clocks are compared", &says("#strip", "the furthest from this node's"), SOON).await;
    browser.wait_for("events are told", &says("#feed", "this node is ready for clients"), SOON).await;
    browser.wait_for("no trouble", "document.getElementById('banner').hidden", SOON).await;
    assert_eq!(browser.evaluate("document.getElementById('state').textContent").await, json!("live"));
    draw(&mut browser, "cluster").await;

    cluster.kill(2);
    browser.wait_for("a node is missing", &shows("Nodes", "2 of 3"), SOON).await;
    browser.wait_for("it is named", &says("#nodes-rows", "no answer"), SOON).await;
    browser.wait_for("it is in the feed", &says("#feed", "the connection with n2 is gone"), SOON).await;
    browser.wait_for("a line says so", &says("#banner", "n2 did not answer this node"), SOON).await;
    browser.wait_for("others lead", &shows("Shards without leader", "0 of 8"), SOON).await;
    browser.wait_for("the change is told", &says("#feed", "after n2"), SOON).await;
    cluster.restart(2);
    browser.wait_for("it is back", &shows("Nodes", "3 of 3"), SOON).await;
    browser.wait_for("no trouble", "document.getElementById('banner').hidden", SOON).await;
    assert_quiet(&browser);

    cluster.kill(1);
    cluster.kill(2);
    browser.wait_for("it is left alone", &shows("Nodes", "1 of 3"), SOON).await;
    browser.wait_for("it says so", &says("#banner", "This node is not ready for clients"), SOON).await;
    // Who opens the page only now sees what the node knows.
    browser.open(&url(cluster.admin(0)), WIDE).await;
    browser.wait_for("its nodes", &says("#nodes-rows", "n2"), SOON).await;
    browser.wait_for("no shard is led", &shows("Shards without leader", "8 of 8"), SOON).await;
    browser.wait_for("it says so", &says("#banner", "did not answer this node"), SOON).await;
    browser.wait_for("and what is missing", &says("#rules > .note", "without n1, n2"), SOON).await;
    draw(&mut browser, "alone").await;
    assert_quiet(&browser);
}

/// Draws the page in both themes and two widths; in none of them it scrolls sideways.
async fn draw(browser: &mut Browser, name: &str) {
    for (width, theme) in [(1280, "light"), (1280, "dark"), (360, "light"), (360, "dark")] {
        let view = View { width, dark: theme == "dark" };
        browser.look(view).await;
        assert_fits(browser, view).await;
        browser.screenshot(&drawing(&format!("{name}-{width}-{theme}.png"))).await;
    }
    browser.look(WIDE).await;
}

/// Fills the form in, sends it by a click, and waits for the answer to say this.
async fn try_request(browser: &mut Browser, attributes: &str, expected: &str) {
    let fill = format!(
        "document.getElementById('try-answer').replaceChildren();\
         document.getElementById('try-attributes').value = {attributes:?};\
         document.querySelector('#try-form button').click()"
    );
    browser.evaluate(&fill).await;
    browser.wait_for("the answer", &says("#try-answer", expected), SOON).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_request_that_is_tried_says_which_rules_match_and_takes_nothing() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    browser.open(&url(node.admin), NARROW).await;
    browser
        .wait_for("the domain is offered", "document.getElementById('try-domain').value === 'api'", SOON)
        .await;
    for _ in 0..5 {
        try_request(&mut browser, "user=ann", "It would be allowed.").await;
    }
    browser.wait_for("which rule", &says("#try-answer", "per-user"), SOON).await;
    browser.wait_for("all of it is left", &says("#try-answer tbody td.n", "3"), SOON).await;
    try_request(&mut browser, "path=/login\nip=203.0.113.7", "login").await;
    try_request(&mut browser, "no equals sign", "write name=value").await;
    for _ in 0..3 {
        node.http().post("/v1/check", &check("api", &[("user", "ann")])).await;
    }
    try_request(&mut browser, "user=ann", "It would be refused (over limit)").await;
    try_request(&mut browser, "user=bob", "It would be allowed.").await;
    assert_fits(&mut browser, NARROW).await;
    assert_quiet(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_is_shown_under_a_name_of_its_machine() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    browser.open(&format!("http://limits-1.test:{}/", node.admin.port()), WIDE).await;
    browser.wait_for("its scripts run", &shows("This process", "ready"), SOON).await;
    assert_quiet(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_can_be_used_by_keyboard() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    browser.open(&url(node.admin), WIDE).await;
    browser.wait_for("it is there", &shows("This process", "ready"), SOON).await;
    let focused = |selector: &str| format!("document.activeElement?.matches({selector:?}) === true");
    browser.press("Tab", 9).await;
    browser.wait_for("past the header", &focused(".skip"), SOON).await;
    let mut reached = Vec::new();
    for _ in 0..12 {
        browser.press("Tab", 9).await;
        reached.push(browser.evaluate("document.activeElement.id || document.activeElement.tagName").await);
    }
    for expected in ["feed", "try-domain", "try-attributes", "BUTTON"] {
        assert!(reached.contains(&json!(expected)), "{expected} is not among {reached:?}");
    }
    assert_quiet(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_whose_node_has_gone_says_how_old_it_is() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut node = TestNode::start(RULES);
    browser.open(&url(node.admin), WIDE).await;
    browser.wait_for("it is there", &shows("This process", "ready"), SOON).await;
    node.process.kill();
    browser.wait_for("it says so", &says("#banner", "has had no update from its node since"), SOON).await;
    browser.wait_for("what it had stays", &shows("This process", "ready"), SOON).await;
    browser.wait_for("with its time", &says("#rules > .note", "as of "), SOON).await;

    // No update arrives any more, so the panels keep what the test gives them.
    browser.evaluate("void import('/page/usage.js').then(module => { window.usage = module })").await;
    browser.wait_for("the module", "window.usage !== undefined", SOON).await;
    assert_ended_leases_leave_no_rows(&mut browser).await;
    assert_only_meaningful_estimates_are_shown(&mut browser).await;
    assert_fits(&mut browser, WIDE).await;
}

async fn assert_ended_leases_leave_no_rows(browser: &mut Browser) {
    let lease = json!({
        "edge": "e", "edge_name": "gateway".repeat(9), "key": "0".repeat(32), "domain": "domain".repeat(9),
        "out": 1_000_000, "granted": 1_000_000, "expires_in_ms": 1,
    });
    for count in [3, 3, 1] {
        let panel = json!({ "leases": { "totals": {}, "leases": vec![&lease; count] } });
        let rows = format!("usage.showLeases({panel}); document.querySelectorAll('#leases-rows tr').length");
        assert_eq!(browser.evaluate(&rows).await, count);
    }
}

async fn assert_only_meaningful_estimates_are_shown(browser: &mut Browser) {
    let keys = [("hot", 6_464, 1_472), ("rare", 64, 320)].map(|(key, requests, error)| {
        json!({ "domain": "api", "rule": "login", "key": key, "requests": requests, "error": error, "refused": 0 })
    });
    let panel = json!({ "keys": { "keys": keys } });
    let cells = format!(
        "usage.showKeys({panel}); [...document.querySelectorAll('#keys-rows td')].map(cell => cell.textContent)"
    );
    assert_eq!(browser.evaluate(&cells).await, json!(["api / login", "hot", "≈ 6,500", "0"]));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_edge_shows_what_it_decides_and_where_to_ask_for_the_rest() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    let edge = TestEdge::start(node.clients);
    browser.open(&url(edge.admin), WIDE).await;
    browser.wait_for("it leases", &says("#feed", "this sidecar leases from"), SOON).await;
    browser.wait_for("its rules", &says("#rules-rows", "api / login"), SOON).await;
    browser.wait_for("their limits", &says("#rules-rows", "100/min"), SOON).await;
    browser.wait_for("what nodes know", &says("#leases > .note", "send this request to a node"), SOON).await;
    assert_quiet(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_bound_that_is_proven_stands_beside_what_is_measured_while_units_are_out() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    let edge = TestEdge::start(node.clients);
    // An edge gives back what nobody asks for.
    let (listener, searches) = (edge.http(), check("api", &[("path", "/search"), ("ip", "203.0.113.7")]));
    let traffic = tokio::spawn(async move {
        loop {
            assert_eq!(listener.post("/v1/check", &searches).await.status, 200);
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    });
    browser.open(&url(node.admin), WIDE).await;
    browser.wait_for("a lease is listed", &says("#leases-rows", "api"), SOON).await;
    let bound = |term: &str| {
        format!(
            "[...document.querySelectorAll('#leases-bound dt')].find(term => term.textContent === {term:?})\
             ?.nextElementSibling.textContent ?? ''"
        )
    };
    let begins = |term: &str, text: &str| format!("({}).startsWith({text:?})", bound(term));
    browser.wait_for("what is proven", &begins("Proven", "Leases add nothing to a limit"), SOON).await;
    browser.wait_for("what is measured", &begins("Measured", "0 tokens"), SOON).await;
    browser.wait_for("all is accounted for", &begins("Counted", "0 of "), SOON).await;
    draw(&mut browser, "leases").await;
    assert!(!traffic.is_finished(), "the edge stopped answering");
    traffic.abort();
    assert_quiet(&browser);
}
