//! `--output json` has exactly the fields and types that `OUTPUT.md` documents.

use serde_json::Value;

use super::*;

const DOCUMENT: &str = include_str!("../../OUTPUT.md");

/// The shape that a document has for a command or an endpoint.
fn documented(document: &str, command: &str) -> Value {
    let section = document
        .split("\n## ")
        .find(|section| section.lines().next().unwrap_or("").split(", ").any(|named| named == command))
        .unwrap_or_else(|| panic!("{command} is not documented"));
    let block = section.split("```json\n").nth(1).and_then(|rest| rest.split("```").next());
    let block = block.unwrap_or_else(|| panic!("{command} has no shape"));
    serde_json::from_str(block).unwrap_or_else(|error| panic!("{command}: {error}"))
}

/// Every place where a value is not as documented.
fn differences(shape: &Value, value: &Value, place: &str, found: &mut Vec<String>) {
    match (shape, value) {
        (Value::String(kinds), _) => {
            let is = |kind: &str| match (kind, value) {
                ("any", _)
                | ("string", Value::String(_))
                | ("number", Value::Number(_))
                | ("bool", Value::Bool(_))
                | ("null", Value::Null) => true,
                (word, Value::String(text)) => {
                    word.strip_prefix('\'').and_then(|word| word.strip_suffix('\'')) == Some(text)
                }
                _ => false,
            };
            if !kinds.split('|').any(is) {
                found.push(format!("{place} is {value}, documented as {kinds}"));
            }
        }
        (Value::Array(shapes), Value::Array(values)) => {
            for (index, value) in values.iter().enumerate() {
                differences(&shapes[0], value, &format!("{place}[{index}]"), found);
            }
        }
        (Value::Object(shapes), Value::Object(values)) => {
            for (name, shape) in shapes {
                let (name, optional) =
                    name.strip_suffix('?').map_or((name.as_str(), false), |name| (name, true));
                match values.get(name) {
                    Some(value) => differences(shape, value, &format!("{place}.{name}"), found),
                    None if !optional && name != "*" => found.push(format!("{place}.{name} is missing")),
                    None => {}
                }
            }
            for (name, value) in values {
                let known = shapes.contains_key(name) || shapes.contains_key(&format!("{name}?"));
                match shapes.get("*") {
                    Some(shape) if !known => differences(shape, value, &format!("{place}.{name}"), found),
                    None if !known => found.push(format!("{place}.{name} is not documented")),
                    Some(_) | None => {}
                }
            }
        }
        // The text below the format documents when such an object is absent.
        (Value::Object(_), Value::Null) => {}
        _ => found.push(format!("{place} is {value}, documented as {shape}")),
    }
}

#[track_caller]
pub(super) fn check_shape(document: &str, command: &str, value: &Value) {
    let mut found = Vec::new();
    differences(&documented(document, command), value, "", &mut found);
    assert!(found.is_empty(), "{command}: {}\n{value:#}", found.join("\n"));
}

#[test]
fn a_field_more_or_less_or_of_another_kind_is_noticed() {
    let shape = serde_json::json!({ "a": "number|null", "b?": ["'x'"], "c": { "*": "bool" } });
    let of = |value: Value| {
        let mut found = Vec::new();
        differences(&shape, &value, "", &mut found);
        found.len()
    };
    assert_eq!(of(serde_json::json!({ "a": null, "b": ["x"], "c": { "d": true } })), 0);
    assert_eq!(of(serde_json::json!({ "a": 1, "c": {} })), 0);
    assert_eq!(of(serde_json::json!({ "a": "1", "b": ["y"], "c": { "d": 1 }, "e": 1 })), 4);
    assert_eq!(of(serde_json::json!({})), 2);
}

/// What is on standard output, read as one value.
fn json_of(output: &Output) -> Value {
    serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"))
}

fn check(command: &str, run: impl FnOnce(&mut Command), arguments: &[&str]) {
    let mut words: Vec<_> = command.split(' ').skip(1).collect();
    words.extend(arguments);
    words.extend(["--output", "json"]);
    let mut process = leasehold(&words);
    run(&mut process);
    check_shape(DOCUMENT, command, &json_of(&process.output().unwrap()));
}

