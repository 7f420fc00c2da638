//! The manual matches the program: its links, its OpenAPI file and its example rules.

mod links;
mod openapi;

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_tests::example::replaced;
use leasehold_tests::{Http, TestNode};
use serde_json::{Value, json};

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// One client gets five logins, however it spells the path and whichever of its addresses it uses.
async fn check_login_limit(rules: &str) {
    let node = TestNode::start(&replaced(rules, "5/min", "5/hour"));
    let http = Http::new(node.clients);
    let paths = ["/api/v1/login", "/api/v1/Login", "/api/v1/login/", "/API/v1//login/?next=1"];
    let clients: [fn(usize) -> Value; 3] = [
        |attempt| json!(format!("2001:db8::{attempt}")),
        |attempt| json!(if attempt < 4 { "203.0.113.7" } else { "::ffff:203.0.113.7" }),
        |_| Value::Null,
    ];
    for address in clients {
        for (attempt, path) in paths.iter().cycle().take(8).enumerate() {
            let attributes = json!({ "path": path, "ip": address(attempt), "api_key": null });
            let reply = http.post("/v1/check", &json!({ "domain": "api", "attributes": attributes })).await;
            assert_eq!(reply.status, if attempt < 5 { 200 } else { 429 }, "{attributes}: {}", reply.text());
        }
    }
}

#[tokio::test]
async fn the_readme_rules_are_safe_to_copy() {
    let readme = read("README.md");
    let rules = readme.split("```").find_map(|block| block.strip_prefix("yaml\n"));
    check_login_limit(rules.expect("the README has rules")).await;
}

#[tokio::test]
async fn the_dev_rules_are_safe_to_copy() {
    check_login_limit(&read("crates/node/src/dev_rules.yaml")).await;
}
