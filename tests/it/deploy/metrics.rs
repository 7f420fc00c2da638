//! Metrics as Prometheus wants them, each in the list that operators read.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::{env, fs};

use leasehold_tests::example::example;
use leasehold_tests::metrics::{Family, Page};

use super::scrape::{SECRET, Scrape};

/// The list.
const FILE: &str = "metrics.md";

/// Set to anything, it has the list written anew instead of compared.
const WRITE: &str = "LEASEHOLD_WRITE";

/// Labels, each with why the number of its values is bounded. A new one needs its row.
const LABELS: &[(&str, &str)] = &[
    ("certificate", "two words"),
    ("decision", "five words"),
    ("domain", "domains that have rules"),
    ("kind", "six words"),
    ("le", "buckets"),
    ("mode", "three words"),
    ("peer", "nodes of the cluster"),
    ("reason", "words"),
    ("result", "two words"),
    ("rule", "rules in force"),
    ("shard", "shards, fixed when the cluster is made"),
    ("source", "five words"),
    ("state", "three words"),
    ("version", "one of a program"),
];

/// Parts of names that stand for units which aren't Prometheus' base units.
const NOT_BASE: &[&str] =
    &["nanoseconds", "microseconds", "milliseconds", "minutes", "ms", "ns", "kb", "mb", "percent", "1000"];

/// Series of a node with two rules: what grows with nothing but rules, shards and nodes.
const SERIES_MAX: usize = 600;

/// Every complaint about one metric.
fn complaints(name: &str, family: &Family) -> Vec<String> {
    let mut found = Vec::new();
    let mut complain = |what: &str| found.push(format!("{name}: {what}"));
    let Family { kind, help, unit, samples } = family;
    let prefix = name.starts_with("leasehold_") || name.starts_with("process_");
    let plain = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    if !prefix || !plain || name.contains("__") {
        complain(
            "a name begins with leasehold_ or process_ and has small letters, digits and single underscores",
        );
    }
    if !help.starts_with(char::is_uppercase) || help.len() < 8 {
        complain("a help says what it is, and begins with a capital");
    }
    if name.split('_').any(|part| NOT_BASE.contains(&part)) {
        complain("a unit is a base unit: seconds, bytes, ratio");
    }
    if let Some(unit) = unit
        && !name.ends_with(unit.as_str())
    {
        complain("a unit ends the name");
    }
    for (word, ending) in [("duration", "_seconds"), ("round_trip", "_seconds"), ("timestamp", "_seconds")] {
        if name.contains(word) && !name.ends_with(ending) {
            complain(&format!("{word} is told in{}", ending.replace('_', " ")));
        }
    }
    let endings: &[&str] = match kind.as_str() {
        "counter" => &["_total"],
        "gauge" => &[""],
        "histogram" => &["_bucket", "_sum", "_count"],
        "info" => &["_info"],
        other => {
            complain(&format!("no kind of metric: {other}"));
            &[""]
        }
    };
    for sample in samples {
        if !endings.iter().any(|ending| sample.name == format!("{name}{ending}")) {
            complain(&format!("{} is not called as a {kind} is", sample.name));
        }
        for (label, value) in &sample.labels {
            if !LABELS.iter().any(|(known, _)| known == label) {
                complain(&format!(
                    "is the number of values of the label {label} bounded? then say why in the table"
                ));
            }
            if value.contains(SECRET) {
                complain(&format!("the label {label} holds what a caller sent"));
            }
        }
        if kind != "gauge" && sample.value < 0.0 {
            complain("what only rises is never below 0");
        }
    }
    let reserved = ["_total", "_count", "_sum", "_bucket", "_info"];
    if reserved.iter().any(|ending| name.ends_with(ending)) {
        complain("endings such as _total are added by the kind");
    }
    if kind == "histogram" {
        found.extend(histogram_complaints(name, family));
    }
    found
}

fn histogram_complaints(name: &str, family: &Family) -> Vec<String> {
    let buckets: Vec<_> = family.samples.iter().filter(|sample| sample.name.ends_with("_bucket")).collect();
    let ends = buckets.iter().filter(|sample| sample.label("le") == Some("+Inf")).count();
    let counts = family.samples.iter().filter(|sample| sample.name.ends_with("_count")).count();
    if ends == 0 || ends != counts {
        vec![format!("{name}: {ends} last buckets, {counts} counts")]
    } else {
        vec![]
    }
}

/// The list, with what each page has.
fn list(node: &Page, edge: &Page) -> String {
    let names: BTreeSet<&String> = node.families.keys().chain(edge.families.keys()).collect();
    let mut list = String::from("| metric | kind | labels | of |\n|---|---|---|---|\n");
    for name in names {
        let (of_node, of_edge) = (node.families.get(name), edge.families.get(name));
        let family = of_node.or(of_edge).expect("one of them has it");
        let of = match (of_node, of_edge) {
            (Some(_), Some(_)) => "both",
            (Some(_), None) => "node",
            (None, _) => "sidecar",
        };
        let ending = match family.kind.as_str() {
            "counter" => "_total",
            "info" => "_info",
            _ => "",
        };
        let labels: BTreeSet<&str> =
            [of_node, of_edge].into_iter().flatten().flat_map(Family::labels).collect();
        let labels: Vec<_> = labels.into_iter().collect();
        writeln!(list, "| `{name}{ending}` | {} | {} | {of} |", family.kind, labels.join(", "))
            .expect("text takes text");
    }
    list
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_keep_prometheus_conventions_and_each_is_in_the_list() {
    let Scrape { node, edge } = Scrape::take().await;
    let pages = [&node, &edge];
    let found: Vec<String> = pages
        .iter()
        .flat_map(|page| &page.families)
        .flat_map(|(name, family)| complaints(name, family))
        .collect();
    assert!(found.is_empty(), "{} findings:\n  {}", found.len(), found.join("\n  "));
    // Three nodes' pages are in one.
    let series: usize = node.families.values().map(|family| family.samples.len()).sum();
    assert!(series <= 3 * SERIES_MAX, "{series} series");

    let text = example(FILE);
    let (head, listed) = text.split_at(text.find("| metric |").expect("the list is a table"));
    let list = list(&node, &edge);
    if env::var_os(WRITE).is_some() {
        let path = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy")).join(FILE);
        fs::write(path, format!("{head}{list}")).expect("the list can be written");
        return;
    }
    let differs = list.lines().zip(listed.lines()).find(|(is, listed)| is != listed);
    assert_eq!(
        (differs, list.lines().count()),
        (None, listed.lines().count()),
        "deploy/{FILE} is not what processes show: write it anew with {WRITE}=1 and this test, and look at the difference"
    );
}
