//! One wallet, one key, and an owner whose replies the tests supply.

mod bypass;
mod returns;
mod shares;

use leasehold_limit::{Decision, RetryAfter};
use leasehold_model::{BootTime, Key, Nanos, RequestId, Stamp};

use super::*;
use crate::{EdgeId, LeaseId, Spend, Usage};

const KEY: Key = Key { high: 1, low: 2 };
const EDGE: EdgeId = EdgeId(7);
const SESSION: u128 = 99;
const ROUND_TRIP_MS: u64 = 10;

fn ms(millis: u64) -> BootTime {
    BootTime(millis * 1_000_000)
}

struct TestHolder {
    wallet: Wallet<&'static str>,
}

fn new_holder() -> TestHolder {
    TestHolder { wallet: Wallet::new(EDGE, SESSION, Settings::default()) }
}

fn full_grant(ask: &LeaseRequest, id: u64) -> LeaseReply {
    let granted = ask.want.max(ask.need) - ask.need;
    LeaseReply { lease: (granted > 0).then_some(LeaseId(id)), granted, sync: ask.need, ..empty_reply() }
}

fn empty_reply() -> LeaseReply {
    LeaseReply {
        lease: None,
        granted: 0,
        sync: 0,
        lifetime: Nanos::from_secs(5),
        gate: None,
        retry_after: None,
        remaining: 1_000,
        reset_after: Nanos::from_secs(1),
        slot: None,
        at: Stamp(5),
    }
}

impl TestHolder {
    /// `NoRoom` means that the wallet cannot take the check, which must go to the owner instead.
    fn check_at(&mut self, cost: u64, at_ms: u64) -> CheckOutcome {
        self.wallet.handle_check(KEY, &"limit", cost, ms(at_ms + 10_000), ms(at_ms))
    }

    fn queue_check(&mut self, cost: u64, at_ms: u64) -> Ticket {
        match self.check_at(cost, at_ms) {
            CheckOutcome::Waiting(ticket) => ticket,
            CheckOutcome::Answered(answer) => panic!("answered {answer:?}"),
            CheckOutcome::NoRoom => panic!("no room"),
        }
    }

    /// Creates enough demand that no token is returned as excess.
    fn queue_ten_checks(&mut self, at_ms: u64) {
        for _ in 0..10 {
            let _ticket = self.queue_check(1, at_ms);
        }
    }

    fn next_request(&mut self, at_ms: u64) -> Outgoing<&'static str> {
        self.wallet.poll_request(ms(at_ms)).expect("something to ask")
    }

    fn assert_no_request(&mut self, at_ms: u64) {
        let ask = self.wallet.poll_request(ms(at_ms));
        assert!(ask.is_none(), "{ask:?}");
    }

    fn deliver_reply(&mut self, id: RequestId, leased: &LeaseReply, at_ms: u64) -> Vec<(Ticket, Answer)> {
        assert!(self.wallet.handle_leased(id, leased, ms(at_ms)), "an ask under way");
        self.answers()
    }

    fn answers(&mut self) -> Vec<(Ticket, Answer)> {
        std::iter::from_fn(|| self.wallet.poll_event())
            .filter_map(|event| match event {
                Event::Answered { ticket, answer } => Some((ticket, answer)),
                Event::Lent { .. } | Event::Slot { .. } => None,
            })
            .collect()
    }

    /// Requests a lease at `at_ms`, and receives `granted` tokens one round trip later.
    fn take_lease(&mut self, id: u64, granted: u64, at_ms: u64) {
        self.queue_ten_checks(at_ms);
        let ask = self.next_request(at_ms);
        let leased = LeaseReply { lease: Some(LeaseId(id)), granted, ..full_grant(&ask.ask, id) };
        assert_eq!(self.deliver_reply(ask.id, &leased, at_ms + ROUND_TRIP_MS).len(), 10);
    }

    /// Spends from the cell. It fails as `Short` of tokens, or because the lease is `Over`.
    fn spend(&self, cost: u64, at_ms: u64) -> Spend {
        self.wallet.cell(KEY).expect("a key that is held").spend(cost, ms(at_ms))
    }

    fn spend_one_by_one(&self, count: u64, at_ms: u64) {
        for _ in 0..count {
            assert!(matches!(self.spend(1, at_ms), Spend::Taken { .. }));
        }
    }

    fn run_timers(&mut self, at_ms: u64) {
        self.wallet.handle_timeout(ms(at_ms));
    }
}

