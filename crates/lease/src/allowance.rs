//! An *allowance* is a holder's share of a fallback reserve, which it spends while the owner is unreachable.
//!
//! Invariant: shares are rounded down, so those of all fallback slots sum to at most the reserve (or `max_overshoot`).
//! A share starts empty and refills at its own rate, so a slot's previous holder does not matter. It never affects the
//! owner's counter.
//!
//! A holder does not know where the owner's windows begin. It therefore counts a window's share in a sliding log of at
//! least that length: usage that fits every such interval fits every window.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

use leasehold_limit::{Algorithm, Decision, Limit, Share, State, TokenRequest, Window};
use leasehold_model::planted::shares::{self as planted, Bug};
use leasehold_model::{BootTime, Key, Nanos, Stamp};

use crate::{SLOT_LIFETIME, edge_lifetime};

/// Bounds the log's size: its period is divided into this many intervals, and a spend is recorded at the end of its
/// interval.
const LOG_INTERVALS: u64 = 64;
/// Once the table is half full, each new key examines this many others. A scan of all would make its check late.
const SWEPT_PER_NEW_KEY: usize = 16;

/// The limit that enforces a share locally.
fn limit_for_share(limit: &Limit, share: Share) -> Option<Limit> {
    let scaled = share.scale(&limit.stored())?;
    let spans = match scaled.algorithm() {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } => return Some(scaled),
        Algorithm::Shaper { .. } => return None,
        Algorithm::FixedWindow(Window::Calendar { unit, zone }) => unit.longest(zone),
        // In no interval does a log admit more than a sliding counter can.
        Algorithm::FixedWindow(Window::Epoch) | Algorithm::SlidingLog | Algorithm::SlidingCounter => {
            scaled.period()
        }
    };
    let period = spans.0.checked_add(log_interval(spans).0)?;
    Limit::new(Algorithm::SlidingLog, scaled.n(), Nanos(period)).ok()
}

fn log_interval(span: Nanos) -> Nanos {
    Nanos(span.0.div_ceil(LOG_INTERVALS).max(1))
}

/// A holder's fallback slot on one shard, and its share of each key there.
#[derive(Debug)]
pub struct Allowances {
    slot: Option<Slot>,
    keys: BTreeMap<Key, Allowance>,
    keys_max: usize,
    /// The next sweep starts here.
    sweep_from: Key,
}

/// A holder's share of one key's reserve.
#[derive(Clone, Copy, Debug)]
pub struct ReserveShare<'a> {
    /// The limit that `share` is a fraction of.
    pub limit: &'a Limit,
    /// This holder's fraction.
    pub share: Share,
    /// The rule's number of shares.
    pub edges: u32,
    /// Since when the owner has kept the reserve back. It may have admitted those tokens before.
    pub reserved_since: BootTime,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    number: u16,
    /// The slot has been held without a break since then.
    since: BootTime,
    until: BootTime,
}

#[derive(Debug)]
struct Allowance {
    derived_from: (Limit, Share),
    /// Its state includes everything until then.
    used_at: BootTime,
    limit: Limit,
    state: State,
}

impl Allowances {
    /// Starts without a slot. At `keys_max` keys, a new key gets no allowance until another key's has refilled.
    #[must_use]
    pub const fn new(keys_max: usize) -> Self {
        Self { slot: None, keys: BTreeMap::new(), keys_max, sweep_from: Key::MIN }
    }

    /// Records a slot that was granted or renewed for a request sent at `sent`. A new slot's shares fill from `now`,
    /// because another holder may have had it while the request was in flight.
    pub fn handle_slot(&mut self, number: u16, sent: BootTime, now: BootTime) {
        // The planted bug counts the slot's lifetime from the reply, so the holder keeps it too long.
        let sent = if planted::is(Bug::SlotTtlFromReply) { now } else { sent };
        // The holder stops early, by a margin for clock drift.
        let until = BootTime(sent.0.saturating_add(edge_lifetime(SLOT_LIFETIME).0));
        match &mut self.slot {
            Some(slot) if slot.number == number && sent <= slot.until => slot.until = slot.until.max(until),
            // A stale response.
            Some(slot) if sent < slot.since => {}
            Some(_) | None => {
                self.keys.clear();
                self.slot = Some(Slot { number, since: now, until });
            }
        }
    }

