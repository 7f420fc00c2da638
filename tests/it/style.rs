//! Style checks that clippy cannot do: file headers, file lengths, and APIs that pure crates must not use.
//!
//! The searches are textual and skip comment lines.

use std::fs;
use std::path::{Path, PathBuf};

use crate::arrows::pure_crates;

/// A longer file should be split.
const FILE_LINES_MAX: usize = 600;

/// APIs that read a clock, use randomness, do I/O or log.
const NOT_IN_PURE: &[&str] = &[
    "std::time::Instant",
    "Instant::now",
    "SystemTime",
    "std::fs",
    "std::net::Tcp",
    "std::net::Udp",
    "std::process",
    "std::thread",
    "std::env",
    "thread_rng",
    "println!",
    "eprintln!",
    "tracing::",
    "tokio::",
];

pub(crate) fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").canonicalize().expect("the workspace's folder is there")
}

/// All `.rs` files below a folder, except generated ones; nothing when there is no such folder.
pub(crate) fn sources(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    let mut found: Vec<PathBuf> = entries
        .map(|entry| entry.expect("a folder of the workspace can be read").path())
        .filter(|path| !path.ends_with("wire/generated"))
        .flat_map(|path| match path.is_dir() {
            true => sources(&path),
            false => vec![path],
        })
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .collect();
    found.sort();
    found
}

/// The sources of every crate, `src` only: `crates/NAME/src/**`.
fn crate_sources() -> Vec<PathBuf> {
    let crates = fs::read_dir(root().join("crates")).expect("crates/ is there");
    crates.flat_map(|entry| sources(&entry.expect("crates/ can be read").path().join("src"))).collect()
}

pub(crate) fn is_test(path: &Path) -> bool {
    let path = path.strip_prefix(root()).unwrap_or(path);
    path.components().any(|part| part.as_os_str() == "tests") || path.ends_with("tests.rs")
}

/// Runs `lint` on every file, and fails with all findings.
fn check(files: &[PathBuf], lint: impl Fn(&str) -> Vec<String>) {
    assert!(!files.is_empty(), "no files to look at");
    let found: Vec<String> = files
        .iter()
        .flat_map(|path| {
            let text = fs::read_to_string(path).expect("a source file is UTF-8");
            lint(&text).into_iter().map(|what| format!("{}: {what}", path.display())).collect::<Vec<_>>()
        })
        .collect();
    assert!(found.is_empty(), "{} findings:\n  {}", found.len(), found.join("\n  "));
}

/// Line numbers and text of the lines outside comments that hold any of `words`.
fn lines_with(text: &str, words: &[&str]) -> Vec<String> {
    text.lines()
        .enumerate()
        .filter(|(_, line)| !line.trim_start().starts_with("//"))
        .filter(|(_, line)| words.iter().any(|word| line.contains(word)))
        .map(|(index, line)| format!("line {}: {}", index + 1, line.trim()))
        .collect()
}

#[test]
fn every_source_file_says_what_it_is() {
    let mut files = crate_sources();
    files.extend(sources(&root().join("tests")));
    check(&files, |text| match text.starts_with("//!") {
        true => vec![],
        false => vec!["does not begin with //!".to_owned()],
    });
}

#[test]
fn no_file_exceeds_the_line_limit() {
    let mut files = sources(&root().join("crates"));
    files.extend(sources(&root().join("tests")));
    check(&files, |text| match text.lines().count() {
        lines if lines > FILE_LINES_MAX => vec![format!("{lines} lines, the maximum is {FILE_LINES_MAX}")],
        _ => vec![],
    });
}

#[test]
fn code_has_no_placeholders_or_ignored_tests() {
    let words = [
        concat!("todo", "!("),
        concat!("unimplemented", "!("),
        concat!("FIX", "ME"),
        concat!("#[ign", "ore"),
    ];
    let mut files = sources(&root().join("crates"));
    files.extend(sources(&root().join("tests")));
    check(&files, |text| lines_with(text, &words));
}

#[test]
fn pure_crates_read_no_clock_and_touch_no_system() {
    let files: Vec<PathBuf> = pure_crates()
        .flat_map(|name| sources(&root().join("crates").join(name).join("src")))
        .filter(|path| !is_test(path))
        .collect();
    check(&files, |text| lines_with(text, NOT_IN_PURE));
}

/// A fixed window ends by the wall clock, and a test that runs across that moment sees its counters reset.
#[test]
fn tests_on_the_real_clock_use_no_fixed_window_shorter_than_a_year() {
    let folders = ["tests/it", "tests/src", "crates/cli/tests", "crates/node/src", "crates/edge/src"];
    let mut files: Vec<PathBuf> = folders.iter().flat_map(|folder| sources(&root().join(folder))).collect();
    files.push(root().join("deploy/try.sh"));
    check(&files, |text| {
        let mut rules = lines_with(text, &[concat!(", algorithm: ", "fixed_window")]);
        rules.retain(|rule| !rule.contains("/year") && !rule.contains("/8760h"));
        rules
    });
}
