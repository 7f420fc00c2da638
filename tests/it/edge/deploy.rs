//! Static checks of the files in `deploy/edge` that no test runs.

use std::fs;
use std::process::{Command, Output};

use leasehold_tests::binary::leasehold;
use leasehold_tests::example::example;
use serde_json::Value;

fn check_config(text: &str) -> Output {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let config = folder.path().join("edge.yaml");
    fs::write(&config, text).expect("the temporary folder can be written to");
    Command::new(leasehold())
        .args(["edge", "--check-config", "--config"])
        .arg(config)
        .output()
        .expect("leasehold can be started")
}

fn documents(file: &str) -> Vec<Value> {
    serde_saphyr::from_multiple(&example(file)).unwrap_or_else(|error| panic!("{file}: {error}"))
}

#[test]
fn the_sidecar_configurations_are_valid() {
    let pod_config = documents("edge/kubernetes.yaml")
        .iter()
        .find_map(|document| document["data"]["edge.yaml"].as_str().map(str::to_owned))
        .expect("the manifest holds a configuration");
    for text in [example("edge/edge.yaml"), pod_config] {
        let result = check_config(&text);
        assert!(result.status.success(), "{}", String::from_utf8_lossy(&result.stderr));
    }
    assert_eq!(check_config("upstreams: []\n").status.code(), Some(2));
}

#[test]
fn the_manifests_mount_the_socket_directory() {
    let pod = documents("edge/kubernetes.yaml")
        .into_iter()
        .find(|document| document["kind"] == "Deployment")
        .expect("the manifest holds a deployment");
    let pod = &pod["spec"]["template"]["spec"];
    let edge = &pod["initContainers"][0];
    assert_eq!(edge["restartPolicy"], "Always", "the sidecar must outlive the main container");
    let mounts = |container: &Value| container["volumeMounts"].to_string().contains("/run/leasehold");
    assert!(mounts(edge) && mounts(&pod["containers"][0]), "{pod}");

    let compose = &documents("edge/compose.yaml")[0]["services"];
    for service in ["edge", "envoy"] {
        let volumes = compose[service]["volumes"].to_string();
        assert!(volumes.contains("socket:/run/leasehold"), "{service}: {volumes}");
    }
    assert!(example("edge/envoy.yaml").contains("/run/leasehold/edge.sock"));
}

#[test]
fn every_shipped_sidecar_caches_its_rules_where_a_restart_keeps_them() {
    let pod = documents("edge/kubernetes.yaml");
    let pod_config =
        serde_saphyr::from_str(pod[0]["data"]["edge.yaml"].as_str().expect("a configuration")).unwrap();
    for config in [documents("edge/edge.yaml").remove(0), pod_config] {
        assert_eq!(config["rules"]["cache"], "/var/lib/leasehold/rules.cache");
    }
    let mounts = &pod[1]["spec"]["template"]["spec"]["initContainers"][0]["volumeMounts"];
    assert!(mounts.to_string().contains(r#""/var/lib/leasehold""#), "{mounts}");
    for file in ["compose.yaml", "edge/compose.yaml"] {
        let volumes = documents(file)[0]["services"]["edge"]["volumes"].to_string();
        assert!(volumes.contains("rules-cache:/var/lib/leasehold"), "{file}: {volumes}");
    }
    let unit = example("systemd/leasehold-edge.service");
    assert!(
        unit.contains("--rules-cache /var/lib/leasehold-edge/")
            && unit.contains("StateDirectory=leasehold-edge")
    );
}

#[test]
fn probes_check_the_sidecar_and_not_the_cluster() {
    let edge = &documents("edge/kubernetes.yaml")[1]["spec"]["template"]["spec"]["initContainers"][0];
    assert_eq!(edge["startupProbe"]["httpGet"]["path"], "/livez", "an outage must not block the pod");
    let check = documents("edge/compose.yaml")[0]["services"]["edge"]["healthcheck"]["test"].to_string();
    assert!(check.contains("--this-node") && check.contains(":7682"), "{check}");
}

#[test]
fn mounted_secrets_are_readable_by_the_image_user() {
    let dockerfile = example("Dockerfile");
    let user = dockerfile.lines().find_map(|line| line.strip_prefix("USER ")).expect("the image has a user");
    let (_, group) = user.split_once(':').expect("USER names a group");
    for file in ["edge/kubernetes.yaml", "kubernetes/statefulset.yaml"] {
        let pods: Vec<Value> = documents(file)
            .iter()
            .filter_map(|document| document.pointer("/spec/template/spec").cloned())
            .collect();
        let mut secrets = 0;
        for pod in &pods {
            let volumes = pod["volumes"].as_array().expect("volumes");
            for volume in volumes.iter().filter(|volume| volume["secret"].is_object()) {
                secrets += 1;
                assert_eq!(
                    pod["securityContext"]["fsGroup"].to_string(),
                    group,
                    "{file}: {volume} is readable only by root"
                );
            }
        }
        assert!(secrets > 0, "{file} mounts no secret");
    }
}
