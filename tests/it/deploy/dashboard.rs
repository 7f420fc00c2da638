//! The Grafana dashboard's queries and layout.

use std::collections::BTreeSet;

use leasehold_tests::example::example;
use serde_json::Value;

use super::queries::{selectors, unknown};
use super::scrape::Scrape;

/// The width of Grafana's grid.
const COLUMNS: u64 = 24;

fn dashboard() -> Value {
    serde_json::from_str(&example("grafana/leasehold.json")).expect("it is JSON")
}

fn list<'a>(value: &'a Value, field: &str) -> &'a [Value] {
    value[field].as_array().map(Vec::as_slice).unwrap_or_else(|| panic!("no {field} in {value}"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_query_uses_exported_metrics_and_labels() {
    let page = Scrape::take().await.all();
    let dashboard = dashboard();
    let mut found = Vec::new();
    for panel in list(&dashboard, "panels") {
        for target in list(panel, "targets") {
            let query = target["expr"].as_str().expect("an expression");
            found.extend(unknown(query, &page).into_iter().map(|what| format!("{}: {what}", panel["title"])));
        }
    }
    for variable in list(&dashboard["templating"], "list") {
        let query = variable["query"].as_str().expect("a query");
        for selector in selectors(query) {
            assert!(
                page.samples(&selector.metric).next().is_some(),
                "no process exports {}",
                selector.metric
            );
        }
    }
    assert!(found.is_empty(), "{} findings:\n  {}", found.len(), found.join("\n  "));
}

#[test]
fn panels_have_titles_and_units_and_do_not_overlap() {
    let dashboard = dashboard();
    let (mut ids, mut titles, mut cells) = (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
    for panel in list(&dashboard, "panels") {
        let at = |side: &str| panel["gridPos"][side].as_u64().expect("a number");
        assert!(ids.insert(panel["id"].as_u64()), "{panel}");
        assert!(titles.insert(panel["title"].as_str()), "{panel}");
        assert!(panel["fieldConfig"]["defaults"]["unit"].is_string(), "{panel}");
        assert!(at("x") + at("w") <= COLUMNS, "{panel}");
        for x in at("x")..at("x") + at("w") {
            for y in at("y")..at("y") + at("h") {
                assert!(cells.insert((x, y)), "two panels at {x}, {y}: {}", panel["title"]);
            }
        }
    }
    // Data source ids differ between installations, so every `uid` except the dashboard's must be the variable.
    let text = example("grafana/leasehold.json");
    assert_eq!(text.matches("\"uid\": \"${datasource}\"").count(), text.matches("\"uid\": \"").count() - 1);
}
