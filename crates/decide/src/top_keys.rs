//! Tracks each rule's most requested keys over the last minute or two, from a random sample of requests.
//!
//! Invariant: memory is bounded for any traffic, and attribute values are stored only if enabled. A request that is not
//! sampled costs one decrement of a thread-local counter.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use leasehold_limit::check::{Answer, Descriptor, Request, RuleAnswer};
use leasehold_limit::rules::Rule;
use leasehold_model::{BootTime, Key, Nanos};

use crate::Region;
use crate::region::key_in_rule_scope;
use crate::sketch::{Entry, Sketch};

pub use crate::renamed::in_top_keys::*;

/// The average sampling interval. Sampling costs almost nothing, and a hot key still gets hundreds of samples.
pub const SAMPLED_ONE_IN: u32 = 64;
/// Results cover the current window and the previous one.
const WINDOW: Nanos = Nanos::from_secs(60);
/// Tracked rules, at about 20 KiB each. Further rules are ignored.
const RULES_MAX: usize = 512;
/// Longer attribute values are truncated.
const VALUE_BYTES_MAX: usize = 128;

thread_local! {
    static SAMPLER: Cell<Sampler> = const { Cell::new(Sampler { left: 0, rng: 0 }) };
}

/// The hot keys of one process.
#[derive(Debug)]
pub struct TopKeys {
    keep_values: bool,
    recent: Mutex<Recent>,
}

/// A key of a rule. Counts are of requests in the window, estimated from the sample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HeavyKey {
    /// The rule's domain.
    pub domain: Arc<str>,
    /// The rule.
    pub rule: Arc<str>,
    /// The counter.
    pub key: Key,
    /// The attribute names and values behind the key. Empty unless values are stored.
    pub values: Values,
    /// Requests.
    pub requests: u64,
    /// How many of `requests` may belong to other keys.
    pub error: u64,
    /// Of the requests, those that the rule refused.
    pub refused: u64,
    /// Requests that the rule applied to, all keys together.
    pub rule_requests: u64,
    /// An upper bound on the requests of any untracked key of the rule.
    pub unlisted_max: u64,
}

/// The sampled requests for one key, as one process reports them to another.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySample {
    /// The rule's domain.
    pub domain: Arc<str>,
    /// The rule.
    pub rule: Arc<str>,
    /// The counter.
    pub key: Key,
    /// Sampled requests. Each represents [`SAMPLED_ONE_IN`] requests.
    pub drawn: u64,
    /// Of those, the ones that the rule refused.
    pub refused: u64,
}

/// Attribute names and values.
pub type Values = Arc<[(Arc<str>, Box<str>)]>;

/// The current and the previous window.
#[derive(Debug, Default)]
struct Recent {
    /// The start of the current window. `None` before the first use.
    began: Option<BootTime>,
    /// The length of the previous window.
    before: Nanos,
    rules: BTreeMap<(Arc<str>, Arc<str>), Windows>,
}

#[derive(Clone, Debug, Default)]
struct Windows {
    now: Sketch<Values>,
    before: Sketch<Values>,
}

/// A thread's sampling state.
#[derive(Clone, Copy)]
struct Sampler {
    /// Requests to skip before the next sample.
    left: u32,
    /// The RNG state, or 0 until it is seeded.
    rng: u64,
}

impl TopKeys {
    /// An empty tracker. With `keep_values`, it stores each key's attribute values.
    #[must_use]
    pub fn new(keep_values: bool) -> Self {
        Self { keep_values, recent: Mutex::default() }
    }

    /// Whether attribute values are stored.
    #[must_use]
    pub const fn keeps_values(&self) -> bool {
        self.keep_values
    }

    /// Whether to sample this request.
    #[inline]
    #[must_use]
    pub fn should_sample(&self) -> bool {
        should_sample()
    }

    /// Records a sampled request. Limits sent with the request belong to no rule, and are skipped.
    pub fn record(&self, now: BootTime, region: Option<&Region>, request: &Request<'_>, answer: &Answer) {
        let mut recent = self.lock();
        recent.rotate(now);
        for_each_key(region, request, answer, |descriptor, answered, key| {
            recent.record(&single_sample(answered, key), || self.values(&answered.rule, descriptor));
        });
    }

    /// Adds samples that another process reports only to this one. They carry no attribute values.
    pub fn record_remote(&self, now: BootTime, sample: &KeySample) {
        let mut recent = self.lock();
        recent.rotate(now);
        recent.record(sample, Values::default);
    }

    /// Returns up to `count_max` top keys, optionally of one domain, and the length of time that they cover.
    ///
    /// With hundreds of busy rules this takes tens of milliseconds, so call it on a blocking thread.
    #[must_use]
    pub fn read(&self, now: BootTime, domain: Option<&str>, count_max: usize) -> (Vec<HeavyKey>, Nanos) {
        let mut recent = self.lock();
        recent.rotate(now);
        let rules = recent.rules.keys().filter(|(of, _)| domain.is_none_or(|domain| **of == *domain));
        let (rules, window) = (rules.cloned().collect::<Vec<_>>(), recent.window(now));
        drop(recent);
        let mut keys = Vec::new();
        for rule in rules {
            // Sampled checks take the lock too, so it is held for one copy at a time.
            let windows = self.lock().rules.get(&rule).cloned();
            keys.extend(windows.into_iter().flat_map(|windows| windows.keys(&rule)));
        }
        keys.sort_by(|a, b| (b.requests, &a.rule, a.key).cmp(&(a.requests, &b.rule, b.key)));
        keys.truncate(count_max);
        (keys, window)
    }

