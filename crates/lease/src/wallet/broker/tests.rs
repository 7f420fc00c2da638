//! A broker between a child and an owner whose answers the tests write.

use leasehold_limit::RetryAfter;
use leasehold_model::{BootTime, Key, Nanos, RequestId, Stamp};

use crate::{
    CheckOutcome, EdgeId, Event, FallbackSlotRequest, LeaseId, LeaseReply, LeaseRequest, MilliRate, Outgoing,
    Settings, SubLeaseOutcome, Usage, Wallet, owner_lifetime,
};

const KEY: Key = Key { high: 1, low: 2 };
const CHILD: EdgeId = EdgeId(8);

fn ms(millis: u64) -> BootTime {
    BootTime(millis * 1_000_000)
}

fn from_owner(id: u64, sync: u64, granted: u64) -> LeaseReply {
    LeaseReply {
        lease: (granted > 0).then_some(LeaseId(id)),
        granted,
        sync,
        lifetime: Nanos::from_secs(5),
        gate: None,
        retry_after: None,
        remaining: 100,
        reset_after: Nanos::from_secs(1),
        slot: None,
        at: Stamp(5),
    }
}

fn child_ask(need: u64, want: u64, usage: Vec<Usage>) -> LeaseRequest {
    let (rate, lifetime) = (MilliRate(40_000), Nanos::from_secs(5));
    LeaseRequest { edge: CHILD, key: KEY, need, want, rate, lifetime, usage, slot: FallbackSlotRequest::ANY }
}

struct Broker {
    wallet: Wallet<()>,
    seq: u64,
}

impl Broker {
    fn new(session: u128) -> Self {
        Self { wallet: Wallet::new(EdgeId(7), session, Settings::default()), seq: 0 }
    }

    /// A broker that leased `units` tokens at time 0, with enough demand that it returns none as excess.
    fn holding(units: u64) -> Self {
        Self::holding_in_session(99, units)
    }

    fn holding_in_session(session: u128, units: u64) -> Self {
        let mut broker = Self::new(session);
        for _ in 0..units {
            let checked = broker.wallet.handle_check(KEY, &(), 1, ms(9_000), ms(0));
            assert!(matches!(checked, CheckOutcome::Waiting(_)));
        }
        let asked = broker.next_request(0);
        broker.wallet.handle_leased(asked.id, &from_owner(1, units, units), ms(10));
        while broker.wallet.poll_event().is_some() {}
        broker
    }

    fn next_request(&mut self, at_ms: u64) -> Outgoing<()> {
        self.wallet.poll_request(ms(at_ms)).expect("something to ask")
    }

    fn handle_child(&mut self, ask: &LeaseRequest, at_ms: u64) -> SubLeaseOutcome {
        self.seq += 1;
        let id = RequestId { session: 5, seq: self.seq };
        self.wallet.handle_child_request(id, ask, &(), ms(at_ms + 1_000), ms(at_ms))
    }

    fn sub_lease_now(&mut self, ask: &LeaseRequest, at_ms: u64) -> LeaseReply {
        match self.handle_child(ask, at_ms) {
            SubLeaseOutcome::Answered(leased) => leased,
            SubLeaseOutcome::Waiting | SubLeaseOutcome::NoRoom => panic!("nothing lent"),
        }
    }

    fn held(&self, at_ms: u64) -> u64 {
        self.wallet.held(KEY, ms(at_ms))
    }

    fn next_sub_lease(&mut self) -> Option<LeaseReply> {
        self.replies_to_waiting_children().into_iter().next()
    }

    fn replies_to_waiting_children(&mut self) -> Vec<LeaseReply> {
        let reported = |event| match event {
            Event::Lent { leased, .. } => leased,
            Event::Answered { .. } | Event::Slot { .. } => None,
        };
        std::iter::from_fn(|| self.wallet.poll_event()).filter_map(reported).collect()
    }

    /// The grants to two children that spend `rates` tokens a second and want 40 each, when the owner has only 20.
    fn grants_under_scarcity(rates: [u64; 2]) -> Vec<u64> {
        let mut broker = Self::new(99);
        for (edge, rate) in (8..).zip(rates) {
            let rate = MilliRate(rate * 1_000);
            let ask = LeaseRequest { edge: EdgeId(edge), rate, ..child_ask(0, 40, vec![]) };
            assert_eq!(broker.handle_child(&ask, 0), SubLeaseOutcome::Waiting);
        }
        let asked = broker.next_request(0);
        let scarce = LeaseReply { remaining: 0, ..from_owner(1, 0, 20) };
        broker.wallet.handle_leased(asked.id, &scarce, ms(10));
        broker.replies_to_waiting_children().iter().map(|leased| leased.granted).collect()
    }

