//! Loading certificates and API keys, and reloading changed files with the `Watch` task.

use std::fs;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use leasehold_identity::issue::{Issued, Validity, ca, issue};
use leasehold_identity::{Domains, NewKey};
use prometheus_client::registry::Registry;
use tempfile::TempDir;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::metrics::CertificateMeters;

#[expect(clippy::disallowed_methods, reason = "certificates are made for the clock that handshakes read")]
fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

struct Folder {
    folder: TempDir,
    ca: Issued,
}

impl Folder {
    fn new() -> Self {
        let ca = ca("prod", Validity { now: now(), days: 100 }).unwrap();
        let made = Self { folder: tempfile::tempdir().unwrap(), ca };
        made.write("ca.pem", &made.ca.certificate);
        made.issue("node-1");
        made
    }

    fn write(&self, name: &str, text: &str) {
        fs::write(self.folder.path().join(name), text).unwrap();
    }

    fn issue(&self, name: &str) {
        self.issue_at(name, now());
    }

    fn issue_at(&self, name: &str, now: u64) {
        let name = format!("leasehold://prod/node/{name}").parse().unwrap();
        let issued = issue(&self.ca, &name, &[], Validity { now, days: 30 }).unwrap();
        self.write("node.pem", &issued.certificate);
        self.write("node.key", &issued.key);
    }

    fn tls(&self) -> TlsConfig {
        let at = |name: &str| self.folder.path().join(name);
        TlsConfig { ca: at("ca.pem"), certificate: at("node.pem"), key: at("node.key") }
    }

    fn keys(&self) -> AccessConfig {
        AccessConfig { api_keys: Some(self.folder.path().join("keys.yaml")), anonymous: false }
    }

    fn load(&self) -> Result<Security, FileError> {
        Security::load(Some(&self.tls()), &AccessConfig::default())
    }
}

