//! Resets of replicated counters, and their races with what other regions did before they heard of them.
//!
//! Resets send the total that they have removed, and totals merge by maximum. Concurrent resets may each know of charges that
//! the others lack. Every region therefore tells the sender of the latest reset how much of its own usage only other resets
//! had seen. That sender adds these *corrections* up, and sends the total again if it has grown.
//!
//! Invariant: the resets of a counter remove the usage that any of them knew of, once, and leave concurrent charges.

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::{Key, Nanos, Stamp};

use super::codec::codec;
use super::credit::PendingCredit;
use super::dated_credit::{Usage, bounded, run_starts, take_newest};
use super::event::{Change, Event};
use crate::{LimitSpec, Shard};

/// Derives the key of the record of a reset that found no usage. Peers do not learn of such a reset, so it must not prolong the
/// total that they share.
const UNUSED_SALT: u64 = u64::from_be_bytes(*b"no-usage");
/// At this many records, a reset that finds no usage leaves the charge of takeovers.
const RECORDS_MAX: usize = 4_096;

/// The units that all resets of a counter have removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ResetTotal {
    pub(super) units: u128,
    /// When those units would have stopped counting anyway.
    pub(super) until: Stamp,
    /// The latest reset. Reservations from before it have nothing left to credit.
    pub(super) at: Stamp,
}

/// Orders a counter's resets. It is greater than that of every reset that its region knew of.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ResetId {
    at: Stamp,
    region: usize,
}

/// What a region knows of one counter's resets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Resets {
    pub(super) total: ResetTotal,
    /// The counter's limit.
    spec: Option<Arc<LimitSpec>>,
    latest: ResetId,
    /// If the latest reset is this region's: the usage that it had seen, including what earlier resets removed.
    seen: u128,
    /// The corrections to the latest reset, by region.
    corrections: BTreeMap<usize, u64>,
    /// This region's usage that no reset has seen.
    uncleared: u64,
    /// Some reset has seen each of this region's charges from before this time.
    cleared_before: Stamp,
}

codec!(ResetTotal { units, until, at });
codec!(ResetId { at, region });
codec!(Resets { total, spec, latest, seen, corrections, uncleared, cleared_before });

/// What this region did to a counter that a peer's reset had not seen.
#[derive(Debug, Default)]
struct Unseen {
    /// Charges minus credits.
    net: i128,
    /// The same without credits of earlier usage, which that reset removes anyway.
    usage: u64,
    /// Those credits.
    credited: Vec<Usage>,
    /// The date of the first charge.
    since: Option<Stamp>,
    has_reset: bool,
    has_lockout: bool,
}

impl Resets {
    /// Counts a change that this region exports.
    pub(super) fn record(&mut self, change: &Change) {
        self.uncleared = usage_after(self.uncleared, change);
    }

    /// The record without what was exchanged with peers. To them it acts like a new one.
    pub(super) fn times_only(&self) -> Self {
        Self { total: ResetTotal { units: 0, ..self.total }, uncleared: u64::MAX, ..Self::default() }
    }

    /// Merges a total, and returns the units that it clears beyond those known here.
    fn merge(&mut self, other: ResetTotal) -> u64 {
        let ResetTotal { units, until, at } = self.total;
        self.total =
            ResetTotal { units: units.max(other.units), until: until.max(other.until), at: at.max(other.at) };
        u64::try_from(self.total.units - units).unwrap_or(u64::MAX)
    }
}

impl Shard {
    /// Call it before the counter is reset.
    pub(crate) fn export_reset(&mut self, key: Key, at: Stamp) {
        if !self.replication.has_feature_level_10() {
            return;
        }
        self.expire_leases_of(key, at);
        // An absent counter may still have usage to clear, hidden by credits that arrived before their charges.
        let of_earlier_reset =
            || self.replication.resets.get(&key).filter(|resets| at < resets.total.until)?.spec.clone();
        // A fresh counter counts as absent, so that it does not matter whether the sweep has reached it.
        let has_usage = self.tenant_if_in_use(key, at).is_some() || self.pending_remote_credit(key, at) > 0;
        if let Some(spec) = self.stored_spec(key).filter(|_| has_usage).or_else(of_earlier_reset) {
            let (region, units) = (self.replication.own_region(), self.refundable_usage(key, &spec, at));
            // Usage that was already credited here, although its charges are still on their way from other regions.
            let yet_to_arrive = self.pending_remote_credit(key, at);
            let (has_dates, usage) = (self.has_dates(key, &spec, at), self.dated_usage(key, &spec, at));
            let (mut removed, run_starts) = (bounded(&usage), run_starts(&usage));
            let of_side = if has_dates { removed.clone() } else { vec![Usage { at, units }] };
            let resets = self.resets(key, &spec, at);
            // A peer may have missed the earlier resets in the total, or forgotten them.
            if has_dates && resets.total.units > 0 {
                removed
                    .insert(0, Usage { at: resets.total.at, units: at_most(u64::MAX, resets.total.units) });
            }
            let until = spec.limit.charge_expiry(units, at);
            resets.merge(ResetTotal { units: resets.total.units.saturating_add(units.into()), until, at });
            let (total, id) =
                (resets.total, ResetId { at: at.max(resets.latest.at.after(Nanos(1))), region });
            resets.seen = total.units.saturating_sub(yet_to_arrive);
            (resets.latest, resets.corrections, resets.uncleared) = (id, BTreeMap::new(), 0);
            resets.cleared_before = at;
            // Holders have spent an unknown part of their leases, and report it when they are recalled.
            self.keep_pending_credit(
                key,
                PendingCredit::local(self.ledger.outstanding(key, at).units(), at),
                0,
                at,
            );
            self.credit_side(region, key, &spec, &of_side);
            let received_count = self.replication.links.iter().map(|link| link.received_count).collect();
            self.export(key, &spec, at, Change::Reset { total, id, received_count, removed, run_starts });
        } else if let Some(until) = self.takeovers_charged_until()
            && self.replication.resets.len() < RECORDS_MAX
        {
            // The counter's limit is unknown here, and with it whether takeovers have charged it.
            let total = ResetTotal { until, at, ..ResetTotal::default() };
            self.replication.resets.insert(unused_key(key), Resets { total, ..Resets::default() });
        }
    }

