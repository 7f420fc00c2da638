//! Configurations, good and bad.

use super::*;

/// Asserts the error for a configuration, without the file name.
#[track_caller]
fn check(yaml: &str, expected: &str) {
    let error = Config::from_yaml("edge.yaml", yaml).expect_err("a mistake");
    assert_eq!(error.to_string(), format!("edge.yaml{expected}"));
}

#[test]
fn the_printed_default_is_the_default() {
    assert_eq!(Config::from_yaml("default.yaml", DEFAULT_CONFIG_YAML), Ok(Config::default()));
    assert_eq!(Config::from_yaml("edge.yaml", ""), Ok(Config::default()));
}

#[test]
fn a_sidecar_needs_valid_upstreams() {
    check(
        "upstreams: []\n",
        ":1:12: upstreams: no node to lease from; write for example [http://127.0.0.1:7600]",
    );
    check(
        "upstreams:\n  - http://a:1\n  - a\n",
        ":3:5: upstreams[1]: \"a\" is not a node's address; write HOST:PORT, https://HOST:PORT, http://HOST:PORT or unix:/PATH",
    );
}

#[test]
fn a_region_name_is_validated() {
    check(
        "region: ''\n",
        ":1:9: region: \"\" is not a region; write cluster.region of the nodes near this sidecar, or null for any node",
    );
    assert_eq!(
        Config::from_yaml("edge.yaml", "region: eu\n").expect("a region").region,
        Some("eu".to_owned())
    );
}

#[test]
fn a_sidecar_needs_a_client_listener() {
    check(
        "clients: { listen: null }\n",
        ": clients: no client listener; write listen: 127.0.0.1:7680, or unix: with the path of a socket",
    );
    let only = Config::from_yaml("edge.yaml", "clients: { listen: null, unix: /run/edge.sock }\n")
        .expect("one listener");
    assert_eq!((only.clients.listen, only.clients.unix), (None, Some("/run/edge.sock".into())));
}

#[test]
fn a_socket_needs_an_absolute_path_and_octal_permissions() {
    check(
        "clients: { unix: edge.sock }\n",
        ":1:18: clients.unix: edge.sock is not a socket path; write an absolute path, such as /run/leasehold/edge.sock, of at most 90 bytes",
    );
    check(
        "clients: { unix_mode: rw }\n",
        ":1:23: clients.unix_mode: \"rw\" is not a file mode; write octal digits in quotes, such as \"0660\"",
    );
    let read = Config::from_yaml("edge.yaml", "clients: { unix_mode: '0600' }\n").expect("permissions");
    assert_eq!(read.clients.unix_mode, Mode(0o600));
}

#[test]
fn a_non_loopback_listener_needs_tls_or_plaintext() {
    check(
        "clients: { listen: 0.0.0.0:7680 }\n",
        ":1:20: clients.listen: 0.0.0.0:7680 is reached by other machines, unencrypted; add a tls: section, listen on loopback, or set plaintext: true",
    );
    check(
        "admin: { listen: 127.0.0.1:7680 }\n",
        ":1:18: admin.listen: 127.0.0.1:7680 is the clients' address already; give operators a port of their own, for example 127.0.0.1:7682",
    );
}

#[test]
fn flags_override_listeners_and_upstreams() {
    let with = |flags| Config::default().with(flags).expect("good flags");
    let node: Address = "http://n:1".parse().expect("an address");
    let addr: SocketAddr = "0.0.0.0:80".parse().expect("an address");
    let unix = Some(PathBuf::from("/run/edge.sock"));
    let config = with(Flags { upstreams: vec![node.clone()], unix: unix.clone(), ..Flags::default() });
    assert_eq!(config.upstreams, [node]);
    assert_eq!((config.clients.listen, config.clients.unix), (None, unix.clone()));
    let config = with(Flags { http: Some(addr), unix: unix.clone(), ..Flags::default() });
    assert_eq!(
        (config.clients.listen, config.clients.plaintext, config.clients.unix),
        (Some(addr), true, unix)
    );
}

#[test]
fn a_flag_is_checked_as_its_field_is() {
    let refused = |flags, expected: &str| {
        let message = Config::default().with(flags).expect_err("a mistake");
        assert!(message.starts_with(expected), "{message}");
    };
    refused(
        Flags { unix: Some("edge.sock".into()), ..Flags::default() },
        "--unix: edge.sock is not a socket path; ",
    );
    refused(Flags { name: Some(String::new()), ..Flags::default() }, "--name: \"\" is not a name; ");
    let admin = Some(SocketAddr::from(([127, 0, 0, 1], 7680)));
    refused(Flags { admin, ..Flags::default() }, "127.0.0.1:7680 is for clients and for operators; ");
}
