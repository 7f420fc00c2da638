//! The ledger's guarantees, case by case. Random schedules are in `tests/it/bounds.rs`.
//!
//! A *record* is a snapshot of the ledger. In its totals, `live` tokens are the outstanding ones.

use leasehold_limit::{Algorithm, Limit, RetryAfter, State, TokenRequest, Window};
use leasehold_model::{Key, Nanos, Stamp};

use super::*;
use crate::{EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseRequest, MilliRate, Usage, owner_lifetime};

const KEY: Key = Key { high: 1, low: 2 };
const SECOND: u64 = 1_000_000_000;
const LEDGER_ENTRIES_MAX: usize = 10_000;

fn limit(algorithm: Algorithm) -> Limit {
    Limit::new(algorithm, 10, Nanos::from_secs(10)).expect("valid")
}

/// 1 a second, with a burst of 100.
fn bucket() -> Limit {
    limit(Algorithm::TokenBucket { burst: 100 })
}

fn leasable_limits() -> [Limit; 4] {
    [
        limit(Algorithm::LeakyBucket { burst: 10 }),
        limit(Algorithm::FixedWindow(Window::Epoch)),
        limit(Algorithm::SlidingLog),
        limit(Algorithm::SlidingCounter),
    ]
}

/// One counter, and the leases on it.
#[derive(Clone)]
struct Owner {
    limit: Limit,
    state: State,
    ledger: Ledger,
    at: Stamp,
}

impl Owner {
    /// At 100 s, where a window of 10 s begins.
    fn of(limit: Limit) -> Self {
        let state = limit.fresh();
        Self { limit, state, ledger: Ledger::default(), at: Stamp(100 * SECOND) }
    }

    fn advance(&mut self, length: Nanos) -> &mut Self {
        self.at = self.at.after(length);
        self
    }

    fn ask(&mut self, ask: &LeaseRequest) -> LeaseReply {
        self.ledger.ask(&self.limit, &mut self.state, self.at, ask, LEDGER_ENTRIES_MAX).leased
    }

    /// Leases `units` tokens to holder 1, and asserts that all were granted.
    fn grant_lease(&mut self, units: u64) -> LeaseId {
        let leased = self.ask(&lease_request(1, 0, units));
        assert_eq!(leased.granted, units);
        leased.lease.expect("units were lent")
    }

    fn report(&mut self, lease: LeaseId, spent: u64, returned: u64) -> LeaseReply {
        self.ask(&usage_report(lease, spent, returned))
    }

    fn remaining(&mut self) -> u64 {
        let out = self.ledger.charge_expired(KEY, &self.limit, &mut self.state, self.at);
        let left = self.limit.decide_with_leases(&self.state, self.at, TokenRequest::PEEK, out).remaining;
        self.ledger.drop_expired(KEY, self.at);
        left
    }
}

fn lease_request(edge: u128, need: u64, want: u64) -> LeaseRequest {
    let rate = MilliRate(1_000);
    LeaseRequest {
        edge: EdgeId(edge),
        key: KEY,
        need,
        want,
        rate,
        lifetime: LIFETIME_DEFAULT,
        usage: Vec::new(),
        slot: FallbackSlotRequest::ANY,
    }
}

fn usage_report(lease: LeaseId, spent_total: u64, returned_total: u64) -> LeaseRequest {
    LeaseRequest { usage: vec![Usage { lease, spent_total, returned_total }], ..lease_request(1, 0, 0) }
}

#[test]
fn an_expired_lease_credits_nothing() {
    for limit in leasable_limits() {
        let mut owner = Owner::of(limit);
        owner.grant_lease(7);
        owner.advance(owner_lifetime(LIFETIME_DEFAULT));
        // The seven count as spent at expiry, so even a bucket has refilled none of them yet.
        let left = owner.remaining();
        assert_eq!(left, 3, "{:?}", owner.limit);
        assert_eq!((owner.ledger.totals().lapsed, owner.ledger.totals().live), (7, 0));
    }
}

#[test]
fn outstanding_tokens_do_not_refill() {
    let mut owner = Owner::of(bucket());
    owner.grant_lease(75);
    owner.advance(Nanos::from_secs(5));
    assert_eq!(owner.remaining(), 25);
    let lease = owner.ledger.leases().next().expect("live").id;
    owner.report(lease, 75, 0);
    owner.advance(Nanos::from_secs(5));
    assert_eq!(owner.remaining(), 30, "known to be spent, they refill");
}

