//! The section `cluster:`, good and bad.

use super::super::*;
use super::check_error;

/// A loopback cluster with these extra lines.
fn cluster_yaml(more: &str) -> String {
    let more: String = more.lines().map(|line| format!("  {line}\n")).collect();
    format!("cluster:\n  name: c\n  data: /d\n  seeds: [127.0.0.1:7601]\n{more}")
}

fn parse_cluster(more: &str) -> ClusterConfig {
    Config::from_yaml("node.yaml", &cluster_yaml(more)).expect("valid").cluster.expect("there")
}

/// The commented-out example of the default configuration, uncommented.
fn uncommented() -> String {
    let (_, block) = DEFAULT_CONFIG_YAML.split_once("\n#cluster:\n").expect("the section is shown");
    let lines = block.lines().map_while(|line| line.strip_prefix('#'));
    std::iter::once("cluster:").chain(lines).map(|line| format!("{line}\n")).collect()
}

#[test]
fn the_printed_section_shows_every_field_with_its_default() {
    let shown = Config::from_yaml("default.yaml", &uncommented()).expect("valid").cluster.expect("there");
    let seeds = vec!["127.0.0.1:7601".to_owned()];
    assert_eq!(shown, ClusterConfig::new("example", "/var/lib/leasehold", seeds));
    for field in
        ["node", "advertise", "plaintext", "key_file", "clients_advertise", "zone", "region", "weight"]
    {
        assert!(uncommented().contains(&format!(" {field}: ")), "{field} is not shown");
    }
}

#[test]
fn the_example_of_three_machines_is_a_configuration() {
    let text = include_str!("../../../../../deploy/cluster/node.yaml");
    let cluster = Config::from_yaml("node.yaml", text).expect("valid").cluster.expect("there");
    assert_eq!(cluster.seeds.len(), 3);
    assert!(cluster.gossip.key_file.is_some());
}

#[test]
fn without_the_section_a_node_is_standalone() {
    assert_eq!(Config::from_yaml("node.yaml", "cluster: null\n"), Ok(Config::default()));
}

#[test]
fn a_cluster_needs_a_name_a_directory_and_seeds() {
    check_error("cluster: { data: /d, seeds: ['a:1'] }\n", ":1:22: cluster: missing field `name`");
    check_error("cluster: { name: c, seeds: ['a:1'] }\n", ":1:21: cluster: missing field `data`");
    check_error("cluster: { name: c, data: /d }\n", ":1:21: cluster: missing field `seeds`");
    check_error(
        "cluster: { name: c, data: '', seeds: ['a:1'] }\n",
        ":1:27: cluster.data: it is empty; name a directory, for example /var/lib/leasehold",
    );
}

#[test]
fn a_name_is_not_only_a_number_and_has_no_blanks() {
    for (name, line) in [("'two words'", "\"two words\""), ("'17'", "\"17\""), ("-a", "\"-a\"")] {
        check_error(
            &cluster_yaml(&format!("node: {name}")),
            &format!(
                ":5:9: cluster.node: {line} is not a name; use a letter or digit, then up to 63 letters, digits, _ . or -, and not only digits"
            ),
        );
    }
    assert_eq!(parse_cluster("node: node-1.example").node.as_deref(), Some("node-1.example"));
}

#[test]
fn an_invalid_seed_is_reported_with_its_position() {
    let fix =
        "is not a host and port that peers can reach; write for example 10.0.0.1:7601 or node-1.example:7601";
    for seed in ["0.0.0.0:7601", "node-1", "node-1:0", ":7601"] {
        check_error(
            &format!("cluster:\n  name: c\n  data: /d\n  seeds:\n    - a:1\n    - '{seed}'\n"),
            &format!(":6:7: cluster.seeds[1]: {seed:?} {fix}"),
        );
    }
    check_error(
        "cluster: { name: c, data: /d, seeds: ['a:1', 'b:1', 'a:1'] }\n",
        ":1:38: cluster.seeds: \"a:1\" is listed twice; name each node once",
    );
    check_error(
        "cluster: { name: c, data: /d, seeds: [] }\n",
        ":1:38: cluster.seeds: 0 seeds; name the peer addresses of the nodes that bootstrap the cluster, 1 to 64, for example [10.0.0.1:7601, 10.0.0.2:7601, 10.0.0.3:7601]",
    );
}

#[test]
fn numbers_of_a_cluster_keep_their_ranges() {
    check_error(
        &cluster_yaml("shards: 24"),
        ":5:11: cluster.shards: 24 is not a power of two; use for example 16, 32 or 64",
    );
    check_error(&cluster_yaml("shards: 2048"), ":5:11: cluster.shards: 2048 is out of range; use 1 to 1024");
    check_error(&cluster_yaml("replicas: 0"), ":5:13: cluster.replicas: 0 is out of range; use 1 to 7");
    check_error(&cluster_yaml("weight: -1"), ":5:11: cluster.weight: -1 is out of range; use 0 to 10000");
    check_error(
        &cluster_yaml("replace_after_seconds: 5"),
        ":5:26: cluster.replace_after_seconds: 5 is out of range; use 10 to 604800",
    );
    check_error(
        &cluster_yaml("snapshot_every: 1"),
        ":5:19: cluster.snapshot_every: 1 is out of range; use 100 to 10000000",
    );
}

