//! Writes a history, one line per event.

use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::path::Path;

use super::event::Event;

/// Appends events, which may be buffered until [`Writer::flush`].
#[derive(Debug)]
pub(crate) struct Writer<W: Write> {
    output: W,
}

impl Writer<BufWriter<File>> {
    /// Creates the file, replacing any existing one.
    ///
    /// # Errors
    /// When the file can't be made.
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        Ok(Self::new(BufWriter::new(File::create(path)?)))
    }
}

impl<W: Write> Writer<W> {
    pub(crate) fn new(output: W) -> Self {
        Self { output }
    }

    /// # Errors
    /// When the line can't be written.
    pub(crate) fn write(&mut self, event: &Event) -> io::Result<()> {
        serde_json::to_writer(&mut self.output, event)?;
        self.output.write_all(b"\n")
    }

    /// # Errors
    /// When the buffered lines cannot be written.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}
