//! `leasehold rules explain`: shows how each rule treats one request, offline or against a server.

use std::fmt::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::anyhow;
use leasehold_client::{CallerLimit, CheckError};
use leasehold_limit::check::Attribute;
use leasehold_limit::rules::rate::describe;
use leasehold_limit::rules::{Domain, Escrow, Matched, Mismatch, OnUnavailable, Rule};
use leasehold_limit::{Consistency, Decision, TokenRequest};
use leasehold_model::Stamp;
use leasehold_wire::proto::leasehold::v1 as pb;
use serde_json::{Value, json};

use super::fields::{Values, escape_bytes, exemption, pattern};
use super::lint;
use super::request::Request;
use crate::certificates::Certificates;
use crate::commands::check;
use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};
use crate::remote::{ConnectOptions, Remote, block_on, parse_duration};

/// Arguments of `leasehold rules explain`.
#[derive(Debug, clap::Args)]
#[command(
    after_help = "A request: {\"domain\": \"api\", \"peer\": \"10.0.0.1:4000\", \"headers\": [[\"X-Forwarded-For\", \"203.0.113.7\"]], \
                  \"trusted\": [\"10.0.0.0/8\"], \"header\": \"x-forwarded-for\", \"v6_prefix\": 64, \
                  \"attributes\": {\"path\": \"/login\"}, \"cost\": 1}. Everything but the domain may be left out."
)]
pub(crate) struct Args {
    /// A rule file, or a folder of them.
    #[arg(long, value_name = "FILE|DIR")]
    rules: PathBuf,
    /// The request, as JSON; `-` reads standard input.
    #[arg(long, value_name = "REQ.json")]
    request: PathBuf,
    /// The customer's numbers for a rule with `caller_limit`, such as tokens=5000/day.
    #[arg(long, value_name = "RULE=LIMIT", value_parser = check::parse_limit)]
    limit: Vec<pb::CallerLimit>,
    /// Ask this running server what a peek would answer, instead of a fresh counter.
    #[arg(long, value_name = "URL")]
    server: Option<String>,
    #[command(flatten)]
    certificates: Certificates,
    /// How long to wait for the server.
    #[arg(long, default_value = "5s", value_parser = parse_duration, value_name = "TIME")]
    timeout: std::time::Duration,
}

/// Runs the command.
pub(super) fn run(args: &Args, format: Format) -> Result<Outcome, Failure> {
    let domains = read_rules(&args.rules)?;
    let request = Request::read(&args.request)?;
    let names: Vec<_> = domains.iter().map(|domain| domain.name.to_string()).collect();
    let domain = domains.into_iter().find(|domain| *domain.name == *request.domain).ok_or_else(|| {
        Failure::error(anyhow!("domain {:?} has no rules in {}", request.domain, args.rules.display()))
            .with_next_step(format!("the domains there are: {}", names.join(", ")))
    })?;
    let verdicts = evaluate(&domain, &request, &args.limit).map_err(Failure::error)?;
    let server_answer = args.server.as_ref().map(|server| peek(server, args, &request)).transpose()?;
    match format {
        Format::Json => output::json(&to_json(&request, &verdicts, server_answer.as_ref())),
        Format::Table | Format::Svg => {
            output::raw(&output::visible(&to_text(&request, &verdicts, server_answer.is_none())));
            if let Some(answer) = &server_answer {
                let for_cost = if request.cost > 1 { ", for a cost of 1" } else { "" };
                output::line(format!("\nthe server says{for_cost}:"));
                check::show(answer, true, format);
            }
        }
    }
    Ok(Outcome::Done)
}

fn read_rules(path: &Path) -> Result<Vec<Domain>, Failure> {
    let (domains, mistakes) = lint::read(&lint::rule_files(&[path.to_owned()])?)?;
    if !mistakes.is_empty() {
        lint::show_mistakes(&mistakes);
        return Err(Failure::error(anyhow!("{} in the rules", output::plural(mistakes.len(), "mistake"))));
    }
    Ok(domains.into_iter().map(|(_, domain)| domain).collect())
}

fn peek(url: &str, args: &Args, request: &Request) -> Result<pb::CheckResponse, Failure> {
    let attributes = request.attributes.iter();
    let message = pb::PeekRequest {
        domain: request.domain.clone(),
        attributes: attributes
            .map(|(name, value)| pb::Attribute { name: name.clone(), value: value.clone().into() })
            .collect(),
    };
    block_on(async {
        let (certificates, timeout) = (&args.certificates, args.timeout);
        let remote = Remote::connect(ConnectOptions { url, flag: "--server", certificates, timeout }).await?;
        check::send_peek(&remote, message, &args.limit).await
    })
}

