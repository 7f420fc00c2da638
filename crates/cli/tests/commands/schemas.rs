//! The published JSON Schemas have the parsers' fields, required fields, choices and ranges.

use leasehold_node::ConfigError;
use serde_json::{Value, json};

type Parse = fn(&str) -> Result<Value, ConfigError>;

const TLS: &str = "tls: { ca: a, certificate: b, key: c }\n";

/// Compares `schema` with the parser by changing the part of a complete configuration that `pointer` names.
fn check(schema: &Value, pointer: &str, whole: &Value, parse: Parse) {
    let accepts = |value: Value| {
        let mut changed = whole.clone();
        *changed.pointer_mut(pointer).unwrap() = value;
        parse(&changed.to_string())
    };
    let value = whole.pointer(pointer).unwrap();
    if let Some(properties) = schema["properties"].as_object() {
        let fields = value.as_object().unwrap();
        assert_eq!(properties.len(), fields.len(), "{pointer}: {:?}", fields.keys().collect::<Vec<_>>());
        for (name, property) in properties {
            let mut without = fields.clone();
            assert!(without.remove(name).is_some(), "{pointer}/{name} is not a field");
            let required = schema["required"].as_array().is_some_and(|names| names.contains(&json!(name)));
            assert_eq!(accepts(without.into()).is_err(), required, "{pointer}/{name}");
            check(property, &format!("{pointer}/{name}"), whole, parse);
        }
        return;
    }
    let kind = schema.pointer("/anyOf/0").unwrap_or(schema);
    if let (Some(least), Some(most)) = (kind["minimum"].as_i64(), kind["maximum"].as_i64()) {
        let accepted = [least - 1, least, most, most + 1].map(|number| accepts(json!(number)).is_ok());
        assert_eq!(accepted, [false, true, true, false], "{pointer}");
        assert_eq!(accepts(json!("10s")).is_ok(), schema.to_string().contains("/duration"), "{pointer}");
    } else if let Some(choices) = kind["enum"].as_array() {
        assert!(choices.iter().all(|choice| accepts(choice.clone()).is_ok()), "{pointer}");
        let words: Vec<_> = choices.iter().filter_map(Value::as_str).collect();
        assert!(accepts(json!("other")).unwrap_err().fix.ends_with(&words.join(", ")), "{pointer}");
    } else {
        let actual = match value {
            Value::Null => "null",
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
            Value::Array(_) => "array",
            Value::Object(_) => "object",
        };
        assert!(kind["type"].to_string().contains(actual), "{pointer} is {actual}");
    }
}

#[test]
fn the_node_schema_matches_the_parser() {
    let parse: Parse =
        |text| leasehold_node::Config::from_yaml("node.yaml", text).map(|config| json!(config));
    let whole = parse(&format!("{TLS}cluster: {{ name: c, data: d, seeds: ['localhost:7601'] }}")).unwrap();
    check(&include_str!("../../../../docs/schemas/node.schema.json").parse().unwrap(), "", &whole, parse);
}

#[test]
fn the_sidecar_schema_matches_the_parser() {
    let parse: Parse =
        |text| leasehold_edge::Config::from_yaml("edge.yaml", text).map(|config| json!(config));
    check(
        &include_str!("../../../../docs/schemas/edge.schema.json").parse().unwrap(),
        "",
        &parse(TLS).unwrap(),
        parse,
    );
}
