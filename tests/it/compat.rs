//! Backward compatibility with each release's stored data, interfaces and responses. `tests/compat/record.py` wrote the
//! fixtures with that release's binary; they are never regenerated with a later one.

mod chaos;
mod interface;
mod quota;
#[path = "../compat/0.1.0/client.rs"]
mod released_client;
mod responses;
mod storage;

use std::fs;
use std::path::{Path, PathBuf};

use leasehold_tests::TestNode;
use serde_json::Value;

/// A release that has fixtures.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Release {
    folder: &'static str,
    feature_level: u32,
}

const FIRST: Release = Release { folder: "0.1.0", feature_level: 3 };
/// Named by its commit, because it also calls itself 0.1.0.
const SECOND: Release = Release { folder: "5b55da0", feature_level: 9 };
const RELEASES: [Release; 2] = [FIRST, SECOND];

impl Release {
    fn fixture(self, name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("compat").join(self.folder).join(name)
    }

    fn text(self, name: &str) -> String {
        fs::read_to_string(self.fixture(name)).expect("the fixture exists")
    }

    fn recorded(self) -> Value {
        serde_json::from_str(&self.text("recorded.json")).expect("the fixture is JSON")
    }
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
    let node = TestNode::start(&FIRST.text("rules.yaml"));
    released_client::run(&format!("http://{}", node.clients)).await.expect("every call succeeds");
}