/// One rule's match and decision, or the reason that it does not apply.
struct Verdict<'a> {
    rule: &'a Arc<Rule>,
    result: Result<(Matched, Option<Decision>), String>,
    /// A note on where the limit comes from. Empty for the rule's own.
    origin: &'static str,
}

fn evaluate<'a>(
    domain: &'a Domain,
    request: &Request,
    limits: &[pb::CallerLimit],
) -> Result<Vec<Verdict<'a>>, CheckError> {
    let attributes: Vec<_> =
        request.attributes.iter().map(|(name, value)| Attribute { name, value }).collect();
    let limits: Vec<_> =
        limits.iter().map(|one| CallerLimit::new(&one.rule, &one.limit, one.burst)).collect();
    let results: Vec<_> = domain.rules.iter().map(|rule| Rule::explain(rule, &attributes)).collect();
    let mut applied = results.iter().flatten().cloned().collect();
    CallerLimit::apply_all(&limits, domain, &mut applied)?;
    let verdicts = domain.rules.iter().zip(results).map(|(rule, result)| {
        let skipped = |reason| Verdict { rule, result: Err(reason), origin: "" };
        let declared = match result {
            Ok(matched) => matched.limit,
            Err(mismatch) => return skipped(why_not(mismatch, &attributes)),
        };
        let Some(matched) = applied.iter().find(|matched| Arc::ptr_eq(&matched.rule, rule)) else {
            return skipped("--limit makes it unlimited".to_owned());
        };
        let origin = match (Arc::ptr_eq(&matched.limit, &declared), Arc::ptr_eq(&declared, &rule.limit)) {
            (false, _) => ", from --limit",
            (true, false) => ", from an override",
            (true, true) => "",
        };
        Verdict { rule, result: Ok((matched.clone(), decide_fresh(matched, request.cost))), origin }
    });
    Ok(verdicts.collect())
}

/// The decision of an unused counter. Whatever its cost, a request needs one concurrency slot or post-paid token.
fn decide_fresh(matched: &Matched, cost: u64) -> Option<Decision> {
    let ask = if cost <= 1 || matched.rule.is_concurrency() || matched.rule.post_paid() {
        TokenRequest::PEEK
    } else {
        TokenRequest::exactly(cost)
    };
    // `owner()` is the limit that the owner enforces: the declared one, less the fallback reserve.
    matched.key.map(|_| matched.owner().decide(&matched.owner().fresh(), Stamp::ZERO, ask))
}

/// Why a rule doesn't apply, in words.
fn why_not(mismatch: Mismatch<'_>, attributes: &[Attribute<'_>]) -> String {
    let differs = |name: &str, wanted: &str| {
        let found = attributes.iter().find(|attribute| attribute.name == name);
        format!(
            "{name} is {}, and must be {wanted}",
            found.map_or_else(|| "absent".to_owned(), |found| escape_bytes(found.value))
        )
    };
    match mismatch {
        Mismatch::Condition(condition) => {
            differs(&condition.attribute, &pattern(&condition.pattern, Values::Unredacted))
        }
        Mismatch::Predicate(predicate) => differs(predicate.attribute(), predicate.written()),
        Mismatch::Exempt(all) => format!("the request is exempt by {}", exemption(all, Values::Unredacted)),
        Mismatch::Absent(dimension) => {
            format!("{} is absent, and is part of its key", dimension.attribute)
        }
        Mismatch::Unlimited => "it is unlimited for these values".to_owned(),
        Mismatch::OtherDescriptor => {
            "the attributes, in this order, do not lead to its descriptor".to_owned()
        }
        _ => "it does not apply".to_owned(),
    }
}

