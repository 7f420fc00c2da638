//! `leasehold rules status`, `get`, `apply` and `remove`, which call a server's admin API.

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use leasehold_limit::Consistency;
use leasehold_limit::rules::{Domain, RuleError, UPLOADED_FILE_NAME, documents, parse};
use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::status::rule_errors;
use pb::admin_client::AdminClient;
use pb::overrides_client::OverridesClient;
use serde_json::json;

use super::lint::{self, DUMMY_KEY_SECRET, mistake_json, print_rendered, read_file, render_all};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, number, text as text_column};
use crate::remote::{AdminServer, Remote, block_on};

/// Arguments of `leasehold rules status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    server: AdminServer,
}

/// Arguments of `leasehold rules get`.
#[derive(Debug, clap::Args)]
pub(crate) struct GetArgs {
    /// The domain.
    domain: String,
    #[command(flatten)]
    server: AdminServer,
}

/// Arguments of `leasehold rules apply`.
#[derive(Debug, clap::Args)]
pub(crate) struct ApplyArgs {
    /// A rule file, or a folder of them. Domains that only the server has stay in force.
    #[arg(value_name = "FILE|DIR")]
    file: PathBuf,
    /// Only if this version is in force now.
    #[arg(long, value_name = "VERSION")]
    expect: Option<u64>,
    #[command(flatten)]
    server: AdminServer,
}

/// Arguments of `leasehold rules remove`.
#[derive(Debug, clap::Args)]
pub(crate) struct RemoveArgs {
    /// The domain.
    domain: String,
    /// Only if this version is in force now.
    #[arg(long, value_name = "VERSION")]
    expect: Option<u64>,
    #[command(flatten)]
    server: AdminServer,
}

/// Shows the active rules and the result of the last reload.
pub(super) fn status(args: &StatusArgs, format: Format) -> Result<Outcome, Failure> {
    let status = args
        .server
        .call(pb::RulesStatusRequest {}, async |client, request| client.rules_status(request).await)?;
    let mistakes: Vec<_> = status.errors.iter().map(mistake).collect();
    match format {
        Format::Json => output::json(&json!({
            "version": status.version,
            "source": status.source,
            "domains": status.domains.iter().map(|domain| json!({
                "domain": domain.name, "rules": domain.rules, "overrides": domain.overrides,
            })).collect::<Vec<_>>(),
            "reloads_accepted": status.reloads_accepted,
            "reloads_refused": status.reloads_refused,
            "mistakes": mistakes.iter().map(mistake_json).collect::<Vec<_>>(),
        })),
        Format::Table | Format::Svg => output::raw(&status_text(&status, &mistakes)),
    }
    Ok(if mistakes.is_empty() { Outcome::Done } else { Outcome::MistakesFound })
}

fn status_text(status: &pb::RulesStatusResponse, mistakes: &[RuleError]) -> String {
    let rows = status
        .domains
        .iter()
        .map(|domain| vec![domain.name.clone(), domain.rules.to_string(), domain.overrides.to_string()]);
    let mut text = format!(
        "version {} from {}; reloads: {} accepted, {} refused\n\n",
        status.version, status.source, status.reloads_accepted, status.reloads_refused
    );
    text.push_str(&output::table(&[text_column("domain"), number("rules"), number("overrides")], rows));
    if !mistakes.is_empty() {
        text.push_str(
            "\nThe last reload was refused; the rules above stay in force until this is fixed:\n\n",
        );
        text.push_str(&render_all(mistakes, |_| String::new()));
    }
    text
}

/// Prints one domain's rules.
pub(super) fn get(args: &GetArgs, format: Format) -> Result<Outcome, Failure> {
    let request = pb::GetRulesRequest { domain: args.domain.clone() };
    let rules = args.server.call(request, async |client, request| client.get_rules(request).await)?;
    match format {
        Format::Json => output::json(&json!({ "version": rules.version, "text": rules.text })),
        Format::Table | Format::Svg => {
            output::raw(&rules.text);
            output::note(format!("version {}", rules.version));
        }
    }
    Ok(Outcome::Done)
}

/// Applies the domains of a file or folder, one at a time.
pub(super) fn apply(args: &ApplyArgs, format: Format) -> Result<Outcome, Failure> {
    let texts = texts_to_apply(&args.file)?;
    let version = block_on(async {
        let remote = args.server.connect().await?;
        let mut client = AdminClient::new(remote.channel.clone());
        let mut version = args.expect;
        for (name, text) in &texts {
            let request =
                pb::PutRulesRequest { text: text.clone(), expected_version: args.expect.and(version) };
            let warnings = super::diff::usage_warnings(&remote, name, text).await.unwrap_or_default();
            let answer = client.put_rules(remote.request(request)).await;
            let applied =
                answer.map_err(|status| not_applied(&remote, name, text, &status))?.into_inner().version;
            if format != Format::Json {
                output::line(format!("{name} is in force as version {applied}"));
            }
            for warning in warnings {
                output::note(format!("warning: {warning}"));
            }
            version = Some(applied);
        }
        let parsed = texts.iter().filter_map(|(name, text)| parse(name, text, &DUMMY_KEY_SECRET).ok());
        let domains: Vec<_> = parsed.collect();
        warn_of_round_trips(&remote, &domains).await;
        warn_of_inactive_overrides(&remote, &domains).await;
        warn_of_refused_files(&remote).await;
        Ok(version)
    })?;
    if format == Format::Json {
        output::json(&json!({ "version": version }));
    }
    Ok(Outcome::Done)
}

