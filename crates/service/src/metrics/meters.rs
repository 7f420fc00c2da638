//! Per-rule metrics. Their series are resolved once per rule set, and a request finds them by its rule's memory address.

use std::collections::HashSet;
use std::hash::Hash;
use std::sync::Arc;

use leasehold_limit::check::{Outcome, RuleAnswer, Source};
use leasehold_limit::rules::{Domain, OnUnavailable, Rule, RuleBook};
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

use crate::traffic::RULES_KEPT;

/// The `rule` label of limits that come with a request. It cannot clash, because rule names begin with a letter.
pub(crate) const REQUEST_SUPPLIED_LIMIT_LABEL: &str = "(override)";

/// The sources that decide by counting tokens, in the order of a [`RuleMeter`]'s arrays.
const SOURCES: [SourceLabel; 4] =
    [SourceLabel::owner, SourceLabel::lease, SourceLabel::deny_cache, SourceLabel::fallback];

/// The metric families with per-rule series.
#[derive(Debug)]
pub(super) struct RuleFamilies {
    decisions: Family<DecisionLabels, Counter>,
    degraded: Family<DegradedLabels, Counter>,
    /// Not exported. These outlast a change of `shadow` or `on_unavailable`, which ends some of the rule's series.
    totals: Family<RuleName, Totals>,
}

/// A domain and a rule.
type RuleName = (Arc<str>, Arc<str>);

/// The counts of a [`RuleTally`].
#[derive(Clone, Debug, Default)]
struct Totals {
    allowed: Counter,
    denied: Counter,
    degraded: Counter,
}

/// A rule's verdicts so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleTally {
    /// Its domain.
    pub domain: String,
    /// Its name, or `(override)` for limits that come with a request.
    pub rule: String,
    /// Whether its denials are only recorded, and not enforced.
    pub shadow: bool,
    /// Requests that it allowed.
    pub allowed: u64,
    /// Requests that it denied, for any reason.
    pub denied: u64,
    /// How many of the allowed and denied requests its failure mode decided.
    pub degraded: u64,
}

/// The metric series of one rule set.
#[derive(Debug, Default)]
pub struct RuleMeters {
    /// Sorted by the rule's address. Addresses are stable, because the owner of these meters also owns the rules.
    rules: Vec<(usize, RuleMeter)>,
    /// By domain, ascending: limits that came with a request have no rule in the set.
    request_limits: Vec<(Arc<str>, RuleMeter)>,
}

#[derive(Debug)]
struct RuleMeter {
    /// Indexed like [`SOURCES`].
    admitted: [Counter; SOURCES.len()],
    refused: [Counter; SOURCES.len()],
    unidentified: Counter,
    /// Requests that `on_unavailable` answered without a counter.
    declared: Counter,
    degraded: Counter,
    totals: Totals,
    fails_open: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DecisionLabels {
    domain: Arc<str>,
    rule: Arc<str>,
    decision: DecisionLabel,
    source: SourceLabel,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct DegradedLabels {
    domain: Arc<str>,
    rule: Arc<str>,
    mode: ModeLabel,
}

/// The `decision` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    non_camel_case_types,
    reason = "the derive writes variants as they are spelled, and these are label values"
)]
enum DecisionLabel {
    allowed,
    over_limit,
    /// A shadow rule's refusal: recorded, not enforced.
    shadow_over_limit,
    /// The counter was unavailable, and the rule fails closed.
    unavailable,
    /// The request lacked an attribute of the counter key.
    unidentified,
}

/// The `source` label.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    non_camel_case_types,
    reason = "the derive writes variants as they are spelled, and these are label values"
)]
enum SourceLabel {
    /// The counter's owner.
    owner,
    /// Leased tokens.
    lease,
    /// A cached denial.
    deny_cache,
    /// A local fallback counter, while the owner is unavailable.
    fallback,
    /// The rule's configured answer, without any counter.
    declared,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
#[expect(
    non_camel_case_types,
    reason = "the derive writes variants as they are spelled, and these are label values"
)]
enum ModeLabel {
    allow,
    best_effort,
    deny,
    local,
}

impl ModeLabel {
    const fn of(on_unavailable: OnUnavailable, is_best_effort: bool) -> Self {
        match on_unavailable {
            OnUnavailable::Allow if is_best_effort => Self::best_effort,
            OnUnavailable::Allow => Self::allow,
            OnUnavailable::Deny => Self::deny,
            OnUnavailable::Local => Self::local,
        }
    }
}

