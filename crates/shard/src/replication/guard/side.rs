//! A strict counter during a partition.
//!
//! Nothing becomes stable then. The k regions that still reach each other agree on a *side*, and run the
//! guard's test among themselves on a second counter, in which each of their units counts R/k times. A side therefore gets k/R of the limit.
//! A claim from before the partition counts once there, as earlier usage does.
//!
//! Invariant: a side only shrinks until everything that it admitted is stable, so two sides never count on the same region.

use std::borrow::Cow;
use std::sync::Arc;

use leasehold_limit::{Outstanding, State, TokenRequest};
use leasehold_model::{Nanos, Stamp};

use super::{ACK_TIMEOUT, Guard, GuardContext, Regions, UnstableEvents, saturate};
use crate::LimitSpec;
use crate::carried::{applies_since, convert};
use crate::replication::codec::codec;
use crate::replication::event::Charge;
use crate::replication::import::record_peer_charge;

/// The time in which the members of a side notice a partition too, and announce the same side.
pub(super) const AGREEMENT_TIMEOUT: Nanos = Nanos(2 * ACK_TIMEOUT.0);

/// A region is excluded if the last event of an idle counter stays unstable for this long. Any new request shows much sooner
/// which region is lost.
const ANNOUNCEMENT_TIMEOUT: Nanos = Nanos::from_secs(60);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Side {
    pub(super) excluded: Regions,
    pub(super) since: Stamp,
    /// The limit that `counter` is stored under.
    pub(super) spec: Arc<LimitSpec>,
    /// When `counter` was last converted or charged for a claim. A shorter period applies from then at the earliest.
    dated_at: Stamp,
    /// It leaves out leased units until they are spent.
    pub(super) counter: State,
    /// What `counter` lacks, in k-ths of a unit.
    remainder: u64,
    /// For each region, the newest version that is stable only within the side.
    pub(super) versions: Vec<u64>,
    /// The excluded regions that have been in a side with this one. They may use claims that only that side knew of.
    former_members: Regions,
}

codec!(Side { excluded, since, spec, dated_at, counter, remainder, versions, former_members });

impl Side {
    /// The remainder, until a whole unit in its place would have stopped counting.
    pub(super) fn remainder_at(&self, at: Stamp) -> u64 {
        let limit = &self.spec.limit;
        let from = limit.fresh_at(&self.counter).max(self.since);
        let lasts = || limit.decide(&limit.fresh(), from, TokenRequest::exactly(1)).reset_after;
        if self.remainder > 0 && from < at && from.after(lasts()) <= at { 0 } else { self.remainder }
    }

    /// The counter under `spec`. It is converted as a stored counter would be, but not as of before its own charges.
    pub(super) fn counter_under(&self, spec: &LimitSpec, at: Stamp) -> Cow<'_, State> {
        let old = &self.spec.limit;
        if spec.limit.has_same_parameters(old) {
            return Cow::Borrowed(&self.counter);
        } else if old.fresh_at(&self.counter) <= at {
            return Cow::Owned(spec.limit.fresh());
        }
        let earliest =
            if spec.version > self.spec.version { self.since.max(self.dated_at) } else { self.since };
        let since = applies_since((&self.spec, self.dated_at), &self.counter, spec, at).max(earliest);
        let mut counter = self.counter.clone();
        convert(&self.spec, spec, &mut counter, since, Outstanding::NONE);
        Cow::Owned(counter)
    }

    pub(super) fn convert(&mut self, spec: &Arc<LimitSpec>, at: Stamp) {
        if spec.version >= self.spec.version {
            if let Cow::Owned(counter) = self.counter_under(spec, at) {
                (self.counter, self.dated_at) = (counter, at);
            }
            self.spec = Arc::clone(spec);
        }
    }

    /// A caller's limit must be charged first, because a conversion can lose usage.
    pub(super) fn adopt_newer_rules(&mut self, spec: &Arc<LimitSpec>, at: Stamp) {
        if spec.version > self.spec.version {
            self.convert(spec, at);
        }
    }
}

impl Guard {
    pub(in crate::replication) fn excluded(&self) -> Regions {
        self.side.as_ref().map_or(0, |side| side.excluded)
    }

    pub(in crate::replication) fn regions_on_side(&self) -> u64 {
        self.regions() - u64::from(self.excluded().count_ones())
    }

    pub(super) fn is_excluded(&self, region: usize) -> bool {
        self.excluded() >> region & 1 == 1
    }

    pub(super) fn is_former_member(&self, region: usize) -> bool {
        self.side.as_ref().is_some_and(|side| side.former_members >> region & 1 == 1)
    }

