//! Certificates from another issuer, with only a DNS name or a SPIFFE id, get their roles from `LEASEHOLD_ROLES`.

use std::fs;
use std::process::Command;
use std::time::Duration;

use leasehold_tests::binary::leasehold;
use leasehold_tests::{Process, own_port, require};

const ROLES: &str = "cluster: test
roles:
  - { san: '*.limits.example', role: node }
  - { san: 'spiffe://corp/ns/*/sa/web', role: edge, domains: [api] }
";

#[test]
fn a_mapped_certificate_has_its_role_and_an_unmapped_one_has_none() {
    let Some(openssl) = require("openssl") else { return };
    let (folder, clients, admin) = (tempfile::tempdir().unwrap(), own_port(), own_port());
    let issue = |name: &str, more: &str| {
        let line = format!(
            "req -x509 -newkey ed25519 -nodes -subj /CN={name} -keyout {name}.key -out {name}.pem {more}"
        );
        let output =
            Command::new(&openssl).args(line.split_whitespace()).current_dir(&folder).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    };
    issue("ca", "");
    for (name, san) in [
        ("node", "DNS:a.limits.example"),
        ("web", "URI:spiffe://corp/ns/shop/sa/web"),
        ("other", "DNS:other.example"),
    ] {
        issue(
            name,
            &format!(
                "-CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE -addext subjectAltName={san}"
            ),
        );
    }
    let tls = "tls: { ca: ca.pem, certificate: node.pem, key: node.key }";
    fs::write(
        folder.path().join("node.yaml"),
        format!("clients: {{ listen: '{clients}' }}\nadmin: {{ listen: '{admin}' }}\n{tls}"),
    )
    .unwrap();
    fs::write(folder.path().join("roles.yaml"), ROLES).unwrap();
    // Only the server's map counts.
    fs::write(
        folder.path().join("claimed.yaml"),
        format!("{ROLES}  - {{ san: other.example, role: admin }}"),
    )
    .unwrap();
    let command = |roles: &str, line: &str| {
        let mut command = Command::new(leasehold());
        command.args(line.split(' ')).current_dir(&folder).env("LEASEHOLD_ROLES", roles);
        command
    };
    let mut node = Process::spawn("node", &mut command("roles.yaml", "node --config node.yaml"));
    node.wait_for_port(admin, Duration::from_secs(30));
    for (name, error) in
        [("node", ""), ("web", "edge ns.shop.sa.web is not authorized"), ("other", "map one of its names")]
    {
        let line = format!(
            "rules get api --admin {admin} --timeout 30s --ca ca.pem --cert {name}.pem --key {name}.key"
        );
        let output = command("claimed.yaml", &line).output().unwrap();
        assert_eq!(output.status.success(), error.is_empty(), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(error), "{output:?}");
    }
}
