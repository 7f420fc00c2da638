//! The test that keeps the regions' concurrent admissions within a strict limit.
//!
//! An event is *stable* once every region is known to have applied it. With R regions, a region may admit:
//!
//! - units under its own stable [claim](super::claim), which every other region subtracts from what it has left;
//! - further units if the limit holds with them, and with all unstable unclaimed units, counted R times.
//!
//! During a partition it runs within a [`side`].

mod side;

use std::mem::discriminant;
use std::sync::Arc;

use leasehold_limit::{State, TokenRequest};
use leasehold_model::{Nanos, Stamp};

use self::side::{AGREEMENT_TIMEOUT, Side};
use super::claim::{Claim, OwnClaim, usable_until};
use super::codec::codec;
use super::dated_credit::{Usage, credit_no_newer_usage};
use super::event::{Change, Charge, Event};
use super::import::is_delayed;
use super::link::Link;
use crate::LimitSpec;

/// Regions that have not acknowledged an event after this long are left out of its counter's side. It outlasts an election.
const ACK_TIMEOUT: Nanos = Nanos::from_secs(2);

/// A set of regions, one bit each.
pub(super) type Regions = u64;

/// What a region knows about a strict counter besides its usage. It exists only while there are
/// unstable events, claims, unserved callers or a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Guard {
    pub(super) spec: Arc<LimitSpec>,
    /// The latest announcement of each region, this one included.
    pub(super) claims: Vec<AnnouncedClaim>,
    pub(super) own_claim: OwnClaim,
    /// Oldest first.
    pub(super) unstable_events: Vec<UnstableEvents>,
    side: Option<Side>,
    /// Until when a bucket may hold delayed usage that a single node would have refilled. It then starts no lockout.
    pub(super) overcounted_until: Stamp,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct AnnouncedClaim {
    pub(super) claim: Claim,
    pub(super) until: Stamp,
    /// It expired in an unreachable region, and the side's counter was charged for it.
    is_written_off: bool,
}

/// The charges, or else the claims, of one region that one log entry applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct UnstableEvents {
    origin: usize,
    /// Counts that region's log entries that had events.
    version: u64,
    applied_at: Stamp,
    /// When that region admitted them, which is how a rollback names them. `None` for claims.
    charged_at: Option<Stamp>,
    /// Units that count R times.
    unclaimed_units: u64,
    /// All units that were charged or newly claimed.
    units: u64,
    /// Of this region's own claim: the units added, and its new expiry.
    pub(super) claim_increase: u64,
    pub(super) until: Stamp,
    /// The regions outside a former side that may have treated it as stable.
    excluded: Regions,
    /// It holds nothing, and is listed only to [follow its origin](Guard::follow_member) into a side. It keeps that side for
    /// [`AGREEMENT_TIMEOUT`], or the announcements of other followers would start the next.
    is_followed: bool,
}

codec!(Guard { spec, claims, own_claim, unstable_events, side, overcounted_until });
codec!(AnnouncedClaim { claim, until, is_written_off });
codec!(UnstableEvents {
    origin,
    version,
    applied_at,
    charged_at,
    unclaimed_units,
    units,
    claim_increase,
    until,
    excluded,
    is_followed
});

/// What a guard needs to know of its shard and counter.
#[derive(Clone, Copy)]
pub(super) struct GuardContext<'a> {
    pub(super) links: &'a [Link],
    pub(super) own_region: usize,
    pub(super) at: Stamp,
    /// The limit that decides.
    pub(super) spec: &'a LimitSpec,
    /// What the counter has left under it.
    pub(super) left: u64,
    /// Its units on leases in this region.
    pub(super) leased: u64,
}

/// The units that a region may admit now.
#[derive(Clone, Copy, Debug)]
pub(super) struct Admissible {
    pub(super) total: u64,
    /// Of those, under its claim.
    pub(super) claimed: u64,
}

impl GuardContext<'_> {
    /// The other regions that are not known to have applied a version.
    fn lacking(&self, origin: usize, version: u64) -> Regions {
        let lacks = |&(region, link): &(usize, &Link)| {
            region != self.own_region && link.applied_versions[origin] < version
        };
        self.links.iter().enumerate().filter(lacks).fold(0, |set, (region, _)| set | 1 << region)
    }
}

impl Guard {
    pub(super) fn new(spec: Arc<LimitSpec>, regions: usize) -> Self {
        let claims = vec![AnnouncedClaim::default(); regions];
        Self {
            spec,
            claims,
            own_claim: OwnClaim::default(),
            unstable_events: Vec::new(),
            side: None,
            overcounted_until: Stamp::ZERO,
        }
    }