#[test]
fn what_needs_no_server_has_its_documented_shape() {
    let folder = tempfile::tempdir().unwrap();
    let good = file(&folder, "good.yaml", RULES);
    let bad = file(&folder, "bad.yaml", "domain: web\nlimits:\n  - { name: x, limit: 5/moon }\n");
    let request = file(&folder, "request.json", r#"{"domain": "api", "attributes": {"user": "ann"}}"#);
    check("leasehold rules lint", |_| {}, &[&good, &bad]);
    check("leasehold rules explain", |_| {}, &["--rules", &good, "--request", &request]);
    check("leasehold config print", |_| {}, &[]);
    let ours = "clients: { listen: 127.0.0.1:0 }\nadmin: { listen: 127.0.0.1:0 }\n";
    check("leasehold doctor", |_| {}, &[&file(&folder, "node.yaml", ours)]);
    let certs = folder.path().join("certs");
    let dir = ["--dir", certs.to_str().unwrap()];
    check("leasehold certs init", |_| {}, &[&["--cluster", "prod"], &dir[..]].concat());
    check("leasehold certs issue", |_| {}, &[&["node", "n1"], &dir[..]].concat());
    let keys = folder.path().join("keys.yaml");
    check("leasehold certs key", |_| {}, &["ann", "--domain", "api", "--file", keys.to_str().unwrap()]);
    let (policy, events) = (example("token-bucket-5-min.json"), example("bursts-59s-90s.jsonl"));
    let simulated = run(&["simulate", &policy, &events, "--output", "json"]);
    for line in stdout(&simulated).lines() {
        check_shape(DOCUMENT, "leasehold simulate", &serde_json::from_str(line).unwrap());
    }
}

#[test]
fn a_check_and_a_peek_say_whether_the_domain_is_unknown() {
    let folder = tempfile::tempdir().unwrap();
    let dev = Dev::start(&file(&folder, "rules.yaml", RULES));
    for command in ["check", "peek"] {
        for (domain, is_unknown) in [("api", false), ("apj", true)] {
            let output = run(&[command, domain, "path=/", "--server", &dev.clients, "--output", "json"]);
            assert_eq!(json_of(&output)["unknown_domain"], is_unknown, "{command} {domain}");
        }
    }
}

#[test]
fn what_a_cluster_answers_has_its_documented_shape() {
    let folder = tempfile::tempdir().unwrap();
    let rules = file(&folder, "rules.yaml", RULES);
    let (dev, nodes) = dev_cluster(&rules, None);
    let (admin, clients) = nodes[0].clone();
    let ask = |process: &mut Command| {
        process.env("LEASEHOLD_ADMIN", &admin).env("LEASEHOLD_SERVER", &clients);
    };
    let bench = [
        "bench",
        &clients,
        "--requests",
        "500",
        "--warmup",
        "0s",
        "--attribute",
        "user=ann",
        "--output",
        "json",
    ];
    check_shape(DOCUMENT, "leasehold bench", &json_of(&run(&bench)));
    for command in ["check", "peek", "reset", "usage"] {
        check(&format!("leasehold {command}"), ask, &["api", "user=bob"]);
    }
    for command in ["status", "health", "members", "rules status", "leases ls", "keys top", "events"] {
        check(&format!("leasehold {command}"), ask, &[]);
    }
    check("leasehold overrides set", ask, &["api", "two", "user=bob", "--limit", "9/hour", "--ttl", "30d"]);
    check("leasehold overrides list", ask, &["api"]);
    check("leasehold overrides remove", ask, &["api", "two", "user=bob"]);
    check("leasehold shards", ask, &["--hashes"]);
    check("leasehold keys top", ask, &["--show-values"]);
    check("leasehold rules get", ask, &["api"]);
    let new = file(&folder, "new.yaml", &RULES.replace("2/hour", "3/hour"));
    check("leasehold rules diff", ask, &[&new]);
    check("leasehold rules apply", ask, &[&new]);
    check("leasehold drain", ask, &["node-3"]);
    check("leasehold members activate", ask, &["node-3"]);
    check("leasehold feature-level show", ask, &[]);
    check("leasehold feature-level raise", ask, &[]);
    let archive = folder.path().join("archive");
    check("leasehold snapshot save", ask, &[archive.to_str().unwrap()]);
    check("leasehold snapshot status", |_| {}, &[archive.to_str().unwrap()]);
    let mut top = leasehold(&["top", "--count", "1", "--every", "200ms", "--output", "json"]);
    ask(&mut top);
    check_shape(DOCUMENT, "leasehold top", &json_of(&top.output().unwrap()));
    let bundle = folder.path().join("bundle.tar.gz");
    check("leasehold debug bundle", ask, &[bundle.to_str().unwrap()]);
    check("leasehold rules remove", ask, &["api"]);
    assert_eq!(dev.stop("INT").0, Some(0));
}
