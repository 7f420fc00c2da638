//! What the second pass of a migration writes: the usage that old counters have gained since the first, and the settlements
//! and renewals that they have had. Pure.
//!
//! Invariant: a credit needs an open *hold*, the marker of a reservation, and closes it. So it applies once, even if the caller
//! settles again. Resets and refunds have no such marker, and are not passed on.

use leasehold_limit::{Algorithm, Operation, TokenRequest};
use leasehold_model::{Key, RulesVersion, Stamp};
use leasehold_shard::hold_key;

use super::usage::{Charges, Target};

/// A target whose sources have changed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Change<'a> {
    pub(super) key: Key,
    /// As of the first pass.
    pub(super) before: Option<&'a Target>,
    pub(super) now: &'a Target,
    /// Whether the new counter is without usage.
    pub(super) is_unused: bool,
}

/// Closes a hold, and credits `units` to a counter.
#[derive(Clone, Copy, Debug)]
pub(super) struct Settlement<'a> {
    pub(super) counter: Change<'a>,
    hold: Change<'a>,
    reserved_at: Stamp,
    units: u64,
}

/// Moves a concurrency slot and its hold to a later date. Repeating it only makes the slot last longer.
#[derive(Clone, Copy, Debug)]
pub(super) struct Renewal<'a> {
    pub(super) counter: Change<'a>,
    hold: Key,
    reserved_at: Stamp,
    renewed_at: Stamp,
}

impl Change<'_> {
    /// The charges that are new, without the `renewals`. Those that the `settlements` return may hide some in the sum.
    pub(super) fn gains(
        &self,
        settlements: &[Settlement<'_>],
        renewals: &[Renewal<'_>],
        at: Stamp,
    ) -> Charges {
        // Its earlier entries may have shrunk, so adding to its copy would overstate it.
        if self.before.is_some() && self.now.spec.tracks_lowest_usage() {
            return Charges::new();
        }
        let own = settlements.iter().filter(|settlement| settlement.counter.key == self.key);
        let with_returned =
            own.fold(self.now.usage(at), |sum, settlement| sum.saturating_add(settlement.units));
        let renewed = renewals.iter().filter(|renewal| renewal.counter.key == self.key);
        let gained = with_returned.saturating_sub(self.usage_before(at));
        let mut charges = self.now.newest_charges(gained.saturating_add(renewed.clone().count() as u64), at);
        for renewal in renewed {
            // A long log may have merged it into a later charge.
            let has_slot =
                |(charged_at, units): &&mut (Stamp, u64)| *charged_at >= renewal.renewed_at && *units > 0;
            if let Some((_, units)) = charges.iter_mut().rfind(has_slot) {
                *units -= 1;
            }
        }
        charges.retain(|&(_, units)| units > 0);
        charges
    }

    fn usage_before(&self, at: Stamp) -> u64 {
        self.before.map_or(0, |before| before.usage(at))
    }

    /// Holds and other bookkeeping belong to no version of the rules.
    fn is_counter(&self) -> bool {
        self.now.spec.version > RulesVersion(0)
    }

    /// If it is a hold whose copy has not expired: the date of that copy, and its own unless it was closed.
    fn hold_dates(&self, at: Stamp) -> Option<(Stamp, Option<Stamp>)> {
        let is_hold = !self.is_counter() && self.now.spec.limit.n() == 1;
        let date = |target: &Target| target.newest_charges(1, at).first().map(|&(charged_at, _)| charged_at);
        Some((date(self.before.filter(|_| is_hold)?)?, date(self.now)))
    }

    /// The tokens that it has lost, except to the `renewals`. A log also knows when they were charged.
    fn losses(&self, renewals: &[Renewal<'_>], at: Stamp) -> Vec<(Option<Stamp>, u64)> {
        let Some(before) = self.before.filter(|_| *self.now.spec.limit.algorithm() == Algorithm::SlidingLog)
        else {
            return vec![(None, self.usage_before(at).saturating_sub(self.now.usage(at)))];
        };
        let now = self.now.dated_charges(at);
        let left =
            |stamp| now.binary_search_by_key(&stamp, |charge| charge.0).map_or(0, |index| now[index].1);
        let renewed = |stamp| {
            renewals.iter().filter(|one| one.counter.key == self.key && one.reserved_at == stamp).count()
                as u64
        };
        before
            .dated_charges(at)
            .into_iter()
            .map(|(stamp, units)| {
                (Some(stamp), units.saturating_sub(left(stamp)).saturating_sub(renewed(stamp)))
            })
            .collect()
    }
}

impl Settlement<'_> {
    /// Whether nobody has repeated it at the new counter.
    pub(super) const fn is_open(&self) -> bool {
        !self.hold.is_unused
    }

    /// The key, operation and numbers of its demand.
    pub(super) fn demand(&self, at: Stamp) -> (Key, Operation, TokenRequest) {
        if self.units == 0 {
            // Settling for the estimate changes no counter, so any will do.
            return (
                hold_key(self.hold.key, 1),
                Operation::Settle { hold: 1, cost: 1 },
                TokenRequest::exactly(1),
            );
        }
        let refilled = self.counter.now.spec.limit.refill_in(at.since(self.reserved_at)).unwrap_or(0);
        let usage_after = self.counter.usage_before(at).saturating_add(refilled).max(self.units);
        let operation = Operation::Settle { hold: self.counter.key.high ^ self.hold.key.high, cost: 0 };
        (self.counter.key, operation, TokenRequest { min: self.units, max: usage_after })
    }
}

impl Renewal<'_> {
    /// The key, operation and numbers of its demand.
    pub(super) const fn demand(&self) -> (Key, Operation, TokenRequest) {
        let hold = self.counter.key.high ^ self.hold.high;
        (self.counter.key, Operation::Renew { hold }, TokenRequest::exactly(1))
    }
}