    pub(super) fn admissible(&self, context: GuardContext<'_>) -> Admissible {
        let regions_on_side = u128::from(self.regions_on_side());
        let claims: u128 =
            self.claims_within_side(context.own_region).map(|(_, claim)| u128::from(claim.units)).sum();
        let unclaimed_units: u128 =
            self.unstable_within_side(context).map(|events| u128::from(events.unclaimed_units)).sum();
        let free = u128::from(self.unclaimed_outside(context))
            .saturating_sub(claims + (regions_on_side - 1) * unclaimed_units);
        let free = u64::try_from(free).unwrap_or(u64::MAX);
        let claimed = self.stable_claim_units(context).min(free);
        Admissible { total: claimed + (free - claimed) / self.regions_on_side(), claimed }
    }

    /// What the regions of this side have left together.
    pub(super) fn available(&self, context: GuardContext<'_>) -> u64 {
        let Some(side) = &self.side else { return context.left };
        let counter = side.counter_under(context.spec, context.at);
        let left = context.spec.limit.decide(&counter, context.at, TokenRequest::PEEK).remaining;
        let remainder = side.remainder_at(context.at);
        let parts = (u128::from(left) * u128::from(self.regions_on_side())).saturating_sub(remainder.into());
        saturate(parts / u128::from(self.regions())).saturating_sub(context.leased).min(context.left)
    }

    /// The claims of the other regions of this side.
    pub(super) fn claims_within_side(&self, own_region: usize) -> impl Iterator<Item = (usize, &Claim)> {
        self.other_claims(own_region).filter(|&(region, _)| !self.is_excluded(region))
    }

    /// The other regions' claims that still count.
    fn other_claims(&self, own_region: usize) -> impl Iterator<Item = (usize, &Claim)> {
        let counted = self
            .claims
            .iter()
            .enumerate()
            .filter(move |(region, announced)| *region != own_region && !announced.is_written_off);
        counted.map(|(region, announced)| (region, &announced.claim))
    }

    pub(super) fn unstable_within_side(
        &self,
        context: GuardContext<'_>,
    ) -> impl Iterator<Item = &UnstableEvents> {
        self.unstable_events.iter().filter(move |events| !self.is_stable(events, context))
    }

    /// Those of an excluded region come out of its own part, so the members of a side need not all have them.
    pub(super) fn is_stable(&self, events: &UnstableEvents, context: GuardContext<'_>) -> bool {
        let lacking = context.lacking(events.origin, events.version);
        lacking == 0
            || self.is_excluded(events.origin)
            || (lacking & !self.excluded() == 0 && self.dissenters(context.own_region) == 0)
    }

    /// Notes an event of any region, this one included.
    pub(super) fn record_event(&mut self, (origin, own_region): (usize, usize), event: &Event, at: Stamp) {
        let mut noted =
            UnstableEvents { origin, version: event.version, applied_at: at, ..UnstableEvents::default() };
        if let Some(side) = &mut self.side
            && !matches!(event.change, Change::Claim { .. })
            && event.spec == self.spec
        {
            side.convert(&self.spec, at);
        }
        let (regions_on_side, limit) = (self.regions_on_side(), &self.spec.limit);
        // Usage outside the side counts once, like that from before the partition.
        let weight = if self.is_excluded(origin) { regions_on_side } else { self.regions() };
        let as_charged = |units: u64, charged_at: Option<Stamp>, side: &Side| {
            if charged_at > Some(side.since) { units.saturating_mul(weight) / regions_on_side } else { units }
        };
        if let Change::Rollback { units, charged_at } = event.change {
            let is_charge = |events: &&mut UnstableEvents| {
                (events.origin, events.charged_at) == (origin, Some(charged_at))
            };
            if let Some(events) = self.unstable_events.iter_mut().rfind(is_charge) {
                events.units = events.units.saturating_sub(units);
                events.unclaimed_units = events.unclaimed_units.min(events.units);
            }
            if origin == own_region {
                self.own_claim.roll_back(charged_at);
            }
        }
        match (&event.change, &mut self.side) {
            (Change::Charge { charge }, _) => {
                (noted.units, noted.unclaimed_units) = (charge.units, charge.unclaimed_units);
                noted.charged_at = Some(event.at);
                if origin != own_region && is_delayed(limit, *charge, at) {
                    let excess = limit.refill_time(charge.units).min(at.since(charge.since));
                    let refilled_at = at.after(limit.refill_time(limit.cap()));
                    self.overcounted_until = self.overcounted_until.max(at).after(excess).min(refilled_at);
                }
                self.charge_side(*charge, weight, event.at, at);
                if self.is_former_member(origin) {
                    // Spending a claim must not free what it has taken from this side.
                    let claimed = Charge::new(charge.units.saturating_sub(charge.unclaimed_units), 0, at);
                    self.charge_side(claimed, self.regions() - weight, event.at, at);
                }
            }
            (&Change::Claim { claim, claim_increase, .. }, _) => {
                let announced = &mut self.claims[origin];
                let until = if claim.units == 0 { at } else { announced.until.max(at.after(claim.lasts)) };
                *announced = AnnouncedClaim { claim, until, is_written_off: false };
                noted.units = claim_increase;
                // An announcement without a lifetime neither grows nor extends the claim.
                if claim.lasts == Nanos::ZERO {
                    return;
                } else if origin == own_region {
                    (noted.claim_increase, noted.until) = (claim_increase, usable_until(&claim, at));
                }
            }
            (&Change::Credit { units, reserved_at, .. }, Some(side)) => {
                let units = as_charged(units, reserved_at, side);
                credit_no_newer_usage(&side.spec.limit, &mut side.counter, Usage { at: event.at, units }, at);
                return;
            }
            // Undoes the charge of a request that another shard refused, or a part of a reservation.
            (&Change::Rollback { units, charged_at }, Some(side)) => {
                let units = as_charged(units, Some(charged_at), side);
                side.spec.limit.refund(&mut side.counter, at, units, charged_at);
                return;
            }
            _ => return,
        }
        // A claim within the sender's side covers nothing outside it.
        if origin != own_region && self.claims[origin].claim.excluded & !self.excluded() != 0 {
            noted.unclaimed_units = noted.units;
        }
        let group =
            |events: &UnstableEvents| (events.origin, events.version, events.applied_at, events.charged_at);
        match self.unstable_events.last_mut().filter(|last| !last.is_followed && group(last) == group(&noted))
        {
            Some(last) => {
                last.units = last.units.saturating_add(noted.units);
                last.unclaimed_units = last.unclaimed_units.saturating_add(noted.unclaimed_units);
                (last.claim_increase, last.until) =
                    (last.claim_increase.saturating_add(noted.claim_increase), last.until.max(noted.until));
            }
            None => self.unstable_events.push(noted),
        }
    }

