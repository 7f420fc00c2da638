//! Collects diagnostics from servers and configurations into a support *bundle*, for a bug report.

use std::path::Path;

use leasehold_limit::rules::{self, Domain};
use leasehold_wire::proto::leasehold::v1 as pb;
use leasehold_wire::proto::leasehold::v1::admin_client::AdminClient;
use serde_json::{Map, Value, json};
use tonic::transport::Channel;

use super::archive::Bundle;
use crate::commands::cluster::health;
use crate::commands::cluster::names::NodeNames;
use crate::commands::cluster::show;
use crate::commands::rules::fields::{Values, rule_fields};
use crate::commands::rules::lint::DUMMY_KEY_SECRET;
use crate::commands::{config, doctor, leases};
use crate::failure::Failure;
use crate::output;
use crate::remote::{AdminServer, Remote};

/// Opt-ins for sensitive content.
#[derive(Clone, Copy, Debug)]
pub(super) struct Options {
    pub(super) rules_as_written: bool,
}

/// Adds a redacted configuration and the `doctor` report on it.
pub(super) fn configuration(file: &Path, bundle: &mut Bundle) {
    match config::read(file, None) {
        Ok(read) => {
            bundle.add("config.yaml", read.to_yaml());
            bundle.add("doctor.txt", doctor::findings_of(&read));
        }
        // The parse error is omitted, because it may quote a secret.
        Err(_) => {
            bundle.note(format!("{} is not a configuration: leasehold doctor {0} says why", file.display()))
        }
    }
}

/// Adds one server's diagnostics.
pub(super) async fn server(
    server: &AdminServer,
    options: Options,
    bundle: &mut Bundle,
) -> Result<(), Failure> {
    let remote = server.connect().await?;
    let report = health::fetch(&remote).await?;
    let folder = folder(server, &report);
    let problems = health::find_problems(&report);
    let healthy = health::is_healthy(&problems);
    let cluster = report.cluster.as_ref();
    let mut add = |name: &str, bytes: Vec<u8>| bundle.add(format!("{folder}/{name}"), bytes);
    add("status.json", output::json_text(&show::status_json(&report.overview, cluster, healthy)).into());
    add("health.txt", health::to_text(&report, &problems).into());
    if let Some(cluster) = cluster {
        add("members.txt", show::members_text(cluster).into());
        add("shards.txt", show::shards_text(cluster, false).into());
        let unreachable: Vec<_> = show::non_dead_members(cluster).filter(|member| !member.answers).collect();
        if !unreachable.is_empty() {
            let names = NodeNames::of(cluster);
            let unreachable: Vec<_> =
                unreachable.iter().map(|member| names.name_or_dash(member.id)).collect();
            bundle.note(format!("{folder} has no answer from {}", unreachable.join(", ")));
        }
    }
    for (name, path) in [
        ("metrics.txt", "/metrics"),
        ("events.json", "/v1/events?after=0&limit=1000"),
        ("rules-status.json", "/v1/rules"),
        ("audit.json", "/v1/audit"),
        ("overview.json", "/v1/overview"),
    ] {
        match remote.get(path).await {
            Ok(page) => bundle.add(format!("{folder}/{name}"), page.to_vec()),
            // A standalone node has no audit log, and an older server has no overview.
            Err(failure) => bundle.note(format!("{folder}/{name}: {}", output::in_one_line(&failure.error))),
        }
    }
    lease_totals(&remote, &folder, bundle).await;
    rules_of(&remote, &folder, options, bundle).await
}

/// A server's folder in the bundle, named after its node and address.
fn folder(server: &AdminServer, report: &health::ServerReport) -> String {
    let name = report
        .cluster
        .as_ref()
        .map_or_else(|| "node".to_owned(), |cluster| NodeNames::of(cluster).name_or_dash(cluster.node));
    let sanitize = |text: &str| -> String {
        text.chars().map(|c| if c.is_ascii_alphanumeric() || ".-_".contains(c) { c } else { '-' }).collect()
    };
    let address = server.address().rsplit("://").next().unwrap_or_default();
    format!("{}-{}", sanitize(&name), sanitize(address))
}

/// Adds only the totals, because individual leases contain counter keys.
async fn lease_totals(remote: &Remote, folder: &str, bundle: &mut Bundle) {
    let request = remote.request(pb::LeasesRequest { limit: 1, ..Default::default() });
    match AdminClient::new(remote.channel.clone()).leases(request).await {
        Ok(report) => {
            let json = leases::totals_json(&report.into_inner());
            bundle.add(format!("{folder}/leases.json"), output::json_text(&json));
        }
        Err(status) => bundle.note(format!("{folder}/leases.json: {}", status.message())),
    }
}

async fn rules_of(
    remote: &Remote,
    folder: &str,
    options: Options,
    bundle: &mut Bundle,
) -> Result<(), Failure> {
    let mut client: AdminClient<Channel> = AdminClient::new(remote.channel.clone());
    let status = client.rules_status(remote.request(pb::RulesStatusRequest {})).await;
    let status = status.map_err(|status| remote.failure_from(&status))?.into_inner();
    for domain in status.domains {
        let request = remote.request(pb::GetRulesRequest { domain: domain.name.clone() });
        let text =
            client.get_rules(request).await.map_err(|status| remote.failure_from(&status))?.into_inner().text;
        let file = domain.name.replace(['/', ':'], "-");
        if options.rules_as_written {
            bundle.add(format!("{folder}/rules/{file}.yaml"), text);
            continue;
        }
        match rules::parse(&domain.name, &text, &DUMMY_KEY_SECRET) {
            Ok(read) => {
                if read.is_ratelimit() {
                    bundle.note(format!(
                        "{folder}: {} is an envoyproxy/ratelimit file, whose descriptor values are part of rule names \
                         and metrics; check them before you share this bundle",
                        domain.name
                    ));
                }
                bundle.add(
                    format!("{folder}/rules/{file}.json"),
                    output::json_text(&rules_without_values(&read)),
                );
            }
            Err(_) => {
                bundle.note(format!("{folder}: the rules of {} can't be read by this program", domain.name))
            }
        }
    }
    Ok(())
}

/// The parsed rules, without attribute values and comments.
pub(super) fn rules_without_values(domain: &Domain) -> Value {
    let rules = domain.rules.iter().map(|rule| {
        let redacted = rule_fields(rule, Values::Hidden)
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value.into()));
        let mut fields: Map<String, Value> = redacted.collect();
        fields.insert("name".to_owned(), (&*rule.name).into());
        Value::Object(fields)
    });
    json!({ "domain": &*domain.name, "rules": rules.collect::<Vec<_>>() })
}
