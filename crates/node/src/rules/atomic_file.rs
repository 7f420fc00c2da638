//! Writes and removes files atomically: a reader sees the old text or the new, even after a crash.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use leasehold_front::AdminError;

/// The Raft log shares the device, and its syncs would wait for one large flush.
const SYNC_EVERY_BYTES: usize = 512 << 10;

/// A file could not be written or removed.
#[derive(Debug, thiserror::Error)]
#[error("{action} {path}: {source}")]
pub(crate) struct WriteError {
    pub(crate) action: &'static str,
    pub(crate) path: PathBuf,
    pub(crate) source: io::Error,
}

/// Writes and syncs a temporary file, renames it to `path`, and syncs the folder.
pub(super) fn write(path: &Path, text: &str) -> Result<(), WriteError> {
    let temp_path = temp_path(path);
    replace(path, &temp_path, text).map_err(|source| {
        // Best effort: a hidden file that stays behind is never read.
        drop(fs::remove_file(&temp_path));
        WriteError { action: "writing", path: path.to_owned(), source }
    })
}

/// Removes the file at `path`, and syncs the folder.
pub(super) fn remove(path: &Path) -> Result<(), WriteError> {
    let removed = check_writable(path)
        .and_then(|()| fs::remove_file(path))
        .and_then(|()| File::open(folder(path))?.sync_all());
    removed.map_err(|source| WriteError { action: "removing", path: path.to_owned(), source })
}

impl WriteError {
    pub(super) fn to_admin_error(&self) -> AdminError {
        let forbidden = [io::ErrorKind::PermissionDenied, io::ErrorKind::ReadOnlyFilesystem];
        if forbidden.contains(&self.source.kind()) {
            AdminError::ReadOnly(self.to_string())
        } else {
            AdminError::Failed(self.to_string())
        }
    }
}

impl From<WriteError> for AdminError {
    fn from(error: WriteError) -> Self {
        error.to_admin_error()
    }
}

/// A read-only file is neither replaced nor removed, even if the folder's permissions allow it.
fn check_writable(path: &Path) -> io::Result<()> {
    if fs::metadata(path)?.permissions().readonly() {
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the file is read-only"));
    }
    Ok(())
}

fn replace(path: &Path, temp_path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create(true).truncate(true).open(temp_path)?;
    if let Ok(old) = fs::metadata(path) {
        check_writable(path)?;
        file.set_permissions(old.permissions())?;
    }
    for (written, chunk) in text.as_bytes().chunks(SYNC_EVERY_BYTES).enumerate() {
        if written > 0 {
            file.sync_data()?;
        }
        file.write_all(chunk)?;
    }
    file.sync_all()?;
    fs::rename(temp_path, path)?;
    File::open(folder(path))?.sync_all()
}

/// The name is hidden, so the watcher skips it. It can be fixed, because there is one writer at a time.
fn temp_path(path: &Path) -> PathBuf {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    folder(path).join(format!(".{name}.leasehold-tmp"))
}

fn folder(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
