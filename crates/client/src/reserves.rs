//! Tokens that a holder may spend without the owner: its share of a rule's fallback reserve (`on_unavailable: local`)
//! and of its overshoot allowance (`max_overshoot`).
//!
//! Invariant: the two are counted separately, and a request under several limits is charged to all or none.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use leasehold_decide::LeaseSettings;
use leasehold_lease::{Allowances, ReserveShare, SLOT_LIFETIME};
use leasehold_limit::rules::RuleBook;
use leasehold_limit::{Decision, Limit, RetryAfter};
use leasehold_model::{BootTime, Key, Nanos, RulesVersion, ShardId, Stamp};
use parking_lot::Mutex;

/// Keys tracked per shard, at about 200 bytes each. A further key gets its rule's failure mode until another key's
/// share has refilled.
const KEYS_MAX: usize = 65_536;
/// The retry time of a rule that fails closed.
const RETRY_MAX: Nanos = Nanos::from_secs(1);

/// Kept per shard, because each shard assigns its own fallback slots.
#[derive(Debug, Default)]
pub(crate) struct Reserves {
    shards: Mutex<BTreeMap<ShardId, Shares>>,
    /// Set under the lock.
    released: AtomicBool,
    /// When each [version of a reserve](RuleBook::reserve_version) arrived here.
    arrivals: Mutex<BTreeMap<RulesVersion, BootTime>>,
    /// The version of the last rule set, and when that took effect.
    last_rules: Mutex<(RulesVersion, Stamp)>,
}

/// One counter's part of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReserveDemand<'a> {
    pub(crate) shard: ShardId,
    pub(crate) key: Key,
    pub(crate) limit: &'a Limit,
    /// See [`RuleBook::reserve_version`]. Overshoot ignores it.
    pub(crate) reserve_version: RulesVersion,
    pub(crate) terms: LeaseSettings,
    pub(crate) cost: u64,
    pub(crate) shadow: bool,
}

#[derive(Debug)]
struct Shares {
    /// This holder may spend `1 / share_divisor` of its slot's share.
    share_divisor: u32,
    reserve: Allowances,
    overshoot: Allowances,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Owners have kept it back since this time.
    Reserve(BootTime),
    Overshoot,
}

impl Reserves {
    pub(crate) fn record_rules(&self, book: &RuleBook, now: BootTime) {
        let (version, since) = std::mem::replace(&mut *self.last_rules.lock(), (book.version, book.since));
        if book.version <= version && book.since != since {
            // The cluster was restored or made anew, and may give this holder's slots to another.
            self.shards.lock().clear();
        }
        let mut arrivals = self.arrivals.lock();
        let with_arrival = |version| (version, arrivals.get(&version).copied().unwrap_or(now));
        *arrivals = book.reserve_versions().into_iter().map(with_arrival).collect();
    }

    /// Since when owners have kept back the reserve of this version, at the latest.
    fn reserved_since(&self, version: RulesVersion, now: BootTime) -> BootTime {
        let arrivals = self.arrivals.lock();
        // A check can use new rules a moment before they are recorded.
        let is_newer = arrivals.last_key_value().is_some_and(|(&last, _)| version > last);
        arrivals.get(&version).copied().unwrap_or(if is_newer { now } else { BootTime(0) })
    }

    /// Records a fallback slot, granted for a request sent at `sent_at`.
    pub(crate) fn record_slot(
        &self,
        shard: ShardId,
        number: u16,
        share_divisor: u32,
        sent_at: BootTime,
        now: BootTime,
    ) {
        let mut shards = self.shards.lock();
        if self.is_released() {
            return;
        }
        let shares = shards.entry(shard).or_insert_with(|| Shares {
            share_divisor,
            reserve: Allowances::new(KEYS_MAX),
            overshoot: Allowances::new(KEYS_MAX),
        });
        shares.share_divisor = share_divisor.max(1);
        shares.reserve.handle_slot(number, sent_at, now);
        shares.overshoot.handle_slot(number, sent_at, now);
    }

    /// Whether this holder has a slot below `edges` that is not about to expire.
    pub(crate) fn has_slot(&self, shard: ShardId, edges: u16, now: BootTime) -> bool {
        let soon = BootTime(now.0.saturating_add(SLOT_LIFETIME.0 / 4));
        let number = self.shards.lock().get(&shard).and_then(|shares| shares.reserve.slot(soon));
        number.is_some_and(|number| number < edges)
    }

    /// Stops using all slots, including any that are granted later.
    pub(crate) fn release(&self) {
        let mut shards = self.shards.lock();
        self.released.store(true, Ordering::Relaxed);
        shards.clear();
    }

    pub(crate) fn is_released(&self) -> bool {
        self.released.load(Ordering::Relaxed)
    }

    /// Admits a request from the overshoot allowance. On `None` the caller must wait for the owner.
    pub(crate) fn try_overshoot(&self, demand: ReserveDemand<'_>, now: BootTime) -> Option<Decision> {
        let mut shards = self.shards.lock();
        let shares = shards.get_mut(&demand.shard)?;
        shares.acquire(Kind::Overshoot, &demand, demand.cost, now).filter(|decision| decision.allowed)
    }

