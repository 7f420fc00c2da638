//! The Kubernetes manifests are consistent with each other and with the binary, and a real node answers their probes.

use std::path::Path;
use std::process::Command;

use leasehold_tests::example::example;
use leasehold_tests::{TestNode, require};
use serde_json::Value;

use super::program::{check_command, check_node_config, documents, list, port, seconds, texts};

/// The time that a stopping node needs to transfer leadership.
const HANDOVER_SECONDS: u64 = 4;

/// The first document of that kind, and name if one is given.
fn document(file: &str, kind: &str, name: Option<&str>) -> Value {
    let is_match = |document: &Value| {
        document["kind"] == *kind && name.is_none_or(|name| document["metadata"]["name"] == *name)
    };
    let found = documents(&format!("kubernetes/{file}")).into_iter().find(is_match);
    found.unwrap_or_else(|| panic!("no {kind} in {file}"))
}

fn pod() -> Value {
    document("statefulset.yaml", "StatefulSet", None)["spec"]["template"].clone()
}

fn container() -> Value {
    pod()["spec"]["containers"][0].clone()
}

fn config() -> Value {
    check_node_config(&example("kubernetes/node.yaml"))
}

/// Names and numbers of the container's ports.
fn ports() -> Vec<(String, u64)> {
    let container = container();
    let named = |port: &Value| {
        (port["name"].as_str().expect("a name").to_owned(), port["containerPort"].as_u64().expect("a number"))
    };
    list(&container, "/ports").iter().map(named).collect()
}

#[test]
fn the_pod_runs_a_node_with_the_ports_and_files_of_its_configuration() {
    let (container, config) = (container(), config());
    let command = texts(&container, "/command");
    check_command(&command);
    let named_port = |name: &str, pointer: &str| (name.to_owned(), port(&config, pointer));
    let expected = [
        named_port("clients", "/clients/listen"),
        named_port("peers", "/cluster/peers/listen"),
        named_port("admin", "/admin/listen"),
        named_port("gossip", "/cluster/gossip/listen"),
    ];
    assert_eq!(ports(), expected);
    let mounts: Vec<_> = list(&container, "/volumeMounts")
        .iter()
        .map(|mount| mount["mountPath"].as_str().expect("a path"))
        .collect();
    let key = config["cluster"]["gossip"]["key_file"].as_str().expect("a path");
    let tls = ["ca", "certificate", "key"].map(|file| config["tls"][file].as_str().expect("a path"));
    let own = [*command.last().expect("a path"), config["rules"].as_str().expect("a path"), key];
    for file in own.into_iter().chain(tls) {
        let folder = Path::new(file).parent().and_then(Path::to_str).expect("it is in a folder");
        assert!(mounts.contains(&folder), "{file} isn't mounted: {mounts:?}");
    }
    assert!(mounts.contains(&config["cluster"]["data"].as_str().expect("a path")), "{mounts:?}");
    for mount in list(&container, "/volumeMounts") {
        let pod = pod();
        let claims = document("statefulset.yaml", "StatefulSet", None);
        let volumes = list(&pod, "/spec/volumes").iter().map(|volume| &volume["name"]);
        let claims =
            list(&claims, "/spec/volumeClaimTemplates").iter().map(|claim| &claim["metadata"]["name"]);
        assert!(volumes.chain(claims).any(|name| *name == mount["name"]), "{mount}");
    }
}

#[test]
fn seeds_are_the_pod_names_under_the_headless_service() {
    let set = document("statefulset.yaml", "StatefulSet", None);
    let peers = document("services.yaml", "Service", set["spec"]["serviceName"].as_str());
    assert_eq!(
        (&peers["spec"]["clusterIP"], &peers["spec"]["publishNotReadyAddresses"]),
        (&"None".into(), &true.into())
    );
    let (name, service) = (set["metadata"]["name"].as_str(), peers["metadata"]["name"].as_str());
    let (name, service) = (name.expect("a name"), service.expect("a name"));
    let config = config();
    let expected: Vec<_> = (0..set["spec"]["replicas"].as_u64().expect("a number"))
        .map(|number| format!("{name}-{number}.{service}:{}", port(&config, "/cluster/peers/listen")))
        .collect();
    assert_eq!(texts(&config, "/cluster/seeds"), expected);
    assert_eq!(set["spec"]["podManagementPolicy"], "Parallel", "bootstrap needs all initial members at once");
}

