//! From a request to its plan: which rules match, and what each does to its counter.

use std::sync::Arc;

use leasehold_limit::check::{Descriptor, DescriptorAnswer, Outcome, Request, RuleAnswer, Source};
use leasehold_limit::rules::{Lease, Matched, Rule, RuleBook, drop_replaced};
use leasehold_limit::{Algorithm, Ask, CommitMode, Limit, Operation, RegionShare, RuleKeys};
use leasehold_model::{Key, Nanos};
use leasehold_shard::{Demand, LimitSpec};

use super::{Few, Plan, Slot};
use crate::best_effort::LocalDemand;
use crate::region::{counter, share};
use crate::{CheckError, CheckOptions, Hits, Region, Terms, Usage, bounds};

/// Stands for the rule in the keys of overridden descriptors. No rule file can spell it, so no rule's counters are theirs.
const OVERRIDE_KEYS: &str = "\0override";

/// Everything that a plan follows from. Proposing a plan consumes its demands, so it may have to be built again.
#[derive(Debug)]
pub(crate) struct Planner<'a> {
    pub(crate) book: &'a RuleBook,
    pub(crate) region: Option<&'a Region>,
    pub(crate) request: &'a Request<'a>,
    pub(crate) options: &'a CheckOptions<'a>,
    /// The longest wait that a shaper may give. `None`: the caller waits by itself.
    pub(crate) wait_max: Option<Nanos>,
    pub(crate) demands_max: usize,
}

impl Planner<'_> {
    /// Every rule that matches any descriptor, with the demands on its counters.
    ///
    /// # Errors
    /// The request needs more counters than `demands_max`, or refunds a rule that its caller may not.
    pub(crate) fn plan(&self) -> Result<Plan, CheckError> {
        let descriptors = &self.request.descriptors;
        let mut matches: Few<_> = descriptors.iter().map(|descriptor| self.matching(descriptor)).collect();
        drop_replaced(&mut matches);
        let mut plan = Plan { version: self.book.version, since: self.book.since, ..Plan::default() };
        plan.descriptors.reserve_exact(descriptors.len());
        for (descriptor, (matches, sent)) in matches.into_iter().zip(descriptors).enumerate() {
            let mut answers = Vec::with_capacity(matches.len());
            for matched in matches {
                let slot = Slot { descriptor, place: answers.len(), peek: sent.cost == 0 };
                let outcome = match (matched.fixed(sent.cost), matched.key) {
                    (Some(decision), _) => Outcome::Decided(decision),
                    (None, None) => Outcome::Unidentified,
                    (None, Some(key)) => {
                        self.add(&mut plan, &matched, counter(self.region, &matched.rule, key), slot)?;
                        Outcome::Unavailable
                    }
                };
                let Matched { rule, limit, .. } = matched;
                answers.push(RuleAnswer { rule, limit, outcome, source: Source::Owner });
            }
            plan.descriptors.push(DescriptorAnswer { matched: answers });
            bounds::at_most("descriptors", plan.demands.len(), self.demands_max, "counters")?;
        }
        Ok(plan)
    }

    fn matching(&self, descriptor: &Descriptor<'_>) -> Vec<Matched> {
        let domain = self.request.domain;
        let mut matches = match &descriptor.limit_override {
            None => self.book.matching(domain, &descriptor.attributes).unwrap_or_default(),
            Some(limit) => overridden(self.book, domain, descriptor, limit),
        };
        if let Some(name) = self.options.rule {
            matches.retain(|matched| *matched.rule.name == *name);
        }
        matches
    }

    fn add(&self, plan: &mut Plan, matched: &Matched, counter: Key, slot: Slot) -> Result<(), CheckError> {
        let share = share(self.region, matched, counter, self.request.request_id.is_some());
        let key = share.map_or(counter, |(key, _)| key);
        let (rule, shadow) = (&matched.rule, matched.rule.shadow);
        let is_own_hit = |slot: &Slot| self.options.hits(slot.descriptor) == Some(Hits::OfRequest);
        // envoyproxy/ratelimit counts every descriptor.
        if is_own_hit(&slot) && rule.ratelimit().is_none() {
            let mut planned = plan.demands.iter().zip(&plan.slots);
            if let Some((_, first)) = planned.find(|(demand, first)| demand.key == key && is_own_hit(first)) {
                plan.repeats.push((slot, *first));
                return Ok(());
            }
        }
        let cost = self.request.descriptors[slot.descriptor].cost;
        let operation = self.operation(matched, self.options.hits(slot.descriptor), cost)?;
        let limit = plan.limit(matched, operation, share.map(|(_, share)| share));
        plan.demands.push(Demand { key, limit, ask: Ask::exactly(cost), shadow });
        plan.slots.push(slot);
        if rule.best_effort() {
            let limit = Arc::clone(&matched.limit);
            plan.local.push((slot, LocalDemand { key: counter, limit, operation, cost, shadow }));
        }
        Ok(())
    }

    fn operation(&self, matched: &Matched, hits: Option<Hits>, cost: u64) -> Result<Operation, CheckError> {
        let Matched { rule, limit, .. } = matched;
        let is_ratelimit = rule.ratelimit().is_some();
        let usage = if hits == Some(Hits::Negative) { Some(Usage::Refund) } else { self.options.usage };
        // Envoy has no call for reports: it sends usage as hits when the stream ends.
        let is_envoy_usage = hits == Some(Hits::OfDescriptor) || (hits.is_some() && cost > 1);
        let is_shaper = matches!(limit.algorithm(), Algorithm::Shaper { .. });
        Ok(match usage {
            Some(Usage::Refund) if self.options.may_reset || rule.post_paid() || is_ratelimit => {
                Operation::Refund
            }
            Some(Usage::Refund) => {
                return Err(CheckError::Forbidden(format!(
                    "refunding the rule {:?} requires the right to reset counters; refund only rules with post_paid: true",
                    rule.name
                )));
            }
            Some(Usage::Report) => Operation::Report,
            None if is_ratelimit => Operation::Count,
            None if cost == 0 => Operation::Check,
            None if rule.post_paid() && is_envoy_usage => Operation::Report,
            None if rule.post_paid() => Operation::Overdraw,
            None => self.wait_max.filter(|_| is_shaper).map_or(Operation::Check, Operation::CheckWithin),
        })
    }
}