    /// When a counter was last reset, if the usage of that time would still count. Otherwise zero.
    pub(crate) fn last_reset(&self, key: Key, at: Stamp) -> Stamp {
        let of_record = |key: Key| {
            let total = self.replication.resets.get(&key).map(|resets| resets.total);
            total.filter(|total| at < total.until).map_or(Stamp::ZERO, |total| total.at)
        };
        of_record(key).max(of_record(unused_key(key)))
    }

    /// Whether a reset has removed the charge that this region made at `charged_at`.
    pub(super) fn is_cleared_by_reset(&self, key: Key, charged_at: Stamp) -> bool {
        self.replication.resets.get(&key).is_some_and(|resets| charged_at < resets.cleared_before)
    }

    /// Merges a peer's reset with those known here, and sends this region's correction.
    pub(super) fn import_reset(&mut self, from: usize, event: &Event, at: Stamp) {
        let &Event { key, ref spec, change: Change::Reset { total, id, ref received_count, .. }, .. } = event
        else {
            return;
        };
        let own = self.replication.own_region();
        let mut unseen = self.unseen(event, from, received_count.get(own).copied().unwrap_or(u64::MAX));
        let resets = self.resets(key, spec, event.at);
        let total_before = resets.total.units;
        let units = resets.merge(ResetTotal { at: event.at, ..total });
        let uncleared_before = resets.uncleared;
        resets.uncleared = uncleared_before.min(unseen.usage);
        resets.cleared_before = resets.cleared_before.max(unseen.since.unwrap_or(event.at));
        // Usage that was credited here, and now again by the reset.
        let credited = i128::from(unseen.usage) - unseen.net;
        let undone = at_most(saturate(credited), total.units);
        // No reset has cleared more than its total, even of charges that a bucket had refilled by then.
        let cleared_by_others = if id > resets.latest {
            (resets.latest, resets.corrections) = (id, BTreeMap::new());
            i128::from(at_most(unseen.usage - resets.uncleared, total_before)) - credited
        } else {
            at_most(uncleared_before - resets.uncleared, total.units).into()
        };
        let sent = resets.corrections.get(&own).copied().unwrap_or(0);
        let correction = saturate(i128::from(sent) + cleared_by_others + i128::from(undone));
        let (id, until) = (resets.latest, resets.total.until);
        self.undo_credit(key, spec, &take_newest(&mut unseen.credited, undone, at), at);
        self.credit_reset(from, event, units, at);
        if correction > sent {
            self.export(key, spec, at, Change::ResetCorrection { id, units: correction, until });
            self.add_correction(own, event, (id, correction), at);
        }
        // End a concurrent lockout, because the reset has removed the usage that started it.
        if units > 0 && unseen.has_lockout && !unseen.has_reset {
            self.export_unlock(key, at);
            self.unlock(key);
        }
    }

    /// Records a region's correction, and raises the total if the latest reset is this region's.
    pub(super) fn add_correction(
        &mut self,
        from: usize,
        event: &Event,
        (id, units): (ResetId, u64),
        at: Stamp,
    ) {
        let own = self.replication.own_region();
        let resets = self.replication.resets.get_mut(&event.key);
        let Some(resets) = resets.filter(|resets| resets.latest == id) else { return };
        resets.corrections.insert(from, units);
        let units =
            resets.corrections.values().fold(resets.seen, |sum, &units| sum.saturating_add(units.into()));
        let total = ResetTotal { units, ..resets.total };
        if id.region == own && units > resets.total.units && at < total.until {
            self.export(event.key, &event.spec, total.at, Change::ResetTotal { total });
            self.raise_reset_total(own, &Event { at: total.at, ..event.clone() }, total, at);
        }
    }

