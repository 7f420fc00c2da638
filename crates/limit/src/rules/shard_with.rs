//! `shard_with`: puts a rule's counters on the shards of another rule's, so that one hop decides a client's limits.
//!
//! Invariant: the other rule's keys stay as they are. It is not the default, because stored keys cannot be rehashed and
//! older sidecars would go on using them.

use std::collections::BTreeMap;

use super::error::{Position, Report, did_you_mean, quoted};
use super::fields::{Fields, expect_rule_name};
use super::rule::ParsedRule;
use crate::{DomainSecret, RuleKeys};

const FIELD: &str = "shard_with";

/// The field as written.
pub(super) struct ShardWith {
    pub(super) rule: String,
    at: Position,
    path: String,
}

impl ShardWith {
    pub(super) fn read(rule: &Fields<'_>, report: &mut Report<'_>) -> Option<Self> {
        let (node, path) = (rule.get(FIELD)?, rule.path(FIELD));
        report.needs_level_10(node.at, &path, FIELD);
        Some(Self { rule: expect_rule_name(node, &path, report)?.to_owned(), at: node.at, path })
    }
}

/// The keys of each rule. `names` also has those of invalid rules, which are reported already.
pub(super) fn keys(
    rules: &[ParsedRule],
    names: &[&str],
    secret: &DomainSecret,
    report: &mut Report<'_>,
) -> Vec<RuleKeys> {
    let by_name: BTreeMap<&str, &ParsedRule> = rules.iter().map(|rule| (&*rule.name, rule)).collect();
    let keys = |rule: &ParsedRule| {
        let own = RuleKeys::new(secret, &rule.name);
        let Some(ShardWith { rule: other, at, path }) = &rule.shard_with else { return own };
        let mut refuse = |problem: &str, fix: &str| {
            report.add(*at, path, format!("the rule {} {problem}", quoted(other)), fix)
        };
        match by_name.get(other.as_str()) {
            None if !names.contains(&other.as_str()) => {
                refuse(
                    "does not exist",
                    &format!(
                        "{}name another rule of this domain",
                        did_you_mean(other, names.iter().copied())
                    ),
                );
            }
            Some(other) if other.shard_with.is_some() => {
                refuse("has shard_with itself", "name a rule without it")
            }
            Some(other) if other.scope != rule.scope || !attributes(other).eq(attributes(rule)) => {
                refuse(
                    "has another per or scope",
                    "give both the same, in the same order, or leave shard_with out",
                );
            }
            Some(_) | None => {}
        }
        own.sharded_with(RuleKeys::new(secret, other))
    };
    rules.iter().map(keys).collect()
}

fn attributes(rule: &ParsedRule) -> impl Iterator<Item = &str> {
    rule.per.iter().map(|dimension| &*dimension.attribute)
}

#[cfg(test)]
mod tests {
    use crate::KeySecret;
    use crate::rules::{Domain, RuleError, parse};

    fn domain(fields: &str) -> Result<Domain, Vec<RuleError>> {
        let text = format!(
            "domain: api\nlimits: [{{ name: burst, limit: 5/s, {fields} }}, {{ name: daily, per: [user], limit: 9/day }}]"
        );
        parse("rules", &text, &KeySecret::new([1; 16]))
    }

    #[test]
    fn both_counters_are_on_one_shard_and_the_named_rule_keeps_its_keys() {
        let [apart, together] =
            ["per: [user]", "per: [user], shard_with: daily"].map(|fields| domain(fields).unwrap());
        let key = |domain: &Domain, rule: usize| domain.rules[rule].keys.key([Some(&b"ann"[..])].into_iter());
        assert_eq!(key(&together, 1), key(&apart, 1));
        assert_eq!(key(&together, 0).low, key(&together, 1).low);
        assert_ne!(key(&together, 0), key(&together, 1));
        assert!(together.unsupported_at(9).is_some() && together.unsupported_at(10).is_none());
    }

    #[test]
    fn a_rule_that_cannot_share_the_shard_is_refused() {
        for (fields, problem) in [
            ("per: [user], shard_with: dayly", "does not exist"),
            ("per: [user], shard_with: burst", "itself"),
            ("per: [ip], shard_with: daily", "another per"),
            ("per: [user], scope: region, shard_with: daily", "or scope"),
        ] {
            let errors = domain(fields).unwrap_err();
            assert!(
                errors[0].message.contains(problem) && errors[0].field == "limits[0].shard_with",
                "{errors:?}"
            );
        }
    }
}
