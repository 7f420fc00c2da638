//! The severity that each `doctor` check reports. A *finding* is the result of one check.

use std::io;
use std::net::{TcpListener, UdpSocket};
use std::time::Duration;

use leasehold_gossip::ProbeResult;
use leasehold_identity::issue::{self, Issued, Validity};
use leasehold_identity::{Name, Role};

use super::data::{Disk, SyncTimes};
use super::finding::{Finding, Severity};
use super::*;
use crate::commands::config::parse_config;

/// What was found, as lines of `severity check`.
fn lines(run: impl FnOnce(&mut Findings)) -> Vec<String> {
    let mut findings = Findings::default();
    run(&mut findings);
    for line in findings.to_text().lines() {
        assert!(line.chars().count() <= 80, "{line}");
    }
    for Finding { severity, next_step, message, .. } in &findings.0 {
        assert!(*severity == Severity::Ok || !next_step.is_empty(), "{message}: and what is to be done?");
    }
    findings.0.iter().map(|finding| format!("{:?} {}", finding.severity, finding.check)).collect()
}

/// The findings of the port checks for a configuration.
async fn ports(yaml: &str) -> Findings {
    let read = parse_config("given.yaml", yaml, None).expect("a valid configuration");
    let mut findings = Findings::default();
    ports::examine(&read, Duration::from_millis(300), &mut findings).await;
    findings
}

#[test]
fn a_slow_or_full_disk_is_reported_with_figures() {
    let sync = |millis| SyncTimes { median: Duration::from_millis(millis), worst: Duration::from_secs(1) };
    for (millis, expected) in [(2, "Ok fsync"), (10, "Warn fsync"), (100, "Fail fsync")] {
        assert_eq!(lines(|findings| data::check_fsync(sync(millis), findings)), [expected]);
    }
    let disk = |free_bytes| Disk { free_bytes, total_bytes: 100 << 30, file_system_magic: 0xef53 };
    for (free, expected) in [(10 << 30, "Ok disk"), (1 << 30, "Warn disk"), (1 << 20, "Fail disk")] {
        assert_eq!(lines(|findings| data::check_disk(disk(free), findings)), [expected]);
    }
    let tmpfs = Disk { file_system_magic: 0x0102_1994, ..disk(10 << 30) };
    assert_eq!(lines(|findings| data::check_disk(tmpfs, findings)), ["Ok disk", "Warn disk"]);
}

#[test]
fn slow_unset_and_skewed_clocks_are_reported() {
    let now = 1_796_083_215;
    assert_eq!(lines(|findings| machine::check_clock(Some("tsc"), now, findings)), ["Ok clock"]);
    assert_eq!(lines(|findings| machine::check_clock(Some("hpet"), now, findings)), ["Warn clock"]);
    assert_eq!(lines(|findings| machine::check_clock(None, 12, findings)), ["Fail clock", "Ok clock"]);
    let measurement_error_us = 310;
    for (ahead_us, expected) in [(500_300, "Ok clock"), (501_000, "Warn clock"), (-60_000_000, "Warn clock")]
    {
        assert_eq!(
            lines(|findings| peers::check_clock_skew("b", ahead_us, measurement_error_us, findings)),
            [expected]
        );
    }
}

#[test]
fn file_descriptors_must_suffice_for_the_connection_limit() {
    let (connections, needed) = (8_192, 8_448);
    let severities =
        |limit| lines(|findings| machine::check_file_descriptors(limit, connections, needed, findings));
    assert_eq!(severities(Some(1_024)), ["Warn files"]);
    assert_eq!([severities(Some(needed)), severities(None)].concat(), ["Ok files", "Ok files"]);
}

#[test]
fn a_data_directory_or_its_nearest_ancestor_is_checked() {
    let folder = tempfile::tempdir().unwrap();
    let found = lines(|findings| data::check_directory(&folder.path().join("not/yet"), findings));
    assert_eq!(found[0], "Ok data");
    assert!(
        found.iter().any(|line| line.ends_with("fsync")) && found.iter().any(|line| line.ends_with("disk"))
    );
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "something was left behind");
}

