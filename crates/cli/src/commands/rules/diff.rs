//! `leasehold rules diff`: what would change if rule files were applied, as text and rule by rule.
//!
//! Exit codes are those of `diff`: 0 identical, 1 different, 2 error.

mod compare;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use leasehold_limit::rules::{self, Domain};
use leasehold_wire::proto::leasehold::v1 as pb;
use pb::admin_client::AdminClient;
use serde_json::{Value, json};
use tonic::Code;

use super::lint::{self, DUMMY_KEY_SECRET};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, plural};
use crate::remote::{AdminServer, Remote, block_on};
use compare::{Change, DomainDiff, Field, ORDER_FIELD};

/// As in `diff`, where 1 means that something differs.
const ERROR_EXIT_CODE: u8 = 2;

/// Arguments of `leasehold rules diff`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "Exits 0 when nothing differs, 1 when something does, 2 when that could not be found out."
)]
pub(crate) struct Args {
    /// Rule files, or folders of them. With a folder, domains that only the server has are listed too.
    #[arg(required = true, value_name = "FILE|DIR")]
    paths: Vec<PathBuf>,
    /// Only rule by rule, without the lines of the files.
    #[arg(long)]
    brief: bool,
    #[command(flatten)]
    server: AdminServer,
}

/// The differences between the files and the server.
struct Diff {
    /// The server's rules version.
    version: u64,
    domains: Vec<DomainDiff>,
    /// Domains without a local file. Filled only when a folder was given.
    only_on_server: Vec<String>,
}

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let found = find(args).map_err(|failure| failure.with_code(ERROR_EXIT_CODE))?;
    match format {
        Format::Json => output::json(&to_json(&found)),
        Format::Table | Format::Svg => output::raw(&output::visible(&to_text(&found, args.brief))),
    }
    Ok(if is_same(&found) { Outcome::Done } else { Outcome::MistakesFound })
}

fn find(args: &Args) -> Result<Diff, Failure> {
    let files = lint::rule_files(&args.paths)?;
    let (domains, mistakes) = lint::read(&files)?;
    if !mistakes.is_empty() {
        lint::show_mistakes(&mistakes);
        return Err(Failure::error(anyhow!("{} in the rules", plural(mistakes.len(), "mistake"))));
    }
    let has_folder = args.paths.iter().any(|path| Path::is_dir(path));
    block_on(async {
        let remote = args.server.connect().await?;
        let mut compared = Vec::new();
        for (file, ours) in domains {
            let theirs = domain_of(&remote, &ours.name).await?;
            compared.push(DomainDiff::new(file, &ours, theirs.as_ref()));
        }
        let status = AdminClient::new(remote.channel.clone())
            .rules_status(remote.request(pb::RulesStatusRequest {}))
            .await
            .map_err(|status| remote.failure_from(&status))?
            .into_inner();
        let missing = |name: &String| !compared.iter().any(|domain: &DomainDiff| domain.domain == *name);
        let names = status.domains.into_iter().map(|domain| domain.name);
        let only_on_server = if has_folder { names.filter(missing).collect() } else { Vec::new() };
        Ok(Diff { version: status.version, domains: compared, only_on_server })
    })
}

/// A domain as the server has it. `None`: it has none of that name.
pub(in crate::commands) async fn domain_of(remote: &Remote, name: &str) -> Result<Option<Domain>, Failure> {
    let request = remote.request(pb::GetRulesRequest { domain: name.to_owned() });
    let text = match AdminClient::new(remote.channel.clone()).get_rules(request).await {
        Ok(rules) => rules.into_inner().text,
        Err(status) if status.code() == Code::NotFound => return Ok(None),
        Err(status) => return Err(remote.failure_from(&status)),
    };
    rules::parse("the server's rules", &text, &DUMMY_KEY_SECRET).map(Some).map_err(|mistakes| {
        let errors_text = lint::render_all(&mistakes, |_| text.clone());
        Failure::error(anyhow!("the server's rules for {name} can't be read by this program:\n{errors_text}"))
            .with_next_step("use the same version of leasehold as the server")
    })
}

/// Warnings about the usage that applying `text` would lose. `None` if it cannot be compared with the server's rules.
pub(super) async fn usage_warnings(remote: &Remote, file: &str, text: &str) -> Option<Vec<String>> {
    let ours = rules::parse(file, text, &DUMMY_KEY_SECRET).ok()?;
    let theirs = domain_of(remote, &ours.name).await.ok()??;
    let mut warnings = compare::usage_warnings(&theirs, &ours);
    if let Some(warning) = compare::scope_warning(&theirs, &ours)
        && has_regions(remote).await
    {
        warnings.push(warning);
    }
    Some(warnings)
}

/// Whether a node is in a region. Even a single region has its own counters. A standalone node has no members to report.
async fn has_regions(remote: &Remote) -> bool {
    let request = remote.request(pb::ClusterRequest::default());
    let cluster = AdminClient::new(remote.channel.clone()).cluster(request).await;
    cluster.is_ok_and(|cluster| cluster.get_ref().members.iter().any(|member| !member.region.is_empty()))
}

