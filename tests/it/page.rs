//! The status page in a real browser: content, live updates and error states.
//!
//! Screenshots in both themes and two widths are saved to `target/page/`.

use std::time::Duration;

use leasehold_tests::browser::{Browser, View, screenshot_path};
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

/// Covers a page update and a failover on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// JavaScript that reads the health strip's value under `title`.
fn strip_value(title: &str) -> String {
    format!(
        "[...document.querySelectorAll('#strip > div')].find(pair => pair.children[0].textContent === {title:?})\
         ?.children[1].textContent"
    )
}

fn strip_shows(title: &str, value: &str) -> String {
    format!("{} === {value:?}", strip_value(title))
}

/// JavaScript that tests whether an element contains `text`.
fn has_text(selector: &str, text: &str) -> String {
    format!("document.querySelector({selector:?})?.textContent.includes({text:?}) === true")
}

fn url(address: std::net::SocketAddr) -> String {
    format!("http://{address}/")
}

/// Ignores 429 responses to peeks, which are expected but which browsers log as errors.
#[track_caller]
fn assert_no_console_errors(browser: &Browser) {
    let is_refusal = |message: &&String| message.contains("status of 429") && message.contains("/v1/peek");
    let others: Vec<_> = browser.console_errors().iter().filter(|message| !is_refusal(message)).collect();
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
async fn the_page_tracks_node_failures_and_works_without_a_quorum() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut cluster = TestCluster::start(Plan::of_three(RULES)).await;
    let request = check("api", &[("user", "ann"), ("path", "/login"), ("ip", "203.0.113.7")]);
    assert_eq!(cluster.http(0).post("/v1/check", &request).await.status, 200);
    browser.open(&url(cluster.admin(0)), WIDE).await;
    browser.wait_for("all nodes answer", &strip_shows("Nodes", "3 of 3"), TIMEOUT).await;
    browser.wait_for("all shards are led", &strip_shows("Shards without leader", "0 of 8"), TIMEOUT).await;
    browser.wait_for("its region is listed", &has_text("#regions-rows", "(here)"), TIMEOUT).await;
    browser.wait_for("rules are counted", &has_text("#rules-rows", "api / login"), TIMEOUT).await;
    browser.wait_for("with their limits", &has_text("#rules-rows", "100/min"), TIMEOUT).await;
    browser
        .wait_for("clocks are compared", &has_text("#strip", "the furthest from this node's"), TIMEOUT)
        .await;
    browser
        .wait_for("events are listed", &has_text("#feed", "this node is ready for clients"), TIMEOUT)
        .await;
    browser.wait_for("the banner is hidden", "document.getElementById('banner').hidden", TIMEOUT).await;
    assert_eq!(browser.evaluate("document.getElementById('state').textContent").await, json!("live"));
    take_screenshots(&mut browser, "cluster").await;

    cluster.kill(2);
    browser.wait_for("a node is missing", &strip_shows("Nodes", "2 of 3"), TIMEOUT).await;
    browser.wait_for("the dead node is marked", &has_text("#nodes-rows", "no answer"), TIMEOUT).await;
    browser
        .wait_for("it is in the feed", &has_text("#feed", "the connection with n2 is gone"), TIMEOUT)
        .await;
    browser
        .wait_for("the banner names the node", &has_text("#banner", "n2 did not answer this node"), TIMEOUT)
        .await;
    browser.wait_for("others lead", &strip_shows("Shards without leader", "0 of 8"), TIMEOUT).await;
    browser.wait_for("the feed shows the failover", &has_text("#feed", "after n2"), TIMEOUT).await;
    cluster.restart(2);
    browser.wait_for("it is back", &strip_shows("Nodes", "3 of 3"), TIMEOUT).await;
    browser.wait_for("the banner is hidden", "document.getElementById('banner').hidden", TIMEOUT).await;
    assert_no_console_errors(&browser);

    cluster.kill(1);
    cluster.kill(2);
    browser.wait_for("one node remains", &strip_shows("Nodes", "1 of 3"), TIMEOUT).await;
    browser
        .wait_for(
            "the banner reports the outage",
            &has_text("#banner", "This node is not ready for clients"),
            TIMEOUT,
        )
        .await;
    // A page loaded during the outage shows the node's local view.
    browser.open(&url(cluster.admin(0)), WIDE).await;
    browser.wait_for("its nodes", &has_text("#nodes-rows", "n2"), TIMEOUT).await;
    browser.wait_for("no shard is led", &strip_shows("Shards without leader", "8 of 8"), TIMEOUT).await;
    browser
        .wait_for("the banner reports the outage", &has_text("#banner", "did not answer this node"), TIMEOUT)
        .await;
    browser
        .wait_for("the missing nodes are named", &has_text("#rules > .note", "without n1, n2"), TIMEOUT)
        .await;
    take_screenshots(&mut browser, "alone").await;
    assert_no_console_errors(&browser);
}

/// Captures both themes at two widths, and asserts that none scrolls horizontally.
async fn take_screenshots(browser: &mut Browser, name: &str) {
    for (width, theme) in [(1280, "light"), (1280, "dark"), (360, "light"), (360, "dark")] {
        let view = View { width, dark: theme == "dark" };
        browser.set_viewport(view).await;
        assert_fits(browser, view).await;
        browser.screenshot(&screenshot_path(&format!("{name}-{width}-{theme}.png"))).await;
    }
    browser.set_viewport(WIDE).await;
}