fn generate_key(name: &str) -> NewKey {
    NewKey::generate(name, &Domains::of(["api"]).unwrap()).unwrap()
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + RELOADED_WITHIN * 4;
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

#[test]
fn a_file_that_cannot_be_used_is_named_with_its_field() {
    let folder = Folder::new();
    let check = |file: &str, text: &str, field: &str, words: &str| {
        let path = folder.folder.path().join(file);
        let good = fs::read_to_string(&path).unwrap();
        fs::write(&path, text).unwrap();
        let error = folder.load().unwrap_err();
        assert_eq!((error.field, &error.path), (field, &path), "{error}");
        assert!(error.message.contains(words), "{error}");
        fs::write(&path, good).unwrap();
    };
    check("node.key", "nothing", "tls.key", "no private key");
    check("node.key", "", "tls.key", "empty");
    check("node.pem", "nothing", "tls.certificate", "no certificate");
    check("ca.pem", "nothing", "tls.ca", "no certificate");
    fs::remove_file(folder.folder.path().join("node.pem")).unwrap();
    assert_eq!(folder.load().unwrap_err().field, "tls.certificate");
}

#[tokio::test]
async fn a_new_certificate_is_used_and_a_bad_one_changes_nothing() {
    let folder = Folder::new();
    let security = folder.load().unwrap();
    let meters = CertificateMeters::register(&mut Registry::default());
    let stop = CancellationToken::new();
    let credentials = security.credentials.clone().unwrap();
    let watch = Watch::new(security, meters.clone(), Arc::new(now));
    let watching = tokio::spawn(watch.run(stop.clone()));
    let name = || credentials.name().unwrap().name.clone();
    folder.issue("node-2");
    until("the new certificate is used", || name() == "node-2").await;
    folder.write("node.key", &folder.ca.key);
    until("the bad one is refused", || meters.refused() == 1).await;
    assert_eq!(name(), "node-2");
    folder.issue("node-3");
    until("the next good one is used", || name() == "node-3").await;
    assert_eq!(meters.refused(), 1);
    stop.cancel();
    watching.await.unwrap();
}

#[tokio::test]
async fn a_certificate_that_is_not_valid_yet_is_used_when_its_time_has_come() {
    let folder = Folder::new();
    let security = folder.load().unwrap();
    let meters = CertificateMeters::register(&mut Registry::default());
    let credentials = security.credentials.clone().unwrap();
    let (clock, later) = (Arc::new(AtomicU64::new(now())), now() + 2 * 86_400);
    let read = Arc::clone(&clock);
    let watch = Watch::new(security, meters.clone(), Arc::new(move || read.load(Ordering::Relaxed)));
    tokio::spawn(watch.run(CancellationToken::new()));
    folder.issue_at("node-2", later);
    until("it is refused", || meters.refused() == 1).await;
    clock.store(later, Ordering::Relaxed);
    until("it is used", || credentials.name().unwrap().name == "node-2").await;
    assert_eq!(meters.refused(), 1);
}

#[test]
fn keys_are_read_from_a_file_and_mistakes_are_named_without_hashes() {
    let folder = Folder::new();
    let (one, two) = (generate_key("one"), generate_key("two"));
    folder.write("keys.yaml", &format!("keys:\n{}{}", key_entry(&one.record), key_entry(&two.record)));
    let security = Security::load(None, &folder.keys()).unwrap();
    let known = security.keys.unwrap().load().find(two.key.as_bytes()).map(|key| key.name.clone());
    assert_eq!(known.as_deref(), Some("two"));
    let bad = key_entry(&one.record).replace("domains", "domain");
    folder.write("keys.yaml", &format!("keys:\n{bad}"));
    let error = Security::load(None, &folder.keys()).unwrap_err();
    assert_eq!(error.field, "access.api_keys");
    assert!(error.message.contains("domain") && !error.message.contains(&one.record.sha256), "{error}");
}

#[test]
fn a_key_file_may_list_no_keys() {
    for text in ["keys: []\n", "keys:\n", "keys:\n#  - id: revoked\n"] {
        assert_eq!(key_records("keys.yaml", text), Ok(Vec::new()), "{text}");
    }
}

#[test]
fn the_error_for_an_empty_key_file_says_how_to_list_no_keys() {
    let folder = Folder::new();
    for text in ["", "\n"] {
        folder.write("keys.yaml", text);
        let error = Security::load(None, &folder.keys()).unwrap_err();
        assert!(error.message.contains("empty") && error.message.contains("keys: []"), "{error}");
    }
}

#[tokio::test]
async fn a_key_removed_from_the_file_is_rejected() {
    let folder = Folder::new();
    let (one, two) = (generate_key("one"), generate_key("two"));
    folder.write("keys.yaml", &format!("keys:\n{}{}", key_entry(&one.record), key_entry(&two.record)));
    let security = Security::load(None, &folder.keys()).unwrap();
    let keys = security.keys.clone().unwrap();
    let meters = CertificateMeters::register(&mut Registry::default());
    let stop = CancellationToken::new();
    // The file changes during startup, before the first poll.
    folder.write("keys.yaml", &format!("keys:\n{}", key_entry(&two.record)));
    let watching = tokio::spawn(Watch::new(security, meters, Arc::new(now)).run(stop.clone()));
    until("the key is gone", || keys.load().find(one.key.as_bytes()).is_none()).await;
    assert!(keys.load().find(two.key.as_bytes()).is_some());
    // Deleting the last entry leaves a field without a value.
    folder.write("keys.yaml", "keys:\n");
    until("the last key is gone", || keys.load().is_empty()).await;
    stop.cancel();
    watching.await.unwrap();
}

#[test]
fn the_client_and_admin_listeners_require_the_configured_credentials() {
    let plaintext = true;
    let folder = Folder::new();
    let security = folder.load().unwrap();
    assert!(security.clients(!plaintext).tls.is_some() && !security.clients(!plaintext).anonymous);
    assert!(security.clients(plaintext).tls.is_none() && security.clients(plaintext).anonymous);
    assert!(security.operators(!plaintext).tls.is_some() && security.operators(plaintext).tls.is_none());
    folder.write("keys.yaml", &format!("keys:\n{}", key_entry(&generate_key("one").record)));
    let keyed = Security::load(None, &folder.keys()).unwrap();
    assert!(keyed.clients(plaintext).keys.is_some() && !keyed.clients(plaintext).anonymous);
    assert!(keyed.operators(plaintext).keys.is_none());
}

#[tokio::test]
async fn each_expiry_is_logged_when_it_happens() {
    let folder = Folder::new();
    // With a single subscriber, another test's thread could disable the event for all threads.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let log = folder.folder.path().join("log");
    let writer = std::sync::Mutex::new(fs::File::create(&log).unwrap());
    let _capture = tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(writer).finish());
    let count = |which: &str, words: &str| {
        let text = fs::read_to_string(&log).unwrap();
        text.lines().filter(|line| line.contains(which) && line.contains(words)).count()
    };
    let security = folder.load().unwrap();
    let credentials = security.credentials.clone().unwrap();
    let meters = CertificateMeters::register(&mut Registry::default());
    let clock = Arc::new(AtomicU64::new(now()));
    let read = Arc::clone(&clock);
    let watch = Watch::new(security, meters, Arc::new(move || read.load(Ordering::Relaxed)));
    tokio::spawn(watch.run(CancellationToken::new()));
    let (own, root) = ("the certificate", "the CA's certificate");
    for (which, expiry) in [(own, credentials.not_after().unwrap()), (root, credentials.ca_not_after())] {
        clock.store(expiry - 10, Ordering::Relaxed);
        until("it expires soon", || count(which, "expires soon") == 1).await;
        clock.store(expiry + 10, Ordering::Relaxed);
        until("it has expired", || count(which, "has expired") == 1).await;
    }
    assert_eq!(count(root, "no longer accepted"), 0);
}
