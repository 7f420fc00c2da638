//! Writes files atomically, with their permissions set at creation.

use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

use crate::failure::Failure;

/// Who may read a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mode {
    /// Everybody.
    Public,
    /// Its owner.
    Secret,
}

impl Mode {
    const fn bits(self) -> u32 {
        match self {
            Self::Public => 0o644,
            Self::Secret => 0o600,
        }
    }
}

/// Creates `dir` if needed and writes the files. If any of them exists, writes nothing unless `force` is set.
pub(super) fn write_new(dir: &Path, files: &[(&PathBuf, &str, Mode)], force: bool) -> Result<(), Failure> {
    let existing = files.iter().find(|(path, ..)| fs::symlink_metadata(path).is_ok());
    if let (Some((path, ..)), false) = (existing, force) {
        return Err(Failure::error(anyhow!("{} already exists; nothing was written", path.display()))
            .with_next_step("--force replaces it"));
    }
    let created = DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created.with_context(|| format!("cannot create the folder {}", dir.display()))?;
    for (path, text, mode) in files {
        replace(path, text, *mode).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

/// Creates or atomically replaces a file.
pub(super) fn replace(path: &Path, text: &str, mode: Mode) -> io::Result<()> {
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}", std::process::id()));
    let temporary = PathBuf::from(temporary);
    let written = OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(mode.bits())
        .open(&temporary)
        .and_then(|mut file| file.write_all(text.as_bytes()).and_then(|()| file.sync_all()));
    written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        // The temporary file may not exist.
        let _ = fs::remove_file(&temporary);
    })
}