    /// What this side has [left](Self::available) beside the excluded regions' claims.
    pub(in crate::replication) fn unclaimed_outside(&self, context: GuardContext<'_>) -> u64 {
        let outside = self.other_claims(context.own_region).filter(|&(region, _)| self.is_excluded(region));
        let (of_side, of_counter) = outside.fold(
            (self.available(context), context.left),
            |(of_side, of_counter), (region, claim)| {
                (of_side.saturating_sub(self.part_of_side(region)), of_counter.saturating_sub(claim.units))
            },
        );
        of_side.min(of_counter)
    }

    /// What an excluded region's claim takes from this side: k/R if every region must have known of it, and otherwise all.
    fn part_of_side(&self, region: usize) -> u64 {
        let units = self.claims[region].claim.units;
        let payers = if self.is_former_member(region) { self.regions_on_side() } else { self.regions() };
        saturate((u128::from(units) * u128::from(self.regions_on_side())).div_ceil(payers.into()))
    }

    /// Whether the partition is over, as far as this counter is concerned.
    pub(in crate::replication) fn is_partition_over(&self, context: GuardContext<'_>) -> bool {
        let is_overdue = |events: &UnstableEvents| {
            context.at.since(events.applied_at) >= ACK_TIMEOUT
                && context.lacking(events.origin, events.version) != 0
        };
        self.side.as_ref().is_some_and(|side| {
            side.versions.iter().enumerate().all(|(origin, &version)| context.lacking(origin, version) == 0)
                && !self.unstable_events.iter().any(is_overdue)
        })
    }

    /// The members of this side that have announced a different side.
    pub(super) fn dissenters(&self, own_region: usize) -> Regions {
        self.members_announcing(own_region, |excluded| excluded != self.excluded())
    }

    /// The other members of this side whose announced exclusions pass a test.
    fn members_announcing(&self, own_region: usize, test: impl Fn(Regions) -> bool) -> Regions {
        let others = self.claims.iter().enumerate().filter(|&(region, _)| region != own_region);
        let passing = others.filter(|(_, announced)| test(announced.claim.excluded));
        passing.fold(0, |set, (region, _)| set | 1 << region) & !self.excluded()
    }

    /// Lists any event of a member that has announced a side as unstable, even one without units, and returns whether it did.
    /// Without such an event this region would not join that side, or would leave it, and the member would exclude it in turn.
    pub(in crate::replication) fn follow_member(
        &mut self,
        (origin, own_region): (usize, usize),
        version: u64,
        at: Stamp,
    ) -> bool {
        let announced = self.claims[origin].claim.excluded;
        let is_listed = |last: &UnstableEvents| (last.origin, last.version) == (origin, version);
        let follows = announced != 0
            && announced >> own_region & 1 == 0
            && !self.is_excluded(origin)
            && !self.unstable_events.last().is_some_and(is_listed);
        let noted = UnstableEvents {
            origin,
            version,
            applied_at: at,
            is_followed: true,
            ..UnstableEvents::default()
        };
        self.unstable_events.extend(follows.then_some(noted));
        follows
    }

    /// The members that have kept an event unstable for too long.
    pub(super) fn silent(&self, context: GuardContext<'_>) -> Regions {
        let (own, mut unstable) = (context.own_region, self.unstable_within_side(context));
        let oldest = unstable.find(|events| !events.is_followed).map(|events| events.applied_at);
        let dissenters = match (&self.side, oldest) {
            (Some(side), Some(oldest)) if context.at.since(side.since.max(oldest)) >= AGREEMENT_TIMEOUT => {
                self.dissenters(own)
            }
            // One that has excluded this region will not agree, because sides only shrink.
            (Some(_), Some(_)) => self.members_announcing(own, |excluded| excluded >> own & 1 == 1),
            _ => 0,
        };
        let overdue = self
            .unstable_events
            .iter()
            .take_while(|events| context.at.since(events.applied_at) >= ACK_TIMEOUT);
        overdue.fold(dissenters, |set, events| {
            set | self.blamed_for(events, oldest.unwrap_or(context.at), context)
        })
    }

    /// The members to exclude for overdue events. If another region's have not reached a third, either one can be lost. A
    /// sender that still runs announces whom it has excluded, unless it has got an acknowledgement that this region lacks. If
    /// that goes on beyond the `oldest` unstable events, the third region is not lost.
    fn blamed_for(&self, events: &UnstableEvents, oldest: Stamp, context: GuardContext<'_>) -> Regions {
        let goes_on = events.applied_at.since(oldest) >= ACK_TIMEOUT;
        let timeout = if goes_on { AGREEMENT_TIMEOUT } else { ANNOUNCEMENT_TIMEOUT };
        let (origin, own) = (events.origin, context.own_region);
        let lacking = context.lacking(origin, events.version) & !self.excluded();
        let announced = self.claims[origin].claim.excluded;
        if lacking == 0 || self.is_excluded(origin) {
            0
        } else if origin == own {
            lacking
        } else if !events.is_followed
            && (announced >> own & 1 == 1 || context.at.since(events.applied_at) >= timeout)
        {
            1 << origin
        } else {
            lacking & announced
        }
    }

