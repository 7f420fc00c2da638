//! The certificate files of the gRPC listener and of the xDS client. Replaced files apply to new connections.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context, Error, Result, anyhow, ensure};
use leasehold_identity::{HostAcceptor, HostConnector, Part, Pem, PemError};
use leasehold_node::clock;
use leasehold_service::files::read_text;
use leasehold_service::metrics::CertificateMeters;
use leasehold_service::security::{CertificateFiles, CertificateWatch, handshake_logger};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::certificates::PEM_BYTES_MAX;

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
    pub(super) fn acceptor(
        self,
        meters: CertificateMeters,
        tasks: &mut JoinSet<()>,
    ) -> Result<Arc<HostAcceptor>> {
        let pem = self.read()?;
        let acceptor = HostAcceptor::new(&pem, self.peer_name.clone(), handshake_logger(meters.clone()));
        let acceptor = Arc::new(acceptor.map_err(|error| self.explain(&error))?);
        let certificate = Arc::new(ListenerCertificate { files: self, acceptor: Arc::clone(&acceptor) });
        let unix_clock = Arc::new(|| clock::wall().epoch_seconds());
        tasks.spawn(
            CertificateWatch::of_listener(certificate, pem, meters, unix_clock).run(CancellationToken::new()),
        );
        Ok(acceptor)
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

struct ListenerCertificate {
    files: TlsFiles,
    acceptor: Arc<HostAcceptor>,
}

impl CertificateFiles for ListenerCertificate {
    fn read(&self) -> Result<Pem, String> {
        self.files.read().map_err(|error| format!("{error:#}"))
    }

    fn replace(&self, pem: &Pem, now: u64) -> Result<(), String> {
        self.acceptor.replace(pem, now).map_err(|error| self.files.explain(&error).to_string())
    }

    fn name(&self) -> String {
        let [_, (variable, _), _] = &self.files.files;
        (*variable).to_owned()
    }

    fn not_after(&self) -> (Option<u64>, Option<u64>) {
        (Some(self.acceptor.not_after()), self.acceptor.ca_not_after())
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::time::Duration;

    use leasehold_identity::issue::{Validity, ca, issue};
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::*;

    const DAY: u64 = 86_400;

    #[tokio::test]
    async fn the_listener_keeps_its_certificate_if_the_new_one_is_not_valid_now() {
        let (folder, now) = (tempfile::tempdir().unwrap(), clock::wall().epoch_seconds());
        let ca = ca("prod", Validity { now, days: 100 }).unwrap();
        let write = |now, days| {
            let name = "leasehold://prod/node/n".parse().unwrap();
            let issued = issue(&ca, &name, &[], Validity { now, days }).unwrap();
            [("CA", &ca.certificate), ("CERT", &issued.certificate), ("KEY", &issued.key)].map(
                |(name, text)| {
                    fs::write(folder.path().join(name), text).unwrap();
                    (name, Some(folder.path().join(name)))
                },
            )
        };
        let (mut registry, mut tasks) = (Registry::default(), JoinSet::new());
        let files = TlsFiles { files: write(now, 30), peer_name: None };
        let acceptor = files.acceptor(CertificateMeters::register(&mut registry), &mut tasks).unwrap();
        let until_exported = async |line: &str| {
            let mut page = String::new();
            for _ in 0..600 {
                encode(&mut page, &registry).unwrap();
                if page.contains(line) {
                    return;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            panic!("{line} is missing");
        };

        for (refusals, issued_at) in [(1, now - 2 * DAY), (2, now + DAY)] {
            write(issued_at, 1);
            until_exported(&format!("{{result=\"refused\"}} {refusals}")).await;
            assert_eq!(acceptor.not_after(), now + 30 * DAY);
        }
        write(now, 60);
        until_exported(&format!("{{certificate=\"listener\"}} {}", now + 60 * DAY)).await;
        until_exported(&format!("{{certificate=\"listener_ca\"}} {}", now + 100 * DAY)).await;
    }
}