fn is_admitted_from(answer: &Answer, by: TokenSource) -> bool {
    matches!(answer, Answer::Taken { paid, .. } if *paid == by)
}

#[test]
fn a_key_that_is_asked_for_once_is_checked_exactly_and_leases_nothing() {
    let mut holder = new_holder();
    let ticket = holder.queue_check(1, 0);
    let Outgoing { id, ask, again: is_retry, .. } = holder.next_request(0);
    assert_eq!((ask.need, ask.want, ask.usage, is_retry), (1, 1, vec![], false));
    let answers = holder.deliver_reply(id, &LeaseReply { sync: 1, ..empty_reply() }, ROUND_TRIP_MS);
    assert_eq!(answers.len(), 1);
    assert_eq!(answers[0].0, ticket);
    assert!(is_admitted_from(&answers[0].1, TokenSource::Owner));
    holder.assert_no_request(ROUND_TRIP_MS);
}

#[test]
fn a_key_that_is_asked_for_often_leases_ahead_of_its_demand() {
    let mut holder = new_holder();
    for _ in 0..100 {
        let _ticket = holder.queue_check(1, 0);
    }
    let ask = holder.next_request(0).ask;
    assert_eq!(ask.need, 100);
    // 100 at once look like 400 a second, of which half a second is held.
    assert!((290..=310).contains(&ask.want), "{}", ask.want);
}

#[test]
fn a_key_has_one_lease_request_in_flight() {
    let mut holder = new_holder();
    let _first = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    let second = holder.queue_check(1, 1);
    holder.assert_no_request(1);
    let answers = holder.deliver_reply(sent.id, &LeaseReply { sync: 1, ..empty_reply() }, ROUND_TRIP_MS);
    assert_eq!(answers.len(), 1, "the second came after the ask left");
    let sent = holder.next_request(ROUND_TRIP_MS);
    assert_eq!(sent.ask.need, 1);
    assert_eq!(holder.deliver_reply(sent.id, &full_grant(&sent.ask, 1), 2 * ROUND_TRIP_MS)[0].0, second);
}

#[test]
fn tokens_charged_at_the_owner_never_serve_a_later_request() {
    let mut holder = new_holder();
    let gone = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    holder.wallet.give_up(KEY, gone, ms(1));
    let _later = holder.queue_check(1, 2);
    assert_eq!(
        holder.deliver_reply(sent.id, &LeaseReply { sync: 1, ..empty_reply() }, ROUND_TRIP_MS),
        vec![]
    );
    let charged_but_unused = holder.wallet.totals().sync_lost;
    assert_eq!(charged_but_unused, 1);
}

#[test]
fn an_unanswered_request_is_resent_unchanged() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let first = holder.next_request(0);
    let _late = holder.queue_check(5, 100);
    holder.run_timers(250);
    let second = holder.next_request(250);
    assert_eq!((second.id, second.ask, second.again), (first.id, first.ask, true));
    holder.run_timers(300);
    holder.assert_no_request(300);
}

#[test]
fn a_lease_counts_from_the_first_attempt_of_its_request() {
    let mut holder = new_holder();
    holder.queue_ten_checks(0);
    let first = holder.next_request(0);
    holder.run_timers(250);
    let _second = holder.next_request(250);
    let leased = LeaseReply { lease: Some(LeaseId(1)), granted: 9, sync: 10, ..empty_reply() };
    holder.deliver_reply(first.id, &leased, 260);
    // The lease expires after 5 s less the margin for clock drift: at 4.99 s.
    assert!(matches!(holder.spend(1, 4_989), Spend::Taken { .. }));
    assert_eq!(holder.spend(1, 4_990), Spend::Over);
}

#[test]
fn a_request_whose_lease_would_have_expired_is_replaced() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let first = holder.next_request(0);
    holder.run_timers(4_995);
    let second = holder.next_request(4_995);
    assert_ne!(second.id, first.id);
    assert!(!holder.wallet.handle_leased(first.id, &full_grant(&first.ask, 1), ms(5_000)));
    assert_eq!(holder.wallet.held(KEY, ms(5_000)), 0);
}

