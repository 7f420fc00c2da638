//! An engine over one shard with a frozen clock, and a fake of the surrounding process (its `Host`) that
//! supplies rules and records metrics.

use leasehold_limit::KeySecret;
use leasehold_limit::check::{Attribute, Descriptor, Verdict};
use leasehold_limit::rules::{RuleBook, parse};
use leasehold_model::{RulesVersion, Stamp};
use leasehold_shard::{Bounds, LimitSpec, Shard};
use parking_lot::Mutex;

use super::*;
use crate::{Active, LeaseSettings, ProposeError};

/// When everything happens.
const NOW: Stamp = Stamp(1_800_000_000_000_000_000);

pub(super) const NOT_READY_REASON: &str = "waiting for rules";
pub(super) const DEMANDS_MAX: usize = 256;

pub(super) struct SingleShard(Mutex<Shard>);

impl SingleShard {
    pub(super) fn new(bounds: Bounds) -> Self {
        Self(Mutex::new(Shard::new(bounds)))
    }

    pub(super) fn keys(&self) -> usize {
        self.0.lock().keys()
    }
}

impl Authority for SingleShard {
    fn patience(&self) -> Option<Duration> {
        None
    }

    async fn propose(&self, proposal: Proposal, _: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        assert_eq!(proposal.terms.len(), proposal.batch.limits.len(), "terms for each limit");
        let mut replies = self.0.lock().apply(&proposal.batch, NOW);
        Ok(ProposalReply::by_owner(replies.pop().expect("one command, one reply")))
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        _: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        assert_eq!(terms.len(), limits.len(), "terms for each limit");
        Ok(ProposalReply::by_owner(self.0.lock().preview(limits, acquire, NOW)))
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

/// Rules that a test changes, and what was counted.
pub(super) struct TestHost {
    active: Mutex<Option<Arc<Active<()>>>>,
    /// Takes effect at the next `set_rules`.
    pub(super) region: Mutex<Option<Region>>,
    /// The rules are only those of a cache, so the host is not ready.
    pub(super) is_stale: Mutex<bool>,
    pub(super) decided: Mutex<Vec<Verdict>>,
    pub(super) unmatched: Mutex<Vec<bool>>,
}

impl TestHost {
    pub(super) fn without_rules() -> Self {
        Self {
            active: Mutex::default(),
            region: Mutex::default(),
            is_stale: Mutex::default(),
            decided: Mutex::default(),
            unmatched: Mutex::default(),
        }
    }

    pub(super) fn with_rules(rules: &str) -> Self {
        let host = Self::without_rules();
        host.set_rules(rules);
        host
    }

    pub(super) fn set_rules(&self, rules: &str) {
        let domain = parse("rules", rules, &KeySecret::new([7; 16])).expect("valid rules");
        let mut active = self.active.lock();
        let version = active.as_ref().map_or(1, |active| active.book.version.0 + 1);
        let book = RuleBook::new(RulesVersion(version), vec![("rules".to_owned(), domain)]);
        let (book, region) = (Arc::new(book.expect("one domain")), self.region.lock().clone());
        *active = Some(Arc::new(Active { book, meters: (), region }));
    }

    /// Requests counted as allowed, over the limit and unavailable.
    pub(super) fn counts_allowed_over_limit_unavailable(&self) -> [usize; 3] {
        let decided = self.decided.lock();
        [Verdict::Allowed, Verdict::OverLimit, Verdict::Unavailable]
            .map(|verdict| decided.iter().filter(|counted| **counted == verdict).count())
    }
}

impl Host for TestHost {
    type Meters = ();

    fn active(&self) -> Option<Arc<Active<()>>> {
        self.active.lock().clone()
    }

    fn readiness(&self) -> Readiness {
        match &*self.active.lock() {
            Some(_) if !*self.is_stale.lock() => Readiness::Ready,
            Some(_) | None => Readiness::NotReady(NOT_READY_REASON.to_owned()),
        }
    }

    fn decided(&self, (): &(), answer: &Answer, _: Nanos) {
        self.decided.lock().push(answer.verdict);
    }

    fn unmatched(&self, domain_known: bool) {
        self.unmatched.lock().push(domain_known);
    }

    fn full(&self, domain_at_key_bound: &str) {
        assert_eq!(domain_at_key_bound, "d");
    }
}

pub(super) type TestEngine = Engine<SingleShard, TestHost>;

pub(super) fn engine_with_authority<A: Authority>(authority: A, rules: &str) -> Engine<A, TestHost> {
    Engine::new(TestHost::with_rules(rules), Arc::new(authority), DEMANDS_MAX)
}

pub(super) fn engine(rules: &str) -> TestEngine {
    engine_with_authority(SingleShard::new(Bounds::default()), rules)
}

pub(super) fn engine_with_key_and_reply_bounds(keys: u32, replies: u32, rules: &str) -> TestEngine {
    let bounds = Bounds { keys_per_tenant_max: keys, replies_per_tenant_max: replies, ..Bounds::default() };
    engine_with_authority(SingleShard::new(bounds), rules)
}

pub(super) fn request_with_cost<'a>(attributes: &[(&'a str, &'a str)], cost: u64) -> Request<'a> {
    let attributes = attributes.iter().map(|(name, value)| Attribute { name, value: value.as_bytes() });
    let descriptor = Descriptor { attributes: attributes.collect(), cost, limit_override: None };
    Request { domain: "d", descriptors: vec![descriptor], request_id: None }
}

pub(super) async fn check<A: Authority>(engine: &Engine<A, TestHost>, attributes: &[(&str, &str)]) -> Answer {
    engine.check(&request_with_cost(attributes, 1), None).await.expect("decided")
}

pub(super) async fn peek<A: Authority>(engine: &Engine<A, TestHost>, attributes: &[(&str, &str)]) -> Answer {
    engine.check(&request_with_cost(attributes, 0), None).await.expect("decided")
}

pub(super) fn remaining_per_rule(answer: &Answer) -> Vec<Option<u64>> {
    answer.matched().map(|matched| matched.decision().map(|decision| decision.remaining)).collect()
}

pub(super) const TEN_A_DAY_PER_USER: &str = "
domain: d
limits:
  - { name: exact, per: [user], limit: 10/day, algorithm: sliding_log }
";

/// One counter for everybody and one for each user, both with this failure mode.
pub(super) fn ten_a_day_overall_and_per_user(on_unavailable: &str) -> String {
    format!(
        "
domain: d
limits:
  - {{ name: everybody, limit: 10/day, on_unavailable: {on_unavailable} }}
  - {{ name: users, per: [user], limit: 10/day, on_unavailable: {on_unavailable} }}
"
    )
}
