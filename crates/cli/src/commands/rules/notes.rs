//! Notes on rules that are valid, but may not do what their author expects.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_limit::rules::{Domain, OnUnavailable, Rule, is_unlimited};
use leasehold_limit::{Algorithm, Limit};
use leasehold_model::Nanos;

use super::fields::{self, Values};
use crate::output::visible;

const UNKNOWN: Nanos = Nanos(u64::MAX);

/// The notes on a domain, each starting with the names of its rules.
pub(super) fn notes(domain: &Domain) -> impl Iterator<Item = String> {
    let on_rule = |rule: &Rule| {
        let notes = [no_reserve(rule), no_overshoot(rule), slots(rule), narrow_network(rule), route(rule)];
        notes.map(|note| Some(format!("{}: {}", rule.name, note?)))
    };
    domain.rules.iter().flat_map(move |rule| on_rule(rule)).flatten().chain(separate_shards(domain))
}

/// What `on_unavailable: local` does if `limit` is too small for a reserve.
pub(super) fn without_reserve(rule: &Rule, limit: &Limit) -> &'static str {
    match rule.overshoot().and_then(|share| share.scale(limit)) {
        Some(_) => "admits only its max_overshoot",
        None => "acts as deny",
    }
}

/// Why `limit` has no reserve. The remedy for a small share is to raise `field`, if there is one.
pub(super) fn why_no_reserve(rule: &Rule, limit: &Limit, field: Option<&str>) -> String {
    if matches!(limit.algorithm(), Algorithm::Shaper { .. }) {
        return "a shaper has no reserve".to_owned();
    }
    let remedy = field.map(|field| format!("; lower edges, or raise {field}")).unwrap_or_default();
    format!("the share of each of {} sidecars is less than one token{remedy}", rule.edges)
}

fn no_reserve(rule: &Rule) -> Option<String> {
    (rule.on_unavailable == OnUnavailable::Local && rule.escrow.is_none()).then(|| {
        format!(
            "on_unavailable: local {} here, because {}",
            without_reserve(rule, &rule.limit),
            why_no_reserve(rule, &rule.limit, Some("local_share"))
        )
    })
}

fn no_overshoot(rule: &Rule) -> Option<String> {
    rule.overshoot()?.scale(&rule.limit).is_none().then(|| {
        format!(
            "max_overshoot has no effect here, because {}",
            why_no_reserve(rule, &rule.limit, Some("max_overshoot"))
        )
    })
}

fn slots(rule: &Rule) -> Option<String> {
    let outage =
        if rule.on_unavailable == OnUnavailable::Allow { "; it does not limit during an outage" } else { "" };
    rule.is_concurrency()
        .then(|| format!("only middleware and reservations take slots, not a proxy or a plain check{outage}"))
}

fn narrow_network(rule: &Rule) -> Option<String> {
    rule.names_part_of_ipv6_client().then(|| {
        "/v1/authorize and middleware send an IPv6 client's /64, which no narrower cidr matches; \
         write the /64, or set their IPv6 prefix to 128 and add normalize: { ip: ip }"
            .to_owned()
    })
}

fn route(rule: &Rule) -> Option<String> {
    let braced = rule.route_with_braces()?;
    Some(format!(
        "middleware sends route with its parameters in braces, in every framework: {}",
        visible(&braced)
    ))
}

/// Suggests `shard_with` for rules that count the same client on the same requests.
fn separate_shards(domain: &Domain) -> impl Iterator<Item = String> {
    let already_named: BTreeSet<_> = domain.rules.iter().filter_map(|rule| rule.shard_with()).collect();
    let mut groups = BTreeMap::<_, Vec<&Rule>>::new();
    for rule in &domain.rules {
        if !rule.per.is_empty() && rule.ratelimit().is_none() && rule.shard_with().is_none() {
            let per: Vec<_> = rule.per.iter().map(|dimension| &dimension.attribute).collect();
            let group = (fields::when(rule, Values::Unredacted), per, fields::scope(rule.scope));
            groups.entry(group).or_default().push(rule);
        }
    }
    groups.into_values().filter_map(move |rules| {
        let is_named = |rule: &Rule| already_named.contains(&*rule.name);
        // The named rule keeps its counts, which matter most over a long period.
        let named = rules.iter().max_by_key(|rule| (is_named(rule), longest_period(rule)))?;
        let may_move = |rule: &&&Rule| {
            rule.name != named.name
                && !is_named(rule)
                && longest_period(rule) <= longest_period(named)
                && longest_period(rule) != UNKNOWN
        };
        let names: Vec<_> = rules.iter().filter(may_move).map(|rule| &*rule.name).collect();
        (!names.is_empty()).then(|| {
            format!(
                "{}: shard_with: {} would decide a client's limits in one hop; \
                 adding it restarts a rule's counts, and needs up-to-date sidecars",
                names.join(", "),
                named.name
            )
        })
    })
}