#[test]
fn a_non_loopback_peer_listener_needs_tls_or_plaintext() {
    check_error(
        &cluster_yaml("peers:\n  listen: 0.0.0.0:7601\ngossip: { key_file: k }"),
        ":6:13: cluster.peers.listen: 0.0.0.0:7601 is reached by other machines, unencrypted; add a tls: section, listen on loopback, or set plaintext: true",
    );
    let cluster = parse_cluster("peers: { listen: 0.0.0.0:7601, plaintext: true }\ngossip: { key_file: k }");
    assert!(!cluster.is_on_one_machine());
}

#[test]
fn gossip_between_machines_needs_a_key() {
    let fix = "gossip between machines is encrypted with a key that only the nodes have; make one by openssl rand -hex 32 > gossip.key, copy it to every node and name it here";
    check_error(
        "cluster:\n  name: c\n  data: /d\n  seeds: [a:1]\n",
        &format!(":2:9: cluster.gossip.key_file: {fix}"),
    );
    check_error(
        &cluster_yaml("gossip:\n  listen: 0.0.0.0:7603"),
        &format!(":6:13: cluster.gossip.key_file: {fix}"),
    );
    assert!(parse_cluster("").is_on_one_machine());
    let on_this = "cluster: { name: c, data: /d, seeds: ['localhost:1', '[::1]:2'] }";
    assert!(Config::from_yaml("n", on_this).expect("valid").cluster.expect("there").is_on_one_machine());
}

#[test]
fn peers_have_a_port_of_their_own() {
    check_error(
        &cluster_yaml("peers:\n  listen: 127.0.0.1:7602"),
        ":6:13: cluster.peers.listen: 127.0.0.1:7602 is the operators' address already; give peers a port of their own, for example 127.0.0.1:7601",
    );
}

#[test]
fn a_cluster_rejects_a_key_secret_file() {
    check_error(
        &("key_secret_file: secret\n".to_owned() + &cluster_yaml("")),
        ":1:18: key_secret_file: a cluster generates its own secret when it is created; leave it out",
    );
}

#[test]
fn advertised_addresses_must_be_reachable() {
    check_error(
        &cluster_yaml("gossip: { advertise: '0.0.0.0:7603' }"),
        ":5:24: cluster.gossip.advertise: \"0.0.0.0:7603\" is not an address and port that peers can reach; write for example 10.0.0.1:7603",
    );
    check_error(
        &cluster_yaml("clients_advertise: here"),
        ":5:22: cluster.clients_advertise: \"here\" is not a host and port that peers can reach; write for example 10.0.0.1:7601 or node-1.example:7601",
    );
}

#[test]
fn a_machine_may_have_its_own_name_and_directory() {
    let config = || Config::from_yaml("n", &cluster_yaml("node: a")).expect("valid");
    let with_overrides = |node: Option<&str>, data: Option<&str>| {
        config().on_this_machine(node.map(str::to_owned), data.map(PathBuf::from))
    };
    let cluster = with_overrides(Some("b"), None).expect("valid").cluster.expect("there");
    assert_eq!((cluster.node.as_deref(), cluster.data), (Some("b"), "/d".into()));
    let cluster = with_overrides(None, Some("/e")).expect("valid").cluster.expect("there");
    assert_eq!((cluster.node.as_deref(), cluster.data), (Some("a"), "/e".into()));
    assert!(with_overrides(Some("two words"), None).is_err());
    assert!(Config::default().on_this_machine(Some("b".to_owned()), None).is_err());
    assert_eq!(Config::default().on_this_machine(None, None), Ok(Config::default()));
}

#[test]
fn bootstrap_expect_counts_the_initial_nodes_behind_a_dns_name() {
    let named = cluster_yaml("bootstrap_expect: 3").replace("127.0.0.1", "localhost");
    assert_eq!(Config::from_yaml("node.yaml", &named).unwrap().cluster.unwrap().seeds, ["localhost:7601"; 3]);
    assert_eq!(parse_cluster("bootstrap_expect: 1"), parse_cluster(""));
    for (value, expected) in
        [(3, "bootstrap_expect is 3, but seeds lists 1"), (0, "cluster.bootstrap_expect")]
    {
        let error =
            Config::from_yaml("node.yaml", &cluster_yaml(&format!("bootstrap_expect: {value}"))).unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn default_key_bounds_divide_the_memory_among_the_shards() {
    let counters =
        |more: &str| Config::from_yaml("node.yaml", &(cluster_yaml("shards: 4") + more)).unwrap().counters;
    let default = counters("");
    assert_eq!(default.keys_max, CountersConfig::for_shards(4).keys_max);
    assert_eq!(counters("counters: { keys_max: 7 }"), CountersConfig { keys_max: 7, ..default });
    assert_eq!(counters("counters: { keys_per_domain_max: 4000000000 }").keys_per_domain_max, 4_000_000_000);
}