    /// Credits what a corrected total clears beyond the one known here.
    pub(super) fn raise_reset_total(&mut self, from: usize, event: &Event, total: ResetTotal, at: Stamp) {
        let units = self.resets(event.key, &event.spec, event.at).merge(ResetTotal { at: event.at, ..total });
        self.credit_reset(from, event, units, at);
    }

    /// Credits the `units` of a total that no earlier event has cleared here. Concurrent resets have the oldest usage in common,
    /// so those are the newest that this one removed.
    fn credit_reset(&mut self, from: usize, event: &Event, units: u64, at: Stamp) {
        let (removed, run_starts): (&[_], &[_]) =
            if let Change::Reset { removed, run_starts, .. } = &event.change {
                (removed, run_starts)
            } else {
                (&[], &[])
            };
        let mut usage = take_newest(&mut removed.to_vec(), units, event.at);
        let mut runs = removed.iter().rev().zip(run_starts.iter().rev());
        if let Some((run, _)) = runs.find(|&(_, &start)| event.spec.limit.charge_expiry(1, start) <= at) {
            self.drop_expired_part(event.key, &event.spec, &mut usage, run.at, at);
        }
        if usage.is_empty() {
            usage.push(Usage { at: event.at, units });
        }
        self.credit_side(from, event.key, &event.spec, &usage);
        self.import_credit(event.key, &event.spec, &usage, Nanos::ZERO, at);
    }

    /// A strict counter's guard keeps a second counter during a partition, which a reset credits too.
    fn credit_side(&mut self, origin: usize, key: Key, spec: &Arc<LimitSpec>, removed: &[Usage]) {
        for &Usage { at, units } in removed {
            let event = Event { key, spec: Arc::clone(spec), version: 0, at, change: Change::credit(units) };
            self.record_in_guard(origin, &event);
        }
    }

    /// Whether `peer` may have sent `event` without having received this region's lockout of its key.
    pub(super) fn has_unacknowledged_lockout(&self, peer: usize, event: &Event) -> bool {
        self.unseen(event, peer, 0).has_lockout
    }

    /// Sums up this region's stream to `peer`, from `position` on: the events in the send window, the backlog that
    /// did not fit it, and those staged by the entry that is being applied.
    fn unseen(&self, &Event { key, at, .. }: &Event, peer: usize, position: u64) -> Unseen {
        let link = &self.replication.links[peer];
        let seen = usize::try_from(position.saturating_sub(link.acknowledged_position)).unwrap_or(usize::MAX);
        let events = link
            .send_window
            .iter()
            .skip(seen)
            .chain(link.merged_backlog.get(key).into_iter().flatten())
            .chain(&self.replication.staged_events);
        let mut unseen = Unseen::default();
        for event in events.filter(|event| event.key == key && !event.has_expired(at)) {
            if let Some(Usage { at, units }) = event.credited_usage() {
                // A refund takes the newest usage. A rollback or settlement names its charge, which the reset may have seen.
                let is_refund = matches!(event.change, Change::Credit { reserved_at: None, .. });
                let is_unseen = is_refund || unseen.since.is_some_and(|since| since <= at);
                let own = if is_unseen { units.min(unseen.usage) } else { 0 };
                unseen.usage -= own;
                unseen.credited.push(Usage { at, units: units - own });
            } else if let Change::Charge { charge } = event.change
                && !charge.undoes_credit()
            {
                unseen.usage = unseen.usage.saturating_add(charge.units);
                unseen.since = Some(unseen.since.map_or(charge.since, |since| since.min(charge.since)));
            }
            unseen.net += event.change.net_units();
            unseen.has_reset |= matches!(event.change, Change::Reset { .. });
            if matches!(event.change, Change::Lockout { .. } | Change::LockoutEnd) {
                unseen.has_lockout = matches!(event.change, Change::Lockout { shortfall: 1.. });
            }
        }
        unseen
    }

    /// The record of a counter's resets, which starts again once the usage that they removed has expired.
    fn resets(&mut self, key: Key, spec: &Arc<LimitSpec>, at: Stamp) -> &mut Resets {
        let resets = self.replication.resets.entry(key).or_default();
        if resets.total.until <= at {
            *resets = Resets { uncleared: u64::MAX, ..Resets::default() };
        }
        resets.spec = Some(Arc::clone(spec));
        resets
    }
}

const fn unused_key(key: Key) -> Key {
    Key { high: key.high ^ UNUSED_SALT, low: key.low }
}

/// A region's own usage after a change. Credits of other usage, and charges that undo them, leave it as it is.
fn usage_after(usage: u64, change: &Change) -> u64 {
    if matches!(change, Change::Charge { charge } if charge.undoes_credit()) {
        return usage;
    }
    saturate(i128::from(usage) + change.net_units())
}

fn at_most(units: u64, total: u128) -> u64 {
    units.min(total.try_into().unwrap_or(u64::MAX))
}

fn saturate(units: i128) -> u64 {
    u64::try_from(units.max(0)).unwrap_or(u64::MAX)
}
