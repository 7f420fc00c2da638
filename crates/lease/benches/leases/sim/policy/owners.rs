//! The owners of all keys: the real ledger, or an "uncoupled" variant in which outstanding tokens refill.

use std::collections::BTreeMap;

use leasehold_lease::recall::{Counter, Notice, Recalls};
use leasehold_lease::{LeaseId, LeaseReply, LeaseRequest, Ledger};
use leasehold_limit::{Limit, State, TokenRequest};
use leasehold_model::{Key, RequestId, Stamp};

use super::super::net::{Place, REGIONS, owner};

/// Entries of a ledger: more than any run has.
const ROOM: usize = 1_000_000;

pub(crate) struct Owners {
    limit: Limit,
    counters: Vec<State>,
    lease_mode: LeaseMode,
    recalls: Recalls,
    /// The replicated reply cache, which makes retries idempotent.
    answered: BTreeMap<RequestId, LeaseReply>,
}

enum LeaseMode {
    /// One ledger a region.
    Coupled(Box<[Ledger; REGIONS]>),
    /// When each lease was granted, and what came back of it.
    Uncoupled(BTreeMap<LeaseId, (Stamp, u64)>),
}

impl Owners {
    pub(crate) fn coupled(limit: Limit, keys: usize) -> Self {
        Self::new(limit, keys, LeaseMode::Coupled(Box::default()))
    }

    pub(crate) fn uncoupled(limit: Limit, keys: usize) -> Self {
        Self::new(limit, keys, LeaseMode::Uncoupled(BTreeMap::new()))
    }

    fn new(limit: Limit, keys: usize, lease_mode: LeaseMode) -> Self {
        let mut recalls = Recalls::default();
        recalls.set_spans_regions(true);
        Self { counters: vec![limit.fresh(); keys], limit, lease_mode, recalls, answered: BTreeMap::new() }
    }

    /// Handles a lease request, and also returns the tokens that it charged immediately.
    pub(crate) fn ask(&mut self, id: RequestId, ask: &LeaseRequest, at: Stamp) -> (LeaseReply, u64) {
        if let Some(&leased) = self.answered.get(&id) {
            return (leased, 0);
        }
        let key = index(ask.key);
        let counter = &mut self.counters[key];
        let leased = match (&mut self.lease_mode, owner(key)) {
            (LeaseMode::Coupled(ledgers), Place::Node(region)) => {
                let (limit, ledger) = (&self.limit, &mut ledgers[region]);
                let mut leased = ledger.ask(limit, counter, at, ask, ROOM).leased;
                let counter = Counter { key: ask.key, limit, left: leased.remaining, ledger, at };
                self.recalls.review_lease(counter, ask.need, &mut leased);
                leased
            }
            (LeaseMode::Uncoupled(leases), _) => lend_uncoupled(&self.limit, counter, leases, ask, at),
            (LeaseMode::Coupled(_), Place::Edge(_)) => unreachable!("nodes own keys"),
        };
        self.answered.insert(id, leased);
        (leased, leased.sync)
    }

    pub(crate) fn take_notices(&mut self) -> Vec<Notice> {
        self.recalls.take_notices()
    }

    /// Another leader goes on from what a majority has: the record of the ledger, and the counters.
    pub(crate) fn restart(&mut self, region: usize) {
        if let LeaseMode::Coupled(ledgers) = &mut self.lease_mode {
            ledgers[region] = Ledger::restore(&ledgers[region].record()).expect("its own record");
        }
    }
}

/// Charges a lease as a request is charged, and lets it refill at once.
fn lend_uncoupled(
    limit: &Limit,
    counter: &mut State,
    leases: &mut BTreeMap<LeaseId, (Stamp, u64)>,
    ask: &LeaseRequest,
    at: Stamp,
) -> LeaseReply {
    for usage in &ask.usage {
        if let Some((granted_at, returned)) = leases.get_mut(&usage.lease) {
            limit.refund(counter, at, usage.returned_total.saturating_sub(*returned), *granted_at);
            *returned = usage.returned_total.max(*returned);
        }
    }
    let want = ask.want.max(ask.need);
    let decision = limit.acquire(counter, at, TokenRequest { min: want.min(1), max: want });
    let sync = decision.granted.min(ask.need);
    let granted = decision.granted - sync;
    let lease = (granted > 0).then(|| LeaseId(u64::try_from(leases.len()).expect("few")));
    lease.map(|lease| leases.insert(lease, (at, 0)));
    LeaseReply {
        lease,
        granted,
        sync,
        lifetime: ask.lifetime,
        gate: None,
        retry_after: decision.retry_after.filter(|_| sync < ask.need),
        remaining: decision.remaining,
        reset_after: decision.reset_after,
        slot: None,
        at,
    }
}

/// A key of the simulation as the ledger and the wallet have it.
pub(super) fn key(index: usize) -> Key {
    Key { high: 0, low: u64::try_from(index).expect("few keys") }
}

pub(super) fn index(key: Key) -> usize {
    usize::try_from(key.low).expect("made of an index")
}
