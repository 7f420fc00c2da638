//! The usage that a new counter (a *target*) inherits from old ones (its *sources*), as dated charges. Pure.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_limit::{BucketState, ConversionCause, Decision, Outstanding, QueueState, State, TokenRequest};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp};
use leasehold_shard::LimitSpec;

/// The copy of a longer sliding log merges entries that are close in time.
const EXACT_CHARGES_MAX: usize = 16;

/// Tokens with the time of their charge.
pub(super) type Charges = Vec<(Stamp, u64)>;

/// A stored counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Counter {
    pub(super) key: Key,
    pub(super) spec: LimitSpec,
    pub(super) state: State,
    /// Leased tokens that `state` counts as used, but that are not inherited yet.
    pub(super) leased: u64,
}

/// A new counter, and the old ones that it inherits from.
#[derive(Clone, Debug)]
pub(super) struct Target {
    pub(super) spec: LimitSpec,
    pub(super) sources: Vec<Arc<Counter>>,
    /// The counter that was at its key before the first pass.
    pub(super) leftover: Option<Arc<Counter>>,
}

pub(super) type Targets = BTreeMap<Key, Target>;

impl Counter {
    fn charges(&self, at: Stamp) -> Charges {
        self.spec.limit.charges(&self.state, at, self.leased)
    }

    /// Its charges after a conversion to `spec`, if that is a newer limit for the whole counter.
    fn charges_under(&self, spec: &LimitSpec, at: Stamp) -> Charges {
        let (old, new) = (&self.spec.limit, &spec.limit);
        if spec.version <= self.spec.version || new.region_share().is_some() || new.has_same_parameters(old) {
            return self.charges(at);
        }
        let mut state = self.state.clone();
        new.convert(old, ConversionCause::Rules, &mut state, spec.since.min(at), Outstanding::NONE);
        new.charges(&state, at, self.leased)
    }

    /// The one charge that gives a fresh bucket or shaper this state. It is dated before the counter's last change, so that
    /// a part of a token is not rounded up, and a newer limit still applies from when it took effect.
    fn as_one_charge(&self) -> Option<(Stamp, u64)> {
        let (State::Bucket(BucketState { at, .. }) | State::Queue(QueueState { at, .. })) = self.state else {
            return None;
        };
        let (limit, units) = (&self.spec.limit, sum(&self.charges(at)));
        (self.leased == 0).then(|| (limit.fresh_at(&self.state).before(limit.refill_time(units)), units))
    }
}

impl Target {
    pub(super) const fn new(spec: LimitSpec) -> Self {
        Self { spec, sources: Vec::new(), leftover: None }
    }

    /// The used tokens that the new counter inherits at `at`.
    pub(super) fn usage(&self, at: Stamp) -> u64 {
        let used = sum(&self.dated_charges(at));
        self.spec.limit.region_share().map_or(used, |share| share.part_of(used))
    }

    /// The inherited charges, oldest first.
    pub(super) fn dated_charges(&self, at: Stamp) -> Charges {
        self.charges(at).0
    }

    /// Whether `counter` has only the oldest of the inherited charges, so that adding the newer ones gives all.
    pub(super) fn begins_with(&self, counter: &Counter, at: Stamp) -> bool {
        let (mut inherited, mut spare) = (self.dated_charges(at).into_iter(), 0_u64);
        for (charged_at, units) in counter.charges(at) {
            // An entry of a log may stand for earlier ones.
            loop {
                let Some((inherited_at, inherited_units)) = inherited.next() else { return false };
                spare = spare.saturating_add(inherited_units);
                if inherited_at == charged_at {
                    break;
                }
            }
            let Some(rest) = spare.checked_sub(units) else { return false };
            spare = rest;
        }
        true
    }

    /// The charges that raise the new counter to its inherited usage, given a `peek` at it and at an `unused` key
    /// beside it, which shows what crashes have charged. `keeps_dates`: it can be charged in the past.
    pub(super) fn missing_charges(
        &self,
        peek: &Decision,
        unused: &Decision,
        keeps_dates: bool,
        at: Stamp,
    ) -> Charges {
        let shown = self.spec.limit.cap().saturating_sub(peek.remaining);
        let missing = if peek.reset_after == Nanos::ZERO {
            let has_limit = |source: &&Counter| source.spec.limit.has_same_parameters(&self.spec.limit);
            let source = self.charges(at).1.filter(|_| keeps_dates).filter(has_limit);
            if let Some(charge) = source.and_then(Counter::as_one_charge) {
                return vec![charge];
            }
            self.usage(at)
        } else if let Some(leftover) = &self.leftover {
            // A peek does not show debt.
            self.usage(at).saturating_sub(sum(&leftover.charges(at)))
        } else if keeps_dates && peek.remaining >= unused.remaining && peek.reset_after <= unused.reset_after
        {
            // It has only the charge of crashes.
            self.usage(at).saturating_sub(shown)
        } else {
            // Another migration has written it.
            peek.remaining.saturating_sub(self.remaining(at))
        };
        self.newest_charges(missing, at)
    }

    /// The newest `units` tokens of the inherited usage. Merged charges get the later timestamp.
    pub(super) fn newest_charges(&self, mut units: u64, at: Stamp) -> Charges {
        let charges = self.dated_charges(at);
        let is_long = charges.len() > EXACT_CHARGES_MAX;
        let chunks = charges.chunk_by(|earlier, later| is_long && self.spec.limit.merges(earlier.0, later.0));
        let merged = chunks.rev().filter_map(|chunk| {
            let taken = sum(chunk).min(units);
            units -= taken;
            chunk.last().filter(|_| taken > 0).map(|&(charged_at, _)| (charged_at, taken))
        });
        merged.collect()
    }

    /// The tokens that the new counter has left after inheriting all usage.
    fn remaining(&self, at: Stamp) -> u64 {
        let (limit, mut state) = (&self.spec.limit, self.spec.limit.fresh());
        for (charged_at, units) in self.newest_charges(self.usage(at), at) {
            limit.record_past(&mut state, at, units, charged_at, 0);
        }
        limit.decide(&state, at, TokenRequest::PEEK).remaining
    }

    /// The inherited charges, and their source if they have only one. Sources that are regional shares are summed. Any others
    /// are copies of one counter, so only the most used one counts: that of a retired region has started again, under
    /// the newest rules. Between shares and copies, the newer rules decide.
    fn charges(&self, at: Stamp) -> (Charges, Option<&Counter>) {
        let (mut of_shares, mut whole_version) = ((RulesVersion::default(), 0_u64), RulesVersion::default());
        let mut whole = Vec::new();
        for source in self.sources.iter().map(Arc::as_ref) {
            let version = source.spec.version;
            if source.spec.limit.region_share().is_some() {
                of_shares = (of_shares.0.max(version), of_shares.1.saturating_add(sum(&source.charges(at))));
            } else {
                whole_version = whole_version.max(version);
                whole.push((source.charges_under(&self.spec, at), source));
            }
        }
        // A renewal changes only the date of a charge.
        let most_used = whole.into_iter().max_by_key(|(charges, source)| {
            (sum(charges), source.spec.version, charges.last().map(|&(charged_at, _)| charged_at))
        });
        match most_used {
            Some((charges, source)) if (whole_version, sum(&charges)) > of_shares => (charges, Some(source)),
            Some(_) | None => (vec![(at, of_shares.1)], None),
        }
    }
}

fn sum(charges: &[(Stamp, u64)]) -> u64 {
    charges.iter().fold(0, |sum, &(_, units)| sum.saturating_add(units))
}

#[cfg(test)]
pub(super) mod tests;
