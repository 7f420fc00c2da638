//! Adds the tail of a log file to a bundle, without lines that may contain keys.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::Path;

use serde_json::Value;

use super::archive::Bundle;

/// The size of the tail: tens of thousands of lines.
const LOG_BYTES_MAX: u64 = 4 << 20;

/// Keys and values are never logged at these levels.
const LEVELS: [&str; 3] = ["INFO", "WARN", "ERROR"];

/// Adds the end of a log.
pub(super) fn add(file: &Path, bundle: &mut Bundle) {
    match end_of(file) {
        Ok(text) => {
            let kept: Vec<&str> = text.lines().filter(|line| is_safe_to_share(line)).collect();
            if kept.is_empty() {
                bundle.note(format!(
                    "log.txt is empty: {} has no line of leasehold at INFO or above; export the log without \
                     prefixes, as journalctl -o cat does",
                    file.display()
                ));
            }
            bundle.add("log.txt", kept.join("\n") + "\n");
        }
        Err(error) => bundle.note(format!("{} could not be read: {error}", file.display())),
    }
}

fn end_of(file: &Path) -> io::Result<String> {
    if !file.metadata()?.is_file() {
        return Err(io::Error::other("not a regular file (a pipe or a device, for example)"));
    }
    let mut file = File::open(file)?;
    let length = file.metadata()?.len();
    file.seek(SeekFrom::Start(length.saturating_sub(LOG_BYTES_MAX)))?;
    let mut bytes = Vec::new();
    file.take(LOG_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Whether a line has one of [`LEVELS`]. Continuation lines and truncated lines have none, and are dropped.
pub(super) fn is_safe_to_share(line: &str) -> bool {
    if line.starts_with('{') {
        let event: Option<Value> = serde_json::from_str(line).ok();
        return event
            .is_some_and(|event| event["level"].as_str().is_some_and(|level| LEVELS.contains(&level)));
    }
    line.split_whitespace().nth(1).is_some_and(|level| LEVELS.contains(&level))
}
