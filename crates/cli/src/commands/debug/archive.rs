//! A debug bundle in memory, and its encoding as a `.tar.gz`.

use std::io;

use flate2::Compression;
use flate2::write::GzEncoder;

/// A larger file is truncated, with a note.
const PART_BYTES_MAX: usize = 8 << 20;
/// The total uncompressed size. Files that do not fit are omitted, with a note.
const BUNDLE_BYTES_MAX: usize = 64 << 20;

/// The folder in the archive.
const FOLDER: &str = "leasehold-debug";

/// One file of a bundle.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Part {
    /// Its path in the bundle.
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

/// The files of a bundle, and notes on what is missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Bundle {
    pub(super) parts: Vec<Part>,
    pub(super) notes: Vec<String>,
}

impl Bundle {
    /// Adds a file, as far as there is room.
    pub(super) fn add(&mut self, name: impl Into<String>, bytes: impl Into<Vec<u8>>) {
        let (name, mut bytes) = (name.into(), bytes.into());
        if bytes.len() > PART_BYTES_MAX {
            self.note(format!("{name} is cut: it has {} bytes", bytes.len()));
            bytes.truncate(PART_BYTES_MAX);
        }
        let held: usize = self.parts.iter().map(|part| part.bytes.len()).sum();
        if held + bytes.len() > BUNDLE_BYTES_MAX {
            return self.note(format!("{name} is left out: there is no room for its {} bytes", bytes.len()));
        }
        self.parts.push(Part { name, bytes });
    }

    /// Adds a note to the summary.
    pub(super) fn note(&mut self, note: impl Into<String>) {
        self.notes.push(note.into());
    }
}

/// The bundle as a compressed archive.
///
/// # Errors
/// An encoding error. Nothing is written to disk.
pub(super) fn pack(bundle: &Bundle) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let written_at = leasehold_node::clock::wall().0 / 1_000_000_000;
    for part in &bundle.parts {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(part.bytes.len()).unwrap_or(u64::MAX));
        header.set_mode(0o644);
        header.set_mtime(written_at);
        archive.append_data(&mut header, format!("{FOLDER}/{}", part.name), part.bytes.as_slice())?;
    }
    archive.into_inner()?.finish()
}