/// One renewal for each hold that has a later date. `family` has the keys with one low half, which a counter shares with its holds.
pub(super) fn renewals<'a>(family: &[Change<'a>], at: Stamp) -> Vec<Renewal<'a>> {
    let mut renewals = Vec::new();
    for hold in family {
        let Some((reserved_at, Some(renewed_at))) = hold.hold_dates(at) else { continue };
        let has_moved_slot = |counter: &&Change<'_>| {
            renewed_at > reserved_at
                && counter.is_counter()
                && counter
                    .losses(&renewals, at)
                    .iter()
                    .any(|&(stamp, units)| stamp == Some(reserved_at) && units > 0)
        };
        if let Some(&counter) = family.iter().find(has_moved_slot) {
            renewals.push(Renewal { counter, hold: hold.key, reserved_at, renewed_at });
        }
    }
    renewals
}

/// One settlement for each hold of the `family` that was closed, and has not merely expired.
///
/// A hold does not name its counter or cost. Each loss therefore goes with the oldest hold that may have caused it.
pub(super) fn settlements<'a>(
    family: &[Change<'a>],
    renewals: &[Renewal<'_>],
    at: Stamp,
) -> Vec<Settlement<'a>> {
    let without_credit = |&hold: &Change<'a>| {
        let (reserved_at, None) = hold.hold_dates(at)? else { return None };
        Some(Settlement { counter: hold, hold, reserved_at, units: 0 })
    };
    let mut settlements: Vec<_> = family.iter().filter_map(without_credit).collect();
    settlements.sort_by_key(|settlement| settlement.reserved_at);
    for &counter in family.iter().filter(|change| change.is_counter()) {
        for (stamp, units) in counter.losses(renewals, at).into_iter().filter(|&(_, units)| units > 0) {
            let fits = |one: &&mut Settlement<'_>| {
                one.units == 0 && stamp.is_none_or(|stamp| stamp == one.reserved_at)
            };
            if let Some(settlement) = settlements.iter_mut().find(fits) {
                (settlement.counter, settlement.units) = (counter, units);
            }
        }
    }
    settlements
}

#[cfg(test)]
mod tests {
    use leasehold_limit::Window;
    use leasehold_model::Nanos;

