//! `leasehold keys`: lists the most requested keys.

use clap::Subcommand;
use leasehold_wire::duration;
use leasehold_wire::proto::leasehold::v1 as pb;
use serde_json::{Map, Value, json};

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, count, number, table, text};
use crate::remote::AdminServer;

/// Digits of a key's hash that a table shows: enough to tell rows apart. JSON has all 32.
const DIGITS: usize = 8;

/// In nanoseconds. A shorter window means that sampling has just started.
const SECOND: u64 = 1_000_000_000;

/// What can be done with keys.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// List the cluster's hot keys of the last minute or two, estimated from a sample.
    Top(TopArgs),
}

/// Arguments of `leasehold keys top`.
#[derive(Debug, clap::Args)]
pub(crate) struct TopArgs {
    /// Only keys of this domain.
    #[arg(long)]
    domain: Option<String>,
    /// How many to list, at most 1000.
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000), value_name = "N")]
    limit: u32,
    /// Show attribute values instead of hashes. Requires admin.show_key_values.
    #[arg(long)]
    show_values: bool,
    /// Count only this node's requests.
    #[arg(long)]
    this_node: bool,
    #[command(flatten)]
    server: AdminServer,
}

/// Runs the command.
pub(super) fn run(command: &Command, format: Format) -> Result<Outcome, Failure> {
    let Command::Top(args) = command;
    let request = pb::TopKeysRequest {
        domain: args.domain.clone().unwrap_or_default(),
        limit: args.limit,
        show_values: args.show_values,
        this_node: args.this_node,
    };
    let response = args.server.call(request, async |client, request| client.top_keys(request).await)?;
    match format {
        Format::Json => output::json(&as_json(&response, args.show_values)),
        Format::Table | Format::Svg => output::raw(&as_text(&response, args.show_values)),
    }
    Ok(Outcome::Done)
}

fn as_text(response: &pb::TopKeysResponse, show_values: bool) -> String {
    let window = response.window.and_then(|window| duration::from_proto(window).ok()).unwrap_or_default();
    let scope = match response.nodes {
        0 | 1 => "this node".to_owned(),
        nodes => format!("{nodes} nodes"),
    };
    let sampling = format!(
        "in the last {}, at {scope}, from one request in {}",
        output::seconds(window.0),
        response.sampled_one_in
    );
    let missing = match &*response.nodes_unanswered {
        [] => String::new(),
        unreachable => {
            format!("missing, as they did not answer: {}\n", output::visible(&unreachable.join(", ")))
        }
    };
    if response.keys.is_empty() && window.0 < SECOND {
        return format!(
            "no key has been sampled yet at {scope}, from one request in {}\n{missing}",
            response.sampled_one_in
        );
    }
    if response.keys.is_empty() {
        return format!("no key was sampled {sampling}\n{missing}");
    }
    let columns = [
        text("domain"),
        text("rule"),
        text("key"),
        number("requests"),
        number("error"),
        number("refused"),
        number("share"),
    ];
    let rows = response.keys.iter().map(|key| {
        vec![
            key.domain.clone(),
            key.rule.clone(),
            key_name(key, show_values),
            // If the margin of `error` is as large as the estimate, only an upper bound is meaningful.
            if key.error < key.requests {
                count(key.requests)
            } else {
                format!("< {}", count(key.requests.saturating_add(key.error)))
            },
            if key.error < key.requests { count(key.error) } else { "-".to_owned() },
            count(key.refused),
            share(key),
        ]
    });
    let untracked_max = response.keys.iter().map(|key| key.unlisted_max).max().unwrap_or_default();
    let hashes = if show_values && response.keys.iter().any(|key| key.values.is_empty()) {
        "a hash has no values: its rule has no per, or only sidecars have sampled it\n"
    } else {
        ""
    };
    format!(
        "{}{sampling}\nrequests are estimates, ± error (95 %); an untracked key had {} at most\n{hashes}{missing}",
        table(&columns, rows),
        count(untracked_max)
    )
}

