//! Splits a line of JSON into named fields, including those of a log line that it wraps.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use serde_json::Value;
use serde_json::value::RawValue;

use super::text;
use crate::fields::{is_forwarded_for, is_log_time};

/// The members in which Docker, journald and log shippers put a program's line.
const MESSAGES: [&str; 5] = ["log", "message", "MESSAGE", "@message", "textPayload"];

/// Every integer that does not fit 64 bits is further from zero than this.
const ROUNDED_ABOVE: f64 = 9e18;

/// The fields of a line. The error says why it is unreadable.
pub(super) fn split(line: &str) -> Result<Vec<(String, String)>, String> {
    let mut fields = members(line)?;
    let member = |wanted: &str| fields.iter().find(|(name, _)| name == wanted).map(|(_, value)| value.trim());
    let wrapped = MESSAGES.into_iter().filter_map(member).find_map(|message| {
        if message.starts_with('{') { members(message).ok() } else { text::split(message).map(owned) }
    });
    let is_docker = member("log").and(member("stream")).is_some();
    if is_docker && wrapped.is_none() {
        return Err("the container's output in `log` is not an access log line".to_owned());
    }
    if is_docker || wrapped.iter().flatten().any(|(name, value)| is_log_time(name, value)) {
        // These are the shipper's, and count only if the wrapped line has none. A nested name has that lower priority.
        let of_shipper = fields.iter_mut().filter(|(name, value)| {
            matches!(name.as_str(), "time" | "path" | "host") || is_log_time(name, value)
        });
        of_shipper.for_each(|(name, _)| name.insert_str(0, "log."));
    }
    fields.extend(wrapped.into_iter().flatten());
    Ok(fields)
}

fn members(line: &str) -> Result<Vec<(String, String)>, String> {
    let line = line.trim_end_matches(',');
    let value = serde_json::from_str(line)
        .map_err(|error| format!("invalid JSON at column {}; write one object per line", error.column()))?;
    let mut flat = Vec::new();
    flatten(String::new(), value, &|| Some(line), &mut flat);
    let derived = flat.iter().flat_map(|(name, value)| match name.as_str() {
        // nginx's `$request`.
        "request" => text::request_line(value).collect(),
        // A date in AWS API Gateway's logs, and a duration in nginx's.
        "requestTime" if value.contains(':') => vec![("log.time", value.as_str())],
        _ => Vec::new(),
    });
    let derived = owned(derived.collect());
    flat.extend(derived);
    Ok(flat)
}

fn owned(pairs: Vec<(&str, impl Into<String>)>) -> Vec<(String, String)> {
    pairs.into_iter().map(|(name, value)| (name.to_owned(), value.into())).collect()
}

/// Nested names are joined with dots. Of a list, such as a header's values, the first item counts. `source` finds the text of `value`.
fn flatten<'a>(
    path: String,
    value: Value,
    source: &dyn Fn() -> Option<&'a str>,
    flat: &mut Vec<(String, String)>,
) {
    match value {
        Value::Null => {}
        Value::String(text) => flat.push((path, text)),
        // Rounding would give different ids one counter.
        Value::Number(number) if number.as_f64().is_some_and(|rounded| rounded.abs() > ROUNDED_ABOVE) => {
            flat.push((path, source().map_or_else(|| number.to_string(), str::to_owned)));
        }
        Value::Bool(_) | Value::Number(_) => flat.push((path, value.to_string())),
        // The first line of this header is the client's own.
        Value::Array(items) if items.len() > 1 && is_forwarded_for(&path) => {
            flat.push((path, items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(", ")));
        }
        Value::Array(items) => {
            let first =
                || serde_json::from_str::<Vec<&RawValue>>(source()?).ok()?.first().map(|item| item.get());
            flatten(path, items.into_iter().next().unwrap_or_default(), &first, flat);
        }
        Value::Object(members) => {
            let sources =
                LazyCell::new(|| serde_json::from_str::<BTreeMap<String, &RawValue>>(source()?).ok());
            for (name, value) in members {
                let path = if path.is_empty() { name.clone() } else { format!("{path}.{name}") };
                flatten(path, value, &|| sources.as_ref()?.get(&name).map(|member| member.get()), flat);
            }
        }
    }
}