#[test]
fn a_duplicate_report_counts_once() {
    for limit in leasable_limits() {
        let mut owner = Owner::of(limit);
        let lease = owner.grant_lease(6);
        owner.report(lease, 2, 1);
        let (state, record) = (owner.state.clone(), owner.ledger.record());
        for (spent, returned) in [(2, 1), (1, 1), (0, 0), (2, 0)] {
            owner.report(lease, spent, returned);
            assert_eq!((&owner.state, owner.ledger.record()), (&state, record.clone()), "late or repeated");
        }
    }
}

#[test]
fn no_report_lifts_a_lease_above_what_was_granted() {
    let mut owner = Owner::of(bucket());
    let lease = owner.grant_lease(10);
    owner.report(lease, 7, u64::MAX);
    let totals = owner.ledger.totals();
    assert_eq!((totals.spent, totals.returned, totals.live), (7, 3, 0));
    assert_eq!(owner.remaining(), 93);
}

#[test]
fn returned_tokens_are_available_immediately() {
    for limit in leasable_limits() {
        let mut owner = Owner::of(limit);
        let lease = owner.grant_lease(7);
        owner.advance(Nanos::from_secs(2));
        owner.report(lease, 0, 7);
        assert_eq!(owner.remaining(), 10, "{:?}", owner.limit);
    }
}

#[test]
fn a_report_of_an_ended_lease_changes_nothing() {
    let mut owner = Owner::of(bucket());
    let lease = owner.grant_lease(10);
    owner.advance(Nanos::from_secs(6)).report(lease, 3, 7);
    assert_eq!(owner.remaining(), 90);
}

#[test]
fn a_report_on_another_holders_or_keys_lease_is_ignored() {
    let mut owner = Owner::of(bucket());
    let lease = owner.grant_lease(10);
    owner.ask(&LeaseRequest { edge: EdgeId(2), ..usage_report(lease, 0, 10) });
    owner.ask(&LeaseRequest { key: Key { high: 1, low: 3 }, ..usage_report(lease, 0, 10) });
    assert_eq!(owner.ledger.totals().live, 10);
}

#[test]
fn a_new_lease_does_not_replace_the_old_one() {
    let mut owner = Owner::of(bucket());
    let first = owner.grant_lease(10);
    let second = owner.advance(Nanos::from_secs(1)).grant_lease(10);
    assert_eq!((owner.ledger.totals().live, owner.ledger.leases().count()), (20, 2));
    owner.report(first, 10, 0);
    assert_eq!(owner.ledger.leases().map(|lease| lease.id).collect::<Vec<_>>(), [second]);
}

#[test]
fn no_order_of_expiries_changes_the_state() {
    for limit in leasable_limits() {
        let mut expired_at_once = Owner::of(limit);
        for (edge, wait) in [(1, 300), (2, 700), (3, 0)] {
            expired_at_once.ask(&lease_request(edge, 0, 2));
            expired_at_once.advance(Nanos::from_millis(wait));
        }
        let mut expired_gradually = expired_at_once.clone();
        expired_at_once.advance(Nanos::from_secs(7));
        for _ in 0..70 {
            expired_gradually.advance(Nanos::from_millis(100)).remaining();
        }
        assert_eq!(
            (expired_at_once.remaining(), &expired_at_once.state),
            (expired_gradually.remaining(), &expired_gradually.state)
        );
        assert_eq!(expired_at_once.ledger.record(), expired_gradually.ledger.record());
    }
}

#[test]
fn tokens_needed_immediately_are_charged_and_never_outstanding() {
    let mut owner = Owner::of(bucket());
    let leased = owner.ask(&lease_request(1, 5, 5));
    assert_eq!((leased.sync, leased.granted, leased.lease), (5, 0, None));
    let leased = owner.ask(&lease_request(1, 5, 20));
    assert_eq!((leased.sync, leased.granted), (5, 15));
    assert_eq!((owner.ledger.totals().live, owner.remaining()), (15, 75));
}

#[test]
fn a_lease_ends_in_its_window() {
    for kind in [Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingCounter] {
        let mut owner = Owner::of(limit(kind));
        let leased = owner.advance(Nanos::from_secs(8)).ask(&lease_request(1, 0, 5));
        assert!(owner_lifetime(leased.lifetime) < Nanos::from_secs(2));
        assert_eq!(leased.granted, 5);
        let leased = owner.advance(Nanos::from_millis(1_950)).ask(&lease_request(2, 1, 3));
        assert_eq!((leased.sync, leased.granted), (1, 0), "too little is left of the window");
    }
}

