//! Which crate may use which: the architecture as two tables, compared with what the manifests declare.
//!
//! Declared dependencies are what counts, so an unused arrow fails as well. A new crate fails until it has a row.
//! This is not a licence or version check.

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
    /// Time, chance and order come in as arguments.
    Pure,
    /// Knows one outside technology each.
    Adapter,
    /// Linked into processes.
    Library,
    /// Runs.
    Process,
    /// Looks at everything from outside.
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

/// `below`, and `more`: `N` together.
const fn with<const N: usize>(below: &[&'static str], more: &[&'static str]) -> [&'static str; N] {
    assert!(N == below.len() + more.len(), "none is left out");
    let (mut all, mut at) = ([""; N], 0);
    while at < N {
        all[at] = if at < below.len() { below[at] } else { more[at - below.len()] };
        at += 1;
    }
    all
}

const ARROWS: &[Row] = &[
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
            "decide",
            "wire",
            "identity",
        ],
    },
    Row {
        name: "front",
        layer: Layer::Library,
        may_use: &["model", "connections", "observe", "limit", "shard", "decide", "wire", "identity"],
    },
    Row {
        name: "service",
        layer: Layer::Library,
        may_use: &["model", "platform", "observe", "limit", "wire", "decide", "identity", "front"],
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

/// An outside technology and the crates that may know it. What isn't named here is free to use in any crate that
/// isn't pure; pure crates may use only what [`PURE_MAY_USE`] names.
struct Technology {
    crates: &'static [&'static str],
    known_by: &'static [&'static str],
    why: &'static str,
}

const TECHNOLOGIES: &[Technology] = &[
    Technology {
        crates: &["jiff"],
        known_by: &["limit", "replay", "cli"],
        why: "calendar windows are part of the rules; dates of events",
    },
    Technology { crates: &["saphyr-parser"], known_by: &["limit"], why: "rule errors need line and column" },
    Technology {
        crates: &["siphasher"],
        known_by: &["limit", "shard", "placement", "wire"],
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
        known_by: &["wire"],
        why: "protobuf messages become checked types in one place",
    },
    Technology {
        crates: &["tonic"],
        known_by: &["wire", "front", "client", "node", "cli", "tests"],
        why: "front serves with it, node assembles the server, client, cli and tests call through its channel; \
              messages stay in wire",
    },
    Technology {
        crates: &["tonic-health", "tonic-reflection"],
        known_by: &["front", "tests"],
        why: "two ready-made services beside the APIs; tests call them",
    },
    Technology {
        crates: &["redis"],
        known_by: &["tests"],
        why: "the peer that exact checks are measured against",
    },
    Technology {
        crates: &["axum", "socket2"],
        known_by: &["front", "tests", "fuzz"],
        why: "APIs and listener; the floor bench",
    },
    Technology {
        crates: &["hyper", "hyper-util"],
        known_by: &["front", "identity", "chaos", "cli", "tests"],
        why: "the server's door; what a gRPC client connects by; the load generator's and the tests' client",
    },
    Technology {
        crates: &["serde-saphyr"],
        known_by: &["service", "cli", "tests"],
        why: "configuration files, read and printed; manifests of examples",
    },
    Technology { crates: &["procfs"], known_by: &["platform"], why: "it builds only on Linux" },
    Technology { crates: &["notify"], known_by: &["node"], why: "watches rule files" },
    Technology {
        crates: &["rustix"],
        known_by: &["platform", "consensus", "cluster", "front", "service", "chaos", "cli", "tests"],
        why: "the clock; disk space reserved ahead; a look at a socket's first bytes; what doctor finds; tests send signals",
    },
    Technology {
        crates: &["prometheus-client"],
        known_by: &["service", "node", "edge"],
        why: "the metrics page",
    },
    Technology {
        crates: &["tracing-subscriber"],
        known_by: &["service", "cli"],
        why: "a process chooses where its log goes; libraries only write to it",
    },
    Technology {
        crates: &["opentelemetry", "opentelemetry_sdk", "opentelemetry-otlp", "tracing-opentelemetry"],
        known_by: &["service"],
        why: "spans leave a process in one place; libraries make them with tracing",
    },
    Technology {
        crates: &["opentelemetry-proto"],
        known_by: &["tests"],
        why: "the collector that tests receive spans with",
    },
    Technology { crates: &["getrandom"], known_by: &["node", "cluster"], why: "secrets and session ids" },
    Technology { crates: &["clap"], known_by: &["cli", "loadgen", "sim", "tests"], why: "a command line" },
    Technology {
        crates: &["oorandom"],
        known_by: &["sim"],
        why: "all chance of a simulated world comes from its seed",
    },
    Technology {
        crates: &["clap_complete", "comfy-table", "indicatif", "hdrhistogram"],
        known_by: &["cli", "terminal", "replay", "loadgen"],
        why: "a command line and its tables",
    },
    Technology {
        crates: &["toml", "tokio-tun"],
        known_by: &["chaos"],
        why: "scenarios of the chaos harness, and the network that it makes of namespaces",
    },
    Technology {
        crates: &["openraft", "sled", "crc32c"],
        known_by: &["consensus"],
        why: "the replicated log",
    },
    Technology {
        crates: &["rustls", "tokio-rustls", "rcgen", "ring", "subtle", "x509-parser"],
        known_by: &["identity"],
        why: "certificates, keys and handshakes in one place",
    },
    Technology {
        crates: &["chitchat", "chacha20poly1305", "zstd"],
        known_by: &["gossip"],
        why: "membership, and datagrams sealed before they are decoded",
    },
];

