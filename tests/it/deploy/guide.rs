//! The guides: every command in them is the program's.

use leasehold_tests::example::example;

use super::program::{check_command, commands};

const GUIDES: [&str; 7] = [
    "README.md",
    "../docs/proxies.md",
    "../docs/kubernetes.md",
    "../docs/upgrade.md",
    "../README.md",
    "../docs/configuration.md",
    "../docs/regions.md",
];

/// The shell blocks of a page, and what stands in backticks.
fn shown(text: &str) -> Vec<String> {
    let mut shown = Vec::new();
    for (index, part) in text.split("```").enumerate() {
        if index % 2 == 1 {
            shown.extend(part.strip_prefix("sh\n").map(str::to_owned));
        } else {
            shown.extend(part.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    shown
}

#[test]
fn every_command_in_the_guides_is_the_programs() {
    let mut checked = 0;
    for guide in GUIDES {
        for text in shown(&example(guide)) {
            for command in commands(&text) {
                check_command(&command);
                checked += 1;
            }
        }
    }
    assert!(checked > 30, "only {checked} commands were found");
}