/// Also of its overrides. [`UNKNOWN`] if customers' limits are set elsewhere.
fn longest_period(rule: &Rule) -> Nanos {
    if rule.caller_limit() || is_unlimited(&rule.limit) || rule.limit.n() == 0 {
        return UNKNOWN;
    }
    rule.overrides.values().map(|one| one.limit.period()).fold(rule.limit.period(), Nanos::max)
}

#[cfg(test)]
mod tests {
    use leasehold_limit::rules::parse;

    use super::*;
    use crate::commands::rules::lint::DUMMY_KEY_SECRET;

    #[test]
    fn a_network_narrower_than_an_ipv6_client_is_noted() {
        for (top, condition, is_noted) in [
            ("", "when: { ip: { cidr: '2001:db8::5/128' } }", true),
            ("", "unless: { ip: { cidr: [10.0.0.1/32, '2001:db8::/120'] } }", true),
            ("", "when: { ip: { not: { cidr: '2001:db8::/65' } } }", true),
            ("", "when: { ip: { cidr: [10.0.0.1/32, '2001:db8::/64'] } }", false),
            ("", "when: { ip: { cidr: '64:ff9b::/96' } }", false),
            ("normalize: { ip: ip }", "when: { ip: { cidr: '2001:db8::5/128' } }", false),
        ] {
            let text = format!("domain: api\n{top}\nlimits: [{{ name: a, limit: 5/s, {condition} }}]");
            let count = notes(&parse("rules", &text, &DUMMY_KEY_SECRET).unwrap()).count();
            assert_eq!(count, usize::from(is_noted), "{text}");
        }
    }

    #[test]
    fn a_route_in_a_frameworks_own_spelling_is_noted() {
        for (condition, better) in [
            ("when: { route: '/users/:id' }", Some("/users/{id}")),
            ("unless: { route: [/health, '/files/<name>'] }", Some("/files/{name}")),
            ("when: { route: '/users/{id}' }", None),
            ("when: { target: '/users/:id' }", None),
        ] {
            let text = format!("domain: api\nlimits: [{{ name: a, limit: 5/s, {condition} }}]");
            let notes: String = notes(&parse("rules", &text, &DUMMY_KEY_SECRET).unwrap()).collect();
            assert!(
                better.map_or(notes.is_empty(), |better| notes.ends_with(better)),
                "{condition}: {notes}"
            );
        }
    }

    #[test]
    fn shard_with_is_suggested_only_for_rules_of_one_client_that_match_together() {
        let daily = "name: daily, per: [user], limit: 9/day";
        let is_paid = "when: { plan: paid }";
        for (first, second, is_suggested) in [
            ("per: [user]", daily.to_owned(), true),
            ("per: [user]", daily.replace("9/day", "unlimited"), true),
            (&format!("per: [user], {is_paid}"), format!("{daily}, {is_paid}"), true),
            ("per: [user], when: { plan: free }", format!("{daily}, {is_paid}"), false),
            ("per: [user], shard_with: daily", daily.to_owned(), false),
            ("per: [user]", format!("{daily}, shard_with: burst"), false),
            ("per: [user], scope: region", daily.to_owned(), false),
            ("per: [ip]", daily.to_owned(), false),
        ] {
            let text =
                format!("domain: api\nlimits: [{{ name: burst, limit: 5/s, {first} }}, {{ {second} }}]");
            let notes: Vec<_> = notes(&parse("rules", &text, &DUMMY_KEY_SECRET).unwrap()).collect();
            assert_eq!(notes.len(), usize::from(is_suggested), "{text}: {notes:?}");
            assert!(notes.iter().all(|note| note.starts_with("burst: shard_with: daily ")), "{notes:?}");
        }
    }
}
