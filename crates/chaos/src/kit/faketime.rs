//! Changes the clocks of nodes with libfaketime, which reads one offset file per node.

use std::fs;
use std::io;
use std::path::PathBuf;

use tempfile::TempDir;

/// The offset files. The caller must preload the library into each node.
#[derive(Debug)]
pub struct Clocks {
    folder: TempDir,
    monotonic_too: bool,
}

impl Clocks {
    /// Starts with correct clocks. `monotonic_too` also fakes monotonic clocks, which drift needs. Otherwise only the wall
    /// clock changes.
    ///
    /// # Errors
    /// When no temporary folder can be made.
    pub fn new(monotonic_too: bool) -> io::Result<Self> {
        Ok(Self { folder: tempfile::tempdir()?, monotonic_too })
    }

    /// Sets a node's offset, such as `+3600`. A rate, such as `+0 x1.02`, applies from its next start.
    ///
    /// # Panics
    /// When the temporary folder can't be written to.
    pub fn set(&self, node: usize, offset: &str) {
        // Renamed into place: a reader sees the old offset or the new one.
        let (file, new) = (self.file(node), self.folder.path().join("new"));
        fs::write(&new, offset)
            .and_then(|()| fs::rename(&new, &file))
            .expect("the temporary folder can be written to");
    }

    /// The environment that a node needs besides `LD_PRELOAD`. Its clock is correct until it is set.
    ///
    /// # Panics
    /// As [`Clocks::set`].
    #[must_use]
    pub fn variables(&self, node: usize) -> Vec<(String, String)> {
        let file = self.file(node);
        if !file.exists() {
            self.set(node, "+0");
        }
        let mut variables = vec![("FAKETIME_TIMESTAMP_FILE", file.display().to_string())];
        if !self.monotonic_too {
            // Without the cache, a step applies at once. A rate does not need that, and monotonic clocks are read too often
            // for it.
            variables.push(("FAKETIME_NO_CACHE", "1".to_owned()));
            variables.push(("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()));
        }
        variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect()
    }

    fn file(&self, node: usize) -> PathBuf {
        self.folder.path().join(node.to_string())
    }
}
