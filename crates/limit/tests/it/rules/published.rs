//! The JSON Schema and the manual agree with the parser.

use std::collections::BTreeSet;

use serde_json::Value;

use super::*;

fn read(path: &str) -> String {
    std::fs::read_to_string(format!("{}/../../{path}", env!("CARGO_MANIFEST_DIR"))).expect(path)
}

fn definitions() -> Value {
    serde_json::from_str::<Value>(&read("docs/schemas/rules.schema.json")).expect("JSON")["definitions"]
        .take()
}

/// The words that the parser lists after `lead` when it refuses `text`.
fn listed(text: &str, lead: &str) -> BTreeSet<String> {
    let errors = rules::parse("f", text, &SECRET).expect_err("a mistake");
    let (_, words) = errors.iter().find_map(|error| error.fix.split_once(lead)).expect(text);
    words.split(", ").map(str::to_owned).collect()
}

#[test]
fn the_schema_and_the_manual_have_every_field_of_the_parser() {
    let (definitions, manual) =
        (definitions(), read("docs/rules.md") + &read("docs/migrating-from-ratelimit.md"));
    for (name, text) in [
        ("native", file("zzz: 1", "")),
        ("rule", file("", "zzz: 1")),
        ("comparison", file("", "when: { x: { zzz: 1 } }")),
        ("dimension", file("", "per: [{ zzz: 1 }]")),
        ("override", file("overrides: [{ zzz: 1 }]", "")),
        ("set", file("overrides: [{ set: { zzz: 1 } }]", "")),
        ("ratelimit", "{ descriptors: [], zzz: 1 }".to_owned()),
        ("descriptor", "descriptors: [{ zzz: 1 }]".to_owned()),
        ("rate_limit", "descriptors: [{ rate_limit: { zzz: 1 } }]".to_owned()),
    ] {
        let fields = listed(&text, "the fields here are ");
        assert_eq!(
            fields,
            definitions[name]["properties"].as_object().unwrap().keys().cloned().collect(),
            "{name}"
        );
        for field in fields {
            assert!(
                manual.contains(&format!("`{field}`")) || manual.contains(&format!("{field}:")),
                "{field}"
            );
        }
    }
}

#[test]
fn the_schema_has_the_keywords_of_the_parser() {
    let rule = &definitions()["rule"]["properties"];
    for field in ["algorithm", "absent", "lease", "scope", "on_unavailable"] {
        let words: BTreeSet<String> = serde_json::from_value(rule[field]["enum"].clone()).unwrap();
        assert_eq!(words, listed(&file("", &format!("{field}: zzz")), "use one of "));
    }
}

#[test]
fn every_example_in_the_manual_loads_without_a_warning() {
    let manual = read("docs/rules.md");
    let examples: Vec<_> =
        manual.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next()).collect();
    assert!(!examples.is_empty());
    for example in examples {
        assert_eq!(book(example).domains["api"].warnings(), []);
    }
}
