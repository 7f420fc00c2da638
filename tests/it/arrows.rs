//! Checks the workspace's manifests against tables of allowed internal and third-party dependencies.
//!
//! A declared dependency counts even if it is unused. A new crate fails until it has a row. Licences and versions are
//! not checked.

use std::collections::{BTreeMap, BTreeSet};

use cargo_metadata::{DependencyKind, MetadataCommand, Package};

/// A crate's place in the architecture.
struct Row {
    name: &'static str,
    layer: Layer,
    may_use: &'static [&'static str],
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Layer {
    /// Takes time, randomness and ordering as arguments.
    Pure,
    /// Wraps one external technology.
    Adapter,
    /// Linked into processes.
    Library,
    /// A server or binary.
    Process,
    /// A test harness.
    Test,
}

const PURE: &[&str] = &["model", "connections", "limit", "placement", "control", "lease", "shard", "router"];
const BELOW_CONSENSUS: &[&str] = &with::<{ PURE.len() + 3 }>(PURE, &["platform", "task", "wire"]);
const BELOW_PROCESSES: &[&str] = &[
    "platform",
    "task",
    "model",
    "connections",
    "observe",
    "limit",
    "placement",
    "control",
    "lease",
    "shard",
    "router",
    "decide",
    "wire",
    "consensus",
    "gossip",
    "identity",
    "cluster",
    "client",
    "front",
    "service",
];
const BELOW_CLI: &[&str] = &with::<{ BELOW_PROCESSES.len() + 7 }>(
    BELOW_PROCESSES,
    &["node", "edge", "plot", "chaos", "terminal", "replay", "loadgen"],
);

/// Concatenates two lists at compile time. `N` is their total length.
const fn with<const N: usize>(below: &[&'static str], more: &[&'static str]) -> [&'static str; N] {
    assert!(N == below.len() + more.len(), "N must be the total length");
    let (mut all, mut at) = ([""; N], 0);
    while at < N {
        all[at] = if at < below.len() { below[at] } else { more[at - below.len()] };
        at += 1;
    }
    all
}