    pub(super) fn exclude(
        &mut self,
        silent: Regions,
        context: GuardContext<'_>,
        counter: impl FnOnce() -> (Arc<LimitSpec>, State),
    ) {
        let (at, before) = (context.at, self.regions_on_side());
        let unclaimed_units: u128 =
            self.unstable_within_side(context).map(|events| u128::from(events.unclaimed_units)).sum();
        let excluded = self
            .unstable_within_side(context)
            .fold(self.excluded() | silent, |set, events| set | events.excluded)
            & !(1 << context.own_region);
        // Those of this side, or of one that has ended here but may still stand there.
        let of_ended_side = self.unstable_events.iter().filter(|events| events.excluded != 0);
        let members = match &self.side {
            Some(side) => !side.excluded,
            None => of_ended_side.fold(0, |set, events| set | 1 << events.origin),
        };
        let mut side = self.side.take().unwrap_or_else(|| {
            let (spec, mut counter) = counter();
            spec.limit.returned(&mut counter, at, context.leased, at, context.leased);
            Side {
                excluded,
                since: at,
                spec,
                dated_at: at,
                counter,
                remainder: 0,
                versions: vec![0; self.claims.len()],
                former_members: 0,
            }
        });
        side.former_members |= excluded & members;
        // Unstable units have counted R/before times, and now count R/after times.
        let after = self.regions() - u64::from(excluded.count_ones());
        let parts = (unclaimed_units * u128::from(self.regions() * (before - after))
            + u128::from(side.remainder_at(at)) * u128::from(after))
        .div_ceil(before.into());
        side.spec.limit.record_past(&mut side.counter, at, saturate(parts / u128::from(after)), at, 0);
        self.side =
            Some(Side { excluded, since: at, remainder: saturate(parts % u128::from(after)), ..side });
    }

    pub(super) fn rejoin(&mut self) {
        let excluded = self.side.take().map_or(0, |side| side.excluded);
        for events in &mut self.unstable_events {
            (events.unclaimed_units, events.excluded) = (events.units, events.excluded | excluded);
        }
        self.claims.iter_mut().for_each(|announced| announced.is_written_off = false);
    }

    /// Whether the side holds no claims, and has held no usage for [`AGREEMENT_TIMEOUT`]. If it ended at once, a slow caller
    /// would always meet a new side that is still forming.
    pub(super) fn has_side_fully_refilled(&self, context: GuardContext<'_>) -> bool {
        let is_over = |side: &Side| {
            side.spec.limit.fresh_at(&side.counter).max(side.since).after(AGREEMENT_TIMEOUT) <= context.at
        };
        self.side.as_ref().is_some_and(is_over)
            && self.unstable_events.is_empty()
            && self.claims.iter().all(|announced| announced.is_written_off || announced.claim.units == 0)
    }

    /// Counts the expired claims of unreachable regions as spent, so that they refill.
    pub(super) fn write_off_claims(&mut self, at: Stamp) {
        for region in 0..self.claims.len() {
            let announced = self.claims[region];
            if self.is_excluded(region) && !announced.is_written_off && announced.until <= at {
                self.claims[region].is_written_off = true;
                if let Some(side) = self.side.as_mut().filter(|_| announced.claim.units > 0) {
                    // It may have been spent under a caller's longer period.
                    if self.spec.limit.period() > side.spec.limit.period() {
                        side.convert(&self.spec, at);
                    }
                    side.dated_at = at;
                }
                let charge = Charge::new(self.part_of_side(region), 0, at);
                self.charge_side(charge, self.regions(), at, at);
            }
        }
    }

    /// Each unit counts `weight`/k times.
    pub(super) fn charge_side(&mut self, charge: Charge, weight: u64, charged_at: Stamp, at: Stamp) {
        let (weight, regions_on_side) = (u128::from(weight), u128::from(self.regions_on_side()));
        if let Some(side) = &mut self.side {
            let parts = u128::from(charge.units) * weight + u128::from(side.remainder_at(at));
            side.remainder = saturate(parts % regions_on_side);
            // Checked units had to fit the limit, whereas reported usage may become debt.
            let (units, had_to_fit) = (
                saturate(parts / regions_on_side),
                saturate((u128::from(charge.had_to_fit) * weight).div_ceil(regions_on_side)),
            );
            record_peer_charge(
                &side.spec.limit,
                &mut side.counter,
                Outstanding::NONE,
                (Charge::new(units, had_to_fit, charge.since), charged_at),
                at,
            );
        }
    }
}
