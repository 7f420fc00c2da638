//! A listener on a Unix domain socket.
//!
//! Invariants: only a stale socket file is replaced. The file has its permissions before anyone can connect. On drop it is
//! removed only if it still belongs to this listener.

use std::fs::{self, Permissions};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use rustix::net::{RecvFlags, recv};
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};

use super::listener::{Connection, Listener};

/// Unix socket peers are reported as loopback.
const PEER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Listens on a socket file.
#[derive(Debug)]
pub struct SocketListener {
    listener: UnixListener,
    path: PathBuf,
    file: FileId,
}

/// Why binding a socket failed.
#[derive(Debug, thiserror::Error)]
pub enum SocketError {
    /// Choose another path, or stop the other process.
    #[error("another process listens on it")]
    InUse,
    /// Choose another path, or remove the file.
    #[error("there is a file of this name that is not a socket")]
    NoSocket,
    /// An operating system error.
    #[error(transparent)]
    System(#[from] io::Error),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FileId {
    device: u64,
    inode: u64,
}

impl SocketListener {
    /// Listens on `path`, whose file gets the permissions `mode`, such as `0o660`.
    ///
    /// # Errors
    /// [`SocketError`].
    pub async fn bind(path: &Path, mode: u32) -> Result<Self, SocketError> {
        check_free(path).await?;
        // Binds under a temporary name and sets the permissions. The rename then replaces any stale socket atomically.
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!(".{}", std::process::id()));
        let temporary = PathBuf::from(temporary);
        remove(&temporary)?;
        let listener = UnixListener::bind(&temporary)?;
        let renamed = fs::set_permissions(&temporary, Permissions::from_mode(mode))
            .and_then(|()| FileId::of(&temporary))
            .and_then(|file| fs::rename(&temporary, path).map(|()| file));
        match renamed {
            Ok(file) => Ok(Self { listener, path: path.to_owned(), file }),
            Err(error) => {
                remove(&temporary)?;
                Err(error.into())
            }
        }
    }

    /// The socket file's path.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SocketListener {
    fn drop(&mut self) {
        if FileId::of(&self.path).ok() == Some(self.file)
            && let Err(error) = remove(&self.path)
        {
            tracing::debug!(%error, path = %self.path.display(), "cannot remove the socket file");
        }
    }
}

/// Succeeds if the path is unused or a stale socket.
async fn check_free(path: &Path) -> Result<(), SocketError> {
    match fs::symlink_metadata(path) {
        Ok(found) if !found.file_type().is_socket() => return Err(SocketError::NoSocket),
        Ok(_) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error.into()),
    }
    match UnixStream::connect(path).await {
        Err(error) if matches!(error.kind(), io::ErrorKind::ConnectionRefused | io::ErrorKind::NotFound) => {
            Ok(())
        }
        // `WouldBlock` means a full backlog, so there is a listener in that case too.
        Ok(_) => Err(SocketError::InUse),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Err(SocketError::InUse),
        Err(error) => Err(error.into()),
    }
}

fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

impl FileId {
    fn of(path: &Path) -> io::Result<Self> {
        let found = fs::symlink_metadata(path)?;
        Ok(Self { device: found.dev(), inode: found.ino() })
    }
}

impl Listener for SocketListener {
    type Connection = UnixStream;

    async fn accept(&self) -> io::Result<(UnixStream, SocketAddr)> {
        let (stream, _) = self.listener.accept().await?;
        Ok((stream, PEER))
    }
}

impl Connection for UnixStream {
    fn set_options(&self) -> io::Result<()> {
        Ok(())
    }

    async fn peek(&self, first: &mut [u8]) -> io::Result<usize> {
        let looked = self.async_io(Interest::READABLE, || {
            recv(self, &mut *first, RecvFlags::PEEK).map_err(io::Error::from)
        });
        looked.await.map(|(bytes, _)| bytes)
    }
}

#[cfg(test)]
mod tests;
