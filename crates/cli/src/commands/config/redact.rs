//! Redacts the values of fields whose names suggest a secret.

use serde_json::Value;

const REDACTED: &str = "(redacted)";

/// A field whose name ends in one of these words is a secret, unless its value is a file path.
const SECRET_WORDS: [&str; 8] = ["secret", "secrets", "password", "token", "tokens", "key", "keys", "hash"];

/// Never redacted: its keys are header names such as `x-api-key`, and its values are attribute names.
const HEADERS_FIELD: &str = "headers";

const FILE_EXTENSIONS: [&str; 6] = [".pem", ".key", ".crt", ".yaml", ".yml", ".txt"];

/// Whether a value looks like a file path.
fn is_file(value: &str) -> bool {
    let value = value.trim_matches(['"', '\'']);
    ["/", "./", "../"].iter().any(|begin| value.starts_with(begin))
        || FILE_EXTENSIONS.iter().any(|end| value.ends_with(end))
}

/// Whether a field of that name holds a secret.
fn is_secret(name: &str) -> bool {
    let last = name.trim_matches(['"', '\'']).rsplit(['_', '-']).next().unwrap_or_default();
    SECRET_WORDS.contains(&last.to_ascii_lowercase().as_str())
}

pub(super) fn json(value: Value) -> Value {
    match value {
        Value::Object(fields) => Value::Object(
            fields
                .into_iter()
                .map(|(name, value)| {
                    let may_be_secret =
                        value.as_str().map_or(value.is_array() || value.is_object(), |text| !is_file(text));
                    if !may_be_secret || name == HEADERS_FIELD {
                        return (name, value);
                    }
                    let value = if is_secret(&name) { REDACTED.into() } else { json(value) };
                    (name, value)
                })
                .collect(),
        ),
        Value::Array(values) => Value::Array(values.into_iter().map(json).collect()),
        Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => value,
    }
}

/// Requires block-style YAML, with one field per line.
pub(super) fn yaml(text: &str) -> String {
    let mut output = String::with_capacity(text.len());
    // Lines indented further than these belong to a redacted field or to `HEADERS_FIELD`.
    let (mut redacted_indent, mut headers_indent) = (None, None);
    for line in text.lines() {
        let indent = line.len() - line.trim_start().len();
        let inside =
            |of: Option<usize>| of.is_some_and(|outer| indent > outer || (indent == outer && is_item(line)));
        if inside(redacted_indent) {
            continue;
        }
        redacted_indent = None;
        if !inside(headers_indent) {
            headers_indent = None;
            let field = line.trim_start().trim_start_matches("- ");
            match field.split_once(':') {
                Some((HEADERS_FIELD, _)) => headers_indent = Some(indent),
                Some((name, value))
                    if is_secret(name) && !cannot_be_secret(value.trim()) && !is_file(value.trim()) =>
                {
                    redacted_indent = Some(indent);
                    output.push_str(&format!(
                        "{}: {REDACTED:?}\n",
                        &line[..line.len() - field.len() + name.len()]
                    ));
                    continue;
                }
                Some(_) | None => {}
            }
        }
        output.push_str(line);
        output.push('\n');
    }
    output
}

fn is_item(line: &str) -> bool {
    line.trim_start().starts_with("- ")
}

/// Null, booleans, numbers and empty collections cannot be secrets.
fn cannot_be_secret(value: &str) -> bool {
    matches!(value, "null" | "true" | "false" | "[]" | "{}") || value.parse::<u64>().is_ok()
}