    /// Decides demands whose owners are unreachable, charging all or none. A demand without a reserve gets `None`.
    pub(crate) fn fallback(&self, demands: &[ReserveDemand<'_>], now: BootTime) -> Vec<Option<Decision>> {
        self.decide(demands, true, now)
    }

    /// As [`Self::fallback`], but charges nothing.
    pub(crate) fn preview(&self, demands: &[ReserveDemand<'_>], now: BootTime) -> Vec<Option<Decision>> {
        self.decide(demands, false, now)
    }

    fn decide(
        &self,
        demands: &[ReserveDemand<'_>],
        may_charge: bool,
        now: BootTime,
    ) -> Vec<Option<Decision>> {
        let mut shards = self.shards.lock();
        let mut previews: Vec<Preview> = Vec::with_capacity(demands.len());
        for demand in demands {
            let reserve = Kind::Reserve(self.reserved_since(demand.reserve_version, now));
            let preview = shards
                .get_mut(&demand.shard)
                .map_or(Preview::NOTHING, |shares| shares.preview(reserve, demand, &previews, now));
            previews.push(preview);
        }
        let admitted = may_charge
            && demands
                .iter()
                .zip(&previews)
                .all(|(demand, preview)| demand.shadow || preview.passes(demand.terms));
        let decide = |(demand, preview): (&ReserveDemand<'_>, Preview)| {
            // A rule that fails open is not denied because its share is empty.
            let (kind, decision) =
                preview.kind_and_decision.filter(|_| preview.fits || !demand.terms.fails_open())?;
            if !admitted && preview.fits {
                return Some(decision);
            }
            if !admitted && preview.fits_only_alone {
                let retry_after = Some(RetryAfter::In(decision.reset_after));
                return Some(Decision { allowed: false, retry_after, ..decision });
            }
            shards.get_mut(&demand.shard)?.acquire(kind, demand, demand.cost, now)
        };
        let decisions = demands.iter().zip(previews).map(decide);
        decisions.zip(demands).map(|(decision, demand)| Some(with_early_retry(decision?, demand))).collect()
    }
}

/// A share's refusal says nothing about the counter, whose owner may be back at any moment.
fn with_early_retry(decision: Decision, demand: &ReserveDemand<'_>) -> Decision {
    if decision.allowed || demand.cost > demand.limit.cap() {
        return decision;
    }
    Decision {
        retry_after: decision.retry_after.min(Some(RetryAfter::In(RETRY_MAX))),
        next_unit_after: decision.next_unit_after.min(RETRY_MAX),
        reset_after: decision.reset_after.min(RETRY_MAX),
        ..decision
    }
}

/// The result of a dry run for one demand.
#[derive(Clone, Copy, Debug)]
struct Preview {
    key: Option<Key>,
    cost: u64,
    kind_and_decision: Option<(Kind, Decision)>,
    fits: bool,
    /// The demand fits alone, but not after the request's earlier demands on the same counter.
    fits_only_alone: bool,
}

impl Preview {
    const NOTHING: Self =
        Self { key: None, cost: 0, kind_and_decision: None, fits: false, fits_only_alone: false };

    fn passes(&self, terms: LeaseSettings) -> bool {
        self.fits || terms.fails_open()
    }
}

impl Shares {
    /// Picks the first allowance that has enough tokens after the demands in `before`, or else the first that exists.
    fn preview(
        &mut self,
        reserve: Kind,
        demand: &ReserveDemand<'_>,
        before: &[Preview],
        now: BootTime,
    ) -> Preview {
        let mut first = None;
        for kind in [reserve, Kind::Overshoot] {
            let Some(mut decision) = self.acquire(kind, demand, 0, now) else { continue };
            let same = |preview: &&Preview| {
                preview.key == Some(demand.key) && preview.kind_and_decision.is_some_and(|(of, _)| of == kind)
            };
            let taken: u64 = before.iter().filter(same).map(|preview| preview.cost).sum();
            let fits_alone = decision.remaining >= demand.cost.max(1);
            decision.remaining = decision.remaining.saturating_sub(taken);
            if decision.remaining >= demand.cost.max(1) {
                let kind_and_decision = Some((kind, decision));
                return Preview {
                    key: Some(demand.key),
                    cost: demand.cost,
                    kind_and_decision,
                    fits: true,
                    fits_only_alone: false,
                };
            }
            first = first.or(Some((kind, decision, fits_alone)));
        }
        let kind_and_decision = first.map(|(kind, decision, _)| (kind, decision));
        Preview {
            kind_and_decision,
            fits_only_alone: first.is_some_and(|(_, _, fits_alone)| fits_alone),
            ..Preview::NOTHING
        }
    }

    fn acquire(
        &mut self,
        kind: Kind,
        demand: &ReserveDemand<'_>,
        cost: u64,
        now: BootTime,
    ) -> Option<Decision> {
        let (allowances, share, reserved_since) = match kind {
            Kind::Reserve(since) => (&mut self.reserve, demand.terms.local?, since),
            // It is on top of the limit, so the owner has never had it.
            Kind::Overshoot => (&mut self.overshoot, demand.terms.overshoot?, BootTime(0)),
        };
        let (share, edges) = (share.split(self.share_divisor), u32::from(demand.terms.edges));
        let share = ReserveShare { limit: demand.limit, share, edges, reserved_since };
        allowances.acquire_from(demand.key, share, cost, now)
    }
}

#[cfg(test)]
mod tests;
