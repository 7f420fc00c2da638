//! Valid and invalid test certificates.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use leasehold_identity::issue::{Issued, Term, ca, issue};
use leasehold_identity::{Callee, Connector, Credentials, Pem};
use rustix::time::{ClockId, clock_gettime};
use tempfile::TempDir;
use tonic::transport::{Channel, Endpoint, Error};

const DAY_SECONDS: u64 = 86_400;

/// A test CA, with a temporary folder for its certificates and keys.
#[derive(Debug)]
pub struct Certs {
    folder: TempDir,
    ca: Issued,
}

/// The certificate that a test client presents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClientCert {
    /// No certificate.
    Absent,
    /// One with this URI from an untrusted CA.
    OtherCa(&'static str),
    /// One with this URI that expired yesterday.
    Expired(&'static str),
    /// A valid certificate with this URI.
    Valid(&'static str),
}

impl Certs {
    /// Makes a CA.
    ///
    /// # Panics
    /// When the temporary folder can't be written to.
    #[must_use]
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder can be made");
        let certs = Self { folder, ca: new_ca() };
        certs.write("ca.pem", &certs.ca.certificate);
        certs
    }

    /// Where the files are.
    #[must_use]
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Writes a file beside the certificates.
    ///
    /// # Panics
    /// When the temporary folder can't be written to.
    pub fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder().join(name);
        fs::write(&path, text).expect("the temporary folder can be written to");
        path
    }

    /// The `tls:` configuration section for a process with this identity URI.
    #[must_use]
    pub fn section(&self, uri: &str) -> String {
        let issued = issued(&self.ca, uri, now());
        let name: String = uri.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let certificate = self.write(&format!("{name}.pem"), &issued.certificate);
        let key = self.write(&format!("{name}.key"), &issued.key);
        format!(
            "tls: {{ ca: '{}', certificate: '{}', key: '{}' }}\n",
            self.folder().join("ca.pem").display(),
            certificate.display(),
            key.display()
        )
    }

    /// Client credentials that trust this CA.
    ///
    /// # Panics
    /// If the URI is invalid.
    #[must_use]
    pub fn credentials(&self, client_cert: ClientCert) -> Credentials {
        let own = match client_cert {
            ClientCert::Absent => None,
            ClientCert::OtherCa(uri) => Some(issued(&new_ca(), uri, now())),
            ClientCert::Expired(uri) => Some(issued(&self.ca, uri, now() - 2 * DAY_SECONDS)),
            ClientCert::Valid(uri) => Some(issued(&self.ca, uri, now())),
        };
        let (certificate, key) = own.map(|own| (own.certificate, own.key)).unwrap_or_default();
        let pem = Pem { ca: self.ca.certificate.clone(), certificate, key };
        Credentials::new(&pem).expect("the generated PEM is valid")
    }

    /// A gRPC connection to a server.
    ///
    /// # Errors
    /// If the connection fails.
    ///
    /// # Panics
    /// When the address is not valid in a URL.
    pub async fn channel(&self, server: SocketAddr, client_cert: ClientCert) -> Result<Channel, Error> {
        let endpoint = Endpoint::from_shared(format!("https://{server}")).expect("a valid URL");
        endpoint.connect_with_connector(Connector::new(self.credentials(client_cert), Callee::Server)).await
    }
}

impl Default for Certs {
    fn default() -> Self {
        Self::new()
    }
}

fn new_ca() -> Issued {
    ca("test", Term { now: now(), days: 10 }).expect("a CA can be made")
}

fn issued(ca: &Issued, uri: &str, now: u64) -> Issued {
    let name = uri.parse().unwrap_or_else(|error| panic!("{uri}: {error}"));
    let addresses = ["localhost".to_owned(), "127.0.0.1".to_owned()];
    issue(ca, &name, &addresses, Term { now, days: 1 }).expect("a certificate can be made")
}

fn now() -> u64 {
    u64::try_from(clock_gettime(ClockId::Realtime).tv_sec).expect("after 1970")
}