fn to_text(request: &Request, verdicts: &[Verdict<'_>], fresh: bool) -> String {
    let mut text = format!("domain      {}\n", request.domain);
    if let Some(client) = &request.client {
        let _ = writeln!(text, "client      {client}");
    }
    for (index, (name, value)) in request.attributes.iter().enumerate() {
        let label = if index == 0 { "attributes" } else { "" };
        let _ = writeln!(text, "{label:<12}{name} = {}", escape_bytes(value));
    }
    let _ = writeln!(text, "cost        {}", request.cost);
    for Verdict { rule, result, origin } in verdicts {
        match result {
            Ok((matched, decision)) => {
                let shadow = if rule.shadow { " (shadow: recorded, not enforced)" } else { "" };
                let numbers = matched.rule.describe(&matched.limit);
                let algorithm = matched.rule.algorithm_name(&matched.limit);
                let _ = write!(
                    text,
                    "\n{} applies{shadow}\n  limit     {numbers}, {algorithm}{origin}\n",
                    rule.name
                );
                let _ = writeln!(text, "  regions   {}", across_regions(matched));
                if let Some(reserve) = describe_reserve(matched) {
                    let _ = writeln!(text, "  reserve   {reserve}");
                }
                match matched.key {
                    Some(key) => {
                        let _ = writeln!(text, "  counter   {key}");
                    }
                    None => text.push_str(
                        "  counter   none: an attribute of the key is absent or ambiguous, so it refuses\n",
                    ),
                }
                if let (Some(decision), true) = (decision, fresh) {
                    let _ = writeln!(text, "  answer    {}", answer(decision));
                }
            }
            Err(reason) => {
                let _ = write!(text, "\n{} does not apply\n  because   {reason}\n", rule.name);
            }
        }
    }
    text.push_str("\nA server hashes keys with its own secret, so its counter names differ.\n");
    if fresh {
        text.push_str("The answers are those of fresh counters; --server asks a running node for its own.\n");
    }
    text
}

fn across_regions(matched: &Matched) -> &'static str {
    match matched.rule.consistency(&matched.limit) {
        None => "regional: each counts separately",
        Some(Consistency::Strict) => "strict: each decides locally, and together they never exceed it",
        Some(Consistency::SingleOwner) => "single owner: a check can take a round trip to another region",
        Some(_) => "eventual: each decides locally, by the usage that has reached it",
    }
}

/// Describes the fallback reserve of a rule with `on_unavailable: local`.
fn describe_reserve(matched: &Matched) -> Option<String> {
    let rule = &matched.rule;
    let sidecar_limit = matched
        .escrow
        .as_ref()
        .and_then(|Escrow { owner: owner_limit, each: share }| share.scale(owner_limit));
    match sidecar_limit {
        Some(sidecar_limit) => Some(format!(
            "each of {} sidecars may spend {} while the owner is unreachable; the owner enforces {}",
            rule.edges,
            describe(&sidecar_limit),
            describe(matched.owner())
        )),
        None if rule.on_unavailable == OnUnavailable::Local => Some(format!(
            "nothing: {}, so local {}",
            super::notes::why_no_reserve(rule, &matched.limit, None),
            super::notes::without_reserve(rule, &matched.limit)
        )),
        None => None,
    }
}

fn answer(decision: &Decision) -> String {
    let left = decision.remaining.saturating_add(decision.granted);
    if decision.allowed {
        return format!("would allow, {left} left");
    }
    format!("would deny, {left} left, retry after {}", output::retry_after(decision.retry_after))
}

fn to_json(request: &Request, verdicts: &[Verdict<'_>], server_answer: Option<&pb::CheckResponse>) -> Value {
    let attributes: serde_json::Map<_, _> = request
        .attributes
        .iter()
        .map(|(name, value)| (name.clone(), Value::from(escape_bytes(value))))
        .collect();
    let rules = verdicts.iter().map(|Verdict { rule, result, .. }| match result {
        Ok((matched, decision)) => json!({
            "rule": &*rule.name,
            "applies": true,
            "shadow": rule.shadow,
            "limit": matched.rule.describe(&matched.limit),
            "algorithm": matched.rule.algorithm_name(&matched.limit),
            "set_aside": describe_reserve(matched),
            "consistency": rule.consistency(&matched.limit).map_or("regional", Consistency::name),
            "key": matched.key.map(|key| key.to_string()),
            "fresh_counter": decision.map(|decision| json!({
                "allowed": decision.allowed,
                "remaining": decision.remaining.saturating_add(decision.granted),
            })),
        }),
        Err(reason) => json!({ "rule": &*rule.name, "applies": false, "because": reason }),
    });
    json!({
        "domain": request.domain,
        "client": request.client,
        "attributes": attributes,
        "cost": request.cost,
        "rules": rules.collect::<Vec<_>>(),
        "server": server_answer.map(check::to_json),
    })
}

#[cfg(test)]
mod tests {
    use leasehold_limit::rules::parse;

    use super::*;

    #[test]
    fn only_a_post_paid_rule_allows_a_cost_above_its_limit() {
        let text = "{ domain: d, limits: [{ name: a, limit: 10/day }, { name: b, limit: 10/day, post_paid: true }] }";
        let domain = parse("rules", text, &lint::DUMMY_KEY_SECRET).unwrap();
        let allows = |rule| decide_fresh(&Rule::matched(rule, &[]).unwrap(), 50).unwrap().allowed;
        assert_eq!(domain.rules.iter().map(allows).collect::<Vec<_>>(), [false, true]);
    }
}
