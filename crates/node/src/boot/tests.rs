//! Startup of a standalone node: the key secret, rules and default limits.

use super::*;

/// Asserts the result of reading a secret file.
fn check(text: &str, expected: Result<(), &str>) {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("secret");
    std::fs::write(&path, text).expect("written");
    match (load_key_secret(Some(&path)), expected) {
        (Ok(_), Ok(())) => {}
        (Err(StartError::Secret { message, .. }), Err(expected)) => {
            assert!(message.contains(expected), "{text:?}: {message}");
        }
        (answer, _) => panic!("{text:?}: {answer:?}"),
    }
}

#[test]
fn a_key_secret_is_32_hexadecimal_digits() {
    check("00112233445566778899aabbccddeeff", Ok(()));
    check("00112233445566778899AABBCCDDEEFF\n", Ok(()));
    check("", Err("32 hexadecimal digits"));
    check("00112233445566778899aabbccddeef", Err("32 hexadecimal digits"));
    check("+0112233445566778899aabbccddeeff", Err("32 hexadecimal digits"));
    check("0011223344556677889\u{e9}aabbccddeef", Err("32 hexadecimal digits"));
}

#[test]
fn keys_are_stable_across_restarts_only_with_a_configured_secret() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let path = folder.path().join("secret");
    std::fs::write(&path, "00112233445566778899aabbccddeeff").expect("written");
    let tenant = |path| load_key_secret(path).expect("a secret").tenant("d");
    assert_eq!(tenant(Some(&path)), tenant(Some(&path)));
    assert_ne!(tenant(None), tenant(None));
}

#[test]
fn a_cluster_does_not_take_over_a_standalone_nodes_directory() {
    let (data, config) = (tempfile::tempdir().expect("a temporary folder"), Config::default());
    let source = StartOptions::default().source(&config);
    FileRules::load_with_data_dir(
        source,
        KeySecret::new([1; 16]),
        Arc::new(Metrics::new()),
        None,
        Some(data.path()),
    )
    .expect("valid rules");
    let cluster = crate::config::ClusterConfig::new("shop", data.path(), Vec::new());
    let error =
        cluster::read_startup_inputs(&config, &cluster, StartOptions::default()).err().expect("refused");
    assert!(error.to_string().contains("belongs to a standalone node"), "{error}");
}

#[test]
fn a_rules_version_that_cannot_be_stored_is_no_mistake_in_the_rules() {
    let data = tempfile::tempdir().expect("a temporary folder");
    // A folder in place of the temporary file fails the write, even for root.
    std::fs::create_dir(data.path().join(".rules-version.leasehold-tmp")).expect("created");
    let (source, secret) = (StartOptions::default().source(&Config::default()), KeySecret::new([1; 16]));
    let loaded =
        FileRules::load_with_data_dir(source, secret, Arc::new(Metrics::new()), None, Some(data.path()));

    let error = StartError::from(loaded.expect_err("the version is not stored"));

    assert!(matches!(error, StartError::System { .. }), "{error:?}");
    assert!(error.to_string().contains(&data.path().join("rules-version").display().to_string()), "{error}");
}

#[test]
fn a_rules_version_that_finds_the_disk_full_names_the_directory_and_the_fix() {
    for kind in [std::io::ErrorKind::StorageFull, std::io::ErrorKind::QuotaExceeded] {
        let failed = crate::rules::WriteError {
            action: "writing",
            path: "/data/rules-version".into(),
            source: kind.into(),
        };
        let error = StartError::from(LoadError::StoreVersion(failed)).to_string();
        assert!(
            error.starts_with("the disk is full: free at least 32 MiB for the data directory /data,"),
            "{error}"
        );
    }
}

#[test]
fn the_default_configuration_matches_the_default_listener_limits() {
    let config = Config::default();
    let connection_and_request_limits = &config.intake;
    let limits = listeners::client_limits(connection_and_request_limits, config.drain_seconds);
    // Proxies forward end users' headers to the client listener, so it takes more of them.
    let defaults = leasehold_front::ServerLimits::default();
    assert_eq!(
        limits,
        leasehold_front::ServerLimits { header_bytes_max: 65_536, headers_max: 200, ..defaults }
    );
    let bounds = shard_bounds(&CountersConfig::default());
    // These two follow the machine's memory.
    let Bounds { keys_max, keys_per_tenant_max, .. } = bounds;
    assert!(keys_per_tenant_max < keys_max);
    assert_eq!(bounds, Bounds { keys_max, keys_per_tenant_max, ..Bounds::default() });
}

#[test]
fn a_missing_rule_file_is_named_in_the_error() {
    let config = Config { rules: Some("no/such/rules.yaml".into()), ..Config::default() };
    let error = build_standalone_core(&config, StartOptions::default()).expect_err("no rules").to_string();
    assert!(error.starts_with("reading rules from no/such/rules.yaml: "), "{error}");
}

#[test]
fn a_secret_is_read_only_from_a_regular_file() {
    let error = load_key_secret(Some(Path::new("/dev/zero"))).expect_err("a device").to_string();
    assert!(error.contains("/dev/zero") && error.contains("not a regular file"), "{error}");
}

#[test]
fn a_request_may_charge_every_rule_of_the_largest_domain() {
    let demands_max = usize::try_from(shard_bounds(&CountersConfig::default()).items_max).expect("small");
    assert!(leasehold_limit::rules::RULES_MAX <= demands_max);
}