    /// Follows a change of rules, or a caller's limit.
    pub(super) fn set_spec(&mut self, spec: &Arc<LimitSpec>, at: Stamp) {
        if spec.version >= self.spec.version {
            self.spec = Arc::clone(spec);
            self.side.iter_mut().for_each(|side| side.adopt_newer_rules(spec, at));
        }
    }

    /// Acts on acknowledgements and timeouts. `counter` reads the counter itself, as it is stored or else under newer rules.
    pub(super) fn apply_acks_and_timeouts(
        &mut self,
        context: GuardContext<'_>,
        counter: impl FnOnce() -> (Arc<LimitSpec>, State),
    ) {
        let silent = self.silent(context);
        if silent != 0 {
            self.exclude(silent, context, counter);
        }
        // Events stay listed for a while, so that the side's versions lag and become stable under steady traffic too.
        for events in std::mem::take(&mut self.unstable_events) {
            let listed_for = if events.is_followed { AGREEMENT_TIMEOUT } else { ACK_TIMEOUT };
            let is_old = context.at.since(events.applied_at) >= listed_for;
            if context.lacking(events.origin, events.version) != 0 {
                if !is_old || !(events.is_followed || self.is_stable(&events, context)) {
                    self.unstable_events.push(events);
                    continue;
                } else if let Some(side) = &mut self.side {
                    side.versions[events.origin] = events.version.max(side.versions[events.origin]);
                }
            }
            self.own_claim.confirm(events.until);
        }
        self.write_off_claims(context.at);
        if self.overcounted_until <= context.at {
            self.overcounted_until = Stamp::ZERO;
        }
        if self.is_partition_over(context) {
            self.rejoin();
        } else if self.has_side_fully_refilled(context) {
            self.side = None;
            self.claims
                .iter_mut()
                .filter(|announced| announced.is_written_off)
                .for_each(|announced| *announced = AnnouncedClaim::default());
        }
    }

    /// Whether it equals a new guard.
    pub(super) fn is_empty(&self) -> bool {
        self.side.is_none()
            && self.overcounted_until == Stamp::ZERO
            && self.unstable_events.is_empty()
            && self.claims.iter().all(|announced| announced.claim == Claim::default())
    }

    pub(super) fn is_valid(&self, regions: usize) -> bool {
        let is_proper = |excluded: Regions| u128::from(excluded) < (1 << regions) - 1;
        self.claims.len() == regions
            && self.unstable_events.iter().all(|events| events.origin < regions && is_proper(events.excluded))
            && self.side.as_ref().is_none_or(|side| {
                side.versions.len() == regions
                    && is_proper(side.excluded)
                    && discriminant(&side.counter) == discriminant(&side.spec.limit.fresh())
            })
    }

    fn regions(&self) -> u64 {
        self.claims.len() as u64
    }
}

fn saturate(units: u128) -> u64 {
    u64::try_from(units).unwrap_or(u64::MAX)
}