impl Plan {
    /// The index in the batch of the limit that the owner decides by. A batch carries equal limits once.
    fn limit(&mut self, matched: &Matched, operation: Operation, share: Option<RegionShare>) -> u32 {
        // A lockout would turn the few units that a crash costs into a long refusal.
        let is_exact = matched.rule.lease == Lease::Never || matched.limit.block_for().is_some();
        let commit_mode = if is_exact { CommitMode::WriteThrough } else { CommitMode::WriteBehind };
        let limit = Limit::clone(matched.owner()).with_operation(operation).with_commit_mode(commit_mode);
        let limit = share.and_then(|share| limit.clone().with_region_share(share)).unwrap_or(limit);
        let spec = LimitSpec { tenant: matched.rule.tenant, version: self.version, since: self.since, limit };
        let terms = Terms::of(matched);
        let known = self.limits.iter().zip(&self.terms).position(|known| known == (&spec, &terms));
        let index = known.unwrap_or_else(|| {
            self.terms.push(terms);
            self.limits.push(spec);
            self.limits.len() - 1
        });
        u32::try_from(index).expect("a request has far fewer limits")
    }
}

/// The numbers that came with a descriptor, as a nameless rule of its own that replaces the domain's. Counters of one
/// period are no counters of another.
///
/// Only in a domain that has rules: else callers could open tenants, each with its own share of counters, at will.
fn overridden(book: &RuleBook, domain: &str, descriptor: &Descriptor<'_>, limit: &Limit) -> Vec<Matched> {
    let Some(domain) = book.domains.get(domain) else { return Vec::new() };
    let keys = RuleKeys::new(&domain.secret, OVERRIDE_KEYS);
    let mut key = keys.start();
    key.push(Some(&limit.period().0.to_le_bytes()));
    for attribute in &descriptor.attributes {
        key.push(Some(attribute.name.as_bytes()));
        key.push(Some(attribute.value));
    }
    let limit = Arc::new(limit.clone());
    let rule = Rule { options: domain.override_options(), ..domain.bare_rule(keys, Arc::clone(&limit)) };
    vec![Matched { rule: Arc::new(rule), limit, escrow: None, key: Some(key.finish()) }]
}
