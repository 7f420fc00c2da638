//! Writes envoyproxy/ratelimit's `RateLimitConfig` as the equivalent YAML file, so that one parser validates
//! rules from every source. Fields keep that project's names, and are not interpreted here.

use prost::{DecodeError, Message};
use prost_types::value::Kind;
use prost_types::{Struct, Value};

/// By their numbers in `RateLimitUnit`.
const UNITS: [&str; 8] = ["unknown", "second", "minute", "hour", "day", "month", "year", "week"];

#[derive(Message)]
struct Config {
    #[prost(string, tag = "1")]
    name: String,
    #[prost(string, tag = "2")]
    domain: String,
    #[prost(message, repeated, tag = "3")]
    descriptors: Vec<Descriptor>,
}

#[derive(Message)]
struct Descriptor {
    #[prost(string, tag = "1")]
    key: String,
    #[prost(string, tag = "2")]
    value: String,
    #[prost(message, optional, tag = "3")]
    rate_limit: Option<Policy>,
    #[prost(message, repeated, tag = "4")]
    descriptors: Vec<Descriptor>,
    #[prost(bool, tag = "5")]
    shadow_mode: bool,
    #[prost(bool, tag = "6")]
    detailed_metric: bool,
    #[prost(bool, tag = "7")]
    quota_mode: bool,
    #[prost(message, optional, tag = "8")]
    metadata: Option<Struct>,
}

#[derive(Message)]
struct Policy {
    #[prost(int32, tag = "1")]
    unit: i32,
    #[prost(uint32, tag = "2")]
    requests_per_unit: u32,
    #[prost(bool, tag = "3")]
    unlimited: bool,
    #[prost(string, tag = "4")]
    name: String,
    #[prost(message, repeated, tag = "5")]
    replaces: Vec<Replaced>,
}

#[derive(Message)]
struct Replaced {
    #[prost(string, tag = "1")]
    name: String,
}

/// The name and text of the file.
pub(super) fn rule_file(resource: &[u8]) -> Result<(String, String), DecodeError> {
    let Config { name, domain, descriptors } = Config::decode(resource)?;
    Ok((name, format!("domain: {}\ndescriptors: {}\n", quoted(&domain), list(&descriptors, descriptor))))
}

fn descriptor(from: &Descriptor) -> String {
    message(&[
        ("key", quoted(&from.key)),
        ("value", quoted(&from.value)),
        ("rate_limit", from.rate_limit.as_ref().map(policy).unwrap_or_default()),
        ("shadow_mode", from.shadow_mode.to_string()),
        ("detailed_metric", from.detailed_metric.to_string()),
        ("quota_mode", from.quota_mode.to_string()),
        ("metadata", from.metadata.as_ref().map(object).unwrap_or_default()),
        ("descriptors", list(&from.descriptors, descriptor)),
    ])
}

fn policy(from: &Policy) -> String {
    let unit = usize::try_from(from.unit).ok().and_then(|unit| UNITS.get(unit));
    message(&[
        ("unit", unit.unwrap_or(&UNITS[0]).to_string()),
        ("requests_per_unit", from.requests_per_unit.to_string()),
        ("unlimited", from.unlimited.to_string()),
        ("name", quoted(&from.name)),
        ("replaces", list(&from.replaces, |other| message(&[("name", quoted(&other.name))]))),
    ])
}

/// Leaves out the fields that have their default value.
fn message(fields: &[(&str, String)]) -> String {
    let set = fields.iter().filter(|(_, value)| !matches!(&**value, "" | "\"\"" | "[]" | "false"));
    map(set.map(|(name, value)| format!("{name}: {value}")))
}

fn object(from: &Struct) -> String {
    map(from.fields.iter().map(|(name, field)| format!("{}: {}", quoted(name), value(field))))
}

fn value(from: &Value) -> String {
    match &from.kind {
        None | Some(Kind::NullValue(_)) => "null".to_owned(),
        Some(Kind::NumberValue(number)) => number.to_string(),
        Some(Kind::BoolValue(flag)) => flag.to_string(),
        Some(Kind::StringValue(text)) => quoted(text),
        Some(Kind::StructValue(inner)) => object(inner),
        Some(Kind::ListValue(items)) => list(&items.values, value),
    }
}

fn map(entries: impl Iterator<Item = String>) -> String {
    format!("{{{}}}", entries.collect::<Vec<_>>().join(", "))
}

fn list<T>(items: &[T], item: fn(&T) -> String) -> String {
    format!("[{}]", items.iter().map(item).collect::<Vec<_>>().join(",\n  "))
}

fn quoted(text: &str) -> String {
    let mut quoted = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => quoted.extend(['\\', c]),
            ' '..='~' => quoted.push(c),
            _ => quoted.push_str(&format!("\\U{:08x}", u32::from(c))),
        }
    }
    quoted + "\""
}
