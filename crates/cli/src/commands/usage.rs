//! `leasehold usage`: what one customer has used.

use leasehold_wire::duration::{Duration, from_proto};
use leasehold_wire::proto::leasehold::v1 as pb;
use pb::quotas_client::QuotasClient;
use serde_json::json;

use super::check::{into_message, parse_attribute, parse_limit};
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
    let time = |time: Option<Duration>| time.and_then(|time| from_proto(time).ok()).unwrap_or_default();
    if format == Format::Json {
        let rules = usage.iter().map(|one| {
            json!({
                "rule": one.rule, "limit": one.limit, "used": one.used, "remaining": one.remaining,
                "reset_after_ms": time(one.reset_after).millis_ceil(), "locked_for_ms": time(one.locked_for).millis_ceil(),
            })
        });
        output::json(&json!({ "usage": rules.collect::<Vec<_>>() }));
    } else if usage.is_empty() {
        output::line(
            "nothing is counted for these attributes: they are unlimited, or one in a rule's per is missing",
        );
    } else {
        let shown = |span| {
            Some(time(span).0).filter(|&nanos| nanos > 0).map_or_else(|| "-".to_owned(), output::duration)
        };
        let rows = usage.into_iter().map(|one| {
            vec![
                one.rule,
                one.limit,
                count(one.used),
                count(one.remaining),
                shown(one.reset_after),
                shown(one.locked_for),
            ]
        });
        output::raw(&output::table(
            &[
                text("RULE"),
                text("LIMIT"),
                number("USED"),
                number("REMAINING"),
                number("RESET"),
                number("LOCKED"),
            ],
            rows,
        ));
    }
    Ok(Outcome::Done)
}