#[test]
fn leases_lie_side_by_side_and_the_first_to_end_is_spent_first() {
    let mut holder = new_holder();
    holder.take_lease(1, 3, 0);
    holder.spend_one_by_one(3, ROUND_TRIP_MS);
    holder.take_lease(2, 4, 20);
    assert_eq!(holder.wallet.held(KEY, ms(30)), 4);
    assert_eq!(holder.wallet.held(KEY, ms(5_011)), 0);
}

#[test]
fn cumulative_usage_is_reported_with_the_next_request() {
    let mut holder = new_holder();
    holder.take_lease(1, 3, 0);
    holder.spend_one_by_one(3, ROUND_TRIP_MS);
    let _ticket = holder.queue_check(1, 20);
    let ask = holder.next_request(20).ask;
    assert_eq!(ask.usage, vec![Usage { lease: LeaseId(1), spent_total: 3, returned_total: 0 }]);
}

#[test]
fn idle_units_go_back_after_they_were_taken_out_of_the_cell() {
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    holder.spend_one_by_one(2, ROUND_TRIP_MS);
    // Usage is reported early, since the owner had fewer than were wanted.
    holder.run_timers(300);
    let report = holder.next_request(300);
    holder.deliver_reply(report.id, &empty_reply(), 310);
    holder.run_timers(900);
    assert_eq!(holder.spend(1, 900), Spend::Short);
    assert_eq!(holder.wallet.held(KEY, ms(900)), 0);
    let ask = holder.next_request(900).ask;
    assert_eq!((ask.need, ask.want), (0, 0));
    assert_eq!(ask.usage, vec![Usage { lease: LeaseId(1), spent_total: 2, returned_total: 3 }]);
}

#[test]
fn what_a_lease_still_holds_at_its_deadline_goes_back() {
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    for at_ms in (ROUND_TRIP_MS..4_990).step_by(100) {
        holder.wallet.handle_low_water(KEY, ms(at_ms));
        holder.wallet.keys.get_mut(&KEY).expect("held").used_at = ms(at_ms);
    }
    holder.run_timers(4_990);
    let sent = holder.next_request(4_990);
    assert_eq!(sent.ask.usage, vec![Usage { lease: LeaseId(1), spent_total: 0, returned_total: 5 }]);
}

#[test]
fn a_return_is_reported_until_it_is_acknowledged() {
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    holder.run_timers(900);
    let first = holder.next_request(900);
    holder.run_timers(1_200);
    let again = holder.next_request(1_200);
    assert_eq!(again.ask, first.ask);
    holder.deliver_reply(first.id, &empty_reply(), 1_300);
    holder.run_timers(1_400);
    holder.assert_no_request(1_400);
    assert!(holder.wallet.is_empty());
}

#[test]
fn units_that_were_reported_as_spent_are_never_put_back() {
    // Undoing a spend needs its `generation`, which identifies the filling of the cell that it came from.
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    let Spend::Taken { generation, .. } = holder.spend(2, ROUND_TRIP_MS) else { panic!("five are there") };
    let _ticket = holder.queue_check(9, 20);
    let sent = holder.next_request(20);
    assert_eq!(sent.ask.usage[0].spent_total, 2);
    assert!(!holder.wallet.cell(KEY).expect("held").put_back(2, generation));
    assert!(!holder.wallet.handle_put_back(KEY, 2, generation, ms(21)));
    assert_eq!(holder.wallet.held(KEY, ms(21)), 3);
}

#[test]
fn unreported_tokens_can_be_put_back_after_the_cell_was_emptied() {
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    let Spend::Taken { generation, .. } = holder.spend(2, ROUND_TRIP_MS) else { panic!("five are there") };
    let CheckOutcome::Answered(answer) = holder.check_at(3, 20) else { panic!("three are left") };
    assert!(is_admitted_from(&answer, TokenSource::Lease));
    assert!(!holder.wallet.cell(KEY).expect("held").put_back(2, generation));
    assert!(holder.wallet.handle_put_back(KEY, 2, generation, ms(21)));
    assert_eq!(holder.wallet.held(KEY, ms(21)), 2);
}