/// All that pure crates may use of the outside: none of it reads a clock, draws a random number or does I/O.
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

/// The short name of one of our crates.
fn ours(package: &str) -> Option<&str> {
    package.strip_prefix("leasehold-")
}

/// The names of the crates of the pure layer, for tests that look into their sources.
pub(crate) fn pure_crates() -> impl Iterator<Item = &'static str> {
    ARROWS.iter().filter(|row| row.layer == Layer::Pure).map(|row| row.name)
}

fn row(name: &str) -> Option<&'static Row> {
    ARROWS.iter().find(|row| row.name == name)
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

/// Every complaint about one package's declared dependencies.
fn complaints(package: &Package) -> Vec<String> {
    let name = ours(package.name.as_str()).unwrap_or(package.name.as_str());
    let Some(row) = row(name) else {
        return vec![format!("{name}: not in the table of arrows; give it a row in tests/it/arrows.rs")];
    };
    let mut found = Vec::new();
    for dependency in &package.dependencies {
        if let Some(target) = ours(&dependency.name) {
            if !row.may_use.contains(&target) {
                found.push(format!("{name} -> {target}: this arrow is not in the table"));
            }
            continue;
        }
        // What only tests and benches of a crate use isn't in the program.
        if dependency.kind == DependencyKind::Development {
            continue;
        }
        if let Some(technology) = TECHNOLOGIES.iter().find(|t| t.crates.contains(&dependency.name.as_str()))
            && !technology.known_by.contains(&name)
        {
            found.push(format!(
                "{name} uses {}, which only {:?} may know: {}",
                dependency.name, technology.known_by, technology.why
            ));
        }
        if row.layer == Layer::Pure && !PURE_MAY_USE.contains(&dependency.name.as_str()) {
            found.push(format!(
                "{name} is pure and uses {}: is that free of clock, chance and I/O?",
                dependency.name
            ));
        }
    }
    found
}

#[test]
fn every_arrow_between_crates_is_in_the_table() {
    let packages = workspace_packages();
    assert!(packages.len() >= 8, "cargo metadata listed only {} packages", packages.len());
    let found: Vec<String> = packages.iter().flat_map(complaints).collect();
    assert!(found.is_empty(), "arrows that the architecture doesn't have:\n  {}", found.join("\n  "));
}

#[test]
fn the_table_has_no_cycle_and_points_down_only() {
    let mut above: BTreeSet<&str> = BTreeSet::new();
    for row in ARROWS {
        for target in row.may_use {
            // The rows are in order from the bottom, so a target has been seen before whoever uses it.
            assert!(above.contains(target), "{} -> {target} points up", row.name);
        }
        above.insert(row.name);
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
