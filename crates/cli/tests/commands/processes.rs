//! Standalone nodes and sidecars as processes: what survives a crash, and what operators see.

use super::*;

const PORTS: &str =
    "clients: { listen: 127.0.0.1:0 }\nadmin: { listen: 127.0.0.1:0 }\nlog: { format: json }\n";

/// Starts `leasehold ARGS --config FILE` in `folder`. Returns it with its log up to the line that has its addresses.
fn start(folder: &tempfile::TempDir, args: &[&str], config: &str) -> (Dev, String) {
    let config = file(folder, "config.yaml", &format!("{PORTS}{config}"));
    let mut command = leasehold(args);
    command
        .args(["--config", &config])
        .current_dir(folder)
        .env_remove("LEASEHOLD_LOG")
        .stderr(Stdio::piped());
    let mut dev = Dev { process: command.spawn().unwrap(), clients: String::new(), admin: String::new() };
    let mut log = String::new();
    for line in BufReader::new(dev.process.stderr.as_mut().unwrap()).lines().map(Result::unwrap) {
        log += &line;
        let event: Value = serde_json::from_str(&line).unwrap_or_default();
        if let (Some(clients), Some(admin)) = (event["clients"].as_str(), event["admin"].as_str()) {
            (dev.clients, dev.admin) = (clients.to_owned(), admin.to_owned());
            return (dev, log);
        }
    }
    panic!("it ended early: {log}");
}

fn rules(folder: &tempfile::TempDir, name: &str, limit: u32) -> String {
    let rule = format!(
        "{{ name: quota, per: [user], limit: {limit}/day, algorithm: sliding_log, on_unavailable: deny }}"
    );
    file(folder, name, &format!("domain: api\nlimits: [{rule}]"))
}

fn admitted(server: &Dev, requests: usize) -> usize {
    (0..requests).filter(|_| server.code(&["check", "api", "user=ann"]) == 0).count()
}

#[test]
fn with_data_used_quota_survives_a_crash_and_rule_files_still_apply() {
    let folder = tempfile::tempdir().unwrap();
    rules(&folder, "rules.yaml", 1);
    assert!(start(&folder, &["node"], "rules: rules.yaml").1.contains("a restart resets every quota"));

    let (node, log) = start(&folder, &["node"], "rules: rules.yaml\ndata: d1");
    assert!(!log.contains("a restart resets"), "{log}");
    assert_eq!(operate(&node.admin, &["rules", "apply", &rules(&folder, "new.yaml", 3)]).0, 0);
    assert_eq!(admitted(&node, 4), 3);
    node.stop("KILL");

    rules(&folder, "rules.yaml", 5);
    let (node, _) = start(&folder, &["node"], "rules: rules.yaml\ndata: d1");
    assert_eq!(admitted(&node, 4), 2);
    assert_eq!(node.stop("TERM").0, Some(0));
}

#[test]
fn applying_rules_warns_of_a_refused_file_that_would_fail_the_next_start() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::create_dir(folder.path().join("rules")).unwrap();
    let same = rules(&folder, "rules/api.yaml", 1);
    let (node, _) = start(&folder, &["node"], "rules: rules");
    assert!(!operate(&node.admin, &["rules", "apply", &same]).1.contains("warning"));
    file(&folder, "rules/other.yaml", "domain: other\nlimits: 3");
    let (code, said) = operate(&node.admin, &["rules", "apply", &same]);
    assert!(code == 0 && said.contains("warning: the server has refused"), "{said}");
}

#[test]
fn applying_shard_with_warns_of_the_usage_that_undoing_it_restores() {
    let folder = tempfile::tempdir().unwrap();
    let [apart, together] =
        [("apart.yaml", ""), ("together.yaml", ", shard_with: b")].map(|(name, field)| {
            let limits = format!("{{ name: a, limit: 1/day{field} }}, {{ name: b, limit: 9/day }}");
            file(&folder, name, &format!("domain: api\nlimits: [{limits}]"))
        });
    std::fs::copy(&apart, folder.path().join("rules.yaml")).unwrap();
    let (node, _) = start(&folder, &["node"], "rules: rules.yaml");
    let warns =
        |file| operate(&node.admin, &["rules", "apply", file]).1.contains("warning: api/a: shard_with");
    assert_eq!(admitted(&node, 2), 1);

    assert_eq!([warns(&apart), warns(&together), warns(&apart)], [false, true, true]);

    assert_eq!(admitted(&node, 1), 0);
}

#[test]
fn any_node_counts_a_sidecars_decisions_and_new_rules_are_no_fault() {
    let folder = tempfile::tempdir().unwrap();
    let (_cluster, nodes) = dev_cluster(&rules(&folder, "rules.yaml", 3), None);
    let (sidecar, _) = start(&folder, &["edge", "--upstream", &nodes[0].1], "");
    assert_eq!(operate(&sidecar.admin, &["health", "--exit-when-healthy", "--within", "60s"]).0, 0);
    assert_eq!(admitted(&sidecar, 5), 3);
    let other = &nodes[1].0;
    let counts = |path: &str, fields: [&str; 2]| {
        let body = endpoints::request_json(other, "GET", path, "");
        fields.map(|field| body.pointer(field).map(Value::to_string).unwrap_or_default()).join(" ")
    };
    let is_exact = |counts: &str| counts == "3 2";
    soon(
        &|| counts("/v1/overview", ["/decisions/node-1/allowed", "/decisions/node-1/over_limit"]),
        &is_exact,
    );
    soon(&|| counts("/v1/traffic", ["/rules/0/allowed", "/rules/0/denied"]), &is_exact);

    assert_eq!(operate(other, &["rules", "apply", &rules(&folder, "new.yaml", 4)]).0, 0);
    let (_, health) = operate(other, &["health"]);
    assert!(!health.contains("FAIL  rules"), "{health}");
}

#[test]
fn a_sidecar_uses_mtls_upstream_and_plaintext_on_loopback() {
    let folder = tempfile::tempdir().unwrap();
    for words in ["certs init --cluster c", "certs issue node n", "certs issue edge e --domain api"] {
        let made = leasehold(&words.split(' ').collect::<Vec<_>>()).current_dir(&folder).output().unwrap();
        assert!(made.status.success(), "{made:?}");
    }
    rules(&folder, "rules.yaml", 2);
    let config = "rules: rules.yaml\ntls: { ca: certs/ca.pem, certificate: certs/node-n.pem, key: certs/node-n.key }\ndata: d1";
    let (node, _) = start(&folder, &["node"], config);
    let words = format!(
        "edge --plaintext --ca certs/ca.pem --cert certs/edge-e.pem --key certs/edge-e.key --upstream {}",
        node.clients
    );
    let (sidecar, _) = start(&folder, &words.split(' ').collect::<Vec<_>>(), "");
    assert_eq!(operate(&sidecar.admin, &["health", "--exit-when-healthy", "--within", "60s"]).0, 0);
    assert_eq!(admitted(&sidecar, 3), 2);
}
