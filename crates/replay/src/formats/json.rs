//! Splits a line of JSON into named fields, including those of a log line that it wraps.

use serde_json::Value;

use super::text;

/// The members in which Docker, journald and log shippers put a program's line.
const MESSAGES: [&str; 5] = ["log", "message", "MESSAGE", "@message", "textPayload"];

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
    // A `time` without a colon is more likely a duration in an application's message.
    if is_docker || wrapped.iter().flatten().any(|(name, value)| name == "time" && value.contains(':')) {
        // These are the shipper's, and count only if the wrapped line has none. A nested name has that lower priority.
        let of_shipper = fields.iter_mut().filter(|(name, _)| name == "time" || name == "path");
        of_shipper.for_each(|(name, _)| name.insert_str(0, "log."));
    }
    fields.extend(wrapped.into_iter().flatten());
    Ok(fields)
}

fn members(line: &str) -> Result<Vec<(String, String)>, String> {
    let value = serde_json::from_str(line.trim_end_matches(','))
        .map_err(|error| format!("invalid JSON at column {}; write one object per line", error.column()))?;
    let mut flat = Vec::new();
    flatten(String::new(), value, &mut flat);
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

/// Nested names are joined with dots. Of a list, such as a header's values, the first item counts.
fn flatten(path: String, value: Value, flat: &mut Vec<(String, String)>) {
    match value {
        Value::Null => {}
        Value::String(text) => flat.push((path, text)),
        Value::Bool(_) | Value::Number(_) => flat.push((path, value.to_string())),
        Value::Array(items) => flatten(path, items.into_iter().next().unwrap_or_default(), flat),
        Value::Object(members) => {
            for (name, value) in members {
                flatten(if path.is_empty() { name } else { format!("{path}.{name}") }, value, flat);
            }
        }
    }
}
