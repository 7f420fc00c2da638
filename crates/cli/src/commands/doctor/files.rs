//! Checks the rule files, the rule cache and the gossip key that a configuration names.
//!
//! Each result, whether it passes, warns or fails, is added to the [`Findings`] that `doctor` prints.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use leasehold_node::{ClusterConfig, Config, gossip_keys_of};
use rustix::fs::{Access, access};

use super::Findings;
use crate::commands::rules::lint;
use crate::output::plural;

const GROUP_AND_OTHER_BITS: u32 = 0o077;

/// The rules that a node starts with.
pub(super) fn rules(config: &Config, findings: &mut Findings) {
    let in_cluster = config.cluster.is_some();
    let Some(path) = &config.rules else {
        return findings.ok(
            "rules",
            match in_cluster {
                true => "none to start with: `leasehold rules apply` brings them",
                false => "the built-in examples: name a file with rules",
            },
        );
    };
    let name = path.display();
    let files = lint::rule_files(std::slice::from_ref(path));
    let read = files.and_then(|files| Ok((files.len(), lint::read(&files)?)));
    let next_step = format!("leasehold rules lint {name}");
    match read {
        Err(error) => findings.fail("rules", format!("{name}: {error:#}"), "fix rules in the configuration"),
        Ok((0, _)) => findings.fail("rules", format!("{name}: there is no *.yaml file in it"), "add one"),
        Ok((_, (domains, mistakes))) if mistakes.is_empty() => {
            let rules = domains.iter().map(|(_, domain)| domain.rules.len()).sum();
            let only = if in_cluster {
                "; they apply only when the cluster is created, or with --follow-rules"
            } else {
                ""
            };
            findings.ok(
                "rules",
                format!("{name}: {} in {}{only}", plural(rules, "rule"), plural(domains.len(), "domain")),
            );
        }
        Ok((_, (_, mistakes))) => {
            findings.fail("rules", format!("{name}: {}", plural(mistakes.len(), "mistake")), next_step);
        }
    }
}

/// The file in which a sidecar keeps its rules. It creates missing directories.
pub(super) fn rule_cache(path: &Path, findings: &mut Findings) {
    let parent = path.ancestors().skip(1).find(|parent| parent.exists()).unwrap_or(Path::new("."));
    let problem = if path.exists() && !path.is_file() {
        "it is not a file".to_owned()
    } else if !parent.is_dir() || access(parent, Access::WRITE_OK).is_err() {
        format!("{} is not a directory that this user can write to", parent.display())
    } else {
        return findings.ok("rules", format!("{} can be written", path.display()));
    };
    let next_step = "name another file in rules.cache; without one, a restart in an outage finds no rules";
    findings.warn("rules", format!("{}: {problem}", path.display()), next_step);
}

/// The key that encrypts gossip.
pub(super) fn gossip_key(cluster: &ClusterConfig, findings: &mut Findings) {
    let Some(path) = &cluster.gossip.key_file else {
        return findings.ok("key", "gossip uses the built-in public key, which is safe on one machine only");
    };
    match gossip_keys_of(cluster) {
        Ok(_) => {
            findings.ok("key", format!("{}: a gossip key", path.display()));
            check_permissions("key", path, findings);
        }
        Err(error) => findings.fail("key", error.to_string(), "the same file belongs on every node"),
    }
}

/// Warns if a secret file is accessible to other users.
pub(super) fn check_permissions(check: &'static str, path: &Path, findings: &mut Findings) {
    let Ok(metadata) = fs::metadata(path) else { return };
    let mode = metadata.permissions().mode();
    if mode & GROUP_AND_OTHER_BITS != 0 {
        let message = format!("{}: others may read it (mode {:03o})", path.display(), mode & 0o777);
        findings.warn(check, message, format!("chmod 600 {}", path.display()));
    }
}