/// Submits the request form, and waits for a result that contains `expected`.
async fn try_request(browser: &mut Browser, attributes: &str, expected: &str) {
    let fill = format!(
        "document.getElementById('try-answer').replaceChildren();\
         document.getElementById('try-attributes').value = {attributes:?};\
         document.querySelector('#try-form button').click()"
    );
    browser.evaluate(&fill).await;
    browser.wait_for("the answer", &has_text("#try-answer", expected), TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_request_form_shows_matching_rules_without_charging() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    browser.open(&url(node.admin), NARROW).await;
    browser
        .wait_for("the domain is offered", "document.getElementById('try-domain').value === 'api'", TIMEOUT)
        .await;
    for _ in 0..5 {
        try_request(&mut browser, "user=ann", "It would be allowed.").await;
    }
    browser.wait_for("which rule", &has_text("#try-answer", "per-user"), TIMEOUT).await;
    browser.wait_for("nothing was charged", &has_text("#try-answer tbody td.n", "3"), TIMEOUT).await;
    try_request(&mut browser, "path=/login\nip=203.0.113.7", "login").await;
    try_request(&mut browser, "no equals sign", "write name=value").await;
    for _ in 0..3 {
        node.http().post("/v1/check", &check("api", &[("user", "ann")])).await;
    }
    try_request(&mut browser, "user=ann", "It would be refused (over limit)").await;
    try_request(&mut browser, "user=bob", "It would be allowed.").await;
    browser.evaluate("document.getElementById('try-domain').value = 'typo'").await;
    try_request(&mut browser, "user=bob", "this domain has no rules").await;
    assert_fits(&mut browser, NARROW).await;
    assert_no_console_errors(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_loads_by_host_name() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    browser.open(&format!("http://limits-1.test:{}/", node.admin.port()), WIDE).await;
    browser.wait_for("its scripts run", &strip_shows("This process", "ready"), TIMEOUT).await;
    assert_no_console_errors(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_can_be_used_by_keyboard() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    browser.open(&url(node.admin), WIDE).await;
    browser.wait_for("the page is ready", &strip_shows("This process", "ready"), TIMEOUT).await;
    let focused = |selector: &str| format!("document.activeElement?.matches({selector:?}) === true");
    browser.press("Tab", 9).await;
    browser.wait_for("the skip link has focus", &focused(".skip"), TIMEOUT).await;
    let mut reached = Vec::new();
    for _ in 0..12 {
        browser.press("Tab", 9).await;
        reached.push(browser.evaluate("document.activeElement.id || document.activeElement.tagName").await);
    }
    for expected in ["feed", "try-domain", "try-attributes", "BUTTON"] {
        assert!(reached.contains(&json!(expected)), "{expected} is not among {reached:?}");
    }
    assert_no_console_errors(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_marks_its_data_as_stale_when_the_node_dies() {
    let Some(mut browser) = Browser::start().await else { return };
    let mut node = TestNode::start(RULES);
    browser.open(&url(node.admin), WIDE).await;
    browser.wait_for("the page is ready", &strip_shows("This process", "ready"), TIMEOUT).await;
    node.process.kill();
    browser
        .wait_for(
            "the banner reports the outage",
            &has_text("#banner", "has had no update from its node since"),
            TIMEOUT,
        )
        .await;
    browser.wait_for("the last data stays visible", &strip_shows("This process", "ready"), TIMEOUT).await;
    browser.wait_for("the data has a timestamp", &has_text("#rules > .note", "as of "), TIMEOUT).await;

    // No update arrives any more, so the panels keep what the test gives them.
    browser.evaluate("void import('/page/usage.js').then(module => { window.usage = module })").await;
    browser.wait_for("the module", "window.usage !== undefined", TIMEOUT).await;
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
async fn a_sidecars_page_shows_its_rules_and_refers_to_a_node_for_leases() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    let edge = TestEdge::start(node.clients);
    browser.open(&url(edge.admin), WIDE).await;
    browser.wait_for("it leases", &has_text("#feed", "this sidecar leases from"), TIMEOUT).await;
    browser.wait_for("its rules", &has_text("#rules-rows", "api / login"), TIMEOUT).await;
    browser.wait_for("their limits", &has_text("#rules-rows", "100/min"), TIMEOUT).await;
    browser
        .wait_for(
            "the leases panel refers to a node",
            &has_text("#leases > .note", "send this request to a node"),
            TIMEOUT,
        )
        .await;
    assert_no_console_errors(&browser);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leases_panel_shows_the_proven_bound_and_the_measured_overshoot() {
    let Some(mut browser) = Browser::start().await else { return };
    let node = TestNode::start(RULES);
    let edge = TestEdge::start(node.clients);
    // Keep sending, because the sidecar returns idle leases.
    let (listener, searches) = (edge.http(), check("api", &[("path", "/search"), ("ip", "203.0.113.7")]));
    let traffic = tokio::spawn(async move {
        loop {
            assert_eq!(listener.post("/v1/check", &searches).await.status, 200);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    browser.open(&url(node.admin), WIDE).await;
    browser.wait_for("a lease is listed", &has_text("#leases-rows", "api"), TIMEOUT).await;
    let bound = |term: &str| {
        format!(
            "[...document.querySelectorAll('#leases-bound dt')].find(term => term.textContent === {term:?})\
             ?.nextElementSibling.textContent ?? ''"
        )
    };
    let begins = |term: &str, text: &str| format!("({}).startsWith({text:?})", bound(term));
    browser.wait_for("the proven bound", &begins("Proven", "Leases add nothing to a limit"), TIMEOUT).await;
    browser.wait_for("the measured overshoot", &begins("Measured", "0 tokens"), TIMEOUT).await;
    browser.wait_for("all is accounted for", &begins("Counted", "0 of "), TIMEOUT).await;
    take_screenshots(&mut browser, "leases").await;
    assert!(!traffic.is_finished(), "the edge stopped answering");
    traffic.abort();
    assert_no_console_errors(&browser);
}