impl RuleFamilies {
    pub(super) fn register(registry: &mut Registry) -> Self {
        let families =
            Self { decisions: Family::default(), degraded: Family::default(), totals: Family::default() };
        let help = "Decisions of each rule, excluding peeks, reports and refunds";
        registry.register("leasehold_decisions", help, families.decisions.clone());
        let help = "Decisions by a rule's failure mode because the counter was unavailable";
        registry.register("leasehold_degraded", help, families.degraded.clone());
        families
    }

    pub(super) fn meters(&self, book: &RuleBook) -> RuleMeters {
        let mut meters = RuleMeters::default();
        for domain in book.domains.values() {
            for rule in &domain.rules {
                let labels = Labels::of(rule);
                meters.rules.push((address(rule), self.meter(&labels)));
            }
            let labels = Labels::of_request_limits(domain);
            meters.request_limits.push((Arc::clone(&domain.name), self.meter(&labels)));
        }
        meters.rules.sort_by_key(|(address, _)| *address);
        meters.request_limits.sort_by(|(a, _), (b, _)| a.cmp(b));
        meters
    }

    pub(super) fn forget_rules_missing_from(&self, old: &RuleBook, new: &RuleBook) {
        // Series, not rules, are compared: a rule whose `shadow` changed keeps some of them.
        forget_missing(&self.decisions, (old, new), Labels::decisions);
        forget_missing(&self.degraded, (old, new), |labels| [labels.degraded()]);
        forget_missing(&self.totals, (old, new), |labels| [labels.name()]);
    }

    fn meter(&self, labels: &Labels) -> RuleMeter {
        let counter = |labels: DecisionLabels| self.decisions.get_or_create_owned(&labels);
        let admitted = labels.admitted().map(counter);
        let refused = labels.refused().map(counter);
        let [unidentified, declared] = labels.declared().map(counter);
        let degraded = self.degraded.get_or_create_owned(&labels.degraded());
        let (totals, fails_open) = (self.totals.get_or_create_owned(&labels.name()), labels.fails_open());
        RuleMeter { admitted, refused, unidentified, declared, degraded, totals, fails_open }
    }
}

impl RuleMeters {
    /// Counts one rule's answer.
    pub(super) fn count(&self, answer: &RuleAnswer) {
        let Some(meter) = self.find(&answer.rule) else { return };
        if answer.degraded() {
            meter.degraded.inc();
            meter.totals.degraded.inc();
        }
        let (series, is_allowed) = match answer.outcome {
            Outcome::Decided(decision) if decision.allowed => {
                (&meter.admitted[source_index(answer.source)], true)
            }
            Outcome::Decided(_) => (&meter.refused[source_index(answer.source)], false),
            Outcome::Unidentified => (&meter.unidentified, false),
            Outcome::Unavailable => (&meter.declared, meter.fails_open),
        };
        series.inc();
        if is_allowed { &meter.totals.allowed } else { &meter.totals.denied }.inc();
    }

    /// The verdicts of each rule, by domain and in rule order. `book` must be the set that these meters were resolved for.
    pub fn tallies(&self, book: &RuleBook) -> Vec<RuleTally> {
        self.each_tally(book).collect()
    }

    /// The first [`RULES_KEPT`] of [`Self::tallies`], which take little time however many rules there are.
    pub fn kept_tallies(&self, book: &RuleBook) -> Vec<RuleTally> {
        self.each_tally(book).take(RULES_KEPT).collect()
    }

    fn each_tally(&self, book: &RuleBook) -> impl Iterator<Item = RuleTally> {
        book.domains.values().flat_map(|domain| {
            let rules =
                domain.rules.iter().filter_map(|rule| Some(self.find(rule)?.tally(&Labels::of(rule))));
            let request_limits = self.of_request_limits(&domain.name);
            let tally = request_limits.map(|meter| meter.tally(&Labels::of_request_limits(domain)));
            rules.chain(tally.filter(|tally| tally.allowed.saturating_add(tally.denied) > 0))
        })
    }

    fn find(&self, rule: &Arc<Rule>) -> Option<&RuleMeter> {
        let address = address(rule);
        if let Ok(index) = self.rules.binary_search_by_key(&address, |(address, _)| *address) {
            return Some(&self.rules[index].1);
        }
        // The rule belongs to another set, or to a cached reply that was counted when it was first given.
        if !rule.name.is_empty() {
            return None;
        }
        self.of_request_limits(&rule.domain)
    }

