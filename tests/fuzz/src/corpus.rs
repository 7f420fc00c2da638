//! The regression corpus: one file per target, one base64 input per line. Every test run replays all of it.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The corpus file of a target.
#[must_use]
pub fn corpus_path(target: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("corpus/{target}.base64"))
}

/// The inputs of a target, each named `FILE:LINE`; none if it has no corpus file.
///
/// # Errors
/// The file can't be read, or a line is not base64.
pub fn read_corpus(target: &str) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let file = corpus_path(target);
    let text = match fs::read_to_string(&file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        text => text?,
    };
    let input = |(index, line): (usize, &str)| {
        let name = format!("{}:{}", file.display(), index + 1);
        let bytes = STANDARD.decode(line).map_err(|error| io::Error::other(format!("{name}: {error}")))?;
        Ok((name.into(), bytes))
    };
    text.lines().enumerate().map(input).collect()
}