const WORKSPACE_CRATES: &[Row] = &[
    Row { name: "model", layer: Layer::Pure, may_use: &[] },
    Row { name: "platform", layer: Layer::Adapter, may_use: &["model"] },
    Row { name: "task", layer: Layer::Library, may_use: &[] },
    Row { name: "observe", layer: Layer::Library, may_use: &["model"] },
    Row { name: "connections", layer: Layer::Pure, may_use: &[] },
    Row { name: "limit", layer: Layer::Pure, may_use: &["model", "connections"] },
    Row { name: "placement", layer: Layer::Pure, may_use: &["model"] },
    Row { name: "control", layer: Layer::Pure, may_use: &["model", "placement"] },
    Row { name: "lease", layer: Layer::Pure, may_use: &["model", "limit"] },
    Row { name: "shard", layer: Layer::Pure, may_use: &["model", "limit", "lease"] },
    Row {
        name: "router",
        layer: Layer::Pure,
        may_use: &["model", "limit", "placement", "control", "lease", "shard"],
    },
    Row {
        name: "decide",
        layer: Layer::Library,
        may_use: &["model", "observe", "limit", "placement", "lease", "shard"],
    },
    Row { name: "wire", layer: Layer::Adapter, may_use: PURE },
    Row { name: "consensus", layer: Layer::Adapter, may_use: BELOW_CONSENSUS },
    Row { name: "gossip", layer: Layer::Adapter, may_use: &["model", "placement"] },
    Row { name: "identity", layer: Layer::Adapter, may_use: &[] },
    Row {
        name: "cluster",
        layer: Layer::Library,
        may_use: &[
            "model",
            "platform",
            "observe",
            "limit",
            "lease",
            "placement",
            "control",
            "shard",
            "router",
            "task",
            "wire",
            "consensus",
            "gossip",
            "identity",
        ],
    },
    Row {
        name: "client",
        layer: Layer::Library,
        may_use: &[
            "model",
            "platform",
            "observe",
            "limit",
            "placement",
            "control",
            "lease",
            "shard",
            "router",
            "decide",
            "task",
            "wire",
            "identity",
        ],
    },
    Row {
        name: "front",
        layer: Layer::Library,
        may_use: &["model", "connections", "observe", "limit", "shard", "decide", "task", "wire", "identity"],
    },
    Row {
        name: "service",
        layer: Layer::Library,
        may_use: &["model", "platform", "observe", "limit", "wire", "decide", "task", "identity", "front"],
    },
    Row { name: "node", layer: Layer::Process, may_use: BELOW_PROCESSES },
    Row {
        name: "edge",
        layer: Layer::Process,
        may_use: &[
            "model",
            "platform",
            "limit",
            "placement",
            "lease",
            "shard",
            "decide",
            "task",
            "wire",
            "identity",
            "client",
            "front",
            "service",
        ],
    },
    Row { name: "plot", layer: Layer::Library, may_use: &[] },
    Row { name: "chaos", layer: Layer::Library, may_use: &["model", "limit", "plot"] },
    Row { name: "terminal", layer: Layer::Library, may_use: &[] },
    Row {
        name: "replay",
        layer: Layer::Library,
        may_use: &["model", "limit", "shard", "decide", "service", "plot", "terminal"],
    },
    Row { name: "loadgen", layer: Layer::Library, may_use: &["platform", "wire", "terminal"] },
    Row { name: "cli", layer: Layer::Process, may_use: BELOW_CLI },
    Row { name: "sim", layer: Layer::Test, may_use: PURE },
    Row {
        name: "fuzz",
        layer: Layer::Test,
        may_use: &["model", "limit", "shard", "control", "wire", "consensus", "gossip", "cluster", "front"],
    },
    Row { name: "consumer", layer: Layer::Test, may_use: &["client"] },
    Row { name: "differential", layer: Layer::Test, may_use: BELOW_CLI },
    Row {
        name: "tests",
        layer: Layer::Test,
        may_use: &with::<{ BELOW_CLI.len() + 1 }>(BELOW_CLI, &["consumer"]),
    },
];

/// Third-party crates that only some workspace crates may use. Unlisted ones are unrestricted, except that pure crates
/// are limited to [`PURE_MAY_USE`].
struct Technology {
    crates: &'static [&'static str],
    allowed_in: &'static [&'static str],
    why: &'static str,
}

