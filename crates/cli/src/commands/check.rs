//! `leasehold check`, `peek` and `reset`: each makes one gRPC call to a running server.

use clap::builder::NonEmptyStringValueParser;
use leasehold_limit::Limit;
use leasehold_limit::address::network_of;
use leasehold_limit::check::{Source, Verdict};
use leasehold_limit::rules::rate::describe;
use leasehold_wire::duration::{self, Duration};
use leasehold_wire::proto::leasehold::v1 as pb;
use pb::limiter_client::LimiterClient;
use pb::quotas_client::QuotasClient;
use serde_json::{Value, json};

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, number, text};
use crate::remote::{Remote, Server, block_on};

/// What a check, a peek and a reset have in common.
#[derive(Debug, clap::Args)]
struct Descriptor {
    /// The domain: the namespace of rules.
    domain: String,
    /// The request's attributes.
    #[arg(value_name = "NAME=VALUE", value_parser = parse_attribute)]
    attributes: Vec<(String, String)>,
    #[command(flatten)]
    server: Server,
}

/// Arguments of `leasehold check`.
#[derive(Debug, clap::Args)]
pub(crate) struct CheckArgs {
    #[command(flatten)]
    descriptor: Descriptor,
    /// The cost of a check; 0 peeks.
    #[arg(long, default_value_t = 1)]
    cost: u64,
    /// An idempotency key: retries with the same id are charged once and get the same answer.
    #[arg(long, value_name = "ID", value_parser = NonEmptyStringValueParser::new())]
    request_id: Option<String>,
    /// The customer's numbers for a rule with `caller_limit`, such as tokens=5000/day.
    #[arg(long, value_name = "RULE=LIMIT", value_parser = parse_limit)]
    limit: Vec<pb::CallerLimit>,
}

/// Arguments of `leasehold peek`.
#[derive(Debug, clap::Args)]
pub(crate) struct PeekArgs {
    #[command(flatten)]
    descriptor: Descriptor,
    /// The customer's numbers for a rule with `caller_limit`, such as tokens=5000/day.
    #[arg(long, value_name = "RULE=LIMIT", value_parser = parse_limit)]
    limit: Vec<pb::CallerLimit>,
}

/// Arguments of `leasehold reset`.
#[derive(Debug, clap::Args)]
pub(crate) struct ResetArgs {
    #[command(flatten)]
    descriptor: Descriptor,
    /// Only this rule's counter, as for one customer. The attributes of its `per` are then enough.
    #[arg(long, value_parser = NonEmptyStringValueParser::new())]
    rule: Option<String>,
}

/// Splits `name=value` at its first `=`; the value may hold more of them, or nothing.
pub(super) fn parse_attribute(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some(("", _)) => Err("the name before `=` is empty".to_owned()),
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(format!("write name=value, for example {text}=...")),
    }
}

pub(super) fn parse_limit(text: &str) -> Result<pb::CallerLimit, String> {
    parse_attribute(text).map(|(rule, limit)| pb::CallerLimit { rule, limit, burst: None })
}

impl Descriptor {
    fn attributes(&self) -> Vec<pb::Attribute> {
        let attribute = |(name, value): &(String, String)| pb::Attribute {
            name: name.clone(),
            value: value.clone().into_bytes().into(),
        };
        self.attributes.iter().map(attribute).collect()
    }
}

/// Charges every matching limit, or none.
pub(super) fn check(args: &CheckArgs, format: Format) -> Result<Outcome, Failure> {
    let request = pb::CheckRequest {
        domain: args.descriptor.domain.clone(),
        attributes: args.descriptor.attributes(),
        cost: Some(args.cost),
        request_id: args.request_id.clone().unwrap_or_default(),
    };
    let answer = block_on(async {
        let remote = args.descriptor.server.connect().await?;
        if !args.limit.is_empty() {
            return check_with_limits(&remote, request, &args.limit).await;
        }
        let answer = LimiterClient::new(remote.channel.clone()).check(remote.request(request)).await;
        into_message(&remote, answer)
    })?;
    Ok(show(&answer, args.cost == 0, format))
}

/// Reports what a check would answer, without charging.
pub(super) fn peek(args: &PeekArgs, format: Format) -> Result<Outcome, Failure> {
    let request =
        pb::PeekRequest { domain: args.descriptor.domain.clone(), attributes: args.descriptor.attributes() };
    let answer =
        block_on(async { send_peek(&args.descriptor.server.connect().await?, request, &args.limit).await })?;
    Ok(show(&answer, true, format))
}