#[test]
fn a_denied_key_is_refused_without_the_wallet_until_its_time() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    let wait = Some(RetryAfter::In(Nanos::from_millis(500)));
    let answers = holder.deliver_reply(
        sent.id,
        &LeaseReply { retry_after: wait, remaining: 0, ..empty_reply() },
        ROUND_TRIP_MS,
    );
    assert!(
        matches!(answers[0].1, Answer::Denied { retry_after, asked: true, .. } if Some(retry_after) == wait)
    );
    let cell = holder.wallet.cell(KEY).expect("held");
    // The owner decided half a round trip before its reply came. Until 505 ms, the cell refuses from its cached
    // denial, and the owner is not `asked`.
    assert_eq!(cell.refuse(1, ms(504)).expect("denied").retry_after, Nanos::from_millis(1));
    assert_eq!(cell.refuse(1, ms(505)), None);
    assert!(matches!(holder.check_at(1, 400), CheckOutcome::Answered(Answer::Denied { asked: false, .. })));
    let _ticket = holder.queue_check(1, 505);
}

#[test]
fn denials_are_forgotten_when_rules_change() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    let wait = Some(RetryAfter::In(Nanos::from_secs(50)));
    holder.deliver_reply(
        sent.id,
        &LeaseReply { retry_after: wait, remaining: 0, ..empty_reply() },
        ROUND_TRIP_MS,
    );
    holder.wallet.handle_rules_changed(|_, _| Some("other"), ms(20));
    assert_eq!(holder.wallet.cell(KEY).expect("held").refuse(1, ms(20)), None);
    let _ticket = holder.queue_check(1, 20);
    assert_eq!(holder.next_request(20).limit, "limit", "the check's own");
}

#[test]
fn a_denial_is_cached_for_no_longer_than_the_rules_have_been_in_force() {
    for (changed_before_ms, cached_ms) in [(0, 100), (700, 700), (90_000, 60_000)] {
        let mut holder = new_holder();
        holder.wallet.handle_rules_changed(|_, _| None, ms(0));
        let _ticket = holder.queue_check(1, changed_before_ms);
        let sent = holder.next_request(changed_before_ms);
        let wait = Some(RetryAfter::In(Nanos::from_secs(3600)));
        let denial = LeaseReply { retry_after: wait, remaining: 0, ..empty_reply() };
        holder.deliver_reply(sent.id, &denial, changed_before_ms);
        let ends = changed_before_ms + cached_ms;
        let CheckOutcome::Answered(Answer::Denied { retry_after, .. }) = holder.check_at(1, ends - 1) else {
            panic!("not cached for {cached_ms} ms")
        };
        assert!(retry_after > RetryAfter::In(Nanos::from_secs(3500)), "{retry_after:?}");
        let _ticket = holder.queue_check(1, ends);
    }
}

#[test]
fn leases_outlive_a_change_of_rules_and_go_back_when_the_rule_is_gone() {
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    holder.wallet.handle_rules_changed(|_, _| Some("other"), ms(20));
    assert_eq!(holder.wallet.held(KEY, ms(20)), 5);
    holder.wallet.handle_rules_changed(|_, _| None, ms(30));
    assert_eq!(holder.wallet.held(KEY, ms(30)), 0);
    assert_eq!(holder.next_request(30).ask.usage[0].returned_total, 5);
}

#[test]
fn a_lease_that_is_in_flight_during_a_change_of_rules_goes_back() {
    let mut holder = new_holder();
    holder.queue_ten_checks(0);
    let sent = holder.next_request(0);
    holder.wallet.handle_rules_changed(|_, _| None, ms(1));
    let _ticket = holder.queue_check(1, 2);

    let lease = Some(LeaseId(1));
    holder.deliver_reply(
        sent.id,
        &LeaseReply { lease, granted: 100, sync: 10, ..empty_reply() },
        ROUND_TRIP_MS,
    );

    assert_eq!(holder.wallet.held(KEY, ms(ROUND_TRIP_MS)), 0);
}

#[test]
fn a_gate_refuses_locally_and_asks_by_itself_when_it_opens() {
    let mut holder = new_holder();
    for _ in 0..20 {
        let _ticket = holder.queue_check(1, 0);
    }
    let sent = holder.next_request(0);
    let gate = Some(Nanos::from_millis(200));
    let answers = holder.deliver_reply(
        sent.id,
        &LeaseReply { sync: 5, gate, remaining: 0, ..empty_reply() },
        ROUND_TRIP_MS,
    );
    let taken = answers.iter().filter(|(_, answer)| is_admitted_from(answer, TokenSource::Owner)).count();
    assert_eq!((answers.len(), taken), (20, 5));
    holder.run_timers(150);
    holder.assert_no_request(150);
    holder.run_timers(206);
    let ask = holder.next_request(206).ask;
    assert_eq!(ask.need, 0);
    assert!(ask.want > 0);
}