const TECHNOLOGIES: &[Technology] = &[
    Technology {
        crates: &["jiff"],
        allowed_in: &["limit", "replay", "cli"],
        why: "calendar windows are part of the rules; dates of events",
    },
    Technology {
        crates: &["saphyr-parser"],
        allowed_in: &["limit"],
        why: "rule errors need line and column",
    },
    Technology {
        crates: &["siphasher"],
        allowed_in: &["limit", "shard", "placement", "wire"],
        why: "counter keys, rendezvous scores, the hash that compares replicas' states, a snapshot's checksum",
    },
    Technology {
        crates: &[
            "prost",
            "prost-build",
            "prost-types",
            "tonic-prost",
            "tonic-prost-build",
            "tonic-types",
            "protox",
        ],
        allowed_in: &["wire"],
        why: "protobuf messages become checked types in one place",
    },
    Technology {
        crates: &["tonic"],
        allowed_in: &["wire", "front", "client", "node", "cli", "tests"],
        why: "front serves with it, node assembles the server, client, cli and tests call through its channel; \
              messages stay in wire",
    },
    Technology {
        crates: &["tonic-health", "tonic-reflection"],
        allowed_in: &["front", "tests"],
        why: "two ready-made services beside the APIs; tests call them",
    },
    Technology {
        crates: &["redis"],
        allowed_in: &["tests"],
        why: "the peer that exact checks are measured against",
    },
    Technology {
        crates: &["axum", "socket2"],
        allowed_in: &["front", "tests", "fuzz"],
        why: "APIs and listener; the floor bench",
    },
    Technology {
        crates: &["hyper", "hyper-util"],
        allowed_in: &["front", "identity", "client", "chaos", "cli", "tests"],
        why: "the server's listener; the gRPC connector and executor; the load generator's and the tests' client",
    },
    Technology {
        crates: &["serde-saphyr"],
        allowed_in: &["service", "cli", "tests"],
        why: "configuration files, read and printed; manifests of examples",
    },
    Technology { crates: &["procfs"], allowed_in: &["platform"], why: "it builds only on Linux" },
    Technology { crates: &["notify"], allowed_in: &["node"], why: "watches rule files" },
    Technology {
        crates: &["rustix"],
        allowed_in: &["platform", "consensus", "cluster", "front", "service", "chaos", "cli", "tests"],
        why: "the clock; disk space reserved ahead; peeking at sockets; doctor's checks; tests send signals",
    },
    Technology {
        crates: &["prometheus-client"],
        allowed_in: &["service", "node", "edge"],
        why: "the metrics page",
    },
    Technology {
        crates: &["tracing-subscriber"],
        allowed_in: &["service", "cli"],
        why: "a process chooses where its log goes; libraries only write to it",
    },
    Technology {
        crates: &["opentelemetry", "opentelemetry_sdk", "opentelemetry-otlp", "tracing-opentelemetry"],
        allowed_in: &["service"],
        why: "spans leave a process in one place; libraries make them with tracing",
    },
    Technology {
        crates: &["opentelemetry-proto"],
        allowed_in: &["tests"],
        why: "the collector that tests receive spans with",
    },
    Technology { crates: &["getrandom"], allowed_in: &["node", "cluster"], why: "secrets and session ids" },
    Technology { crates: &["clap"], allowed_in: &["cli", "loadgen", "sim", "tests"], why: "a command line" },
    Technology {
        crates: &["oorandom"],
        allowed_in: &["sim"],
        why: "a simulation's randomness comes from its seed",
    },
    Technology {
        crates: &["clap_complete", "comfy-table", "indicatif", "hdrhistogram"],
        allowed_in: &["cli", "terminal", "replay", "loadgen"],
        why: "a command line and its tables",
    },
    Technology {
        crates: &["toml", "tokio-tun"],
        allowed_in: &["chaos"],
        why: "scenarios of the chaos harness, and the network that it makes of namespaces",
    },
    Technology {
        crates: &["openraft", "sled", "crc32c"],
        allowed_in: &["consensus"],
        why: "the replicated log",
    },
    Technology {
        crates: &["rustls", "tokio-rustls", "rcgen", "ring", "subtle", "x509-parser"],
        allowed_in: &["identity"],
        why: "certificates, keys and handshakes in one place",
    },
    Technology {
        crates: &["chitchat", "chacha20poly1305", "zstd"],
        allowed_in: &["gossip"],
        why: "membership, and datagrams sealed before they are decoded",
    },
];

/// The third-party crates allowed in pure crates. None reads a clock, generates random numbers or does I/O.
const PURE_MAY_USE: &[&str] = &[
    "thiserror",
    "siphasher",
    "ipnet",
    "saphyr-parser",
    "strsim",
    "percent-encoding",
    "regex",
    "memchr",
    "jiff",
    "hashbrown",
    "bytes",
    "smallvec",
    "futures-channel",
    "futures-util",
    "parking_lot",
];

/// The name without its prefix, or `None` for a third-party crate.
fn short_name(package: &str) -> Option<&str> {
    package.strip_prefix("leasehold-")
}

/// The names of the crates of the pure layer, for tests that look into their sources.
pub(crate) fn pure_crates() -> impl Iterator<Item = &'static str> {
    WORKSPACE_CRATES.iter().filter(|row| row.layer == Layer::Pure).map(|row| row.name)
}

fn row(name: &str) -> Option<&'static Row> {
    WORKSPACE_CRATES.iter().find(|row| row.name == name)
}

fn workspace_packages() -> Vec<Package> {
    MetadataCommand::new()
        .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/../Cargo.toml"))
        .no_deps()
        .other_options(["--offline".to_owned()])
        .exec()
        .expect("cargo metadata reads the workspace's manifests")
        .packages
}

