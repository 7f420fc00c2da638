//! The Dockerfile and `compose.yaml` are consistent with each other and with the binary.

use std::collections::BTreeSet;
use std::path::Path;

use leasehold_tests::example::example;
use serde_json::Value;

use super::program::{check_command, check_node_config, documents, edge_config, list, port, seconds, texts};

const NODES: [&str; 3] = ["leasehold-0", "leasehold-1", "leasehold-2"];

fn compose() -> Value {
    documents("compose.yaml").remove(0)
}

/// A service, with its YAML merge key (`<<`) resolved.
fn service(compose: &Value, name: &str) -> Value {
    let mut service = compose["services"][name].clone();
    let merged = service.as_object_mut().expect("a service").remove("<<");
    for (field, value) in merged.iter().filter_map(Value::as_object).flatten() {
        service.as_object_mut().expect("a service").entry(field).or_insert_with(|| value.clone());
    }
    service
}

/// The file under `deploy/` that is mounted at `target`.
fn mounted(compose: &Value, service: &Value, target: &str) -> String {
    let config = list(service, "/configs").iter().find(|config| config["target"] == *target);
    let source = config.unwrap_or_else(|| panic!("nothing is at {target} in {service}"))["source"].as_str();
    let file = compose["configs"][source.expect("a name")]["file"].as_str().expect("a file");
    file.trim_start_matches("./").to_owned()
}

/// Validates a service's command, and returns the configuration path in it.
fn config_of(service: &Value) -> String {
    let script = instruction("CMD").remove(0);
    let image_command = || script.rsplit("exec ").next().expect("a command").split(' ').collect();
    let words = service.get("command").map_or_else(image_command, |command| texts(command, ""));
    check_command(&words);
    (*words.last().expect("a path")).to_owned()
}

#[test]
fn nodes_mount_their_configuration_and_list_each_other_as_seeds() {
    let compose = compose();
    let mut found = BTreeSet::new();
    for name in NODES {
        let node = service(&compose, name);
        let config = check_node_config(&example(&mounted(&compose, &node, &config_of(&node))));
        assert_eq!(node["hostname"], *name, "a node takes its name from its hostname");
        let data = config["cluster"]["data"].as_str().expect("a path");
        let volume = texts(&node, "/volumes").into_iter().find_map(|volume| volume.split_once(':'));
        let (volume, mounted_at) = volume.expect("a volume");
        assert_eq!(mounted_at, data);
        assert!(compose["volumes"].get(volume).is_some() && found.insert(volume.to_owned()), "{volume}");
        let seeds: Vec<_> =
            NODES.iter().map(|name| format!("{name}:{}", port(&config, "/cluster/peers/listen"))).collect();
        assert_eq!(texts(&config, "/cluster/seeds"), seeds);
        let key = config["cluster"]["gossip"]["key_file"].as_str().expect("a path");
        let secrets: Vec<_> =
            list(&node, "/secrets").iter().map(|secret| secret["target"].as_str()).collect();
        assert!(secrets.contains(&Some(key)), "{secrets:?}");
        let rules = config["rules"].as_str().expect("a path");
        assert!(example(&mounted(&compose, &node, rules)).starts_with('#'));
        assert!(seconds_of(&node["stop_grace_period"]) > seconds(&config, "drain_seconds") + 4);
    }
}

#[test]
fn envoy_connects_to_the_sidecar_and_the_sidecar_to_the_nodes() {
    let compose = compose();
    let edge = service(&compose, "edge");
    let config = edge_config(&example(&mounted(&compose, &edge, &config_of(&edge))));
    let upstreams: Vec<_> = NODES.iter().map(|name| format!("http://{name}:7600")).collect();
    assert_eq!(texts(&config, "/upstreams"), upstreams);
    let socket = config["clients"]["unix"].as_str().expect("a socket");
    let folder = Path::new(socket).parent().expect("it is in a folder").display().to_string();
    for name in ["edge", "envoy"] {
        let service = service(&compose, name);
        assert!(texts(&service, "/volumes").contains(&&*format!("socket:{folder}")), "{name}");
        assert_eq!(service["network_mode"], "service:service", "{name}");
    }
    let envoy = service(&compose, "envoy");
    assert!(example(&mounted(&compose, &envoy, "/etc/envoy/envoy.yaml")).contains(socket));
    assert!(seconds_of(&edge["stop_grace_period"]) > seconds(&config, "drain_seconds") + 2);
    let test = texts(&edge, "/healthcheck/test");
    assert_eq!(test[0], "CMD");
    check_command(&test[1..]);
    assert!(test.contains(&"--this-node"), "the health check must not depend on other nodes: {test:?}");
    assert!(test.last().is_some_and(|url| url.ends_with(&format!(":{}", port(&config, "/admin/listen")))));
}

