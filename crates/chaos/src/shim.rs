//! Builds and controls a library that is preloaded into nodes, to fail or delay their syncs and to list unsynced writes.
//! Each node reads its mode from a control file.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use tempfile::TempDir;

const SOURCE: &str = include_str!("shim/disk.c");

/// The size of each write that erases unsynced data.
const ZEROS: usize = 64 << 10;

/// The compiled library and its control files.
#[derive(Debug)]
pub(crate) struct DiskShim {
    folder: TempDir,
    library: PathBuf,
}

impl DiskShim {
    /// Compiles the library in a temporary folder within `parent_folder`.
    ///
    /// # Errors
    /// When compilation fails. The error has the compiler's output.
    pub(crate) fn build(parent_folder: &Path) -> io::Result<Self> {
        let folder = tempfile::tempdir_in(parent_folder)?;
        let (source, library) = (folder.path().join("disk.c"), folder.path().join("disk.so"));
        fs::write(&source, SOURCE)?;
        let mut compile = Command::new("cc");
        compile.args(["-shared", "-fPIC", "-O2", "-o"]).arg(&library).arg(&source).arg("-lpthread");
        let output = compile.output()?;
        if output.status.success() {
            return Ok(Self { folder, library });
        }
        Err(io::Error::other(String::from_utf8_lossy(&output.stderr).into_owned()))
    }

    /// The path for `LD_PRELOAD`.
    pub(crate) fn library(&self) -> &Path {
        &self.library
    }

    /// The other environment variables that a node needs.
    pub(crate) fn variables(&self, node: usize) -> Vec<(String, String)> {
        vec![
            ("LEASEHOLD_CHAOS_DISK".to_owned(), self.mode(node).display().to_string()),
            ("LEASEHOLD_CHAOS_UNSYNCED".to_owned(), self.unsynced(node).display().to_string()),
        ]
    }

    /// From now on every sync of a node fails.
    ///
    /// # Errors
    /// When the file can't be written; the same for those below.
    pub(crate) fn fail(&self, node: usize) -> io::Result<()> {
        self.set_mode(node, "fail")
    }

    /// Delays each of a node's syncs by `ms`.
    pub(crate) fn slow(&self, node: usize, ms: u64) -> io::Result<()> {
        self.set_mode(node, &format!("slow {ms}"))
    }

    /// Restores normal syncs.
    pub(crate) fn restore_syncs(&self, node: usize) -> io::Result<()> {
        self.set_mode(node, "")
    }

    /// Zeroes the unsynced log writes of a killed node, and returns their size in bytes.
    pub(crate) fn lose_unsynced(&self, node: usize) -> io::Result<u64> {
        let listed = fs::read_to_string(self.unsynced(node)).unwrap_or_default();
        let mut lost = 0;
        for line in listed.lines() {
            let Some((offset, length, path)) = read_range(line) else { continue };
            // The segment may have been deleted.
            let Ok(file) = OpenOptions::new().write(true).open(path) else { continue };
            let zeros = vec![0; ZEROS];
            let mut at = offset;
            while at < offset + length {
                let piece = usize::try_from(offset + length - at).unwrap_or(ZEROS).min(ZEROS);
                file.write_all_at(&zeros[..piece], at)?;
                at += u64::try_from(piece).unwrap_or(u64::MAX);
            }
            lost += length;
        }
        Ok(lost)
    }

    fn set_mode(&self, node: usize, mode: &str) -> io::Result<()> {
        let (file, new) = (self.mode(node), self.folder.path().join("new"));
        fs::write(&new, mode)?;
        fs::rename(&new, &file)
    }

    fn mode(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("disk-{node}"))
    }

    fn unsynced(&self, node: usize) -> PathBuf {
        self.folder.path().join(format!("unsynced-{node}"))
    }
}

/// Offset, length and path.
fn read_range(line: &str) -> Option<(u64, u64, &str)> {
    let (offset, rest) = line.split_once(' ')?;
    let (length, path) = rest.split_once(' ')?;
    Some((offset.parse().ok()?, length.parse().ok()?, path))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// Writes twice with a sync in between, and is killed. Exits 5 if the sync fails with EIO.
    const WRITER: &str = r#"
#include <errno.h>
#include <fcntl.h>
#include <signal.h>
#include <unistd.h>
int main(int count, char **arguments) {
    int fd = open(arguments[count - 1], O_RDWR | O_CREAT, 0600);
    if (pwrite(fd, "kept", 4, 0) != 4) return 1;
    if (fdatasync(fd) != 0) return errno == EIO ? 5 : 1;
    if (pwrite(fd, "lost", 4, 4) != 4) return 1;
    return raise(SIGKILL);
}
"#;

    #[test]
    fn only_unsynced_writes_are_lost() {
        let folder = tempfile::tempdir().unwrap();
        let shim = DiskShim::build(folder.path()).unwrap();
        let [source, writer, segment] = ["writer.c", "writer", "a.seg"].map(|name| folder.path().join(name));
        fs::write(&source, WRITER).unwrap();
        let mut compile = Command::new("cc");
        assert!(
            compile
                .args(["-D_FILE_OFFSET_BITS=64", "-o"])
                .args([&writer, &source])
                .status()
                .unwrap()
                .success()
        );
        let run = || {
            let mut command = Command::new(&writer);
            command.arg(&segment).env("LD_PRELOAD", shim.library()).envs(shim.variables(0));
            command.status().unwrap().code()
        };
        assert_eq!(run(), None);
        assert_eq!(fs::read(&segment).unwrap(), b"keptlost");
        assert_eq!(shim.lose_unsynced(0).unwrap(), 4);
        assert_eq!(fs::read(&segment).unwrap(), b"kept\0\0\0\0");

        shim.fail(0).unwrap();
        assert_eq!(run(), Some(5));
    }
}