pub(super) async fn send_peek(
    remote: &Remote,
    request: pb::PeekRequest,
    limits: &[pb::CallerLimit],
) -> Result<pb::CheckResponse, Failure> {
    if !limits.is_empty() {
        let pb::PeekRequest { domain, attributes } = request;
        let request = pb::CheckRequest { domain, attributes, cost: Some(0), request_id: String::new() };
        return check_with_limits(remote, request, limits).await;
    }
    into_message(remote, LimiterClient::new(remote.channel.clone()).peek(remote.request(request)).await)
}

/// Checks through the `Quotas` service, because `Limiter` does not accept caller-supplied limits.
async fn check_with_limits(
    remote: &Remote,
    request: pb::CheckRequest,
    limits: &[pb::CallerLimit],
) -> Result<pb::CheckResponse, Failure> {
    let pb::CheckRequest { domain, attributes, cost, request_id } = request;
    let request = pb::QuotaRequest {
        domain,
        attributes,
        cost,
        request_id,
        limits: limits.to_vec(),
        ..pb::QuotaRequest::default()
    };
    into_message(remote, QuotasClient::new(remote.channel.clone()).check(remote.request(request)).await)
}

pub(super) fn reset(args: &ResetArgs, format: Format) -> Result<Outcome, Failure> {
    let request = pb::ResetRequest {
        domain: args.descriptor.domain.clone(),
        attributes: args.descriptor.attributes(),
        rule: args.rule.clone().unwrap_or_default(),
    };
    let answer = block_on(async {
        let remote = args.descriptor.server.connect().await?;
        let answer = LimiterClient::new(remote.channel.clone()).reset(remote.request(request)).await;
        into_message(&remote, answer)
    })?;
    match format {
        Format::Json => output::json(&json!({ "reset": answer.reset })),
        Format::Table | Format::Svg => output::line(match answer.reset {
            0 if args.rule.is_none() => {
                "nothing to reset: no matching counter held anything; for a rule with `when`, add its attributes or --rule".to_owned()
            }
            0 => "nothing to reset: no counter held anything".to_owned(),
            1 => "1 counter was reset".to_owned(),
            more => format!("{more} counters were reset"),
        }),
    }
    if answer.reset == 0 {
        suggest_ipv6_network(&args.descriptor.attributes);
    }
    Ok(Outcome::Done)
}

/// For a command that found no usage: the counter of an IPv6 client may be that of its network.
pub(super) fn suggest_ipv6_network(attributes: &[(String, String)]) {
    let addresses =
        attributes.iter().filter(|(name, _)| name == "ip").filter_map(|(_, value)| value.parse().ok());
    for network in
        addresses.map(|address| network_of(address, 64)).filter(|network| network.prefix_len() == 64)
    {
        output::note(format!("/v1/authorize and middleware count IPv6 clients by network; try ip={network}"));
    }
}

pub(super) fn into_message<T>(
    remote: &Remote,
    answer: Result<tonic::Response<T>, tonic::Status>,
) -> Result<T, Failure> {
    answer.map(tonic::Response::into_inner).map_err(|status| remote.failure_from(&status))
}

/// Prints an answer. With `peek`, it is worded as hypothetical.
pub(super) fn show(answer: &pb::CheckResponse, peek: bool, format: Format) -> Outcome {
    match format {
        Format::Json => output::json(&to_json(answer)),
        Format::Table | Format::Svg => output::raw(&to_table(answer, peek)),
    }
    match answer.verdict() {
        pb::Verdict::Allowed => Outcome::Done,
        pb::Verdict::Unspecified | pb::Verdict::OverLimit | pb::Verdict::Unavailable => Outcome::Denied,
    }
}

fn to_table(answer: &pb::CheckResponse, peek: bool) -> String {
    let verdict = match (answer.verdict(), peek) {
        (pb::Verdict::Allowed, false) => "allowed",
        (pb::Verdict::Allowed, true) => "would be allowed",
        (pb::Verdict::OverLimit, false) => "denied: over the limit, nothing was charged",
        (pb::Verdict::OverLimit, true) => "would be denied: over the limit",
        (pb::Verdict::Unavailable | pb::Verdict::Unspecified, _) => "denied: the limit is unavailable",
    };
    let degraded = if answer.degraded { " (degraded: a limit is unavailable)" } else { "" };
    if answer.unknown_domain {
        return format!(
            "{verdict}: no rule matched, because the domain is unknown; `leasehold rules status` lists the domains\n"
        );
    }
    if answer.matched.is_empty() {
        return format!(
            "{verdict}{degraded}: no rule matched, or only with an unlimited rate; `leasehold rules status` lists the domains, `rules explain` says why\n"
        );
    }
    let columns = [
        text("rule"),
        text("limit"),
        text("allowed"),
        number("remaining"),
        number("retry after"),
        number("reset after"),
        text("source"),
    ];
    let shaper_wait = shaper_wait(answer)
        .map_or_else(String::new, |wait| format!(" after waiting {}", output::duration(wait)));
    format!("{verdict}{shaper_wait}{degraded}\n\n") + &output::table(&columns, answer.matched.iter().map(row))
}