/// The key's values if they are wanted and known, or else its hash.
pub(super) fn key_name(key: &pb::TopKey, show_values: bool) -> String {
    if !show_values || key.values.is_empty() {
        return key.key.chars().take(DIGITS).collect();
    }
    let pairs = key.values.iter().map(|pair| format!("{}={}", pair.name, pair.value));
    output::visible(&pairs.collect::<Vec<_>>().join(" "))
}

/// The key's share of its rule's requests.
fn share(key: &pb::TopKey) -> String {
    let percent = key.requests.saturating_mul(100) / key.rule_requests.max(1);
    format!("{percent}%")
}

/// In the shape of `GET /v1/keys/top`.
fn as_json(response: &pb::TopKeysResponse, show_values: bool) -> Value {
    let keys = response.keys.iter().map(|key| {
        let values = key.values.iter().map(|pair| (pair.name.clone(), Value::from(pair.value.as_str())));
        json!({
            "domain": key.domain,
            "rule": key.rule,
            "key": key.key,
            "values": show_values.then(|| values.collect::<Map<_, _>>()),
            "requests": key.requests,
            "error": key.error,
            "refused": key.refused,
            "rule_requests": key.rule_requests,
            "unlisted_max": key.unlisted_max,
        })
    });
    let window = response.window.and_then(|window| duration::from_proto(window).ok()).unwrap_or_default();
    json!({
        "keys": keys.collect::<Vec<_>>(),
        "window_ms": window.millis_ceil(),
        "sampled_one_in": response.sampled_one_in,
        "nodes": response.nodes,
        "nodes_unanswered": response.nodes_unanswered,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn response() -> pb::TopKeysResponse {
        let pair = |name: &str, value: &str| pb::KeyValue { name: name.to_owned(), value: value.to_owned() };
        let key = pb::TopKey {
            domain: "checkout".to_owned(),
            rule: "per-user".to_owned(),
            key: "00112233445566778899aabbccddeeff".to_owned(),
            values: vec![pair("user", "ann"), pair("zone", "\x1b[2J")],
            requests: 64_000,
            error: 640,
            refused: 1_280,
            rule_requests: 128_000,
            unlisted_max: 640,
        };
        let all = pb::TopKey { rule: "all".to_owned(), values: Vec::new(), ..key.clone() };
        let window = Some(duration::to_proto(leasehold_model::Nanos::from_secs(90)));
        let nodes_unanswered = vec!["us-2".to_owned()];
        pb::TopKeysResponse { keys: vec![key, all], window, sampled_one_in: 64, nodes: 2, nodes_unanswered }
    }

    #[test]
    fn keys_are_listed_by_hash_with_their_error_margin() {
        let text = as_text(&response(), false);
        assert_eq!(
            text,
            "\
DOMAIN    RULE      KEY       REQUESTS  ERROR  REFUSED  SHARE
checkout  per-user  00112233    64,000    640    1,280    50%
checkout  all       00112233    64,000    640    1,280    50%
in the last 1m 30s, at 2 nodes, from one request in 64
requests are estimates, ± error (95 %); an untracked key had 640 at most
missing, as they did not answer: us-2
"
        );
        assert!(text.lines().all(|line| line.chars().count() <= 80));
        assert_eq!(as_json(&response(), false)["keys"][0]["values"], Value::Null);
    }

    #[test]
    fn values_are_shown_on_request_without_control_characters() {
        let text = as_text(&response(), true);
        assert!(text.contains("user=ann zone=\u{fffd}[2J"), "{text}");
        assert!(text.contains("all       00112233") && text.contains("only sidecars"), "{text}");
        assert_eq!(as_json(&response(), true)["keys"][0]["values"]["user"], "ann");
    }

    #[test]
    fn an_empty_sample_is_reported() {
        let none = pb::TopKeysResponse { sampled_one_in: 64, ..Default::default() };
        assert_eq!(
            as_text(&none, false),
            "no key has been sampled yet at this node, from one request in 64\n"
        );
        let window = Some(duration::to_proto(leasehold_model::Nanos::from_millis(61_500)));
        let later = pb::TopKeysResponse { window, ..none };
        assert_eq!(
            as_text(&later, false),
            "no key was sampled in the last 1m 1s, at this node, from one request in 64\n"
        );
    }
}