    use super::*;
    use crate::rehome::usage::tests::{counter, second, target};

    const COUNTER: Key = Key { high: 8, low: 0 };

    /// The gains and the demands after a counter has changed, and the holds of these seconds were closed or renewed.
    fn second_pass(
        algorithm: &Algorithm,
        charges: [&[(u64, u64)]; 2],
        holds: &[(u64, Option<u64>)],
    ) -> (Charges, Vec<(Key, Operation, u64)>) {
        let [before, now] = charges.map(|charges| target(&counter(algorithm, 900, charges)));
        let hold = |at: Option<u64>| {
            let charges: Vec<_> = at.map(|at| (at, 1)).into_iter().collect();
            let source = counter(&Algorithm::SlidingLog, 1, &charges);
            Target { spec: now.spec.hold(Nanos::from_secs(3_600)), ..target(&source) }
        };
        let holds: Vec<_> = (1..)
            .zip(holds)
            .map(|(nth, &(at, renewed_at))| (hold_key(COUNTER, 16 * nth), (hold(renewed_at), hold(Some(at)))))
            .collect();
        let change = |key, before, now| Change { key, before: Some(before), now, is_unused: false };
        let mut family = vec![change(COUNTER, &before, &now)];
        family.extend(holds.iter().map(|(key, (now, before))| change(*key, before, now)));
        let (renewals, at) = (renewals(&family, second(60)), second(60));
        let settlements = settlements(&family, &renewals, at);
        let demands = settlements
            .iter()
            .map(|one| one.demand(at))
            .chain(renewals.iter().map(Renewal::demand))
            .map(|(key, operation, ask)| (key, operation, ask.min));
        (family[0].gains(&settlements, &renewals, at), demands.collect())
    }

    #[test]
    fn a_loss_is_credited_once_and_only_with_a_hold() {
        let (window, charges) = (Algorithm::FixedWindow(Window::Epoch), [&[(1, 700)][..], &[(1, 100)]]);
        assert_eq!(second_pass(&window, charges, &[]), (vec![], vec![]));
        let expected = [
            (COUNTER, Operation::Settle { hold: 32, cost: 0 }, 600),
            (hold_key(COUNTER, 17), Operation::Settle { hold: 1, cost: 1 }, 1),
        ];
        assert_eq!(second_pass(&window, charges, &[(2, None), (1, None)]), (vec![], expected.to_vec()));
    }

    #[test]
    fn a_hold_that_has_expired_was_not_settled() {
        let mut hold = counter(&Algorithm::SlidingLog, 1, &[(1, 1)]);
        std::sync::Arc::make_mut(&mut hold).spec.version = RulesVersion(0);
        let before = target(&hold);
        let now = Target::new(before.spec.clone());
        let family = [Change { key: COUNTER, before: Some(&before), now: &now, is_unused: true }];
        assert_eq!([3_600, 3_602].map(|at| settlements(&family, &[], second(at)).len()), [1, 0]);
    }

    #[test]
    fn a_log_loses_the_entry_of_its_hold_and_gains_one_that_took_its_place() {
        let changed = second_pass(
            &Algorithm::SlidingLog,
            [&[(1, 1), (2, 1), (3, 1)], &[(1, 1), (3, 1), (9, 1)]],
            &[(2, None)],
        );
        assert_eq!(
            changed,
            (vec![(second(9), 1)], vec![(COUNTER, Operation::Settle { hold: 16, cost: 0 }, 1)])
        );
    }

    #[test]
    fn a_renewed_slot_is_neither_a_gain_nor_a_loss() {
        let changed =
            second_pass(&Algorithm::SlidingLog, [&[(1, 2)], &[(8, 1), (9, 1)]], &[(1, None), (1, Some(9))]);
        let demands = vec![
            (COUNTER, Operation::Settle { hold: 16, cost: 0 }, 1),
            (COUNTER, Operation::Renew { hold: 32 }, 1),
        ];
        assert_eq!(changed, (vec![(second(8), 1)], demands));
    }
}