    /// The broker's next usage report on its lease.
    fn drain_and_report(&mut self, at_ms: u64) -> Usage {
        self.wallet.return_all(ms(at_ms));
        self.next_request(at_ms).ask.usage[0]
    }
}

#[test]
fn a_sub_lease_takes_its_tokens_from_the_brokers_lease() {
    let mut broker = Broker::holding(20);
    let leased = broker.sub_lease_now(&child_ask(2, 10, vec![]), 20);
    assert_eq!((leased.sync, leased.granted), (2, 8));
    assert_eq!(broker.held(20), 10);
}

#[test]
fn a_sub_lease_never_outlives_its_parent_lease() {
    let mut broker = Broker::holding(20);
    let leased = broker.sub_lease_now(&child_ask(0, 5, vec![]), 1_000);
    let expiry = 1_000_000_000 + owner_lifetime(leased.lifetime).0;
    // The parent ends at 4.99 s, and the sub-lease, with its margin for clock drift, must end 50 ms earlier.
    assert!(expiry <= ms(4_940).0, "{expiry}");
    assert!(expiry > ms(4_930).0, "{expiry}");
}

#[test]
fn a_childs_usage_is_reported_on_the_parent_lease() {
    let mut broker = Broker::holding(20);
    let lease = broker.sub_lease_now(&child_ask(0, 8, vec![]), 20).lease.expect("a lease");
    let usage = vec![Usage { lease, spent_total: 3, returned_total: 4 }];
    broker.sub_lease_now(&child_ask(0, 0, usage), 30);
    let reported = broker.drain_and_report(30);
    assert_eq!((reported.lease, reported.spent_total, reported.returned_total), (LeaseId(1), 3, 16));
}

#[test]
fn tokens_that_a_child_returns_after_a_rule_change_go_back_to_the_owner() {
    let mut broker = Broker::holding(20);
    let lease = broker.sub_lease_now(&child_ask(0, 8, vec![]), 20).lease.expect("a lease");
    broker.wallet.handle_rules_changed(|_, ()| None, ms(25));
    let usage = vec![Usage { lease, spent_total: 0, returned_total: 8 }];
    assert_eq!(broker.handle_child(&child_ask(1, 8, usage), 30), SubLeaseOutcome::Waiting);
    assert_eq!(broker.next_request(30).ask.usage[0].returned_total, 20);
}

#[test]
fn a_lease_that_was_recalled_on_its_way_is_not_sub_leased() {
    let mut broker = Broker::new(99);
    assert_eq!(broker.handle_child(&child_ask(1, 9, vec![]), 0), SubLeaseOutcome::Waiting);
    let asked = broker.next_request(0);
    broker.wallet.handle_rules_changed(|_, ()| None, ms(5));
    broker.wallet.handle_leased(asked.id, &from_owner(1, 1, 20), ms(10));
    let leased = broker.next_sub_lease().expect("an answer");
    assert_eq!((leased.sync, leased.granted), (1, 0));
    assert_eq!(broker.next_request(10).ask.usage[0].returned_total, 20);
}

#[test]
fn a_childs_totals_count_once_and_only_for_its_own_leases() {
    let mut broker = Broker::holding(20);
    let lease = broker.sub_lease_now(&child_ask(0, 8, vec![]), 20).lease.expect("a lease");
    let usage = vec![Usage { lease, spent_total: 3, returned_total: 2 }];
    for _ in 0..3 {
        broker.sub_lease_now(&child_ask(0, 0, usage.clone()), 30);
    }
    assert_eq!(broker.held(30), 14);
    let others = LeaseRequest {
        edge: EdgeId(9),
        ..child_ask(0, 0, vec![Usage { lease, spent_total: 0, returned_total: 8 }])
    };
    broker.sub_lease_now(&others, 30);
    assert_eq!(broker.held(30), 14);
    let beyond = vec![Usage { lease, spent_total: 3, returned_total: 99 }];
    broker.sub_lease_now(&child_ask(0, 0, beyond), 30);
    assert_eq!(broker.held(30), 17);
}