#[test]
fn a_holder_requests_more_before_it_runs_out() {
    let mut holder = new_holder();
    for _ in 0..100 {
        let _ticket = holder.queue_check(1, 0);
    }
    let sent = holder.next_request(0);
    holder.deliver_reply(sent.id, &full_grant(&sent.ask, 1), ROUND_TRIP_MS);
    let held = holder.wallet.held(KEY, ms(ROUND_TRIP_MS));
    let mut called = 0;
    for spent in 0..held {
        let at_ms = ROUND_TRIP_MS + 2 + spent * 2;
        let Spend::Taken { low: is_below_low_water, .. } = holder.spend(1, at_ms) else { panic!("held") };
        if is_below_low_water {
            called += 1;
            holder.wallet.handle_low_water(KEY, ms(at_ms));
            if let Some(sent) = holder.wallet.poll_request(ms(at_ms)) {
                assert_eq!(sent.ask.need, 0);
                assert!(spent < held - 1, "before the last is gone");
                assert!(called < 12, "{called} calls");
                return;
            }
        }
    }
    panic!("never asked");
}

#[test]
fn a_request_that_times_out_is_undecided() {
    let mut holder = new_holder();
    let CheckOutcome::Waiting(ticket) = holder.wallet.handle_check(KEY, &"limit", 1, ms(20), ms(0)) else {
        panic!("nothing is held")
    };
    let _sent = holder.next_request(0);
    assert!(holder.wallet.next_deadline().expect("a deadline") <= ms(20));
    holder.run_timers(20);
    assert_eq!(holder.answers(), vec![(ticket, Answer::Undecided)]);
}

#[test]
fn a_rejected_lease_request_frees_the_key_for_another() {
    let mut holder = new_holder();
    let ticket = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    holder.wallet.handle_refused(sent.id, ms(5));
    assert_eq!(holder.answers(), vec![(ticket, Answer::Undecided)]);
    assert_eq!(holder.wallet.settled(), (SESSION, 1));
    let _ticket = holder.queue_check(1, 6);
    assert_ne!(holder.next_request(6).id, sent.id);
}

#[test]
fn bounds_turn_newcomers_away() {
    let settings = Settings { keys_max: 1, waiters_max: 1, ..Settings::default() };
    let mut wallet = Wallet::new(EDGE, SESSION, settings);
    let check = |wallet: &mut Wallet<()>, key| wallet.handle_check(key, &(), 1, ms(100), ms(0));
    assert!(matches!(check(&mut wallet, KEY), CheckOutcome::Waiting(_)));
    assert!(matches!(check(&mut wallet, KEY), CheckOutcome::NoRoom));
    assert!(matches!(check(&mut wallet, Key::MIN), CheckOutcome::NoRoom));
}

#[test]
fn an_empty_key_is_removed() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    holder.deliver_reply(sent.id, &LeaseReply { sync: 1, ..empty_reply() }, ROUND_TRIP_MS);
    holder.run_timers(2_000);
    assert_eq!((holder.wallet.keys(), holder.wallet.next_deadline()), (0, None));
}

#[test]
fn a_response_for_a_removed_key_leaves_nothing_in_flight() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    // Nobody waits any more, and the ask is too old to bring a lease.
    holder.run_timers(30_000);
    assert_eq!(holder.wallet.keys(), 0);
    assert!(!holder.wallet.handle_leased(sent.id, &full_grant(&sent.ask, 1), ms(30_001)));
    assert!(holder.wallet.is_empty());
    assert_eq!(holder.wallet.settled(), (SESSION, sent.id.seq + 1), "the owner may forget it");
}

#[test]
fn draining_returns_everything_and_takes_no_new_lease() {
    let mut holder = new_holder();
    holder.take_lease(1, 5, 0);
    holder.wallet.return_all(ms(20));
    assert!(matches!(holder.check_at(1, 20), CheckOutcome::NoRoom));
    assert!(!holder.wallet.is_empty());
    let sent = holder.next_request(20);
    assert_eq!(sent.ask.usage[0].returned_total, 5);
    holder.deliver_reply(sent.id, &empty_reply(), 30);
    assert!(holder.wallet.is_empty());
}

