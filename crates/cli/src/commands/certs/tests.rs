//! The contents and permissions of the files that `certs` writes.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown, symlink};

use clap::Parser as _;
use leasehold_identity::{ApiKeys, Credentials, Pem};
use leasehold_service::security::key_records;

use super::*;
use crate::commands::Cli;

fn certs(dir: &Path, words: &str) -> Result<Outcome, Failure> {
    let dir = dir.to_str().expect("a path of text");
    let words = ["leasehold", "certs"].into_iter().chain(words.split(' '));
    let words: Vec<_> = words.map(|word| word.replace("DIR", dir)).collect();
    let cli = Cli::try_parse_from(words).map_err(|error| Failure::usage(anyhow!(error.to_string())))?;
    crate::commands::run(cli)
}

fn text(dir: &Path, name: &str) -> String {
    fs::read_to_string(dir.join(name)).expect("it was written")
}

fn credentials(dir: &Path, file: &str) -> Credentials {
    let (certificate, key) = (text(dir, &format!("{file}.pem")), text(dir, &format!("{file}.key")));
    Credentials::new(&Pem { ca: text(dir, "ca.pem"), certificate, key }).expect("they fit")
}

#[test]
fn listeners_accept_the_issued_certificates() {
    let folder = tempfile::tempdir().unwrap();
    let dir = &folder.path().join("made");
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    certs(dir, "issue node n1 --address 10.0.0.1 --address n1.example --dir DIR").unwrap();
    certs(dir, "issue edge e1 --domain api --domain web --dir DIR --days 30").unwrap();
    certs(dir, "issue admin ann --dir DIR").unwrap();
    let named = |file: &str| credentials(dir, file).name().unwrap().to_string();
    assert_eq!(named("node-n1"), "leasehold://prod/node/n1");
    assert_eq!(named("edge-e1"), "leasehold://prod/edge/e1?domain=api&domain=web");
    assert_eq!(named("admin-ann"), "leasehold://prod/admin/ann");
}

#[test]
fn keys_are_owner_only_and_nothing_is_overwritten() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    certs(dir, "issue node n1 --dir DIR").unwrap();
    let mode = |name: &str| fs::metadata(dir.join(name)).unwrap().permissions().mode() & 0o777;
    assert_eq!(["ca.key", "node-n1.key"].map(mode), [0o600; 2]);
    let before = (text(dir, "ca.key"), text(dir, "node-n1.key"));
    for again in ["init --cluster prod --dir DIR", "issue node n1 --dir DIR"] {
        let refused = certs(dir, again).unwrap_err();
        assert!(refused.next_step.unwrap().contains("--force"), "{}", refused.error);
    }
    assert_eq!(before, (text(dir, "ca.key"), text(dir, "node-n1.key")));
    certs(dir, "issue node n1 --dir DIR --force").unwrap();
    assert_ne!(before.1, text(dir, "node-n1.key"));
    assert_eq!(mode("node-n1.key"), 0o600);
}

#[test]
fn a_renewed_certificate_keeps_its_addresses_unless_it_gets_others() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    certs(dir, "issue node n1 --address 10.0.0.1 --address *.example --address ::1 --dir DIR").unwrap();
    certs(dir, "issue node n1 --dir DIR --force").unwrap();
    assert_eq!(issue::addresses_of(&text(dir, "node-n1.pem")), ["10.0.0.1", "*.example", "::1"]);
    certs(dir, "issue node n1 --address n1 --dir DIR --force").unwrap();
    assert_eq!(issue::addresses_of(&text(dir, "node-n1.pem")), ["n1"]);
}

#[test]
fn an_invalid_request_fails_before_anything_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    let refused = |words: &str| format!("{:#}", certs(dir, words).unwrap_err().error);
    assert!(refused("issue node n1 --dir DIR").contains("cannot read"));
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    assert!(refused("issue edge e1 --dir DIR").contains("--domain"));
    assert!(refused("issue node n1 --domain api --dir DIR").contains("only the role edge"));
    assert!(refused("issue node n1 --address a/b --dir DIR").contains("neither a DNS name"));
    assert!(refused("issue node a/b --dir DIR").contains("use a letter"));
    assert_eq!(fs::read_dir(dir).unwrap().count(), 2);
}