#[test]
fn selectors_and_port_names_match_the_pods() {
    let labels = pod()["metadata"]["labels"].clone();
    let is_subset = |selector: &Value| {
        selector.as_object().is_some_and(|wanted| wanted.iter().all(|(name, value)| labels[name] == *value))
    };
    let names: Vec<String> = ports().into_iter().map(|(name, _)| name).collect();
    for service in documents("kubernetes/services.yaml") {
        assert!(is_subset(&service["spec"]["selector"]), "{service}");
        for port in list(&service, "/spec/ports") {
            assert!(names.iter().any(|name| port["targetPort"] == **name), "{port}");
        }
    }
    let budget = document("disruption.yaml", "PodDisruptionBudget", None);
    let policy = document("network.yaml", "NetworkPolicy", None);
    let set = document("statefulset.yaml", "StatefulSet", None);
    assert!(is_subset(&budget["spec"]["selector"]["matchLabels"]));
    assert!(is_subset(&policy["spec"]["podSelector"]["matchLabels"]));
    assert!(is_subset(&set["spec"]["selector"]["matchLabels"]));
    for spread in list(&pod(), "/spec/topologySpreadConstraints") {
        assert!(is_subset(&spread["labelSelector"]["matchLabels"]));
    }
    assert_eq!(budget["spec"]["maxUnavailable"], 1, "two of three are the majority");
    for rule in list(&policy, "/spec/ingress") {
        for port in list(rule, "/ports") {
            assert!(names.iter().any(|name| port["port"] == **name), "{port}");
        }
    }
}

#[test]
fn the_termination_grace_period_covers_a_graceful_shutdown() {
    let (pod, container, config) = (pod(), container(), config());
    let pre_stop = container["lifecycle"]["preStop"]["sleep"]["seconds"].as_u64().expect("seconds");
    let grace = pod["spec"]["terminationGracePeriodSeconds"].as_u64().expect("seconds");
    assert!(grace > pre_stop + HANDOVER_SECONDS + seconds(&config, "drain_seconds"), "{grace}");
}

#[test]
fn the_pod_meets_the_restricted_security_standard() {
    let (pod, container) = (pod(), container());
    assert_eq!(pod["spec"]["securityContext"]["runAsNonRoot"], true);
    assert_eq!(pod["spec"]["securityContext"]["seccompProfile"]["type"], "RuntimeDefault");
    let context = &container["securityContext"];
    assert_eq!(
        (&context["allowPrivilegeEscalation"], &context["readOnlyRootFilesystem"]),
        (&false.into(), &true.into())
    );
    assert_eq!(context["capabilities"]["drop"][0], "ALL");
    let user = pod["spec"]["securityContext"]["runAsUser"].as_u64().expect("a number");
    assert!(example("Dockerfile").contains(&format!("USER {user}:")), "{user} isn't the image's");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_answers_the_probes() {
    let node = TestNode::start("domain: d\nlimits:\n  - { name: a, limit: 1/s }\n");
    let container = container();
    for probe in ["startupProbe", "livenessProbe", "readinessProbe"] {
        let http_get = &container[probe]["httpGet"];
        let listener = match http_get["port"].as_str() {
            Some("clients") => node.http(),
            Some("admin") => node.admin_http(),
            other => panic!("{probe} uses the unknown port {other:?}"),
        };
        // The test node has no TLS, so the scheme is checked against the configuration instead.
        assert_eq!(http_get["scheme"] == "HTTPS", config()["tls"].is_object(), "{probe}");
        let reply = listener.get(http_get["path"].as_str().expect("a path")).await;
        assert_eq!(reply.status, 200, "{probe}");
    }
}

#[test]
fn the_rules_are_those_of_the_envoy_example() {
    // The file is a copy, because kustomize cannot read outside its folder.
    assert_eq!(example("kubernetes/rules.yaml"), example("envoy/rules.yaml"));
}

#[test]
fn kubectl_kustomize_builds_the_manifests() {
    let Some(kubectl) = require("kubectl") else { return };
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../deploy/kubernetes");
    let built = Command::new(kubectl).args(["kustomize", folder]).output().expect("it can be started");
    assert!(built.status.success(), "{}", String::from_utf8_lossy(&built.stderr));
    let text = String::from_utf8(built.stdout).expect("it is text");
    let built: Vec<Value> = serde_saphyr::from_multiple(&text).expect("it is YAML");
    let mut kinds: Vec<_> = built.iter().map(|document| document["kind"].as_str().expect("a kind")).collect();
    kinds.sort_unstable();
    let expected = [
        "ConfigMap",
        "Namespace",
        "NetworkPolicy",
        "PodDisruptionBudget",
        "Service",
        "Service",
        "StatefulSet",
    ];
    assert_eq!(kinds, expected);
    for document in built.iter().filter(|document| document["kind"] != "Namespace") {
        assert_eq!(document["metadata"]["namespace"], "leasehold", "{}", document["kind"]);
    }
    let set =
        built.iter().find(|document| document["kind"] == "StatefulSet").expect("the resource was generated");
    let map =
        built.iter().find(|document| document["kind"] == "ConfigMap").expect("the resource was generated");
    assert!(
        set.to_string().contains(map["metadata"]["name"].as_str().expect("a name")),
        "the StatefulSet does not mount the generated ConfigMap"
    );
}