    /// The fallback slot held at `now`.
    #[must_use]
    pub fn slot(&self, now: BootTime) -> Option<u16> {
        self.slot.filter(|slot| now < slot.until).map(|slot| slot.number)
    }

    /// As [`Self::acquire_from`], for a reserve that is older than the slot.
    pub fn acquire(
        &mut self,
        key: Key,
        limit: &Limit,
        share: Share,
        edges: u32,
        cost: u64,
        now: BootTime,
    ) -> Option<Decision> {
        self.acquire_from(key, ReserveShare { limit, share, edges, reserved_since: BootTime(0) }, cost, now)
    }

    /// Charges `cost` tokens to this holder's share. `None` if it has no slot below the rule's number of
    /// shares (`edges`), the share rounds to zero, or the key table is full.
    pub fn acquire_from(
        &mut self,
        key: Key,
        ReserveShare { limit, share, edges, reserved_since }: ReserveShare<'_>,
        cost: u64,
        now: BootTime,
    ) -> Option<Decision> {
        let slot = self.slot.filter(|slot| now < slot.until && u32::from(slot.number) < edges)?;
        if self.keys.len() > self.keys_max / 2 && !self.keys.contains_key(&key) {
            self.sweep(slot, now);
        }
        if self.keys.len() >= self.keys_max && !self.keys.contains_key(&key) {
            return None;
        }
        let empty_at = |used_at: BootTime| Allowance::new(limit, share, used_at.max(reserved_since.min(now)));
        let allowance = match self.keys.entry(key) {
            Entry::Vacant(unseen) => unseen.insert(empty_at(slot.since)?),
            Entry::Occupied(held) => {
                let held = held.into_mut();
                let (held_limit, held_share) = &held.derived_from;
                if !held_limit.has_same_parameters(limit)
                    || *held_share != share
                    || held.used_at < reserved_since
                {
                    // What was spent under another limit or share is not converted.
                    *held = empty_at(held.used_at)?;
                }
                held
            }
        };
        allowance.used_at = allowance.used_at.max(now);
        let at = allowance.stamp(now);
        Some(allowance.limit.acquire(&mut allowance.state, at, TokenRequest::exactly(cost)))
    }

    /// Drops those of the next few allowances that are as full as those of keys never seen.
    fn sweep(&mut self, slot: Slot, now: BootTime) {
        let next = self.keys.range(self.sweep_from..).nth(SWEPT_PER_NEW_KEY).map(|(&key, _)| key);
        let swept = (Bound::Included(self.sweep_from), next.map_or(Bound::Unbounded, Bound::Excluded));
        let is_full = |_: &Key, allowance: &mut Allowance| {
            let unseen = allowance.limit.fresh_at(&allowance.empty_at(slot.since));
            allowance.stamp(now) >= unseen.max(allowance.limit.fresh_at(&allowance.state))
        };
        self.keys.extract_if(swept, is_full).for_each(drop);
        self.sweep_from = next.unwrap_or(Key::MIN);
    }
}

impl Allowance {
    fn new(limit: &Limit, share: Share, empty_at: BootTime) -> Option<Self> {
        let scaled = limit_for_share(limit, share)?;
        let mut allowance = Self {
            derived_from: (limit.clone(), share),
            used_at: empty_at,
            state: scaled.fresh(),
            limit: scaled,
        };
        if !planted::is(Bug::FallbackStartsFull) {
            allowance.state = allowance.empty_at(empty_at);
        }
        Some(allowance)
    }

    fn empty_at(&self, at: BootTime) -> State {
        let mut state = self.limit.fresh();
        self.limit.charge(&mut state, self.stamp(at), self.limit.cap());
        state
    }

    /// Converts boot time to a timestamp. For a log, rounds up to the end of the interval.
    fn stamp(&self, now: BootTime) -> Stamp {
        match self.limit.algorithm() {
            Algorithm::SlidingLog => {
                let interval = Nanos((self.limit.period().0 / (LOG_INTERVALS + 1)).max(1)).0;
                Stamp(now.0.div_ceil(interval).saturating_mul(interval))
            }
            Algorithm::TokenBucket { .. }
            | Algorithm::LeakyBucket { .. }
            | Algorithm::Shaper { .. }
            | Algorithm::FixedWindow(_)
            | Algorithm::SlidingCounter => Stamp(now.0),
        }
    }
}

#[cfg(test)]
mod tests;