#[test]
fn the_fix_for_a_failed_write_depends_on_its_cause() {
    use std::io::ErrorKind::{NotADirectory, PermissionDenied, ReadOnlyFilesystem, StorageFull};
    for (error, fix) in [
        (PermissionDenied, "install -d"),
        (StorageFull, "add space"),
        (ReadOnlyFilesystem, "writable disk"),
        (NotADirectory, "name a directory"),
    ] {
        assert!(data::fix_for(error, "data".as_ref()).contains(fix), "{error}");
    }
}

#[tokio::test]
async fn a_port_is_free_or_in_use_by_another_process() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let datagrams = UdpSocket::bind("127.0.0.1:0").unwrap();
    let yaml = format!(
        "clients: {{ listen: {} }}\nadmin: {{ listen: 127.0.0.1:0 }}\ncluster: {{ name: a, data: d, seeds: [127.0.0.1:1], \
         peers: {{ listen: 127.0.0.1:0 }}, gossip: {{ listen: {} }} }}\n",
        taken.local_addr().unwrap(),
        datagrams.local_addr().unwrap()
    );
    let findings = ports(&yaml).await;
    let severities: Vec<_> = findings.0.iter().map(|finding| finding.severity).collect();
    assert_eq!(severities, [Severity::Ok, Severity::Fail, Severity::Ok, Severity::Fail], "{findings:?}");
    assert!(findings.0[3].next_step.contains("ss -lnup"), "{findings:?}");
    assert!(!findings.is_ok() && findings.to_text().ends_with("2 ok, 0 warnings, 2 wrong\n"));
}

#[tokio::test]
async fn another_program_on_the_admin_port_is_a_conflict() {
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let findings = ports(&format!("admin: {{ listen: {} }}\n", taken.local_addr().unwrap())).await;
    assert_eq!((findings.0[0].severity, findings.0[0].check), (Severity::Fail, "ports"), "{findings:?}");
}

#[test]
fn gossip_that_is_silent_or_refused_is_a_warning_with_what_to_look_at() {
    let to = "127.0.0.1:7603".parse().unwrap();
    let severities = |probed| lines(|findings| peers::report_gossip(to, probed, findings));
    assert_eq!(severities(Ok(ProbeResult::Answered(Duration::from_millis(1)))), ["Ok gossip"]);
    assert_eq!(severities(Ok(ProbeResult::Silent)), ["Warn gossip"]);
    assert_eq!(severities(Err(io::ErrorKind::ConnectionRefused.into())), ["Warn gossip"]);
}

#[test]
fn rules_and_keys_are_read_before_the_node_reads_them() {
    let folder = tempfile::tempdir().unwrap();
    let at = |name: &str, text: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        path
    };
    let rules = |path: PathBuf| {
        let config = leasehold_node::Config { rules: Some(path), ..Default::default() };
        lines(|findings| files::rules(&config, findings))
    };
    assert_eq!(rules(at("good.yaml", "domain: api\nlimits:\n  - { name: a, limit: 5/min }\n")), ["Ok rules"]);
    assert_eq!(
        rules(at("bad.yaml", "domain: api\nlimits:\n  - { name: a, limit: 5/moon }\n")),
        ["Fail rules"]
    );
    assert_eq!(rules(folder.path().join("none.yaml")), ["Fail rules"]);
    let key = |path: PathBuf| {
        let mut cluster = ClusterConfig::new("a", "d", vec!["127.0.0.1:1".to_owned()]);
        cluster.gossip.key_file = Some(path);
        lines(|findings| files::gossip_key(&cluster, findings))
    };
    assert_eq!(key(at("short.key", "00")), ["Fail key"]);
    // Made under the usual umask, everybody may read it.
    let good = at("good.key", &"0f".repeat(32));
    let mode = std::os::unix::fs::PermissionsExt::from_mode;
    std::fs::set_permissions(&good, mode(0o644)).unwrap();
    assert_eq!(key(good.clone()), ["Ok key", "Warn key"]);
    std::fs::set_permissions(&good, mode(0o600)).unwrap();
    assert_eq!(key(good), ["Ok key"]);
}

