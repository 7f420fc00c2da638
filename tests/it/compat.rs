//! What release 0.1.0 stored, accepted and answered still holds. `tests/compat/record.py` wrote the fixtures with that
//! release's binary; they are never regenerated with a later one.

mod interface;
#[path = "../compat/0.1.0/client.rs"]
mod released_client;
mod responses;
mod storage;

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_tests::TestNode;
use serde_json::Value;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat/0.1.0").join(name)
}

fn text(name: &str) -> String {
    fs::read_to_string(fixture(name)).expect("the fixture exists")
}

fn recorded() -> Value {
    serde_json::from_str(&text("recorded.json")).expect("the fixture is JSON")
}

/// The items of a recorded list. An empty one would make its test pass without checking anything.
fn items(list: &Value) -> &[Value] {
    list.as_array().filter(|items| !items.is_empty()).expect("a list with items")
}

fn strings(list: &Value) -> Vec<String> {
    serde_json::from_value(list.clone()).expect("a list of strings")
}

#[tokio::test]
async fn a_program_written_against_the_released_client_compiles_and_works() {
    let node = TestNode::start(&text("rules.yaml"));
    released_client::run(&format!("http://{}", node.clients)).await.expect("every call succeeds");
}
