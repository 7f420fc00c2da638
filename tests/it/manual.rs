//! The manual matches the program: its links, its OpenAPI file, its client examples and the README's rules.

mod links;
mod openapi;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use leasehold_tests::example::replaced;
use leasehold_tests::{TestNode, require};

fn path(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

/// Runs an example against the README's rules, then with the node down.
fn check_example(interpreter: &str, script: &str) {
    let Some(program) = require(interpreter) else { return };
    let readme = read("README.md");
    let rules =
        readme.split("```").find_map(|block| block.strip_prefix("yaml\n")).expect("the README has rules");
    let mut node = TestNode::start(&replaced(rules, "5/min", "5/hour"));
    let url = format!("http://{}", node.clients);
    let run = || {
        let output = Command::new(&program).arg(path(script)).arg(&url).env("no_proxy", "*").output();
        let output = output.expect("the interpreter starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let printed = run();
    assert!(printed.starts_with(&("allowed\n".repeat(5) + "denied, retry in 3")), "{printed}");
    node.process.kill();
    assert_eq!(run(), "denied\n".repeat(6));
}

#[test]
fn the_python_example_is_limited_and_fails_closed() {
    check_example("python3", "docs/examples/python/check.py");
}

#[test]
fn the_node_example_is_limited_and_fails_closed() {
    check_example("node", "docs/examples/node/check.mjs");
}