#[test]
fn a_denial_due_to_outstanding_tokens_reports_their_expiry() {
    let mut owner = Owner::of(bucket());
    owner.grant_lease(75);
    let refused = |owner: &mut Owner, cost| {
        let out = owner.ledger.charge_expired(KEY, &owner.limit, &mut owner.state, owner.at);
        owner.limit.decide_with_leases(&owner.state, owner.at, TokenRequest::exactly(cost), out).retry_after
    };
    // With the margin for clock drift, the lease expires in 5.01 s. From then on one comes back each second.
    let ended = owner_lifetime(LIFETIME_DEFAULT).0;
    assert_eq!(refused(&mut owner, 26), Some(RetryAfter::In(Nanos(ended + SECOND))));
    assert_eq!(refused(&mut owner, 100), Some(RetryAfter::In(Nanos(ended + 75 * SECOND))));
    assert_eq!(refused(&mut owner, 101), Some(RetryAfter::Never));
}

#[test]
fn a_small_limit_with_many_holders_is_never_leased() {
    let mut owner = Owner::of(limit(Algorithm::TokenBucket { burst: 10 }));
    for edge in 1..=5 {
        owner.ask(&lease_request(edge, 0, 1));
    }
    let sixth = owner.ask(&lease_request(6, 1, 3));
    assert_eq!((sixth.sync, sixth.granted), (1, 0));
    let refused = owner.ask(&lease_request(6, 9, 10));
    assert_eq!((refused.sync, refused.granted), (4, 0));
    assert!(refused.gate.is_some_and(|gate| gate > Nanos::ZERO) && refused.retry_after.is_some());
}

#[test]
fn a_shaper_leases_nothing() {
    let mut owner = Owner::of(limit(Algorithm::Shaper { queue: 50 }));
    let leased = owner.ask(&lease_request(1, 1, 9));
    assert_eq!((leased.sync, leased.granted, leased.lease), (1, 0, None));
}

#[test]
fn a_full_ledger_grants_no_lease_but_meets_immediate_needs() {
    let mut owner = Owner::of(bucket());
    let full = owner.ledger.ask(&owner.limit, &mut owner.state, owner.at, &lease_request(1, 2, 9), 1).leased;
    assert_eq!((full.sync, full.granted), (2, 0));
}

#[test]
fn a_repeated_denial_changes_nothing() {
    let mut owner = Owner::of(bucket());
    owner.ask(&lease_request(1, 100, 100));
    assert!(
        owner
            .ledger
            .ask(&owner.limit, &mut owner.state, owner.at, &lease_request(1, 1, 9), LEDGER_ENTRIES_MAX)
            .changed
    );
    owner.advance(Nanos::from_millis(500));
    let ask = lease_request(1, 1, 9);
    owner.remaining();
    // `settled` replies only to a request that would change nothing.
    let read_only_reply =
        owner.ledger.settled(&owner.limit, &owner.state, owner.at, &ask, LEDGER_ENTRIES_MAX);
    let record = owner.ledger.record();
    let asked = owner.ledger.ask(&owner.limit, &mut owner.state, owner.at, &ask, LEDGER_ENTRIES_MAX);
    assert_eq!((read_only_reply, asked.changed), (Some(asked.leased), false));
    assert_eq!(owner.ledger.record(), record);
    owner.advance(Nanos::from_secs(1));
    assert_eq!(
        owner.ledger.settled(&owner.limit, &owner.state, owner.at, &ask, LEDGER_ENTRIES_MAX),
        None,
        "a unit is there"
    );
}

#[test]
fn expired_leases_and_holders_leave_the_ledger() {
    let mut owner = Owner::of(bucket());
    owner.grant_lease(5);
    // Two entries: the lease, and its holder's demand.
    assert!(owner.ledger.held() == 2 && owner.ledger.next_expired(owner.at).is_none());
    owner.advance(Nanos::from_secs(60));
    assert_eq!(owner.ledger.next_expired(owner.at), Some(KEY));
    owner.remaining();
    assert_eq!((owner.ledger.held(), owner.ledger.next_expired(owner.at)), (0, None));
}

