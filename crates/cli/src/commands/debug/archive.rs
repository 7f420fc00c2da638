//! A debug bundle in memory, and its encoding as a `.tar.gz`.

use std::io;

use flate2::Compression;
use flate2::write::GzEncoder;

/// A larger file is truncated, with a note.
const FILE_BYTES_MAX: usize = 8 << 20;
/// The total uncompressed size. Files that do not fit are omitted, with a note.
const BUNDLE_BYTES_MAX: usize = 64 << 20;

/// The folder in the archive.
const FOLDER: &str = "leasehold-debug";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct BundleFile {
    /// Its path in the bundle.
    pub(super) name: String,
    pub(super) bytes: Vec<u8>,
}

/// The files of a bundle, and notes on what is missing.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Bundle {
    pub(super) files: Vec<BundleFile>,
    pub(super) notes: Vec<String>,
}

impl Bundle {
    /// Adds a file, as far as there is room.
    pub(super) fn add(&mut self, name: impl Into<String>, bytes: impl Into<Vec<u8>>) {
        let (name, mut bytes) = (name.into(), bytes.into());
        if bytes.len() > FILE_BYTES_MAX {
            self.note(format!("{name} is cut: it has {} bytes", bytes.len()));
            bytes.truncate(FILE_BYTES_MAX);
        }
        let held: usize = self.files.iter().map(|file| file.bytes.len()).sum();
        if held + bytes.len() > BUNDLE_BYTES_MAX {
            return self.note(format!("{name} is left out: there is no room for its {} bytes", bytes.len()));
        }
        self.files.push(BundleFile { name, bytes });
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
    let written_at = leasehold_node::clock::wall().epoch_seconds();
    for file in &bundle.files {
        let mut header = tar::Header::new_gnu();
        header.set_size(u64::try_from(file.bytes.len()).unwrap_or(u64::MAX));
        header.set_mode(0o644);
        header.set_mtime(written_at);
        archive.append_data(&mut header, format!("{FOLDER}/{}", file.name), file.bytes.as_slice())?;
    }
    archive.into_inner()?.finish()
}
