//! The certificate files of the gRPC listener and of the xDS client. Replaced files apply to new connections.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Error, Result, anyhow, ensure};
use leasehold_identity::{HostAcceptor, HostConnector, Part, Pem, PemError};
use leasehold_service::files::read_text;
use leasehold_service::security::handshake_logger;
use tokio::task::{JoinSet, block_in_place};

use crate::certificates::PEM_BYTES_MAX;

const POLL_EVERY: Duration = Duration::from_secs(1);

/// A variable, and the file that it names.
type File = (&'static str, Option<PathBuf>);

#[derive(Clone, Debug)]
pub(super) struct TlsFiles {
    /// The CA, the certificate and the key.
    pub(super) files: [File; 3],
    /// The name that the other side's certificate must have.
    pub(super) peer_name: Option<String>,
}

impl TlsFiles {
    /// A connector that verifies the server's host name instead of a Leasehold role. Blocks on the disk.
    pub(super) fn connector(&self) -> Result<HostConnector> {
        HostConnector::new(&self.read()?, self.peer_name.clone()).map_err(|error| self.explain(&error))
    }

    /// Also spawns the task that reloads the files.
    pub(super) fn acceptor(self, tasks: &mut JoinSet<()>) -> Result<Arc<HostAcceptor>> {
        let pem = self.read()?;
        let acceptor = HostAcceptor::new(&pem, self.peer_name.clone(), handshake_logger());
        let acceptor = Arc::new(acceptor.map_err(|error| self.explain(&error))?);
        tasks.spawn(self.reload(Arc::clone(&acceptor), pem));
        Ok(acceptor)
    }

    async fn reload(self, acceptor: Arc<HostAcceptor>, first: Pem) {
        let mut last = Some(first);
        loop {
            tokio::time::sleep(POLL_EVERY).await;
            let read = block_in_place(|| self.read());
            if read.as_ref().ok() == last.as_ref() {
                continue;
            }
            last = read.as_ref().ok().cloned();
            match read.and_then(|pem| acceptor.replace(&pem).map_err(|error| self.explain(&error))) {
                Ok(()) => tracing::info!("a new certificate is in use"),
                Err(error) => {
                    tracing::warn!(reason = format!("{error:#}"), "the old certificate stays in use")
                }
            }
        }
    }

    fn read(&self) -> Result<Pem> {
        let [ca, certificate, key] = self.files.each_ref().map(|(variable, path)| {
            let Some(path) = path else { return Ok(String::new()) };
            let text = read_text(path, PEM_BYTES_MAX)
                .with_context(|| format!("{variable}: cannot read {}", path.display()))?;
            // An empty CA file would switch client authentication off.
            ensure!(!text.is_empty(), "{variable}: {} is empty; name a PEM file", path.display());
            Ok(text)
        });
        Ok(Pem { ca: ca?, certificate: certificate?, key: key? })
    }

    fn explain(&self, error: &PemError) -> Error {
        let [ca, certificate, key] = &self.files;
        let (variable, path) = match error.part {
            Part::Ca => ca,
            Part::Certificate => certificate,
            Part::Key => key,
        };
        match path {
            Some(path) => anyhow!("{variable} {}: {error}", path.display()),
            None => anyhow!("{variable} is not set; name a PEM file"),
        }
    }
}
