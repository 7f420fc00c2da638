//! Counts the answers of one rule set by rule, by key and over time, in bounded memory.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use leasehold_limit::check::{Answer, Attribute, Descriptor, Request};
use leasehold_limit::rules::Rule;
use leasehold_model::{Key, Nanos, Stamp};

use super::fields::Fields;
use super::limiter::{Limiter, attributes_of};
use super::report::{Interval, KeyResult, RuleResult, RuleSetResult};
use super::time;

/// Limited keys that are tracked. At the bound the less limited half is dropped, and the report says so.
const KEYS_MAX: usize = 100_000;
/// Characters of a value that are reported.
const VALUE_CHARS_MAX: usize = 128;
/// Intervals of the timeline. At the bound they are merged into longer ones.
const INTERVALS_MAX: u64 = 72;
/// The lengths of an interval in seconds, each a multiple of the one before. Beyond a day it doubles.
const INTERVAL_SECONDS: [u64; 9] = [1, 5, 15, 60, 300, 900, 3_600, 21_600, 86_400];

pub(super) struct Tally<'a> {
    limiter: &'a Limiter,
    unmatched: u64,
    rules: BTreeMap<Arc<str>, RuleCounts>,
    /// By rule and counter: the counter's label, and its refusals.
    keys: BTreeMap<(Arc<str>, Option<Key>), (String, Refusals)>,
    keys_exact: bool,
    interval_seconds: u64,
    /// Allowed and limited requests, by the interval's number since 1970.
    timeline: BTreeMap<u64, [u64; 2]>,
}

#[derive(Clone, Copy, Default)]
struct RuleCounts {
    matched: u64,
    delayed: u64,
    refusals: Refusals,
}

#[derive(Clone, Copy, Default)]
struct Refusals {
    count: u64,
    first: Stamp,
    last: Stamp,
}

impl Refusals {
    fn add(&mut self, at: Stamp) {
        *self =
            Self { count: self.count + 1, first: if self.count == 0 { at } else { self.first }, last: at };
    }
}

impl<'a> Tally<'a> {
    pub(super) fn new(limiter: &'a Limiter) -> Self {
        let (rules, keys, timeline) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        Self { limiter, unmatched: 0, rules, keys, keys_exact: true, interval_seconds: 1, timeline }
    }

    pub(super) fn count(&mut self, at: Stamp, request: &Request<'_>, answer: &Answer) {
        self.interval(at)[usize::from(!answer.is_allowed())] += 1;
        self.unmatched += u64::from(answer.matched().next().is_none());
        for (Descriptor { attributes, .. }, answered) in request.descriptors.iter().zip(&answer.descriptors) {
            for one in &answered.matched {
                let counts = self.rules.entry(Arc::clone(&one.rule.name)).or_default();
                let waits = one.decision().and_then(|decision| decision.wait) > Some(Nanos::ZERO);
                counts.matched += 1;
                counts.delayed += u64::from(waits && answer.is_allowed());
                if one.refused() {
                    counts.refusals.add(at);
                    let key = Rule::matched(&one.rule, attributes).and_then(|matched| matched.key);
                    let entry = self.keys.entry((Arc::clone(&one.rule.name), key));
                    entry.or_insert_with(|| (label(&one.rule, attributes), Refusals::default())).1.add(at);
                }
            }
        }
        if self.keys.len() > KEYS_MAX {
            let mut keys: Vec<_> = std::mem::take(&mut self.keys).into_iter().collect();
            keys.sort_by_key(|(_, (_, refusals))| Reverse((refusals.count, refusals.last)));
            self.keys = keys.into_iter().take(KEYS_MAX / 2).collect();
            self.keys_exact = false;
        }
    }

    fn interval(&mut self, at: Stamp) -> &mut [u64; 2] {
        let second = at.0 / Nanos::from_secs(1).0;
        while self
            .timeline
            .keys()
            .next()
            .is_some_and(|first| second / self.interval_seconds - first >= INTERVALS_MAX)
        {
            let shorter = self.interval_seconds;
            self.interval_seconds =
                INTERVAL_SECONDS.into_iter().find(|next| *next > shorter).unwrap_or(shorter * 2);
            for (number, [allowed, limited]) in std::mem::take(&mut self.timeline) {
                let merged = self.timeline.entry(number * shorter / self.interval_seconds).or_default();
                *merged = [merged[0] + allowed, merged[1] + limited];
            }
        }
        self.timeline.entry(second / self.interval_seconds).or_default()
    }

