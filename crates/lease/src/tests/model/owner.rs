//! The model's owner: the real ledger and algorithm, with a shard clock, a reply cache and failovers.

use std::collections::BTreeMap;
use std::hash::{Hash as _, Hasher};

use crate::{LeaseReply, LeaseRequest, Ledger, Usage};
use leasehold_limit::{Limit, State, TokenRequest};
use leasehold_model::{Key, Nanos, RequestId, Stamp};

use super::bugs::Bug;
use super::meter::hash_state;

/// More than any setup reaches.
const LEDGER_ENTRIES_MAX: usize = 1_000;

#[derive(Clone, Debug)]
struct Replica {
    ledger: Ledger,
    state: State,
    replies: BTreeMap<(u128, u64), LeaseReply>,
}

#[derive(Clone, Debug)]
pub(super) struct Owner {
    replica: Replica,
    /// The replica as it was before the last thing that it answered; only a planted bug goes back to it.
    before: Option<Box<Replica>>,
    /// How far the shard's clock lags true time. A failover may increase it.
    clock_lag_ns: i64,
    last_stamp: Stamp,
}

impl Replica {
    fn hash(&self, hash: &mut impl Hasher) {
        for lease in self.ledger.leases() {
            (lease.id, lease.edge, lease.granted, lease.spent, lease.returned).hash(hash);
            (lease.granted_at, lease.expires).hash(hash);
        }
        for holder in self.ledger.record().holders {
            (holder.edge, holder.rate, holder.until).hash(hash);
        }
        hash_state(&self.state, hash);
    }
}

impl Owner {
    pub(super) fn new(limit: &Limit) -> Self {
        let replica = Replica { ledger: Ledger::default(), state: limit.fresh(), replies: BTreeMap::new() };
        Self { replica, before: None, clock_lag_ns: 0, last_stamp: Stamp::ZERO }
    }

    /// The shard's clock at a true time.
    pub(super) fn shard_time(&self, now: Stamp) -> Stamp {
        let shard_time = now.0.checked_add_signed(-self.clock_lag_ns).expect("far from either end");
        Stamp(shard_time).max(self.last_stamp)
    }

    /// Handles a lease request idempotently. Also returns the tokens that it charged immediately.
    pub(super) fn ask(
        &mut self,
        limit: &Limit,
        id: RequestId,
        ask: &LeaseRequest,
        now: Stamp,
        bug: Option<Bug>,
    ) -> (LeaseReply, u64) {
        if bug != Some(Bug::TotalsAsIncrements)
            && let Some(&leased) = self.replica.replies.get(&(id.session, id.seq))
        {
            return (leased, 0);
        }
        let at = self.begin(now, bug);
        let mut ask = ask.clone();
        if bug == Some(Bug::TotalsAsIncrements) {
            self.add_recorded_totals(&mut ask.usage);
        }
        let before = self.replica.ledger.clone();
        let expired = self.unreported(at);
        let Replica { ledger, state, replies } = &mut self.replica;
        let state_before = state.clone();
        let leased = ledger.ask(limit, state, at, &ask, LEDGER_ENTRIES_MAX).leased;
        replies.insert((id.session, id.seq), leased);
        match bug {
            Some(Bug::CreditAtExpiry) => {
                limit.refund(state, at, expired, at);
            }
            Some(Bug::RefillWhileLeased) => {
                // As a bucket without leases: charged at the grant, and refilling from then on.
                let newly_returned = before
                    .leases()
                    .map(|lease| {
                        reported_spent_and_returned(&ask.usage, lease.id).1.saturating_sub(lease.returned)
                    })
                    .sum();
                *state = state_before;
                limit.refund(state, at, newly_returned, at);
                limit.charge(state, at, leased.granted + leased.sync);
            }
            // Lets spent tokens refill from when they were leased, instead of from when they were reported.
            Some(Bug::RefillCreditedFromGrant) => {
                let credit: u64 = before
                    .leases()
                    .map(|lease| {
                        let spent =
                            reported_spent_and_returned(&ask.usage, lease.id).0.saturating_sub(lease.spent);
                        spent.min(refill(limit, at.since(lease.granted_at)))
                    })
                    .sum();
                limit.refund(state, at, credit, at);
            }
            _ => {}
        }
        (leased, leased.sync)
    }