/// Names the rules with a single owner, if the cluster has several regions. A standalone node has no members to report.
async fn warn_of_round_trips(remote: &Remote, domains: &[Domain]) {
    let rules = domains
        .iter()
        .flat_map(|domain| &domain.rules)
        .filter(|rule| rule.consistency(&rule.limit) == Some(Consistency::SingleOwner));
    let names: Vec<_> = rules.map(|rule| format!("{}/{}", rule.domain, rule.name)).collect();
    if !names.is_empty()
        && let Ok(cluster) = AdminClient::new(remote.channel.clone())
            .cluster(remote.request(pb::ClusterRequest::default()))
            .await
        && cluster.get_ref().members.windows(2).any(|pair| pair[0].region != pair[1].region)
    {
        output::note(format!(
            "warning: {}: with lease: never, a shaper or a concurrency limit that fails closed, most checks take a round trip to another region; \
             allow for that in callers' timeouts, or set scope: region",
            names.join(", ")
        ));
    }
}

/// Applying unchanged rules succeeds even while other files of a standalone node are invalid.
async fn warn_of_refused_files(remote: &Remote) {
    let request = remote.request(pb::RulesStatusRequest {});
    let status = AdminClient::new(remote.channel.clone()).rules_status(request).await;
    if status.is_ok_and(|status| !status.get_ref().errors.is_empty()) {
        output::note("warning: the server has refused some of its rules; see `leasehold rules status`");
    }
}

/// Counts the stored overrides that do not fit the new rules. An older server has none.
async fn warn_of_inactive_overrides(remote: &Remote, domains: &[Domain]) {
    for domain in domains {
        let request = remote.request(pb::ListOverridesRequest { domain: domain.name.to_string() });
        let Ok(listed) = OverridesClient::new(remote.channel.clone()).list_overrides(request).await else {
            continue;
        };
        let inactive = listed.get_ref().overrides.iter().filter(|one| !one.active).count();
        if inactive > 0 {
            output::note(format!(
                "warning: these rules leave {} without effect; see `leasehold overrides list {}`",
                output::plural(inactive, "stored override"),
                domain.name
            ));
        }
    }
}

/// A name and a text for each domain. Several are validated here first, so that a mistake in one applies none. A single
/// one is left to the server, which may be newer than this program.
fn texts_to_apply(path: &Path) -> Result<Vec<(String, String)>, Failure> {
    let (domains, mistakes) = lint::read(&lint::rule_files(&[path.to_owned()])?)?;
    for (_, domain) in domains.iter().filter(|(_, domain)| !domain.warnings().is_empty()) {
        print_rendered(&lint::warnings(domain));
    }
    if !path.is_dir() {
        let text = read_file(path)?;
        if documents(&text).len() == 1 {
            return Ok(vec![(path.display().to_string(), text)]);
        }
    }
    if !mistakes.is_empty() {
        lint::show_mistakes(&mistakes);
        let count = output::plural(mistakes.len(), "mistake");
        return Err(Failure::error(anyhow!("{count} in {}; the old rules stay in force", path.display())));
    }
    Ok(domains
        .iter()
        .map(|(file, domain)| (format!("{file} ({})", domain.name), domain.source.to_string()))
        .collect())
}

pub(super) fn remove(args: &RemoveArgs, format: Format) -> Result<Outcome, Failure> {
    let request = pb::RemoveRulesRequest { domain: args.domain.clone(), expected_version: args.expect };
    let removed = args.server.call(request, async |client, request| client.remove_rules(request).await)?;
    match format {
        Format::Json => output::json(&json!({ "domain": args.domain, "version": removed.version })),
        Format::Table | Format::Svg => output::line(format!(
            "{} has no rules any more, as of version {}: its requests pass without a limit",
            output::visible(&args.domain),
            removed.version
        )),
    }
    Ok(Outcome::Done)
}

/// Prints the rule errors in a refusal. They may also be in the server's other files, which it validates together with
/// ours.
fn not_applied(remote: &Remote, file: &str, text: &str, status: &tonic::Status) -> Failure {
    let mistakes: Vec<_> = rule_errors(status).iter().map(|error| renamed(mistake(error), file)).collect();
    if mistakes.is_empty() {
        return remote.failure_from(status);
    }
    print_rendered(&render_all(
        &mistakes,
        |named| if named == file { text.to_owned() } else { String::new() },
    ));
    let ours = mistakes.iter().filter(|mistake| mistake.file == file).count();
    let others = match mistakes.len() - ours {
        0 => String::new(),
        others => format!(" and {} in other files of the server", output::plural(others, "mistake")),
    };
    Failure::error(anyhow!(
        "{} in {file}{others}; the old rules stay in force",
        output::plural(ours, "mistake")
    ))
}

/// Replaces the server's placeholder name for the submitted text with the local file name.
fn renamed(mistake: RuleError, file: &str) -> RuleError {
    match mistake.file == UPLOADED_FILE_NAME {
        true => RuleError { file: file.to_owned(), ..mistake },
        false => mistake,
    }
}

fn mistake(error: &pb::RuleError) -> RuleError {
    RuleError {
        file: error.file.clone(),
        line: usize::try_from(error.line).unwrap_or(usize::MAX),
        column: usize::try_from(error.column).unwrap_or(usize::MAX),
        field: error.field.clone(),
        message: error.message.clone(),
        fix: error.fix.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(named: &str, expected: &str) {
        let (line, column, text) = (1, 1, String::new);
        let given =
            RuleError { file: named.to_owned(), line, column, field: text(), message: text(), fix: text() };
        assert_eq!(renamed(given, "mine.yaml").file, expected);
    }

    #[test]
    fn only_mistakes_of_the_text_that_was_sent_are_those_of_the_file_it_came_from() {
        check(UPLOADED_FILE_NAME, "mine.yaml");
        check("/etc/leasehold/other.yaml", "/etc/leasehold/other.yaml");
    }
}