    /// Lists the `top` most limited keys. `fields` knows which attributes occurred in the replayed log.
    pub(super) fn finish(self, top: usize, fields: &Fields) -> RuleSetResult {
        let mut keys: Vec<_> = self.keys.iter().collect();
        keys.sort_by_key(|&(_, (label, refusals))| (Reverse(refusals.count), refusals.first, label));
        let keys = keys.into_iter().take(top).map(|((rule, _), (label, refusals))| KeyResult {
            rule: rule.to_string(),
            key: label.clone(),
            limited: refusals.count,
            first: time::to_rfc3339(refusals.first),
            last: time::to_rfc3339(refusals.last),
        });
        let ends = self.timeline.keys().next().zip(self.timeline.keys().next_back());
        let timeline = ends.into_iter().flat_map(|(first, last)| *first..=*last).map(|number| {
            let [allowed, limited] = self.timeline.get(&number).copied().unwrap_or_default();
            Interval {
                from: time::to_rfc3339(Stamp(Nanos::from_secs(number * self.interval_seconds).0)),
                allowed,
                limited,
            }
        });
        RuleSetResult {
            file: self.limiter.file.clone(),
            domain: self.limiter.domain.name.to_string(),
            allowed: self.timeline.values().map(|[allowed, _]| allowed).sum(),
            limited: self.timeline.values().map(|[_, limited]| limited).sum(),
            unmatched: self.unmatched,
            rules: self.limiter.domain.rules.iter().map(|rule| self.rule_result(rule, fields)).collect(),
            keys: keys.collect(),
            keys_exact: self.keys_exact,
            interval_s: self.interval_seconds,
            timeline: timeline.collect(),
        }
    }

    fn rule_result(&self, rule: &Rule, fields: &Fields) -> RuleResult {
        let RuleCounts { matched, delayed, refusals } =
            self.rules.get(&rule.name).copied().unwrap_or_default();
        let keys =
            self.keys.range((Arc::clone(&rule.name), None)..).take_while(|((name, _), _)| *name == rule.name);
        let missing =
            attributes_of(rule).filter(|name| !fields.has_seen(name) && capture_source(rule, name).is_none());
        RuleResult {
            rule: rule.name.to_string(),
            limit: rule.describe(&rule.limit),
            shadow: rule.shadow,
            matched,
            limited: refusals.count,
            delayed,
            keys_limited: keys.count() as u64,
            first: (refusals.count > 0).then(|| time::to_rfc3339(refusals.first)),
            last: (refusals.count > 0).then(|| time::to_rfc3339(refusals.last)),
            missing_attributes: missing.map(str::to_owned).collect::<BTreeSet<_>>(),
        }
    }
}

/// The attribute from which a route or a regular expression of the rule captures `name`.
fn capture_source<'r>(rule: &'r Rule, name: &str) -> Option<&'r str> {
    rule.predicates().iter().find(|predicate| predicate.captures(name)).map(|predicate| predicate.attribute())
}

/// Names a counter by the request's values, as in `ip=192.0.2.7`. A captured part is shown by the whole value.
pub(super) fn label(rule: &Rule, attributes: &[Attribute<'_>]) -> String {
    let part = |name: &str| {
        let name = capture_source(rule, name).unwrap_or(name);
        let value = attributes.iter().find(|attribute| attribute.name == name).map(|found| found.value);
        format!("{name}={:.VALUE_CHARS_MAX$}", String::from_utf8_lossy(value.unwrap_or(b"(absent)")))
    };
    let mut parts: Vec<_> = rule.per.iter().map(|dimension| part(&dimension.attribute)).collect();
    parts.dedup();
    if parts.is_empty() { "(all)".to_owned() } else { parts.join(" ") }
}
