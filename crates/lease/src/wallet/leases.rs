//! A holder's leases on one key. Each has its own deadline and totals, and one at a time is loaded into the atomic
//! cell.
//!
//! Invariant: for each lease, granted = spent + returned + sub-leased + held. Tokens loaded into the cell count as held
//! until it is emptied (*withdrawn*). Totals only rise, except when tokens are put back before they were
//! reported.

use leasehold_model::BootTime;

use super::answer::LeaseBalance;
use crate::cell::{Generation, KeyCell, TOKENS_MAX};
use crate::cells::CellHandle;
use crate::{LeaseId, Usage};

/// Generations, or fillings of the cell, remembered per lease since its last report. Tokens from older ones cannot be put back.
const GENERATIONS_MAX: usize = 8;

#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Debug)]
pub(super) struct Lease {
    pub(super) id: LeaseId,
    pub(super) deadline: BootTime,
    /// A deadline that leaves time to return the rest, before the owner counts it as spent.
    return_by: BootTime,
    /// The owner has expired it by then, however late it was granted.
    expired_by: BootTime,
    granted: u64,
    spent: u64,
    returned: u64,
    sub_leased: u64,
    /// The `(spent, returned)` totals sent to the owner, which cannot be taken back.
    reported: (u64, u64),
    /// The totals that the owner has acknowledged.
    acknowledged: (u64, u64),
    generations: Vec<Generation>,
    /// The owner has recalled this lease.
    recalled: bool,
}

/// When a new lease ends. See the fields of [`Lease`].
#[derive(Clone, Copy, Debug)]
pub(super) struct LeaseTimes {
    pub(super) deadline: BootTime,
    pub(super) return_by: BootTime,
    pub(super) expired_by: BootTime,
}

impl Lease {
    fn held(&self) -> u64 {
        self.granted - self.spent - self.returned - self.sub_leased
    }

    fn is_live(&self, now: BootTime) -> bool {
        now < self.deadline
    }

    fn usage(&self) -> Usage {
        Usage { lease: self.id, spent_total: self.spent, returned_total: self.returned }
    }

    /// Whether every token is spent or returned, and the owner has acknowledged that.
    fn is_done(&self) -> bool {
        self.spent + self.returned == self.granted && self.acknowledged == (self.spent, self.returned)
    }
}

/// All leases of one key, and the key's cell.
#[cfg_attr(test, derive(Clone))]
#[derive(Debug)]
pub(super) struct Leases {
    handle: CellHandle,
    /// A short list, sorted by deadline.
    all: Vec<Lease>,
    /// The lease in the cell, and how many of its tokens were loaded.
    in_cell: Option<(LeaseId, u64)>,
    /// Spends from the cell that are already in the demand estimate.
    counted: u64,
}

impl Leases {
    /// The new value must be the only one that fills or withdraws from the cell.
    pub(super) const fn new(handle: CellHandle) -> Self {
        Self { handle, all: Vec::new(), in_cell: None, counted: 0 }
    }