/// How long an admitted caller must wait for its turn, in nanoseconds: the longest of the enforced shapers' waits.
fn shaper_wait(answer: &pb::CheckResponse) -> Option<u64> {
    let enforced = answer.matched.iter().filter(|matched| !matched.shadow);
    enforced.filter_map(|matched| matched.wait.as_ref()).map(nanos).max().filter(|wait| *wait > 0)
}

fn row(matched: &pb::MatchedRule) -> Vec<String> {
    let shadow = if matched.shadow { " (shadow)" } else { "" };
    let mut row = vec![
        format!("{}{shadow}", matched.rule),
        matched.limit.as_ref().map_or_else(|| "-".to_owned(), describe_limit),
        if matched.allowed { "yes" } else { "no" }.to_owned(),
    ];
    row.extend(match matched.outcome() {
        pb::Outcome::Decided => {
            [matched.remaining.to_string(), retry(matched), duration_text(matched.reset_after.as_ref())]
        }
        pb::Outcome::Unavailable => ["unavailable".to_owned(), "-".to_owned(), "-".to_owned()],
        // The request lacks an attribute of the rule's key.
        pb::Outcome::Unidentified => ["no attribute".to_owned(), "-".to_owned(), "-".to_owned()],
        pb::Outcome::Unspecified => ["-".to_owned(), "-".to_owned(), "-".to_owned()],
    });
    row.push(source(matched).unwrap_or("-").to_owned());
    row
}

/// The decision's source. `None` if the rule was undecided, or an older server does not report it.
fn source(matched: &pb::MatchedRule) -> Option<&'static str> {
    match matched.source() {
        pb::Source::Owner => Some(Source::Owner.name()),
        pb::Source::Lease => Some(Source::Lease.name()),
        pb::Source::DenyCache => Some(Source::DenyCache.name()),
        pb::Source::Fallback => Some(Source::Fallback.name()),
        pb::Source::Unspecified => None,
    }
}

fn duration_text(length: Option<&Duration>) -> String {
    length.map_or_else(|| "-".to_owned(), |length| output::duration(nanos(length)))
}

/// A malformed duration counts as 0.
fn nanos(length: &Duration) -> u64 {
    duration::from_proto(*length).map_or(0, |length| length.0)
}

fn retry(matched: &pb::MatchedRule) -> String {
    match &matched.retry {
        None => "-".to_owned(),
        Some(pb::matched_rule::Retry::RetryAfter(wait)) => duration_text(Some(wait)),
        Some(pb::matched_rule::Retry::Never(_)) => "never".to_owned(),
    }
}

/// Returns a dash for a limit of a newer server that this version cannot read.
fn describe_limit(limit: &pb::Limit) -> String {
    if let Some(slots) = limit.concurrency() {
        return format!("{slots} in flight");
    }
    Limit::try_from(limit).map_or_else(|_| "-".to_owned(), |limit| describe(&limit))
}

pub(super) fn to_json(answer: &pb::CheckResponse) -> Value {
    let verdict = match answer.verdict() {
        pb::Verdict::Allowed => Verdict::Allowed.name(),
        pb::Verdict::OverLimit => Verdict::OverLimit.name(),
        pb::Verdict::Unavailable => Verdict::Unavailable.name(),
        pb::Verdict::Unspecified => "unspecified",
    };
    json!({
        "verdict": verdict,
        "degraded": answer.degraded,
        "unknown_domain": answer.unknown_domain,
        "rules_version": answer.rules_version,
        "matched": answer.matched.iter().map(matched_json).collect::<Vec<_>>(),
    })
}

fn matched_json(matched: &pb::MatchedRule) -> Value {
    let mut object = json!({
        "rule": matched.rule,
        "limit": matched.limit.as_ref().map(describe_limit),
        "shadow": matched.shadow,
        "allowed": matched.allowed,
    });
    match matched.outcome() {
        pb::Outcome::Decided => {
            object["source"] = source(matched).into();
            object["remaining"] = matched.remaining.into();
            object["retry_after_ns"] = match &matched.retry {
                None => Value::Null,
                Some(pb::matched_rule::Retry::RetryAfter(wait)) => nanos(wait).into(),
                Some(pb::matched_rule::Retry::Never(_)) => "never".into(),
            };
            object["reset_after_ns"] = matched.reset_after.as_ref().map(nanos).into();
            if let Some(wait) = &matched.wait {
                object["wait_ns"] = nanos(wait).into();
            }
        }
        pb::Outcome::Unavailable => object["error"] = "unavailable".into(),
        pb::Outcome::Unidentified => object["error"] = "unidentified".into(),
        pb::Outcome::Unspecified => {}
    }
    object
}
