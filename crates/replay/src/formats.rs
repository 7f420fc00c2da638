//! Detects the format of a log line, and reads the formats that have a header: CSV and the W3C extended log format.
//!
//! Invariant: a record is one line, so a damaged line never affects the next.

mod json;
mod text;

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};
use percent_encoding::percent_decode_str;

use super::fields::{Fields, Record};

/// The directives of the W3C format that say nothing about its fields.
const DIRECTIVES: [&str; 6] = ["#Version:", "#Software:", "#Date:", "#Start-Date:", "#End-Date:", "#Remark:"];

/// Reads the lines of one file. It is CSV if a header comes before the first request; other formats are detected per line.
#[derive(Default)]
pub(super) struct Parser {
    csv: Option<Csv>,
    /// The names of the latest `#Fields:` directive.
    w3c: Option<Vec<String>>,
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
        // Excel declares its delimiter in a `sep=` line.
        if trimmed.chars().all(|c| matches!(c, ',' | ';' | '|')) || trimmed.starts_with("sep=") {
            return Ok(None);
        }
        if let Some(csv) = &mut self.csv {
            return csv.row(line, fields);
        }
        if let Some(names) = trimmed.strip_prefix("#Fields:") {
            self.w3c = Some(names.split_whitespace().map(str::to_owned).collect());
            return Ok(None);
        }
        let message = text::without_prefix(trimmed);
        let record = if trimmed.starts_with("# ") || DIRECTIVES.iter().any(|name| trimmed.starts_with(name)) {
            return Ok(None);
        } else if let Some(names) = &self.w3c {
            w3c_row(names, trimmed, fields)?
        } else if message.starts_with('{') {
            fields.record(json::split(message)?.iter().map(|(name, value)| (&**name, &**value)))?
        } else if let Some(found) = text::split(trimmed) {
            fields.record(found.iter().map(|(name, value)| (*name, &**value)))?
        } else if !self.has_requests
            && let Some(csv) = Csv::with_header(line, fields)
        {
            self.csv = Some(csv);
            return Ok(None);
        } else {
            return Err(
                "it is not an nginx, Apache, Envoy, HAProxy, AWS load balancer, logfmt or JSON line, or a CSV \
                 header with a time column (name one with --map time=COLUMN)"
                    .to_owned(),
            );
        };
        self.has_requests = true;
        Ok(Some(record))
    }
}

/// CloudFront separates values with tabs, and IIS with spaces. Each has its own way to escape a space.
fn w3c_row(names: &[String], line: &str, fields: &mut Fields) -> Result<Record, String> {
    let is_cloudfront = line.contains('\t');
    let values: Vec<_> =
        if is_cloudfront { line.split('\t').collect() } else { line.split_whitespace().collect() };
    if values.len() != names.len() {
        return Err(format!("it has {} values and #Fields names {}", values.len(), names.len()));
    }
    let decoded = names.iter().zip(values).map(|(name, value)| match name.as_str() {
        "cs(User-Agent)" if is_cloudfront => percent_decode_str(value).decode_utf8_lossy(),
        "cs(User-Agent)" => value.replace('+', " ").into(),
        _ => value.into(),
    });
    let decoded: Vec<_> = decoded.collect();
    fields.record(names.iter().zip(&decoded).map(|(name, value)| (&**name, &**value)))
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