/// A node's configuration that trusts `trusted`, and has a certificate from `ca`.
fn with_tls(
    folder: &tempfile::TempDir,
    trusted: &Issued,
    ca: &Issued,
    role: Role,
    validity: Validity,
) -> String {
    let name = Name {
        cluster: "prod".to_owned(),
        role,
        name: "n1".to_owned(),
        domains: leasehold_identity::Domains::All,
    };
    let issued = issue::issue(ca, &name, &[], validity).unwrap();
    for (file, text) in
        [("ca.pem", &trusted.certificate), ("n1.pem", &issued.certificate), ("n1.key", &issued.key)]
    {
        std::fs::write(folder.path().join(file), text).unwrap();
    }
    let mode = std::os::unix::fs::PermissionsExt::from_mode;
    std::fs::set_permissions(folder.path().join("n1.key"), mode(0o600)).unwrap();
    let at = |file: &str| folder.path().join(file).display().to_string();
    format!(
        "tls: {{ ca: {}, certificate: {}, key: {} }}\ncluster: {{ name: prod, data: d, seeds: [127.0.0.1:1] }}\n",
        at("ca.pem"),
        at("n1.pem"),
        at("n1.key")
    )
}

/// The certificate findings, as lines of `severity message`.
fn certificates(yaml: &str) -> Vec<String> {
    let read = parse_config("given.yaml", yaml, None).expect("a valid configuration");
    let mut findings = Findings::default();
    certificates::examine(&read, &mut findings);
    findings.0.iter().map(|finding| format!("{:?} {}", finding.severity, finding.message)).collect()
}

#[test]
fn certificates_are_checked_for_identity_expiry_and_chain() {
    let folder = tempfile::tempdir().unwrap();
    let now = leasehold_node::clock::wall().epoch_seconds();
    let validity = |days| Validity { now, days };
    let (ca, other) = (issue::ca("prod", validity(100)).unwrap(), issue::ca("prod", validity(100)).unwrap());
    let good = certificates(&with_tls(&folder, &ca, &ca, Role::Node, validity(90)));
    assert!(good.iter().all(|line| line.starts_with("Ok")) && good.len() == 4, "{good:?}");

    let soon = certificates(&with_tls(&folder, &ca, &ca, Role::Node, validity(5)));
    assert!(soon.iter().any(|line| line.starts_with("Warn the certificate expires on")), "{soon:?}");
    let role = certificates(&with_tls(&folder, &ca, &ca, Role::Observer, validity(90)));
    assert!(role.iter().any(|line| line.starts_with("Fail the certificate is for observer n1")), "{role:?}");
    let chain = certificates(&with_tls(&folder, &other, &ca, Role::Node, validity(90)));
    assert!(
        chain.iter().any(|line| line.starts_with("Fail") && line.contains("n1.pem: others would")),
        "{chain:?}"
    );
    let past = Validity { now: now - 30 * 86_400, days: 10 };
    let ended = certificates(&with_tls(&folder, &ca, &ca, Role::Node, past));
    assert!(ended.iter().any(|line| line.starts_with("Fail the certificate expired on")), "{ended:?}");

    let yaml = with_tls(&folder, &ca, &ca, Role::Node, validity(90));
    std::fs::write(folder.path().join("n1.key"), "nonsense").unwrap();
    let broken = certificates(&yaml);
    assert!(broken.len() == 1 && broken[0].starts_with("Fail tls.key"), "{broken:?}");
    assert_eq!(certificates(""), ["Ok none: nothing is encrypted, and everything listens on loopback"]);
    let open = certificates("clients: { listen: 0.0.0.0:7600, plaintext: true }\n");
    assert!(open[0].starts_with("Warn none"), "{open:?}");
}