    fn values(&self, rule: &Rule, descriptor: &Descriptor<'_>) -> Values {
        if !self.keep_values {
            return Values::default();
        }
        let named = rule.per.iter().zip(rule.counted_values(&descriptor.attributes));
        named.filter_map(|(one, value)| Some((Arc::from(&*one.attribute), truncated_text(&value?)))).collect()
    }

    /// Ignores poisoning, because no code under the lock leaves a sketch inconsistent.
    fn lock(&self) -> MutexGuard<'_, Recent> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether to sample the current thread's next request.
#[inline]
#[must_use]
pub fn should_sample() -> bool {
    SAMPLER.with(|sampler| {
        let Sampler { left, rng } = sampler.get();
        if let Some(left) = left.checked_sub(1) {
            sampler.set(Sampler { left, rng });
            return false;
        }
        sampler.set(Sampler::next(rng));
        rng != 0
    })
}

/// The keys of one sampled request, for reporting to another process.
#[must_use]
pub fn key_samples(region: Option<&Region>, request: &Request<'_>, answer: &Answer) -> Vec<KeySample> {
    let mut keys = Vec::new();
    for_each_key(region, request, answer, |_, answered, key| keys.push(single_sample(answered, key)));
    keys
}

fn for_each_key<'a>(
    region: Option<&Region>,
    request: &'a Request<'_>,
    answer: &'a Answer,
    mut record: impl FnMut(&'a Descriptor<'_>, &'a RuleAnswer, Key),
) {
    for (descriptor, answered) in request.descriptors.iter().zip(&answer.descriptors) {
        for answered in answered.matched.iter().filter(|one| descriptor.cost > 0 || one.rule.post_paid()) {
            if let Some(key) = counter_key(region, descriptor, answered) {
                record(descriptor, answered, key);
            }
        }
    }
}

fn single_sample(answered: &RuleAnswer, key: Key) -> KeySample {
    let (domain, rule) = (Arc::clone(&answered.rule.domain), Arc::clone(&answered.rule.name));
    KeySample { domain, rule, key, drawn: 1, refused: answered.refused().into() }
}

/// The counter that a matched rule uses for a descriptor.
fn counter_key(region: Option<&Region>, descriptor: &Descriptor<'_>, answered: &RuleAnswer) -> Option<Key> {
    let rule = &answered.rule;
    if rule.name.is_empty() {
        return None;
    }
    Some(key_in_rule_scope(region, rule, Rule::matched(rule, &descriptor.attributes)?.key?))
}

fn truncated_text(value: &[u8]) -> Box<str> {
    let kept = value.get(..VALUE_BYTES_MAX);
    let text = String::from_utf8_lossy(kept.unwrap_or(value));
    if kept.is_some_and(|kept| kept.len() < value.len()) { format!("{text}...").into() } else { text.into() }
}

impl Recent {
    /// Starts a new window if the current one is over.
    fn rotate(&mut self, now: BootTime) {
        let began = *self.began.get_or_insert(now);
        let passed = now.since(began);
        if passed < WINDOW {
            return;
        }
        let idle = passed.0 >= 2 * WINDOW.0;
        for windows in self.rules.values_mut() {
            windows.before = if idle { Sketch::default() } else { mem::take(&mut windows.now) };
            windows.now = Sketch::default();
        }
        self.rules.retain(|_, windows| windows.before.total() > 0);
        self.before = if idle { Nanos::ZERO } else { passed };
        self.began = Some(now);
    }

    fn record(&mut self, sample: &KeySample, values: impl FnOnce() -> Values) {
        let name = (Arc::clone(&sample.domain), Arc::clone(&sample.rule));
        if self.rules.len() >= RULES_MAX && !self.rules.contains_key(&name) {
            return;
        }
        let windows = self.rules.entry(name).or_default();
        windows.now.record_many(sample.key, sample.drawn, sample.refused, Values::default);
        // Another process may have reported the key first.
        if let Some(stored) = windows.now.value_mut(sample.key).filter(|stored| stored.is_empty()) {
            *stored = values();
        }
    }

    fn window(&self, now: BootTime) -> Nanos {
        let began = self.began.unwrap_or(now);
        Nanos(self.before.0.saturating_add(now.since(began).0))
    }
}

impl Windows {
    fn keys(&self, (domain, rule): &(Arc<str>, Arc<str>)) -> Vec<HeavyKey> {
        let estimated = |seen: u64| seen.saturating_mul(SAMPLED_ONE_IN.into());
        let rule_requests = estimated(self.now.total() + self.before.total());
        let unlisted_max = estimated(self.now.unlisted_max() + self.before.unlisted_max());
        let heavy = |Entry { key, count, error, refused, value }| HeavyKey {
            domain: Arc::clone(domain),
            rule: Arc::clone(rule),
            key,
            values: value,
            requests: estimated(count),
            error: estimated(error),
            refused: estimated(refused),
            rule_requests,
            unlisted_max,
        };
        self.now.merge(&self.before).into_iter().map(heavy).collect()
    }
}

impl Sampler {
    /// Picks a uniformly random gap, so that periodic traffic cannot evade sampling. A thread's first request is never
    /// sampled, because many short-lived threads would skew the rate.
    fn next(rng: u64) -> Self {
        let mut rng = if rng == 0 { RandomState::new().hash_one(0) | 1 } else { rng };
        // Xorshift (Marsaglia 2003).
        rng ^= rng << 13;
        rng ^= rng >> 7;
        rng ^= rng << 17;
        let span = u64::from(2 * SAMPLED_ONE_IN - 1);
        let left = u32::try_from((rng >> 33) % span).expect("it is below the span");
        Self { left, rng }
    }
}

#[cfg(test)]
mod tests;