#[test]
fn a_request_for_more_than_there_is_consumes_nothing() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(100, 0);
    let sent = holder.next_request(0);
    assert_eq!((sent.ask.need, sent.ask.want), (0, 100));
    let part = LeaseReply { lease: Some(LeaseId(1)), granted: 60, remaining: 0, ..empty_reply() };
    let answers = holder.deliver_reply(sent.id, &part, ROUND_TRIP_MS);
    assert!(matches!(answers[0].1, Answer::Denied { .. }));
    assert_eq!(holder.wallet.held(KEY, ms(ROUND_TRIP_MS)), 60);
    let CheckOutcome::Answered(answer) = holder.check_at(50, 20) else { panic!("they are there") };
    assert!(is_admitted_from(&answer, TokenSource::Lease));
}

#[test]
fn what_a_large_request_lacks_of_a_lease_is_consumed_at_the_owner() {
    let mut holder = new_holder();
    let ticket = holder.queue_check(100, 0);
    let sent = holder.next_request(0);
    let part = LeaseReply { lease: Some(LeaseId(1)), granted: 75, remaining: 25, ..empty_reply() };
    assert_eq!(holder.deliver_reply(sent.id, &part, ROUND_TRIP_MS), vec![]);
    let sent = holder.next_request(ROUND_TRIP_MS);
    assert_eq!(sent.ask.need, 25);
    let answers = holder.deliver_reply(sent.id, &LeaseReply { sync: 25, ..empty_reply() }, 2 * ROUND_TRIP_MS);
    assert_eq!(answers[0].0, ticket);
    assert!(is_admitted_from(&answers[0].1, TokenSource::Owner));
    assert_eq!(holder.wallet.held(KEY, ms(2 * ROUND_TRIP_MS)), 0);
}

/// Its owner had tokens, but leased none.
fn holder_of_unleased_limit() -> TestHolder {
    let mut holder = new_holder();
    holder.queue_ten_checks(0);
    let sent = holder.next_request(0);
    holder.deliver_reply(sent.id, &LeaseReply { sync: 10, ..empty_reply() }, ROUND_TRIP_MS);
    holder
}

#[test]
fn a_multi_token_request_on_an_unleased_limit_needs_an_exact_check() {
    let mut holder = holder_of_unleased_limit();
    assert!(matches!(holder.check_at(2, 20), CheckOutcome::NoRoom));
    let _ticket = holder.queue_check(1, 20);
}

#[test]
fn multi_token_requests_find_out_when_a_limit_is_leased_again() {
    let mut holder = holder_of_unleased_limit();
    assert!(matches!(holder.check_at(5, 1_100), CheckOutcome::NoRoom));
    let probe = holder.next_request(1_100);
    holder.deliver_reply(probe.id, &full_grant(&probe.ask, 1), 1_110);
    assert!(!matches!(holder.check_at(5, 1_120), CheckOutcome::NoRoom));
}

#[test]
fn a_response_for_a_key_removed_after_a_suspend_changes_nothing() {
    let handlers: [fn(&mut Wallet<&'static str>, RequestId); 4] = [
        |wallet, id| assert!(!wallet.handle_leased(id, &empty_reply(), ms(20_001))),
        |wallet, id| wallet.handle_refused(id, ms(20_001)),
        |wallet, id| wallet.handle_lost(id, ms(20_001)),
        |wallet, _| wallet.handle_all_lost(ms(20_001)),
    ];
    for handler in handlers {
        let mut holder = new_holder();
        let ticket = holder.queue_check(1, 0);
        let sent = holder.next_request(0);
        holder.wallet.give_up(KEY, ticket, ms(1));
        // Suspended meanwhile: one timer run abandons the request and removes the key.
        holder.wallet.handle_timeout(ms(20_000));
        assert!(holder.wallet.cell(KEY).is_none(), "the key is held");
        handler(&mut holder.wallet, sent.id);
        assert!(holder.wallet.is_empty());
        assert_eq!(holder.wallet.settled(), (SESSION, 1));
    }
}