    /// An exact check for one token. Returns whether it was admitted.
    pub(super) fn exact_check(&mut self, limit: &Limit, key: Key, now: Stamp, bug: Option<Bug>) -> bool {
        let at = self.begin(now, bug);
        let expired = self.unreported(at);
        let Replica { ledger, state, .. } = &mut self.replica;
        let state_before = state.clone();
        // Charges and removes expired leases.
        ledger.settle(key, limit, state, at);
        match bug {
            Some(Bug::CreditAtExpiry) => {
                limit.refund(state, at, expired, at);
            }
            Some(Bug::RefillWhileLeased) => *state = state_before,
            _ => {}
        }
        let mut preview = state.clone();
        let out = ledger.charge_expired(key, limit, &mut preview, at);
        let admitted = limit.decide_with_leases(&preview, at, TokenRequest::exactly(1), out).allowed;
        if admitted {
            match bug {
                Some(Bug::RefillWhileLeased) => limit.charge(state, at, 1),
                _ => limit.charge_with_leases(state, at, 1, out.units()),
            }
        }
        admitted
    }

    /// Whether an exact check for one token could be admitted. With a planted bug, any may be.
    pub(super) fn may_admit_one(&self, limit: &Limit, key: Key, now: Stamp, bug: Option<Bug>) -> bool {
        if bug.is_some() {
            return true;
        }
        let (at, mut state) = (self.shard_time(now), self.replica.state.clone());
        let out = self.replica.ledger.charge_expired(key, limit, &mut state, at);
        limit.decide_with_leases(&state, at, TokenRequest::PEEK, out).allowed
    }

    /// Switches to a leader with the same state, whose clock may lag but never leads.
    pub(super) fn fail_over(&mut self, lag: Nanos, bug: Option<Bug>) {
        let lag = i64::try_from(lag.0).expect("short");
        match bug {
            Some(Bug::ClockJumps) => self.clock_lag_ns -= 3 * lag,
            Some(Bug::LastWriteLost) => {
                if let Some(before) = self.before.take() {
                    self.replica = *before;
                }
            }
            _ => self.clock_lag_ns += lag,
        }
    }

    /// Hashes the state, including only the cached replies to `ids`.
    pub(super) fn hash(&self, ids: impl Iterator<Item = RequestId>, hash: &mut impl Hasher) {
        (self.clock_lag_ns, self.last_stamp).hash(hash);
        self.replica.hash(hash);
        for id in ids {
            self.replica.replies.get(&(id.session, id.seq)).hash(hash);
        }
        if let Some(before) = &self.before {
            before.hash(hash);
        }
    }

    pub(super) fn violations(&self) -> u64 {
        self.replica.ledger.violations()
    }

    /// Returns the next command's timestamp, and saves the replica if the bug will revert to it.
    fn begin(&mut self, now: Stamp, bug: Option<Bug>) -> Stamp {
        if bug == Some(Bug::LastWriteLost) {
            self.before = Some(Box::new(self.replica.clone()));
        }
        self.last_stamp = self.shard_time(now);
        self.last_stamp
    }

    /// The outstanding tokens of leases that expire by `at`.
    fn unreported(&self, at: Stamp) -> u64 {
        let ended = self.replica.ledger.leases().filter(|lease| lease.expires <= at);
        ended.map(|lease| lease.granted - lease.spent - lease.returned).sum()
    }

    /// For `Bug::TotalsAsIncrements`: adds a holder's cumulative totals to the ledger's, instead of replacing
    /// them.
    fn add_recorded_totals(&self, usage: &mut [Usage]) {
        for reported in usage {
            if let Some(lease) = self.replica.ledger.leases().find(|lease| lease.id == reported.lease) {
                reported.spent_total += lease.spent;
                reported.returned_total += lease.returned;
            }
        }
    }
}

fn reported_spent_and_returned(usage: &[Usage], lease: crate::LeaseId) -> (u64, u64) {
    let reported = usage.iter().find(|reported| reported.lease == lease);
    reported.map_or((0, 0), |reported| (reported.spent_total, reported.returned_total))
}

fn refill(limit: &Limit, over: Nanos) -> u64 {
    over.0 * limit.n() / limit.period().0
}
