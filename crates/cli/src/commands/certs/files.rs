//! Writes files atomically, with their permissions set before their content.

use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};

use crate::failure::Failure;

/// Who may read a new file.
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

/// Waits for other editors of the file, and excludes them until the result is dropped. The lock is on the folder,
/// because [`replace`] gives the file a new inode.
pub(super) fn lock_for_edit(path: &Path) -> io::Result<File> {
    let folder = File::open(follow_links(path)?.with_file_name("."))?;
    folder.lock()?;
    Ok(folder)
}

/// Creates or atomically replaces a file. Of a symbolic link, it writes the target.
pub(super) fn replace(path: &Path, text: &str, mode: Mode) -> io::Result<()> {
    let target = follow_links(path)?;
    let path = target.as_path();
    if path.exists() && !path.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    let mut temporary = path.as_os_str().to_owned();
    temporary.push(format!(".{}", std::process::id()));
    let temporary = PathBuf::from(temporary);
    let written =
        OpenOptions::new().write(true).create_new(true).mode(mode.bits()).open(&temporary).and_then(
            |mut file| {
                inherit_access(&file, path)?;
                file.write_all(text.as_bytes())?;
                file.sync_all()
            },
        );
    written.and_then(|()| fs::rename(&temporary, path)).inspect_err(|_| {
        // The temporary file may not exist.
        let _ = fs::remove_file(&temporary);
    })
}

/// The file that `path` leads to, which need not exist. A cycle of links is an error of `canonicalize`.
fn follow_links(path: &Path) -> io::Result<PathBuf> {
    match fs::canonicalize(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => match fs::read_link(path) {
            Ok(target) => follow_links(&path.with_file_name(target)),
            Err(_) => Ok(path.to_owned()),
        },
        found => found,
    }
}

/// Gives `file` the owner, group and mode of the one that it replaces, which a server may be reading as another user.
fn inherit_access(file: &File, replaced: &Path) -> io::Result<()> {
    let Ok(old) = fs::metadata(replaced) else { return Ok(()) };
    // Only root may give a file away, but any member may keep the group. With another group, the old mode would admit
    // other readers.
    let group = Some(old.gid());
    if fchown(file, Some(old.uid()), group).or_else(|_| fchown(file, None, group)).is_err() {
        return Ok(());
    }
    file.set_permissions(old.permissions())
}
