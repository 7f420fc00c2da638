//! A standalone node's engine and shard, with the time of a replayed access log in place of the clock.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::{
    Active, Authority, CheckError, Decider, Engine, Host, LeaseSettings, Proposal, ProposalReply,
    ProposeError, Readiness,
};
use leasehold_limit::check::{Answer, Attribute, Descriptor, Request};
use leasehold_limit::rules::{Domain, Rule, RuleBook};
use leasehold_model::{Nanos, Stamp};
use leasehold_shard::{Acquire, Bounds, LimitSpec, Shard};
use parking_lot::Mutex;
use tokio::time::Instant;

/// One domain's rules and their counters.
pub struct Limiter {
    /// Where the rules came from.
    pub(super) file: String,
    /// The rules.
    pub domain: Domain,
    /// For an envoyproxy/ratelimit file: the key sequences that it has limits for. Each becomes a descriptor.
    descriptor_keys: Option<BTreeSet<Vec<Box<str>>>>,
    engine: Engine<Counters, Rules>,
}

/// The shard that decides, and the log's current time.
struct Counters(Mutex<(Shard, Stamp)>);

/// The active rule set. As the engine's [`Host`], it takes the place of a server process and records no metrics.
struct Rules(Arc<Active<()>>);

impl Limiter {
    /// A limiter with unused counters. `file` names the rules in reports.
    pub fn new(file: String, domain: Domain) -> Self {
        let keys_of =
            |rule: &Arc<Rule>| rule.per.iter().map(|dimension| dimension.attribute.clone()).collect();
        let descriptor_keys = domain.is_ratelimit().then(|| domain.rules.iter().map(keys_of).collect());
        let book =
            RuleBook { domains: [(Arc::clone(&domain.name), domain.clone())].into(), ..RuleBook::default() };
        let rules = Rules(Arc::new(Active { book: Arc::new(book), meters: (), region: None }));
        let bounds = Bounds { keys_max: u32::MAX, keys_per_tenant_max: u32::MAX, ..Bounds::default() };
        let counters = Arc::new(Counters(Mutex::new((Shard::new(bounds), Stamp::ZERO))));
        let demands_per_request_max = usize::try_from(bounds.items_max).unwrap_or(usize::MAX);
        let engine = Engine::new(rules, counters, demands_per_request_max);
        Self { file, domain, descriptor_keys, engine }
    }

    /// Every attribute that the rules look at.
    pub fn attributes(&self) -> impl Iterator<Item = &str> {
        self.domain.rules.iter().flat_map(|rule| attributes_of(rule))
    }

    /// The request that a proxy would send for these attributes.
    pub fn request<'a>(&'a self, attributes: &[Attribute<'a>], cost: u64) -> Request<'a> {
        let descriptor = |attributes| Descriptor { attributes, cost, limit_override: None };
        let find = |name: &str| attributes.iter().find(|attribute| attribute.name == name).copied();
        let descriptors = match &self.descriptor_keys {
            None => vec![descriptor(attributes.to_vec())],
            Some(descriptor_keys) => {
                let complete =
                    descriptor_keys.iter().filter_map(|keys| keys.iter().map(|key| find(key)).collect());
                complete.map(descriptor).collect()
            }
        };
        Request { domain: &self.domain.name, descriptors, request_id: None }
    }

    pub(super) async fn check(&self, request: &Request<'_>, at: Stamp) -> Result<Answer, CheckError> {
        self.engine.authority().0.lock().1 = at;
        self.engine.check(request, None).await
    }
}

/// The attributes in a rule's key, plain conditions, predicates (routes, wildcards and regular expressions) and `unless`.
pub(super) fn attributes_of(rule: &Rule) -> impl Iterator<Item = &str> {
    let predicates = rule.predicates().iter().chain(rule.exemptions().flatten());
    let conditions = rule.when.iter().map(|condition| &*condition.attribute);
    let dimensions = rule.per.iter().map(|dimension| &*dimension.attribute);
    conditions.chain(dimensions).chain(predicates.map(|predicate| predicate.attribute()))
}

impl Authority for Counters {
    fn patience(&self) -> Option<Duration> {
        None
    }

    async fn propose(&self, proposal: Proposal, _: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        let (shard, now) = &mut *self.0.lock();
        shard.apply(&proposal.batch, *now).pop().map(ProposalReply::by_owner).ok_or(ProposeError::Unreachable)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        _: &[LeaseSettings],
        acquire: &Acquire,
        _: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        let (shard, now) = &*self.0.lock();
        Ok(ProposalReply::by_owner(shard.preview(limits, acquire, *now)))
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

impl Host for Rules {
    type Meters = ();

    fn active(&self) -> Option<Arc<Active<()>>> {
        Some(Arc::clone(&self.0))
    }

    fn readiness(&self) -> Readiness {
        Readiness::Ready
    }

    fn decided(&self, (): &(), _: &Answer, _: Nanos) {}

    fn unmatched(&self, _domain_known: bool) {}

    /// Called when a domain is at its limit on counters, which a replay lifts.
    fn full(&self, _: &str) {}
}