    pub(super) fn cell(&self) -> KeyCell<'_> {
        self.handle.cell()
    }

    pub(super) const fn cell_handle(&self) -> &CellHandle {
        &self.handle
    }

    pub(super) fn len(&self) -> usize {
        self.all.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    pub(super) fn add(&mut self, id: LeaseId, granted: u64, times: LeaseTimes) {
        let LeaseTimes { deadline, return_by, expired_by } = times;
        if self.find(id).is_some() {
            return;
        }
        let lease = Lease {
            id,
            deadline,
            return_by,
            expired_by,
            granted,
            spent: 0,
            returned: 0,
            sub_leased: 0,
            reported: (0, 0),
            acknowledged: (0, 0),
            generations: Vec::new(),
            recalled: false,
        };
        let index = self.all.partition_point(|other| other.deadline <= deadline);
        self.all.insert(index, lease);
    }

    /// Ends every lease in time for its return. Call [`Self::empty_cell`] first.
    pub(super) fn end_early(&mut self) {
        self.all.iter_mut().for_each(|lease| lease.deadline = lease.return_by);
        self.all.sort_by_key(|lease| lease.deadline);
    }

    /// Tokens spent from the cell since the last call. Does not modify the cell.
    pub(super) fn new_spends(&mut self) -> u64 {
        let Some((_, units)) = self.in_cell else { return 0 };
        let spent = units.saturating_sub(self.cell().tokens());
        let new_demand = spent.saturating_sub(self.counted);
        self.counted = spent.max(self.counted);
        new_demand
    }

    /// Empties the cell, which makes the totals exact. Returns what [`Leases::new_spends`] would.
    pub(super) fn empty_cell(&mut self) -> u64 {
        let Some((id, units)) = self.in_cell.take() else { return 0 };
        let spent = units.saturating_sub(self.cell().withdraw());
        let new_demand = spent.saturating_sub(std::mem::take(&mut self.counted));
        if let Some(lease) = self.find_mut(id) {
            lease.spent += spent;
        }
        new_demand
    }

    /// Loads the live lease that expires first into the cell. `low` computes the low-water mark from the tokens outside
    /// and inside it.
    pub(super) fn load_cell(&mut self, now: BootTime, low: impl FnOnce(u64, u64) -> u64) {
        if self.in_cell.is_some() {
            return;
        }
        let held = self.held(now);
        let Some(lease) = self.all.iter_mut().find(|lease| lease.is_live(now) && lease.held() > 0) else {
            return;
        };
        let units = lease.held().min(TOKENS_MAX);
        if lease.generations.len() == GENERATIONS_MAX {
            lease.generations.remove(0);
        }
        lease.generations.push(self.handle.cell().fill(units, lease.deadline, low(held - units, units)));
        self.in_cell = Some((lease.id, units));
    }

    /// Tokens that can be spent now.
    pub(super) fn held(&self, now: BootTime) -> u64 {
        let live = self.all.iter().filter(|lease| lease.is_live(now));
        live.fold(0_u64, |sum, lease| sum.saturating_add(lease.held())) - self.spent_in_cell(now)
    }

    fn spent_in_cell(&self, now: BootTime) -> u64 {
        match self.in_cell {
            Some((id, units)) if self.find(id).is_some_and(|lease| lease.is_live(now)) => {
                units.saturating_sub(self.cell().tokens())
            }
            Some(_) | None => 0,
        }
    }

    /// Tokens that could still be spent at `then`, if none is spent until then.
    pub(super) fn held_at(&self, now: BootTime, then: BootTime) -> u64 {
        self.held(BootTime(now.0.max(then.0)))
    }

    /// Spends all of `units` or nothing, in order of expiry. Call [`Self::empty_cell`] first.
    pub(super) fn spend(&mut self, units: u64, now: BootTime) -> bool {
        if self.held(now) < units {
            return false;
        }
        let mut rest = units;
        for lease in self.all.iter_mut().filter(|lease| lease.is_live(now)) {
            let part = rest.min(lease.held());
            lease.spent += part;
            rest -= part;
        }
        true
    }

    /// Returns up to `units` to the owner, in order of expiry.
    pub(super) fn return_to_owner(&mut self, units: u64, now: BootTime) -> u64 {
        let mut rest = units;
        for lease in self.all.iter_mut().filter(|lease| lease.is_live(now)) {
            let part = rest.min(lease.held());
            lease.returned += part;
            rest -= part;
        }
        units - rest
    }

    /// Returns the rest of expired leases. The owner expires them slightly later, so it may still credit them.
    pub(super) fn expire(&mut self, now: BootTime) -> u64 {
        self.return_where(|lease| !lease.is_live(now))
    }

    /// Marks every lease as recalled. The mark stays, since children return their parts later.
    pub(super) fn recall(&mut self) {
        self.all.iter_mut().for_each(|lease| lease.recalled = true);
    }

    pub(super) fn holds_recalled(&self) -> bool {
        self.all.iter().any(|lease| lease.recalled && lease.held() > 0)
    }

    /// Returns the unspent tokens of recalled leases to the owner. Call [`Self::empty_cell`] first.
    pub(super) fn return_recalled(&mut self) -> u64 {
        self.return_where(|lease| lease.recalled)
    }

    fn return_where(&mut self, applies: impl Fn(&Lease) -> bool) -> u64 {
        let mut units = 0;
        for lease in self.all.iter_mut().filter(|lease| applies(lease)) {
            let part = lease.held();
            lease.returned += part;
            units += part;
        }
        units
    }

    /// Puts back tokens from an earlier cell generation, unless they were reported as spent.
    pub(super) fn put_back(&mut self, units: u64, from: Generation) -> bool {
        self.unspend(units, from).is_some()
    }

    /// As [`Self::put_back`], but the tokens count as sub-leased until it is known whether they are spent.
    pub(super) fn pin(&mut self, units: u64, from: Generation) -> Option<LeaseId> {
        let lease = self.unspend(units, from)?;
        lease.sub_leased += units;
        Some(lease.id)
    }

    fn unspend(&mut self, units: u64, from: Generation) -> Option<&mut Lease> {
        let lease = self
            .all
            .iter_mut()
            .find(|lease| lease.generations.contains(&from))
            .filter(|lease| lease.spent - lease.reported.0 >= units)?;
        lease.spent -= units;
        Some(lease)
    }

    /// Sub-leases up to `units` from the non-empty live lease that expires last. Returns its id, the amount and its
    /// deadline. A recalled lease is left out, because the child would not hear of the recall.
    pub(super) fn sub_lease(&mut self, units: u64, not_before: BootTime) -> Option<(LeaseId, u64, BootTime)> {
        let mut leases = self.all.iter_mut().rev().filter(|lease| !lease.recalled);
        let lease = leases.find(|lease| lease.is_live(not_before) && lease.held() > 0)?;
        let units = units.min(lease.held());
        lease.sub_leased += units;
        Some((lease.id, units, lease.deadline))
    }

    /// Records sub-leased tokens as spent.
    pub(super) fn sub_lease_spent(&mut self, parent: LeaseId, units: u64) {
        if let Some(lease) = self.find_mut(parent) {
            lease.sub_leased -= units;
            lease.spent += units;
        }
    }

    /// Makes sub-leased tokens available again. If the parent has expired, the next [`Self::expire`] returns them.
    pub(super) fn sub_lease_returned(&mut self, parent: LeaseId, units: u64) {
        if let Some(lease) = self.find_mut(parent) {
            lease.sub_leased -= units;
        }
    }

    /// Whether the owner has yet to learn of a return, or of the usage of a recalled lease.
    pub(super) fn has_urgent_report(&self) -> bool {
        self.all.iter().any(|lease| {
            lease.returned > lease.acknowledged.1 || (lease.recalled && lease.spent > lease.acknowledged.0)
        })
    }

    /// Whether a lease has no tokens left, as of the last withdrawal.
    pub(super) fn has_used_up(&self) -> bool {
        self.all.iter().any(|lease| lease.spent + lease.returned == lease.granted)
    }

    /// Whether there is usage that the owner has not acknowledged.
    pub(super) fn has_unacknowledged_usage(&self) -> bool {
        self.spent_in_cell(BootTime(0)) > 0
            || self.all.iter().any(|lease| lease.acknowledged != (lease.spent, lease.returned))
    }

    /// Builds usage reports for the owner, and marks them as sent. Call [`Self::empty_cell`] first.
    pub(super) fn report_usage(&mut self) -> Vec<Usage> {
        debug_assert!(self.in_cell.is_none(), "the cell is withdrawn before a report");
        let changed = self.all.iter_mut().filter(|lease| lease.acknowledged != (lease.spent, lease.returned));
        changed
            .map(|lease| {
                lease.reported = (lease.spent, lease.returned);
                lease.generations.clear();
                lease.usage()
            })
            .collect()
    }

    /// Records that the owner received these reports, and removes finished leases.
    pub(super) fn acknowledge(&mut self, usage: &[Usage]) {
        for reported in usage {
            if let Some(lease) = self.find_mut(reported.lease) {
                lease.acknowledged = (
                    lease.acknowledged.0.max(reported.spent_total),
                    lease.acknowledged.1.max(reported.returned_total),
                );
            }
        }
        self.drop_done();
    }

    /// Removes the leases that their owner expired before `then`, reported or not. Returns whether that lost unused tokens.
    pub(super) fn drop_expired_before(&mut self, then: BootTime) -> bool {
        let in_cell = self.in_cell.map(|(id, _)| id);
        let is_over = |lease: &mut Lease| {
            lease.expired_by <= then && Some(lease.id) != in_cell && lease.sub_leased == 0
        };
        self.all.extract_if(.., is_over).filter(|lease| lease.acknowledged.1 < lease.returned).count() > 0
    }

    fn drop_done(&mut self) {
        let in_cell = self.in_cell.map(|(id, _)| id);
        self.all.retain(|lease| !lease.is_done() || Some(lease.id) == in_cell);
    }

    /// When the next lease ends.
    pub(super) fn next_end(&self, now: BootTime) -> Option<BootTime> {
        self.all.iter().find(|lease| lease.is_live(now)).map(|lease| lease.deadline)
    }

    /// The earliest deadline, which may have passed.
    pub(super) fn first_deadline(&self) -> Option<BootTime> {
        self.all.first().map(|lease| lease.deadline)
    }

    pub(super) fn balances(&self) -> impl Iterator<Item = LeaseBalance> {
        self.all.iter().map(|lease| {
            let inside = self.in_cell.filter(|(id, _)| *id == lease.id);
            let spent_inside = inside.map_or(0, |(_, units)| units.saturating_sub(self.cell().tokens()));
            let Lease { id, deadline, granted, spent, returned, sub_leased, .. } = *lease;
            LeaseBalance { id, deadline, granted, spent: spent + spent_inside, returned, lent: sub_leased }
        })
    }

    fn find(&self, id: LeaseId) -> Option<&Lease> {
        self.all.iter().find(|lease| lease.id == id)
    }

    fn find_mut(&mut self, id: LeaseId) -> Option<&mut Lease> {
        self.all.iter_mut().find(|lease| lease.id == id)
    }

    #[cfg(test)]
    pub(super) fn fields_without_cell(&self) -> (&[Lease], Option<(LeaseId, u64)>, u64) {
        (&self.all, self.in_cell, self.counted)
    }

    /// Points a cloned value at its cloned cell.
    #[cfg(test)]
    pub(super) fn set_cell_handle(&mut self, handle: CellHandle) {
        self.handle = handle;
    }
}