    fn of_request_limits(&self, domain: &Arc<str>) -> Option<&RuleMeter> {
        let index = self.request_limits.binary_search_by(|(other, _)| other.cmp(domain)).ok()?;
        Some(&self.request_limits[index].1)
    }
}

impl RuleMeter {
    fn tally(&self, labels: &Labels) -> RuleTally {
        RuleTally {
            domain: labels.domain.to_string(),
            rule: labels.rule.to_string(),
            shadow: labels.shadow,
            allowed: self.totals.allowed.get(),
            denied: self.totals.denied.get(),
            degraded: self.totals.degraded.get(),
        }
    }
}

/// Removes the series that only the rules of `old` have.
fn forget_missing<S: Clone + Hash + Eq, M: Default, I: IntoIterator<Item = S>>(
    family: &Family<S, M>,
    (old, new): (&RuleBook, &RuleBook),
    series_of: impl Fn(&Labels) -> I,
) {
    let kept: HashSet<_> = every_rule(new).flat_map(|labels| series_of(&labels)).collect();
    for gone in every_rule(old).flat_map(|labels| series_of(&labels)).filter(|series| !kept.contains(series))
    {
        family.remove(&gone);
    }
}

fn every_rule(book: &RuleBook) -> impl Iterator<Item = Labels> {
    let rules = book.domains.values().flat_map(|domain| &domain.rules).map(|rule| Labels::of(rule));
    rules.chain(book.domains.values().map(Labels::of_request_limits))
}

/// The index in [`SOURCES`].
const fn source_index(source: Source) -> usize {
    match source {
        Source::Owner => 0,
        Source::Lease => 1,
        Source::DenyCache => 2,
        Source::Fallback => 3,
    }
}

fn address(rule: &Arc<Rule>) -> usize {
    Arc::as_ptr(rule).addr()
}

/// The properties of a rule that determine its labels.
struct Labels {
    domain: Arc<str>,
    rule: Arc<str>,
    shadow: bool,
    mode: ModeLabel,
}

impl Labels {
    fn of(rule: &Rule) -> Self {
        let mode = ModeLabel::of(rule.on_unavailable, rule.best_effort());
        Self { domain: Arc::clone(&rule.domain), rule: Arc::clone(&rule.name), shadow: rule.shadow, mode }
    }

    fn of_request_limits(domain: &Domain) -> Self {
        let mode = ModeLabel::of(domain.on_unavailable(), domain.override_options().is_best_effort());
        Self {
            domain: Arc::clone(&domain.name),
            rule: Arc::from(REQUEST_SUPPLIED_LIMIT_LABEL),
            shadow: false,
            mode,
        }
    }

    fn name(&self) -> RuleName {
        (Arc::clone(&self.domain), Arc::clone(&self.rule))
    }

    const fn fails_open(&self) -> bool {
        matches!(self.mode, ModeLabel::allow | ModeLabel::best_effort)
    }

    fn decisions(&self) -> impl Iterator<Item = DecisionLabels> + use<> {
        self.admitted().into_iter().chain(self.refused()).chain(self.declared())
    }

    fn admitted(&self) -> [DecisionLabels; SOURCES.len()] {
        SOURCES.map(|source| self.decision(DecisionLabel::allowed, source))
    }

    fn refused(&self) -> [DecisionLabels; SOURCES.len()] {
        let refused = if self.shadow { DecisionLabel::shadow_over_limit } else { DecisionLabel::over_limit };
        SOURCES.map(|source| self.decision(refused, source))
    }

    /// The series of answers given without a counter.
    fn declared(&self) -> [DecisionLabels; 2] {
        let declared = if self.fails_open() { DecisionLabel::allowed } else { DecisionLabel::unavailable };
        [DecisionLabel::unidentified, declared].map(|decision| self.decision(decision, SourceLabel::declared))
    }

    fn decision(&self, decision: DecisionLabel, source: SourceLabel) -> DecisionLabels {
        DecisionLabels { domain: Arc::clone(&self.domain), rule: Arc::clone(&self.rule), decision, source }
    }

    fn degraded(&self) -> DegradedLabels {
        DegradedLabels { domain: Arc::clone(&self.domain), rule: Arc::clone(&self.rule), mode: self.mode }
    }
}
