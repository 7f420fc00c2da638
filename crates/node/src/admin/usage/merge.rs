//! Merges the nodes' lists of hottest keys.
//!
//! Invariant: sampling aside, a count exceeds the true one by at most its `error`. If a node does not list a key, its upper
//! bound is added to both: the rule's `unlisted_max`, or the smallest count of a truncated list.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use leasehold_cluster::MemberReply;
use leasehold_front::top_keys::{TOP_KEYS_MAX, TopKey, TopKeysStatus};
use leasehold_model::Key;
use leasehold_wire::Message as _;
use leasehold_wire::proto::leasehold::v1 as pb;

type Rule = (String, String);

/// One node's list.
struct NodeList {
    keys: BTreeMap<(Rule, Key), TopKey>,
    /// For each rule, its total requests and the upper bound for an untracked key.
    rules: BTreeMap<Rule, (u64, u64)>,
    /// The upper bound for a key that was truncated from the list.
    truncated_max: u64,
}

/// Merges this node's list with the peers' responses, and keeps the top `keys_max`.
pub(super) fn merge_top_keys(
    own_list: TopKeysStatus,
    responses: Vec<MemberReply>,
    keys_max: u32,
) -> TopKeysStatus {
    let (mut window, sampled_one_in) = (own_list.window, own_list.sampled_one_in);
    let mut lists = vec![NodeList::of(own_list.keys)];
    let mut nodes_unanswered = Vec::new();
    for member in responses {
        match member.answer.and_then(|answer| pb::TopKeysResponse::decode(answer).ok()) {
            Some(response) => {
                let status = TopKeysStatus::from(response);
                window = window.max(status.window);
                lists.push(NodeList::of(status.keys));
            }
            None => nodes_unanswered.push(member.name.to_string()),
        }
    }
    let mut keys = merge(&lists);
    keys.sort_by(|a, b| (Reverse(a.requests), &a.rule, a.key).cmp(&(Reverse(b.requests), &b.rule, b.key)));
    keys.truncate(usize::try_from(keys_max).unwrap_or(usize::MAX));
    let nodes = u32::try_from(lists.len()).unwrap_or(u32::MAX);
    TopKeysStatus { keys, window, sampled_one_in, nodes, nodes_unanswered }
}

impl NodeList {
    fn of(keys: Vec<TopKey>) -> Self {
        let full = keys.len() >= usize::try_from(TOP_KEYS_MAX).unwrap_or(usize::MAX);
        let least = keys.iter().map(|key| key.requests).min().filter(|_| full);
        let rule = |key: &TopKey| (key.domain.clone(), key.rule.clone());
        let rules = keys.iter().map(|key| (rule(key), (key.rule_requests, key.unlisted_max))).collect();
        let keys = keys.into_iter().map(|key| ((rule(&key), key.key), key)).collect();
        Self { keys, rules, truncated_max: least.unwrap_or_default() }
    }

    /// The rule's total requests, and the upper bound for an unlisted key.
    fn rule(&self, rule: &Rule) -> (u64, u64) {
        let (requests, unlisted) = self.rules.get(rule).copied().unwrap_or_default();
        (requests, unlisted.max(self.truncated_max))
    }
}

fn merge(lists: &[NodeList]) -> Vec<TopKey> {
    let mut all: BTreeMap<&(Rule, Key), TopKey> = BTreeMap::new();
    for (id, key) in lists.iter().flat_map(|list| &list.keys) {
        all.entry(id).or_insert_with(|| summed(id, key, lists));
    }
    all.into_values().collect()
}

/// One key's counts at all nodes.
fn summed(id: &(Rule, Key), first: &TopKey, lists: &[NodeList]) -> TopKey {
    let mut sum = TopKey {
        requests: 0,
        error: 0,
        refused: 0,
        rule_requests: 0,
        unlisted_max: 0,
        values: Vec::new(),
        ..first.clone()
    };
    for list in lists {
        let (rule_requests, unlisted) = list.rule(&id.0);
        sum.rule_requests = sum.rule_requests.saturating_add(rule_requests);
        sum.unlisted_max = sum.unlisted_max.saturating_add(unlisted);
        let (requests, error) = match list.keys.get(id) {
            Some(key) => {
                sum.refused = sum.refused.saturating_add(key.refused);
                if sum.values.is_empty() {
                    sum.values.clone_from(&key.values);
                }
                (key.requests, key.error)
            }
            None => (unlisted, unlisted),
        };
        sum.requests = sum.requests.saturating_add(requests);
        sum.error = sum.error.saturating_add(error);
    }
    sum
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use leasehold_model::{Nanos, NodeId};

    use super::*;

    fn key(low: u64, requests: u64, unlisted_max: u64) -> TopKey {
        TopKey {
            domain: "d".to_owned(),
            rule: "r".to_owned(),
            key: Key { high: 0, low },
            values: vec![("user".to_owned(), format!("u{low}"))],
            requests,
            error: 1,
            refused: 2,
            rule_requests: 1_000,
            unlisted_max,
        }
    }

    fn status(keys: Vec<TopKey>) -> TopKeysStatus {
        let window = Nanos::from_secs(60);
        TopKeysStatus { keys, window, sampled_one_in: 64, nodes: 1, nodes_unanswered: Vec::new() }
    }

    fn response(name: &str, keys: Option<Vec<TopKey>>) -> MemberReply {
        let answer = keys.map(|keys| pb::TopKeysResponse::from(status(keys)).encode_to_vec().into());
        MemberReply { node: NodeId(1), name: Arc::from(name), answer }
    }

    #[test]
    fn counts_are_summed_and_an_unlisted_key_gets_the_upper_bound() {
        let own_list = status(vec![key(1, 100, 7), key(2, 50, 7)]);
        let all =
            merge_top_keys(own_list, vec![response("b", Some(vec![key(1, 30, 3), key(3, 200, 3)]))], 10);
        let counts: Vec<_> =
            all.keys.iter().map(|key| (key.key.low, key.requests, key.error, key.refused)).collect();
        assert_eq!(counts, [(3, 207, 8, 2), (1, 130, 2, 4), (2, 53, 4, 2)]);
        let first = &all.keys[0];
        assert_eq!((first.rule_requests, first.unlisted_max, all.nodes), (2_000, 10, 2));
        assert_eq!(first.values, [("user".to_owned(), "u3".to_owned())]);
    }

    #[test]
    fn unresponsive_nodes_are_named_and_the_list_is_truncated() {
        let own_list = status(vec![key(1, 100, 0), key(2, 50, 0)]);
        let silent = vec![response("b", None), response("c", Some(vec![]))];
        let all = merge_top_keys(own_list, silent, 1);
        assert_eq!((all.keys.len(), all.nodes, all.nodes_unanswered), (1, 2, vec!["b".to_owned()]));
    }
}
