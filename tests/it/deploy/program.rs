//! Validates the commands and configurations in manifests by running the binary.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Output};

use leasehold_tests::binary::leasehold;
use leasehold_tests::example::example;
use serde_json::Value;

/// Asserts that a command's subcommands and flags exist.
pub(crate) fn check_command(words: &[&str]) {
    let ["leasehold", rest @ ..] = words else { panic!("not a leasehold command: {words:?}") };
    let is_flag = |word: &&&str| word.starts_with("--");
    // Any word that is not a placeholder, path or value is a subcommand.
    let is_value =
        |word: &&&str| word.contains(['/', '=']) || !word.contains(|c: char| c.is_ascii_lowercase());
    let commands = rest.iter().take_while(|word| !is_flag(word)).filter(|word| !is_value(word));
    let result = run(&commands.copied().chain(["--help"]).collect::<Vec<_>>());
    let help = String::from_utf8_lossy(&result.stdout);
    assert!(result.status.success(), "{words:?}: {}", String::from_utf8_lossy(&result.stderr));
    let known: BTreeSet<&str> = help.split(|c: char| !(c.is_ascii_alphanumeric() || c == '-')).collect();
    for flag in rest.iter().filter(is_flag) {
        let name = flag.split('=').next().unwrap_or_default();
        assert!(known.contains(name), "{words:?}: {name} is not in\n{help}");
    }
}

/// Extracts the `leasehold` commands from shell text, each up to the first operator or comment.
pub(crate) fn commands(text: &str) -> Vec<Vec<&str>> {
    let lines = text.lines().map(|line| line.trim_start_matches("sudo ").trim());
    let invocations = lines.filter_map(|line| line.strip_prefix("leasehold "));
    let ends = |word: &&str| ["#", "|", ";", "&&", ">", "<", "\\"].contains(word);
    invocations
        .map(|rest| {
            let words = rest.split_whitespace().take_while(|word| !ends(word));
            ["leasehold"].into_iter().chain(words).collect()
        })
        .collect()
}

fn run(arguments: &[&str]) -> Output {
    Command::new(leasehold()).args(arguments).output().expect("leasehold can be started")
}

fn validate_config(kind: &str, text: &str) -> Value {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let config = folder.path().join("config.yaml");
    fs::write(&config, text).expect("the temporary folder can be written to");
    let result = run(&[kind, "--check-config", "--config", &config.display().to_string()]);
    assert!(result.status.success(), "{}\n{text}", String::from_utf8_lossy(&result.stderr));
    let read: Option<Value> = serde_saphyr::from_str(text).expect("the configuration is YAML");
    let mut value = read.filter(Value::is_object).unwrap_or_else(|| serde_json::json!({}));
    let defaults = String::from_utf8(run(&[kind, "--print-default-config"]).stdout).expect("it is text");
    let defaults: Value = serde_saphyr::from_str(&defaults).expect("the default is YAML");
    for (field, default) in defaults.as_object().expect("fields") {
        let fields = value.as_object_mut().expect("fields");
        fields.entry(field).or_insert_with(|| default.clone());
    }
    value
}

/// Validates a node configuration, and fills in defaults for missing top-level fields.
pub(crate) fn check_node_config(text: &str) -> Value {
    validate_config("node", text)
}

/// Like [`check_node_config`], for a sidecar.
pub(crate) fn edge_config(text: &str) -> Value {
    validate_config("edge", text)
}

pub(crate) fn seconds(config: &Value, field: &str) -> u64 {
    config[field].as_u64().unwrap_or_else(|| panic!("no {field} in {config}"))
}

/// The port of an address in a configuration, such as `clients.listen`.
pub(crate) fn port(config: &Value, pointer: &str) -> u64 {
    let address = config.pointer(pointer).and_then(Value::as_str);
    let port = address.and_then(|address| address.rsplit_once(':')?.1.parse().ok());
    port.unwrap_or_else(|| panic!("no address at {pointer} in {config}"))
}

/// All documents of a manifest.
pub(crate) fn documents(file: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(&example(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

pub(crate) fn list<'a>(value: &'a Value, pointer: &str) -> &'a [Value] {
    let found = value.pointer(pointer).and_then(Value::as_array);
    found.map(Vec::as_slice).unwrap_or_else(|| panic!("no list at {pointer} in {value}"))
}

pub(crate) fn texts<'a>(value: &'a Value, pointer: &str) -> Vec<&'a str> {
    list(value, pointer).iter().map(|text| text.as_str().expect("a text")).collect()
}
