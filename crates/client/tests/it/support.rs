//! A client, its owner, and rules that a test changes.

use std::sync::Arc;

use leasehold_client::{AuthoritySettings, Client, KnownRules};
use leasehold_limit::check::{Answer, Attribute, Source, Verdict};
use leasehold_limit::rules::RuleBook;
use leasehold_model::{Key, RulesVersion, Stamp};
use leasehold_shard::LimitSpec;
use tokio::sync::watch;

use crate::owner::{Edge, Faults, Owner};

const SECRET: [u8; 16] = [7; 16];

/// Holders that share one owner and one rule set.
pub(crate) struct World {
    pub(crate) owner: Arc<Owner>,
    rules: watch::Sender<Option<Arc<KnownRules>>>,
}

pub(crate) type TestClient = Client<Edge>;

impl World {
    /// `limits` are the lines of a rule file below `limits:`.
    pub(crate) fn new(limits: &str, faults: Faults) -> Self {
        let owner = Owner::new(faults);
        Self { owner, rules: watch::Sender::new(Some(rules(1, limits))) }
    }

    pub(crate) fn change_rules(&self, version: u64, limits: &str) {
        self.rules.send_replace(Some(rules(version, limits)));
    }

    /// As when a node without data restarts.
    pub(crate) fn change_secret(&self, file: &str) {
        let rules = KnownRules::of(RulesVersion(1), [8; 16], [file.to_owned()]).expect("valid rules");
        self.rules.send_replace(Some(Arc::new(rules)));
    }

    pub(crate) fn remove_rules(&self, version: u64) {
        let none = KnownRules::of(RulesVersion(version), SECRET, Vec::<String>::new()).expect("valid rules");
        self.rules.send_replace(Some(Arc::new(none)));
    }

    pub(crate) fn client(&self, edge: u128) -> TestClient {
        self.client_with(edge, AuthoritySettings::default())
    }

    pub(crate) fn client_with(&self, edge: u128, settings: AuthoritySettings) -> TestClient {
        Client::over(
            Edge::new(&self.owner, edge),
            self.rules.subscribe(),
            Arc::new(self.owner.clock),
            settings,
        )
    }

    pub(crate) fn book(&self) -> Arc<RuleBook> {
        Arc::clone(&self.rules.borrow().as_ref().expect("rules are known").book)
    }

    /// Units left of a rule's counter at its owner.
    pub(crate) fn left(&self, rule: &str, attributes: &[(&str, &str)]) -> u64 {
        let (key, spec) = self.counter(rule, attributes);
        self.owner.look(key, &spec).remaining
    }

    pub(crate) fn counter(&self, rule: &str, attributes: &[(&str, &str)]) -> (Key, LimitSpec) {
        let book = self.book();
        let attributes: Vec<_> =
            attributes.iter().map(|(name, value)| Attribute { name, value: value.as_bytes() }).collect();
        let matched = book.matching("api", &attributes).expect("the domain");
        let matched = matched.into_iter().find(|matched| &*matched.rule.name == rule).expect("the rule");
        let spec = LimitSpec {
            tenant: matched.rule.tenant,
            version: book.version,
            since: Stamp::ZERO,
            limit: matched.limit.as_ref().clone(),
        };
        (matched.key.expect("a counter"), spec)
    }
}

fn rules(version: u64, limits: &str) -> Arc<KnownRules> {
    let field = if limits.starts_with("descriptors:") { "" } else { "limits:\n" };
    let text = format!("domain: api\n{field}{limits}");
    Arc::new(KnownRules::of(RulesVersion(version), SECRET, [text]).expect("valid rules"))
}

/// One check of a user's request.
pub(crate) async fn check(client: &TestClient, user: &str) -> Answer {
    client.check("api", &[("user", user)], 1).await.expect("an answer")
}

pub(crate) async fn allowed(client: &TestClient, user: &str) -> bool {
    check(client, user).await.verdict == Verdict::Allowed
}

/// Who decided each rule that applied.
pub(crate) fn sources(answer: &Answer) -> Vec<Source> {
    answer.matched().map(|matched| matched.source).collect()
}