#[test]
fn keys_are_added_to_their_file_and_their_secrets_are_not() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    certs(dir, "key shop --domain api --file DIR/keys.yaml").unwrap();
    certs(dir, "key back --domain * --file DIR/keys.yaml").unwrap();
    let records = key_records("keys.yaml", &text(dir, "keys.yaml")).unwrap();
    let names: Vec<_> = records.iter().map(|record| (&*record.name, &*record.domains[0])).collect();
    assert_eq!(names, [("shop", "api"), ("back", "*")]);
    let api_key_prefix = "lhk_";
    assert!(ApiKeys::new(&records).is_ok() && !text(dir, "keys.yaml").contains(api_key_prefix));
    assert_eq!(fs::metadata(dir.join("keys.yaml")).unwrap().permissions().mode() & 0o777, 0o600);
    assert!(key::with_key_added("k", "keys: []\n", &text(dir, "keys.yaml")[6..]).is_err());
}

#[test]
fn a_replaced_file_keeps_its_owner_group_and_mode() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    for (words, file) in [
        ("key shop --domain api --file DIR/keys", "keys"),
        ("issue node n1 --dir DIR --force", "node-n1.key"),
    ] {
        certs(dir, words).unwrap();
        let path = dir.join(file);
        // Only root may give a file away. For other users, the test covers the mode.
        let _ = chown(&path, Some(1), Some(2));
        fs::set_permissions(&path, fs::Permissions::from_mode(0o640)).unwrap();
        let access = || fs::metadata(&path).map(|found| (found.uid(), found.gid(), found.mode())).unwrap();
        let before = access();
        certs(dir, words).unwrap();
        assert_eq!(access(), before, "{words}");
    }
}

#[test]
fn the_first_key_is_added_to_any_empty_list_and_comments_stay() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    for (before, head) in [
        ("", "keys:\n"),
        ("# our keys\n", "# our keys\nkeys:\n"),
        ("# our keys", "# our keys\nkeys:\n"),
        ("---\n", "---\nkeys:\n"),
        ("keys:", "keys:\n"),
        ("keys:\n#  - id: revoked\n", "keys:\n#  - id: revoked\n"),
        ("keys: [] # none", "keys: # none\n"),
        ("# was keys: []\nkeys:\n", "# was keys: []\nkeys:\n"),
    ] {
        fs::write(dir.join("keys"), before).unwrap();
        certs(dir, "key shop --domain api --file DIR/keys").expect(before);
        let after = text(dir, "keys");
        assert!(after.starts_with(head), "{before:?}: {after}");
        assert_eq!(key_records("keys", &after).unwrap().len(), 1, "{before:?}");
    }
}

#[test]
fn a_symbolic_link_stays_and_its_target_is_written() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    for (words, link) in [
        ("key shop --domain api --file DIR/keys", "keys"),
        ("issue node n1 --dir DIR --force", "node-n1.key"),
    ] {
        let target = format!("{link}.target");
        symlink(&target, dir.join(link)).unwrap();
        // The first run creates the target, and the second replaces it.
        let [first, second] = [(); 2].map(|()| {
            certs(dir, words).unwrap();
            assert!(dir.join(link).is_symlink(), "{words}");
            text(dir, &target)
        });
        assert_ne!(first, second, "{words}");
    }
}

#[test]
fn a_link_to_a_special_file_or_to_itself_is_refused() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path();
    certs(dir, "init --cluster prod --dir DIR").unwrap();
    let _socket = std::os::unix::net::UnixListener::bind(dir.join("socket")).unwrap();
    symlink("socket", dir.join("node-n1.pem")).unwrap();
    symlink("node-n2.pem", dir.join("node-n2.pem")).unwrap();
    assert!(certs(dir, "issue node n1 --dir DIR --force").is_err());
    assert!(certs(dir, "issue node n2 --dir DIR --force").is_err());
    assert!(!dir.join("socket").is_file());
}

#[test]
fn a_ca_that_expires_before_its_certificate_gets_a_warning() {
    let ca = issue::ca("prod", Validity { now: 1 << 30, days: 30 }).unwrap();
    let warning = |later: u64, days| ca_expiry_warning(&ca, Validity { now: (1 << 30) + later, days });

    assert_eq!(warning(60, 30), None);
    assert!(warning(60, 365).unwrap().contains("expires within 30 days"));
    assert!(warning(31 * 86_400, 1).unwrap().contains("has expired"));
}
