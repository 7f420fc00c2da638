//! Looks up and caches the text of each rule's limit, such as `5/min`, for the status page.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_limit::KeySecret;
use leasehold_limit::rules::{self};
use tokio::sync::Mutex;

use crate::Admin;
use crate::traffic::RuleTraffic;

/// A cache of the most recently requested domains. Each is parsed again only when its text changes.
#[derive(Default)]
pub(super) struct LimitTextCache(Mutex<BTreeMap<String, Parsed>>);

#[derive(Default)]
struct Parsed {
    source: String,
    by_rule: BTreeMap<Arc<str>, String>,
}

impl LimitTextCache {
    /// The limit of each rule, or `None` if this process does not have the rule.
    pub(super) async fn of(&self, admin: &impl Admin, rules: &[RuleTraffic]) -> Vec<Option<String>> {
        let domains: BTreeSet<&str> = rules.iter().map(|rule| &*rule.domain).collect();
        let mut cache = self.0.lock().await;
        cache.retain(|domain, _| domains.contains(&**domain));
        for domain in domains {
            let source = admin.rules_get(domain).map(|(source, _)| source).unwrap_or_default();
            let parsed = cache.entry(domain.to_owned()).or_default();
            if parsed.source != source {
                *parsed = tokio::task::spawn_blocking(|| parse(source)).await.unwrap_or_default();
            }
        }
        rules.iter().map(|rule| cache.get(&*rule.domain)?.by_rule.get(&*rule.rule).cloned()).collect()
    }
}

fn parse(source: String) -> Parsed {
    // No counter key is used, so any secret will do.
    let domains =
        rules::parse_all(rules::UPLOADED_FILE_NAME, &source, &KeySecret::new([0; 16])).unwrap_or_default();
    let rules = domains.iter().flat_map(|domain| &domain.rules);
    Parsed {
        by_rule: rules.map(|rule| (Arc::clone(&rule.name), rule.describe(&rule.limit))).collect(),
        source,
    }
}
