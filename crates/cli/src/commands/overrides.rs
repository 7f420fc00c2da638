//! `leasehold overrides`: limits for single customers that outlast changes of the rules.

use std::collections::BTreeMap;

use anyhow::anyhow;
use leasehold_limit::rules::{is_unlimited, rate};
use leasehold_wire::proto::leasehold::v1 as pb;
use pb::overrides_client::OverridesClient;
use serde_json::json;

use super::check::{into_message, parse_attribute};
use super::rules::domain_of;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, text};
use crate::remote::{AdminServer, Remote, block_on};

/// Subcommands of `leasehold overrides`.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Give one customer another limit. Their usage is kept, and expires under that limit.
    Set {
        #[command(flatten)]
        target: Target,
        /// A rate such as 500/min, unlimited, blocked, or a number of requests in flight.
        #[arg(long)]
        limit: String,
        /// A bucket's capacity.
        #[arg(long)]
        burst: Option<u64>,
        /// Remove it after this long, such as 2h or 30d.
        #[arg(long = "ttl", value_name = "TIME", value_parser = parse_ttl_ms)]
        ttl_ms: Option<u64>,
    },
    /// List the overrides that were set in a domain.
    List {
        /// The domain.
        domain: String,
        #[command(flatten)]
        server: AdminServer,
    },
    /// Remove a customer's newest override.
    Remove(Target),
}

/// The counter of an override.
#[derive(Debug, clap::Args)]
pub(crate) struct Target {
    /// The domain.
    domain: String,
    /// The rule's name.
    rule: String,
    /// The attributes in the rule's per.
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_attribute)]
    attributes: Vec<(String, String)>,
    #[command(flatten)]
    server: AdminServer,
}

fn parse_ttl_ms(text: &str) -> Result<u64, String> {
    rate::parse_duration(text)
        .map(|ttl| ttl.millis_ceil())
        .map_err(|_| "write a number above 0 with its unit, such as 2h or 30d".to_owned())
}

pub(super) fn run(command: Command, format: Format) -> Result<Outcome, Failure> {
    block_on(async {
        let (Command::Set { target: Target { server, .. }, .. }
        | Command::Remove(Target { server, .. })
        | Command::List { server, .. }) = &command;
        let remote = server.connect().await?;
        let mut client = OverridesClient::new(remote.channel.clone());
        let (done, response) = match command {
            Command::Set { target: Target { domain, rule, attributes, .. }, limit, burst, ttl_ms } => {
                let request = pb::SetOverrideRequest {
                    domain,
                    rule,
                    attributes: by_name(attributes)?,
                    limit,
                    burst,
                    ttl_ms,
                };
                if let Some(warning) = usage_warning(&remote, &request).await {
                    output::note(format!("warning: {warning}"));
                }
                ("set", client.set_override(remote.request(request)).await)
            }
            Command::Remove(Target { domain, rule, attributes, .. }) => {
                let request = pb::RemoveOverrideRequest { domain, rule, attributes: by_name(attributes)? };
                ("removed", client.remove_override(remote.request(request)).await)
            }
            Command::List { domain, .. } => {
                let response =
                    client.list_overrides(remote.request(pb::ListOverridesRequest { domain })).await;
                list(&into_message(&remote, response)?.overrides, format);
                return Ok(Outcome::Done);
            }
        };
        let version = into_message(&remote, response)?.rules_version;
        match format {
            Format::Json => output::json(&json!({ "rules_version": version })),
            Format::Table | Format::Svg => {
                output::line(format!("the override is {done}: rules version {version}"))
            }
        }
        Ok(Outcome::Done)
    })
}

fn by_name<M: FromIterator<(String, String)>>(attributes: Vec<(String, String)>) -> Result<M, Failure> {
    let mut values = BTreeMap::new();
    for (name, value) in attributes {
        if values.insert(name.clone(), value).is_some() {
            return Err(Failure::usage(anyhow!("the attribute {name} is given twice"))
                .with_next_step("run the command once for each customer"));
        }
    }
    Ok(values.into_iter().collect())
}

/// Warns if a temporary override would free what the customer has used of the rule's longer period.
async fn usage_warning(remote: &Remote, request: &pb::SetOverrideRequest) -> Option<String> {
    request.ttl_ms?;
    let domain = domain_of(remote, &request.domain).await.ok()??;
    let rule = domain.rule(&request.rule)?;
    let limit = rule.limit_with(&request.limit, request.burst).ok()?;
    let is_counted = |limit| !is_unlimited(limit) && limit.cap() > 0;
    (is_counted(&limit) && is_counted(&rule.limit) && limit.period() < rule.limit.period()).then(|| {
        format!(
            "the customer's usage of {} expires under {}, and does not return afterwards; \
             to throttle a customer, remove this override and set it on a second rule with limit: unlimited",
            rule.describe(&rule.limit),
            rule.describe(&limit)
        )
    })
}

/// An override is not `active` while its rule is missing or no longer fits it.
fn list(overrides: &[pb::ListedOverride], format: Format) {
    if format == Format::Json {
        let all = overrides.iter().map(|one| {
            json!({
                "rule": one.rule, "attributes": one.attributes, "limit": one.limit, "burst": one.burst,
                "expires_at_ms": one.expires_at_ms, "active": one.active,
            })
        });
        output::json(&json!({ "overrides": all.collect::<Vec<_>>() }));
    } else if overrides.is_empty() {
        output::line("no overrides are set");
    } else {
        let columns = [text("RULE"), text("ATTRIBUTES"), text("LIMIT"), text("EXPIRES IN"), text("ACTIVE")];
        output::raw(&output::table(&columns, overrides.iter().map(row)));
    }
}

fn row(one: &pb::ListedOverride) -> Vec<String> {
    let attributes: Vec<_> = one.attributes.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let left = |at_ms: u64| {
        output::duration(at_ms.saturating_mul(1_000_000).saturating_sub(leasehold_node::clock::wall().0))
    };
    vec![
        one.rule.clone(),
        output::visible(&attributes.join(" ")),
        one.burst.map_or_else(|| one.limit.clone(), |burst| format!("{} burst {burst}", one.limit)),
        one.expires_at_ms.map_or_else(|| "-".to_owned(), left),
        if one.active { "yes" } else { "no" }.to_owned(),
    ]
}
