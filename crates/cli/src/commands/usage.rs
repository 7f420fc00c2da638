//! `leasehold usage`: what one customer has used.

use leasehold_model::Nanos;
use leasehold_wire::duration::{Duration, from_proto};
use leasehold_wire::proto::leasehold::v1 as pb;
use pb::quotas_client::QuotasClient;
use serde_json::json;

use super::check::{into_message, parse_attribute, parse_limit, suggest_ipv6_network};
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, count, number, text};
use crate::remote::{Server, block_on};

/// Arguments of `leasehold usage`.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The domain: the namespace of rules.
    domain: String,
    /// The attributes that name the customer.
    #[arg(required = true, value_name = "NAME=VALUE", value_parser = parse_attribute)]
    attributes: Vec<(String, String)>,
    /// The customer's numbers for a rule with `caller_limit`, such as tokens=5000/day.
    #[arg(long, value_name = "RULE=LIMIT", value_parser = parse_limit)]
    limit: Vec<pb::CallerLimit>,
    #[command(flatten)]
    server: Server,
}

pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let request = pb::QuotaRequest {
        domain: args.domain.clone(),
        attributes: args
            .attributes
            .iter()
            .cloned()
            .map(|(name, value)| pb::Attribute { name, value: value.into() })
            .collect(),
        limits: args.limit.clone(),
        ..pb::QuotaRequest::default()
    };
    let pb::GetUsageResponse { usage } = block_on(async {
        let remote = args.server.connect().await?;
        into_message(
            &remote,
            QuotasClient::new(remote.channel.clone()).get_usage(remote.request(request)).await,
        )
    })?;
    if usage.iter().all(|one| one.used == 0) {
        suggest_ipv6_network(&args.attributes);
    }
    if format == Format::Json {
        let rules = usage.iter().map(|one| {
            json!({
                "rule": one.rule, "limit": one.limit, "used": one.used, "remaining": one.remaining,
                "reset_after_ms": time(one.reset_after).millis_ceil(), "locked_for_ms": time(one.locked_for).millis_ceil(),
                "crash_charge": one.crash_charge,
            })
        });
        output::json(&json!({ "usage": rules.collect::<Vec<_>>() }));
    } else if usage.is_empty() {
        output::line(
            "nothing is counted for these attributes: they are unlimited, or one in a rule's per is missing",
        );
    } else {
        output::raw(&table(usage));
    }
    Ok(Outcome::Done)
}

fn table(usage: Vec<pb::RuleUsage>) -> String {
    let shown =
        |span| Some(time(span).0).filter(|&nanos| nanos > 0).map_or_else(|| "-".to_owned(), output::duration);
    let has_crash_charge = usage.iter().any(|one| one.crash_charge > 0);
    let mut columns = vec![
        text("RULE"),
        text("LIMIT"),
        number("USED"),
        number("REMAINING"),
        number("RESET"),
        number("LOCKED"),
    ];
    columns.extend(has_crash_charge.then(|| number("CRASH CHARGE")));
    let rows = usage.into_iter().map(|one| {
        let mut row = vec![
            one.rule,
            one.limit,
            count(one.used),
            count(one.remaining),
            shown(one.reset_after),
            shown(one.locked_for),
        ];
        row.extend(has_crash_charge.then(|| count(one.crash_charge)));
        row
    });
    output::table(&columns, rows)
}

fn time(span: Option<Duration>) -> Nanos {
    span.and_then(|span| from_proto(span).ok()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_a_crash_charge_only_if_there_is_one() {
        let rule = |crash_charge| pb::RuleUsage { crash_charge, ..pb::RuleUsage::default() };
        assert!(!table(vec![rule(0)]).contains("CRASH CHARGE"));
        let charged = table(vec![rule(0), rule(57)]);
        assert!(charged.contains("CRASH CHARGE") && charged.contains("57"), "{charged}");
    }
}