fn violations(package: &Package) -> Vec<String> {
    let name = short_name(package.name.as_str()).unwrap_or(package.name.as_str());
    let Some(row) = row(name) else {
        return vec![format!("{name}: not in the dependency table; give it a row in tests/it/arrows.rs")];
    };
    let mut found = Vec::new();
    for dependency in &package.dependencies {
        if let Some(target) = short_name(&dependency.name) {
            if !row.may_use.contains(&target) {
                found.push(format!("{name} -> {target}: this dependency is not allowed"));
            }
            continue;
        }
        // Dev-dependencies are not linked into the product.
        if dependency.kind == DependencyKind::Development {
            continue;
        }
        if let Some(technology) = TECHNOLOGIES.iter().find(|t| t.crates.contains(&dependency.name.as_str()))
            && !technology.allowed_in.contains(&name)
        {
            found.push(format!(
                "{name} uses {}, which only {:?} may use: {}",
                dependency.name, technology.allowed_in, technology.why
            ));
        }
        if row.layer == Layer::Pure && !PURE_MAY_USE.contains(&dependency.name.as_str()) {
            found.push(format!(
                "{name} is pure and uses {}: is that free of clocks, randomness and I/O?",
                dependency.name
            ));
        }
    }
    found
}

#[test]
fn every_dependency_is_allowed() {
    let packages = workspace_packages();
    assert!(packages.len() >= 8, "cargo metadata listed only {} packages", packages.len());
    let found: Vec<String> = packages.iter().flat_map(violations).collect();
    assert!(found.is_empty(), "forbidden dependencies:\n  {}", found.join("\n  "));
}

#[test]
fn the_table_has_no_cycle_and_points_down_only() {
    let mut earlier: BTreeSet<&str> = BTreeSet::new();
    for row in WORKSPACE_CRATES {
        for target in row.may_use {
            // Rows are ordered bottom-up, so a dependency precedes its users.
            assert!(earlier.contains(target), "{} -> {target} points up", row.name);
        }
        earlier.insert(row.name);
    }
}

#[test]
fn a_folder_is_named_as_its_package_without_the_prefix() {
    let folders: BTreeMap<String, String> = workspace_packages()
        .iter()
        .map(|p| {
            let folder = p.manifest_path.parent().and_then(|f| f.file_name()).unwrap_or_default().to_owned();
            (p.name.to_string(), folder)
        })
        .collect();
    for (package, folder) in folders {
        assert_eq!(package, format!("leasehold-{folder}"), "package and folder differ");
    }
}

/// The top-level modules of `crates/cluster`. Each may use only those before it.
const CLUSTER_MODULES: &[&str] = &[
    "clock",
    "config",
    "error",
    "warnings",
    "machine",
    "data",
    "peers",
    "router",
    "context",
    "inspect",
    "membership",
    "rebalance",
    "archive",
    "rehome",
    "coordinator",
    "member",
    "renamed",
];

#[test]
fn the_modules_of_the_cluster_crate_form_no_cycle() {
    let src = crate::style::root().join("crates/cluster/src");
    for file in crate::style::sources(&src).iter().filter(|file| !crate::style::is_test(file)) {
        let top =
            file.strip_prefix(&src).unwrap().iter().next().unwrap().to_str().unwrap().trim_end_matches(".rs");
        if top == "lib" {
            continue;
        }
        let rank =
            CLUSTER_MODULES.iter().position(|module| *module == top).unwrap_or_else(|| panic!("list {top}"));
        let text = std::fs::read_to_string(file).unwrap();
        let code = text
            .lines()
            .take_while(|line| *line != "mod tests {")
            .filter(|line| !line.trim().starts_with("//"));
        for path in code.flat_map(|line| line.split("crate::").skip(1)) {
            let used = path.split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap();
            assert!(CLUSTER_MODULES[..=rank].contains(&used), "{} uses crate::{path}", file.display());
        }
    }
}
