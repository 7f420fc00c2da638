//! Splits one log line into named fields: nginx and Apache, Envoy's default format, CSV and JSON Lines.
//!
//! Invariant: a record is one line, so a damaged line never affects the next.

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use serde_json::Value;

use super::fields::{Fields, Record};

/// Reads the lines of one file. It is CSV if a header comes before the first request; other formats are detected per line.
#[derive(Default)]
pub(super) struct Parser {
    csv: Option<Csv>,
    has_requests: bool,
}

struct Csv {
    reader: Box<Reader>,
    header: Vec<String>,
}

impl Parser {
    /// `None` for a blank line, a comment or a header. The error says why the line is unreadable.
    pub(super) fn parse(&mut self, line: &str, fields: &mut Fields) -> Result<Option<Record>, String> {
        let trimmed = line.trim();
        if trimmed.chars().all(|c| matches!(c, ',' | ';' | '|')) || trimmed.starts_with("sep=") {
            return Ok(None);
        }
        if let Some(csv) = &mut self.csv {
            return csv.row(line, fields);
        }
        let record = if trimmed.starts_with('{') {
            json(trimmed, fields)?
        } else if trimmed.starts_with("# ") {
            return Ok(None);
        } else if let Some(found) = access_log(trimmed) {
            fields.record(found)?
        } else if !self.has_requests
            && let Some(csv) = Csv::with_header(line, fields)
        {
            self.csv = Some(csv);
            return Ok(None);
        } else {
            return Err(
                "it is not an nginx, Apache, Envoy or JSON log line, or a CSV header with a time column \
                        (name one with --map time=COLUMN)"
                    .to_owned(),
            );
        };
        self.has_requests = true;
        Ok(Some(record))
    }
}

impl Csv {
    fn with_header(line: &str, fields: &Fields) -> Option<Self> {
        let candidates = b"|\t;,".iter().filter_map(|delimiter| {
            let mut reader = Box::new(ReaderBuilder::new().delimiter(*delimiter).build());
            let header = cells(&mut reader, line).ok()?;
            header.iter().any(|name| fields.is_time(name)).then_some(Self { reader, header })
        });
        candidates.max_by_key(|csv| csv.header.len())
    }

    fn row(&mut self, line: &str, fields: &mut Fields) -> Result<Option<Record>, String> {
        let cells = cells(&mut self.reader, line)?;
        if cells == self.header {
            return Ok(None);
        }
        if cells.iter().skip(self.header.len()).any(|cell| !cell.is_empty()) {
            return Err(format!(
                "it has {} columns and the header has {}; quote values that contain the delimiter",
                cells.len(),
                self.header.len()
            ));
        }
        fields.record(self.header.iter().zip(&cells).map(|(name, cell)| (&**name, &**cell))).map(Some)
    }
}

fn cells(reader: &mut Reader, line: &str) -> Result<Vec<String>, String> {
    let line = format!("{line}\n");
    let (mut rest, mut cell, mut cells) = (line.as_bytes(), vec![0; line.len()], Vec::new());
    reader.reset();
    loop {
        let (ReadFieldResult::Field { record_end }, read, written) = reader.read_field(rest, &mut cell)
        else {
            return Err("a quoted value does not end on its line".to_owned());
        };
        cells.push(String::from_utf8_lossy(&cell[..written]).trim().to_owned());
        rest = &rest[read..];
        if record_end {
            return Ok(cells);
        }
    }
}

fn json(line: &str, fields: &mut Fields) -> Result<Record, String> {
    let value = serde_json::from_str(line.trim_end_matches(','))
        .map_err(|error| format!("invalid JSON at column {}; write one object per line", error.column()))?;
    let mut flat = Vec::new();
    flatten(String::new(), value, &mut flat);
    // nginx's `$request`.
    let request = flat.iter().filter(|(name, _)| name == "request").flat_map(|(_, line)| request_line(line));
    fields.record(flat.iter().map(|(name, value)| (&**name, &**value)).chain(request))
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

/// Both formats have `[time] "request" status`, and quoted fields later. Only Envoy's begins with the time.
fn access_log(line: &str) -> Option<Vec<(&str, &str)>> {
    let (before, rest) = line.split_once("] \"")?;
    let (client, time) = before.rsplit_once('[')?;
    let (request, mut rest) = until_quote(rest)?;
    let mut found = vec![("time", time), ("status", rest.split_whitespace().next()?)];
    found.extend(request_line(request));
    let mut quoted = Vec::new();
    while let Some((_, open)) = rest.split_once('"') {
        let (value, after) = until_quote(open)?;
        quoted.push(value);
        rest = after;
    }
    match *client.split_whitespace().collect::<Vec<_>>() {
        [] => {
            // Istio's variant has one more quoted field before these.
            let &[forwarded, agent, _request_id, host, _upstream] =
                quoted.get(usize::from(quoted.len() == 6)..)?.first_chunk()?;
            found.extend([("ip", last_hop(forwarded)), ("user_agent", agent), ("host", host)]);
            return Some(found);
        }
        [host, ip, "-", user] => found.extend([("host", host), ("ip", ip), ("user", user)]),
        [.., ip, "-", user] | [ip, _, user, ..] => found.extend([("ip", ip), ("user", user)]),
        _ => return None,
    }
    found.extend(["referer", "user_agent"].into_iter().zip(quoted.iter().copied()));
    found.extend(quoted.get(2).map(|forwarded| ("x_forwarded_for", last_hop(forwarded))));
    Some(found)
}

/// The entry of `X-Forwarded-For` that the nearest proxy wrote. The client controls the earlier ones.
fn last_hop(forwarded: &str) -> &str {
    forwarded.rsplit(',').next().unwrap_or(forwarded)
}

fn request_line(line: &str) -> impl Iterator<Item = (&str, &str)> {
    ["method", "path"].into_iter().zip(line.split(' ')).filter(move |_| line.contains(' '))
}

/// Splits at the first quote that no backslash escapes.
fn until_quote(text: &str) -> Option<(&str, &str)> {
    let is_escaped = |at: usize| text[..at].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
    let (end, _) = text.match_indices('"').find(|(at, _)| !is_escaped(*at))?;
    Some((&text[..end], &text[end + 1..]))
}