#[test]
fn prometheus_scrapes_every_admin_port() {
    let compose = compose();
    let prometheus = service(&compose, "prometheus");
    let scrapes: Value =
        serde_saphyr::from_str(&example(&mounted(&compose, &prometheus, "/etc/prometheus/prometheus.yaml")))
            .expect("it is YAML");
    for file in texts(&scrapes, "/rule_files") {
        assert_eq!(mounted(&compose, &prometheus, file), "prometheus/alerts.yaml");
    }
    let node = check_node_config(&example("compose/node.yaml"));
    let edge = edge_config(&example("edge/edge.yaml"));
    let (node_port, edge_port) = (port(&node, "/admin/listen"), port(&edge, "/admin/listen"));
    let expected: Vec<_> = NODES.iter().map(|name| format!("{name}:{node_port}")).collect();
    assert_eq!(texts(&scrapes, "/scrape_configs/0/static_configs/0/targets"), expected);
    // The sidecar shares the network namespace of `service`.
    let target = texts(&scrapes, "/scrape_configs/1/static_configs/0/targets");
    assert_eq!(target, [format!("service:{edge_port}")]);
    for job in list(&scrapes, "/scrape_configs") {
        assert!(
            job["job_name"].as_str().is_some_and(|name| name.starts_with("leasehold")),
            "alerts select jobs by this prefix"
        );
    }
}

/// The arguments of every Dockerfile instruction called `name`, with continuation lines joined.
fn instruction(name: &str) -> Vec<String> {
    let text = example("Dockerfile").replace("\\\n", " ");
    let lines = text.lines().filter(|line| !line.starts_with('#'));
    let found = lines.filter_map(|line| line.split_once(' ').filter(|(first, _)| *first == name));
    found.map(|(_, rest)| rest.trim().to_owned()).collect()
}

#[test]
fn the_image_has_two_stages_and_runs_as_non_root() {
    assert_eq!(instruction("FROM"), ["${BUILD_IMAGE} AS build", "${RUNTIME_IMAGE}"]);
    let stages = instruction("ARG");
    assert!(stages[1].contains("slim"), "{stages:?}");
    assert!(instruction("COPY").iter().any(|copy| copy.starts_with("--from=build ")));
    let user = instruction("USER").remove(0);
    let id: u32 = user.split(':').next().and_then(|id| id.parse().ok()).expect("a number");
    assert!(id > 0, "the image runs as root");
    assert!(instruction("RUN").iter().any(|run| run.contains(&format!("--uid {id} "))), "{user}");
    let toolchain = include_str!("../../../rust-toolchain.toml");
    let version =
        stages[0].split_once("rust:").and_then(|(_, rest)| rest.split('-').next()).expect("a version");
    assert!(toolchain.contains(version), "{version} isn't {toolchain}");
    for ignored in [".git", "target"] {
        assert!(example("Dockerfile.dockerignore").lines().any(|line| line == ignored), "{ignored}");
    }
}

#[test]
fn the_images_commands_ports_and_volume_match_the_binary() {
    let script = instruction("CMD").remove(0);
    let commands: Vec<_> = script.split(';').filter_map(|part| Some(part.split_once("exec ")?.1)).collect();
    assert_eq!(commands.len(), 2, "{script}");
    commands.iter().for_each(|command| check_command(&command.split(' ').collect::<Vec<_>>()));
    let health = instruction("HEALTHCHECK").remove(0);
    let (_, health) = health.split_once(" CMD ").expect("a command");
    let health: Value = serde_json::from_str(health).expect("a list");
    check_command(&texts(&health, ""));
    assert!(
        texts(&health, "").contains(&"--this-node"),
        "the health check must not depend on other nodes: {health}"
    );
    let (node, edge) = (check_node_config(&example("cluster/node.yaml")), edge_config(""));
    let ports = BTreeSet::from([
        format!("{}/tcp", port(&node, "/clients/listen")),
        format!("{}/tcp", port(&node, "/cluster/peers/listen")),
        format!("{}/tcp", port(&node, "/admin/listen")),
        format!("{}/udp", port(&node, "/cluster/gossip/listen")),
        format!("{}/tcp", port(&edge, "/clients/listen")),
        format!("{}/tcp", port(&edge, "/admin/listen")),
    ]);
    let exposed = instruction("EXPOSE").remove(0);
    assert_eq!(exposed.split(' ').map(str::to_owned).collect::<BTreeSet<_>>(), ports);
    let volume: Value = serde_json::from_str(&instruction("VOLUME").remove(0)).expect("a list");
    assert_eq!(volume[0], node["cluster"]["data"]);
}

fn seconds_of(period: &Value) -> u64 {
    let text = period.as_str().and_then(|text| text.strip_suffix('s'));
    text.and_then(|text| text.parse().ok()).unwrap_or_else(|| panic!("no seconds: {period}"))
}