#[test]
fn a_restored_ledger_is_equal_and_reuses_no_lease_id() {
    let mut owner = Owner::of(bucket());
    let first = owner.grant_lease(10);
    owner.advance(Nanos::from_secs(1)).grant_lease(5);
    owner.report(first, 3, 2);
    let record = owner.ledger.record();
    owner.ledger = Ledger::restore(&record).expect("consistent");
    assert_eq!(owner.ledger.record(), record);
    assert_eq!(owner.grant_lease(1), LeaseId(2));
}

#[track_caller]
fn check_record(change: impl FnOnce(&mut LedgerRecord), expected: LedgerError) {
    let mut owner = Owner::of(bucket());
    owner.grant_lease(10);
    owner.advance(Nanos::from_secs(1)).grant_lease(5);
    let mut record = owner.ledger.record();
    change(&mut record);
    assert_eq!(Ledger::restore(&record).expect_err("inconsistent"), expected);
}

#[test]
fn a_record_that_contradicts_itself_is_refused() {
    check_record(|record| record.leases.reverse(), LedgerError::Lease { index: 1 });
    check_record(|record| record.leases[1].id = record.leases[0].id, LedgerError::Lease { index: 1 });
    check_record(|record| record.leases[1].id = LeaseId(2), LedgerError::Lease { index: 1 });
    check_record(|record| record.leases[0].spent = 10, LedgerError::Lease { index: 0 });
    check_record(|record| record.leases[0].spent = 9, LedgerError::Totals);
    check_record(|record| record.totals.granted += 1, LedgerError::Totals);
    check_record(|record| record.holders.push(record.holders[0]), LedgerError::Holder { index: 1 });
    check_record(|record| record.slots.push(record.slots[0]), LedgerError::Slot { index: 1 });
}

/// Voiding a record detaches every lease from its holder.
#[test]
fn a_voided_lease_stays_counted_and_its_edge_can_neither_report_nor_return_it() {
    let mut owner = Owner::of(bucket());
    let lease = owner.grant_lease(60);
    let mut record = owner.ledger.record();
    record.void();
    owner.ledger = Ledger::restore(&record).expect("a voided record is one");
    let reported = Usage { lease, spent_total: 10, returned_total: 50 };
    let leased = owner.ask(&LeaseRequest { usage: vec![reported], ..lease_request(1, 0, 0) });
    assert_eq!((leased.remaining, owner.ledger.totals().live), (40, 60));
    // The outstanding tokens do not refill, and count as spent at expiry.
    owner.advance(owner_lifetime(LIFETIME_DEFAULT));
    let leased = owner.ask(&lease_request(1, 0, 0));
    let refilled = owner_lifetime(LIFETIME_DEFAULT).0 / SECOND;
    assert!(leased.remaining <= 40 + refilled, "{} of 40 and {refilled}", leased.remaining);
    assert_eq!(owner.ledger.totals().lapsed, 60);
}

#[test]
fn a_voided_ledger_skips_ids_issued_after_its_record() {
    let mut owner = Owner::of(bucket());
    owner.grant_lease(1);
    let mut record = owner.ledger.record();
    let later = owner.grant_lease(1);
    record.void();
    owner.ledger = Ledger::restore(&record).expect("a voided record is one");
    assert!(owner.grant_lease(1).0 > later.0 + VOIDED_LEASE_IDS / 2);
}

#[test]
fn excess_over_the_capacity_is_measured_in_tokens() {
    // The two amounts are the remaining and the outstanding tokens.
    let (bucket, capacity) = (bucket(), 100);
    assert_eq!(bucket.cap(), capacity);
    assert_eq!(excess_over_capacity(&bucket, 40, 60), 0);
    assert_eq!(excess_over_capacity(&bucket, 40, 67), 7);
    assert_eq!(
        excess_over_capacity(&bucket, 0, 250),
        0,
        "it was lowered: nothing is left until enough has come back"
    );
}

#[test]
fn leasing_spending_and_leasing_again_causes_no_excess() {
    let mut owner = Owner::of(bucket());
    for _ in 0..20 {
        owner.advance(Nanos::from_secs(3)).ask(&lease_request(1, 0, 30));
        owner.ask(&lease_request(2, 1, 30));
    }
    assert!(owner.ledger.totals().granted > 100);
    assert_eq!((owner.ledger.excess_max(), owner.ledger.violations()), (0, 0));
}
