//! Generates traffic from rules.
//!
//! Half of a rule's requests go to one hot key, which exceeds the limit and shows overshoot. The others go to short-lived
//! keys. Most of those stay within the limit and show false denials, and all need their owner, which shows failover time.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use leasehold_limit::rules::{Absent, Matched, Rule};
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::{Attributes, REQUESTS_MAX, Workload, history_limit as limit_parameters, sample};

/// Requests per second for each rule. With fewer, an outage can fall between two of them; further rules get no traffic.
const RULE_RATE_MIN: u32 = 20;

/// The default rate for each rule, and for all together.
const RULE_RATE: u32 = 100;
const TOTAL_RATE: u32 = 500;

/// A hot key uses up its capacity within this.
const EXHAUSTED_S: u128 = 10;

/// Short-lived keys of one rule that are in use at a time. The last one exceeds a small limit.
const CALLERS: usize = 4;

/// A short-lived key sends at most this many requests within its limit.
const CALLER_REQUESTS_MAX: u64 = 10;

/// One request in this many goes to the rule's first override.
const OVERRIDE_ONE_IN: usize = 10;

/// Random values to try until a rule matches. Exemptions and regular expressions can reject some.
const ATTEMPTS: usize = 16;

/// The traffic of one rule.
struct Stream {
    rule: Arc<Rule>,
    capacity: u64,
    hot: Attributes,
    overridden: Option<Attributes>,
    /// The short-lived keys, each with its number of remaining requests.
    callers: [(Attributes, u64); CALLERS],
}

impl Workload {
    /// Generates `length` of traffic for the rules named in `only`, or for as many as `rate` allows.
    ///
    /// # Errors
    /// When `only` names a rule that does not exist.
    pub fn generate(
        &mut self,
        only: &[String],
        rate: Option<u32>,
        length: Duration,
        seed: u64,
    ) -> anyhow::Result<()> {
        for name in only {
            ensure!(self.rules().any(|rule| *rule.name == **name), "no rule with a limit is named {name:?}");
        }
        let mut random = SmallRng::seed_from_u64(seed);
        let wanted = |rule: &&Arc<Rule>| only.is_empty() || only.iter().any(|name| **name == *rule.name);
        let mut rules: Vec<_> = self.rules().filter(wanted).cloned().collect();
        rules.shuffle(&mut random);
        let streams = rules.into_iter().filter_map(|rule| self.stream(rule, &mut random));
        let mut streams: Vec<_> =
            streams.take((rate.unwrap_or(TOTAL_RATE) / RULE_RATE_MIN).max(1) as usize).collect();
        let Ok(count @ 1..) = u32::try_from(streams.len()) else { return Ok(()) };
        let rate = rate.unwrap_or((count * RULE_RATE).min(TOTAL_RATE)).max(1);
        let costs: Vec<u64> = streams.iter().map(|stream| self.hot_cost(stream, rate / count / 2)).collect();
        for number in 0_u32.. {
            let at = Duration::from_secs(1) * number / rate;
            if at >= length || self.count() >= REQUESTS_MAX {
                break;
            }
            let (round, index) = ((number / count) as usize, (number % count) as usize);
            let stream = &mut streams[index];
            let (attributes, cost) = match &stream.overridden {
                _ if round % 2 == 0 => (stream.hot.clone(), costs[index]),
                Some(overridden) if round % OVERRIDE_ONE_IN == 1 => (overridden.clone(), 1),
                Some(_) | None => (self.next_caller(stream, round / 2 % CALLERS, &mut random), 1),
            };
            self.add(at, &stream.rule.domain, &[attributes], cost);
        }
        Ok(())
    }

    fn stream(&self, rule: Arc<Rule>, random: &mut SmallRng) -> Option<Stream> {
        let overridden =
            rule.overrides.values().next().and_then(|one| self.request(&rule, &one.values, random));
        let (hot, matched) = self.request(&rule, &[], random).or_else(|| overridden.clone())?;
        let (capacity, overridden) =
            (limit_parameters(&matched).capacity(), overridden.map(|(attributes, _)| attributes));
        Some(Stream { rule, capacity, hot, overridden, callers: Default::default() })
    }

    /// A request with a new key that the rule applies to. `values` are used for the key's attributes (`per`).
    fn request(
        &self,
        rule: &Rule,
        values: &[Box<[u8]>],
        random: &mut SmallRng,
    ) -> Option<(Attributes, Matched)> {
        (0..ATTEMPTS).find_map(|_| {
            let mut attributes = sample::attributes(rule, values, random);
            // Add the key attributes of other matching rules. Unless such a rule skips requests that lack one, it would
            // refuse them or count all of them together.
            for other in self.matching(&rule.domain, &attributes) {
                let needed = other.rule.per.iter().filter(|dimension| dimension.absent != Absent::Skip);
                needed.for_each(|dimension| sample::fill(&mut attributes, &dimension.attribute, random));
            }
            let matched = self
                .matching(&rule.domain, &attributes)
                .into_iter()
                .find(|one| one.rule.name == rule.name)?;
            Some((attributes, matched))
        })
    }

    /// The cost at which `rate` requests a second exceed the limit. It stays small against every limit that they match.
    fn hot_cost(&self, stream: &Stream, rate: u32) -> u64 {
        let limits: Vec<_> =
            self.matching(&stream.rule.domain, &stream.hot).iter().map(limit_parameters).collect();
        let own = limits.iter().find(|limit| *limit.name == *stream.rule.name);
        let refill_per_second =
            own.map_or(0, |own| u128::from(own.amount) * 1_000_000_000 / u128::from(own.period_ns));
        let needed = (2 * refill_per_second + u128::from(stream.capacity) / EXHAUSTED_S)
            .div_ceil(u128::from(rate.max(1)));
        let most = limits.iter().map(|limit| limit.capacity() / 10).min().unwrap_or(1);
        u64::from(u32::try_from(needed).unwrap_or(u32::MAX)).min(most).max(1)
    }

    fn next_caller(&self, stream: &mut Stream, caller: usize, random: &mut SmallRng) -> Attributes {
        let (attributes, left) = &mut stream.callers[caller];
        if *left == 0 {
            *attributes =
                self.request(&stream.rule, &[], random).map_or_else(|| stream.hot.clone(), |(new, _)| new);
            let exceeds = caller == CALLERS - 1 && stream.capacity <= 2 * CALLER_REQUESTS_MAX;
            let within = (stream.capacity / 2).min(CALLER_REQUESTS_MAX);
            *left = (if exceeds { 2 * stream.capacity } else { within }).max(1);
        }
        *left -= 1;
        attributes.clone()
    }
}