#[test]
fn a_childs_unreported_tokens_count_as_spent() {
    let mut broker = Broker::holding(20);
    let leased = broker.sub_lease_now(&child_ask(0, 8, vec![]), 20);
    let expiry = 20 + owner_lifetime(leased.lifetime).millis_ceil();
    broker.wallet.handle_timeout(ms(expiry));
    let usage = vec![Usage { lease: leased.lease.expect("a lease"), spent_total: 0, returned_total: 8 }];
    broker.sub_lease_now(&child_ask(0, 0, usage), expiry);
    assert_eq!(broker.wallet.totals().stranded, 8);
    // The tokens that were not sub-leased were returned when the key became idle.
    let reported = broker.drain_and_report(expiry);
    assert_eq!((reported.spent_total, reported.returned_total), (8, 12));
}

#[test]
fn a_retry_gets_the_same_response() {
    let mut broker = Broker::holding(20);
    let id = RequestId { session: 5, seq: 1 };
    let ask = child_ask(1, 6, vec![]);
    let first = broker.wallet.handle_child_request(id, &ask, &(), ms(1_000), ms(20));
    assert_eq!(broker.wallet.handle_child_request(id, &ask, &(), ms(1_000), ms(30)), first);
    assert_eq!(broker.held(30), 14);
    broker.wallet.handle_child_settled(5, 2);
    assert_ne!(broker.wallet.handle_child_request(id, &ask, &(), ms(1_000), ms(30)), first);
}

#[test]
fn a_childs_unmet_need_is_requested_from_the_owner() {
    let mut broker = Broker::new(99);
    assert_eq!(broker.handle_child(&child_ask(3, 10, vec![]), 0), SubLeaseOutcome::Waiting);
    let asked = broker.next_request(0);
    // The child's 40 tokens a second count as the broker's demand, and a broker leases about a second's worth.
    assert_eq!(asked.ask.need, 3);
    assert!((40..=46).contains(&asked.ask.want), "{}", asked.ask.want);
    broker.wallet.handle_leased(asked.id, &from_owner(1, 3, 20), ms(10));
    let leased = broker.next_sub_lease().expect("an answer");
    assert_eq!((leased.sync, leased.granted), (3, 7));
    assert_eq!(broker.held(10), 13);
}

#[test]
fn a_child_is_told_what_the_owner_refused() {
    let mut broker = Broker::new(99);
    assert_eq!(broker.handle_child(&child_ask(3, 10, vec![]), 0), SubLeaseOutcome::Waiting);
    let asked = broker.next_request(0);
    let (gate, wait) = (Some(Nanos::from_millis(200)), Some(RetryAfter::In(Nanos::from_millis(90))));
    let refusal = LeaseReply { gate, retry_after: wait, remaining: 0, ..from_owner(1, 1, 0) };
    broker.wallet.handle_leased(asked.id, &refusal, ms(10));
    let leased = broker.next_sub_lease().expect("an answer");
    assert_eq!((leased.sync, leased.lease, leased.gate, leased.retry_after), (1, None, gate, wait));
    // From here on the broker refuses by itself, until the gate opens.
    let leased = broker.sub_lease_now(&child_ask(1, 9, vec![]), 105);
    assert_eq!((leased.sync, leased.gate), (0, Some(Nanos::from_millis(100))));
}

#[test]
fn a_restarted_broker_reuses_no_sub_lease_id() {
    let lease =
        |session| Broker::holding_in_session(session, 20).sub_lease_now(&child_ask(0, 8, vec![]), 20).lease;
    assert_ne!(lease(1 << 40), lease(1 << 41));
}

#[test]
fn scarce_tokens_are_shared_fairly_by_the_childrens_demand() {
    assert_eq!(Broker::grants_under_scarcity([400, 400]), [10, 10], "evenly");
    assert_eq!(Broker::grants_under_scarcity([8, 400]), [4, 16], "who wants little gets it");
    assert_eq!(Broker::grants_under_scarcity([400, 8]), [16, 4], "whoever came first");
}

#[test]
fn while_there_is_enough_a_child_gets_all_that_it_wants() {
    let mut broker = Broker::new(99);
    assert_eq!(broker.handle_child(&child_ask(0, 20, vec![]), 0), SubLeaseOutcome::Waiting);
    let asked = broker.next_request(0);
    broker.wallet.handle_leased(asked.id, &from_owner(1, 0, asked.ask.want), ms(10));
    // Under scarcity, a demand of two tokens a second would get only one token.
    let calm = LeaseRequest { edge: EdgeId(9), rate: MilliRate(2_000), ..child_ask(0, 15, vec![]) };
    assert_eq!(broker.sub_lease_now(&calm, 20).granted, 15);
}
