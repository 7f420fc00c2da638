//! The output of `config print`.

use super::*;

/// What is printed reads back as the same configuration.
#[track_caller]
fn check_reads_back(yaml: &str, kind: ProcessKind) {
    let read = parse_config("given.yaml", yaml, Some(kind)).expect("a valid configuration");
    let printed = read.to_yaml();
    let again = parse_config("printed.yaml", &printed, Some(kind))
        .unwrap_or_else(|error| panic!("{error}\n{printed}"));
    match (read, again) {
        (ProcessConfig::Node(given), ProcessConfig::Node(again)) => assert_eq!(given, again, "{printed}"),
        (ProcessConfig::Edge(given), ProcessConfig::Edge(again)) => assert_eq!(given, again, "{printed}"),
        _ => panic!("another process's"),
    }
}

const CLUSTER: &str = "\
clients: { listen: 0.0.0.0:7600, plaintext: true }
addresses: { trusted_proxies: [10.0.0.0/8, 192.0.2.1], v6_prefix: 56 }
authorize: { headers: { X-Api-Key: api_key, x-secret: 'yes' } }
http: { x_rate_limit: off }
log: { format: json, level: 'info,leasehold_node=debug' }
cluster:
  name: example
  data: /var/lib/leasehold
  seeds: [10.0.0.1:7601, 'node-2.example:7601']
  gossip: { listen: 10.0.0.1:7603, key_file: /etc/leasehold/gossip.key }
  zone: 'on'
";

#[test]
fn what_is_printed_reads_back_as_the_same() {
    check_reads_back("", ProcessKind::Node);
    check_reads_back(CLUSTER, ProcessKind::Node);
    check_reads_back("", ProcessKind::Edge);
    check_reads_back(
        "upstreams: [http://10.0.0.1:7600, unix:/run/a.sock]\nclients: { listen: null, unix: /run/e.sock, unix_mode: '0600' }\n",
        ProcessKind::Edge,
    );
}

#[test]
fn defaults_are_printed_and_files_with_secrets_are_named() {
    let read = parse_config("given.yaml", CLUSTER, None).expect("valid");
    let yaml = read.to_yaml();
    for expected_text in ["drain_seconds: 10\n", "/etc/leasehold/gossip.key\n", "x-secret: ", "api_key"] {
        assert!(yaml.contains(expected_text), "{expected_text:?} in\n{yaml}");
    }
    assert!(!yaml.contains("redacted"), "{yaml}");
    assert_eq!(read.to_json()["cluster"]["replicas"], 3);
    assert_eq!(read.to_json()["cluster"]["gossip"]["key_file"], "/etc/leasehold/gossip.key");
}

#[test]
fn the_kind_of_a_configuration_is_detected_from_its_fields() {
    for (text, kind) in [
        ("", ProcessKind::Node),
        ("cluster:\n  name: a\n", ProcessKind::Node),
        ("wallet: {}\n", ProcessKind::Edge),
    ] {
        assert_eq!(kind_of(text), kind, "{text:?}");
    }
    let error = parse_config("given.yaml", "wallets: {}\n", None).expect_err("unknown");
    assert!(error.to_string().contains("wallets"), "{error}");
}

#[test]
fn a_field_that_holds_a_secret_is_left_out_however_it_is_written() {
    let yaml = "\
admin:
  bearer_token: abc
  api_keys:
  - name: ann
    hash: 0123
  - bob
  key: /etc/leasehold/node.key
  keys: keys.yaml
keys_max: 12
headers:
  x-api-key: api_key
password: \"p: q\"
";
    assert_eq!(
        redact::yaml(yaml),
        "\
admin:
  bearer_token: \"(redacted)\"
  api_keys: \"(redacted)\"
  key: /etc/leasehold/node.key
  keys: keys.yaml
keys_max: 12
headers:
  x-api-key: api_key
password: \"(redacted)\"
"
    );
    let json = serde_json::json!({ "a": { "token": "t", "keys": ["k"], "show_key": true, "key": "node.pem" }, "headers": { "key": "n" } });
    let expected = serde_json::json!({ "a": { "token": "(redacted)", "keys": "(redacted)", "show_key": true, "key": "node.pem" }, "headers": { "key": "n" } });
    assert_eq!(redact::json(json), expected);
}