fn is_same(found: &Diff) -> bool {
    found.only_on_server.is_empty() && found.domains.iter().all(DomainDiff::is_same)
}

fn to_text(found: &Diff, brief: bool) -> String {
    let mut text = String::new();
    for domain in &found.domains {
        if !brief && !domain.unified.is_empty() {
            text.push_str(&domain.unified);
            text.push('\n');
        }
        text.push_str(&domain_text(domain));
    }
    for domain in &found.only_on_server {
        text.push_str(&format!(
            "domain {domain}: only the server has it; `leasehold rules remove {domain}` would take it away\n"
        ));
    }
    if is_same(found) {
        text.push_str(&format!("nothing differs from version {}\n", found.version));
    }
    text
}

fn domain_text(domain: &DomainDiff) -> String {
    if domain.is_same() {
        return String::new();
    }
    let count =
        |wanted: fn(&Change) -> bool| domain.changes.iter().filter(|(_, change)| wanted(change)).count();
    let added = count(|change| matches!(change, Change::Added(_)));
    let removed = count(|change| matches!(change, Change::Removed(_)));
    let changed = count(|change| matches!(change, Change::Changed(_)));
    let mut text = format!("domain {}, {}: ", domain.domain, domain.file);
    let wildcards: Vec<_> = domain.wildcard_changes.iter().map(wildcard_line).collect();
    if domain.changes.is_empty() {
        // Not every setting is a field of a rule: `share_threshold` in a ratelimit file, for one.
        text.push_str(if domain.has_other_settings {
            "the rules' limits and conditions are as before; other lines differ, and may change answers\n"
        } else {
            "no rule differs, only comments, order or layout\n"
        });
        return text + &wildcards.concat();
    }
    let new = if domain.is_new { "the server has no such domain; " } else { "" };
    text.push_str(&format!(
        "{new}{added} added, {removed} removed, {changed} changed, {} as before\n",
        domain.unchanged
    ));
    if added > 0 && removed > 0 {
        text.push_str("  a renamed rule starts with new counters\n");
    }
    for (rule, change) in &domain.changes {
        match change {
            Change::Added(what) => text.push_str(&format!("  + {rule}: {what}\n")),
            Change::Removed(what) => text.push_str(&format!("  - {rule}: {what}\n")),
            Change::Changed(fields) => {
                text.push_str(&format!("  ~ {rule}\n"));
                for field in fields {
                    text.push_str(&format!("      {}: {} -> {}\n", field.name, field.from, field.to));
                    // `shard_with` stores a rule's counters on another rule's shards.
                    if field.name == "shard_with" {
                        text.push_str("      it starts with new counters\n");
                    } else if field.name == "per" && domain.regrouped.contains(rule) {
                        text.push_str(
                            "      adding, removing or reordering attributes gives it other counters\n",
                        );
                    } else if field.name == "scope" {
                        text.push_str("      in a cluster with regions, it has other counters\n");
                    }
                }
            }
        }
    }
    text + &wildcards.concat()
}

fn wildcard_line((descriptor, Field { name, from, to }): &(String, Field)) -> String {
    if *name == ORDER_FIELD {
        format!("  ~ descriptor {descriptor}: now tried {to}\n")
    } else {
        format!("  ~ descriptor {descriptor}: {name}: {from} -> {to}\n")
    }
}

fn to_json(found: &Diff) -> Value {
    json!({
        "same": is_same(found),
        "version": found.version,
        "domains": found.domains.iter().map(domain_json).collect::<Vec<_>>(),
        "only_on_server": found.only_on_server,
    })
}

fn domain_json(domain: &DomainDiff) -> Value {
    let of = |wanted: fn(&Change) -> bool| -> Vec<&String> {
        domain.changes.iter().filter(|(_, change)| wanted(change)).map(|(rule, _)| rule).collect()
    };
    let changed = changed_fields(domain).into_iter().map(|(rule, fields)| {
        let fields =
            fields.iter().map(|field| json!({ "field": field.name, "from": field.from, "to": field.to }));
        json!({ "rule": rule, "fields": fields.collect::<Vec<_>>() })
    });
    json!({
        "domain": domain.domain,
        "file": domain.file,
        "same": domain.is_same(),
        "new": domain.is_new,
        "added": of(|change| matches!(change, Change::Added(_))),
        "removed": of(|change| matches!(change, Change::Removed(_))),
        "changed": changed.collect::<Vec<_>>(),
        "diff": domain.unified,
    })
}

/// The changed rules, then the changed wildcard descriptors. No name appears twice.
fn changed_fields(domain: &DomainDiff) -> Vec<(&String, Vec<&Field>)> {
    let rules = domain.changes.iter().filter_map(|(rule, change)| match change {
        Change::Changed(fields) => Some((rule, fields.iter().collect())),
        Change::Added(_) | Change::Removed(_) => None,
    });
    let mut changed: Vec<(_, Vec<_>)> = rules.collect();
    for (descriptor, field) in &domain.wildcard_changes {
        match changed.iter_mut().find(|(name, _)| *name == descriptor) {
            Some((_, fields)) => fields.push(field),
            None => changed.push((descriptor, vec![field])),
        }
    }
    changed
}
