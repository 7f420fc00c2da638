//! Checks that went straight to the owner, and so were decided *elsewhere* than in the wallet.
//!
//! After such a denial, the wallet says whether its own lease could still admit the request: it holds tokens
//! (`Answered`), expects some (`Waiting`), or cannot help (`NoRoom`). All times are milliseconds.

use super::*;

/// The owner's decision on one token.
fn owner_decision(allowed: bool, remaining: u64) -> Decision {
    let wait = Nanos::from_millis(300);
    Decision {
        allowed,
        granted: u64::from(allowed),
        remaining,
        retry_after: (!allowed).then_some(RetryAfter::In(wait)),
        reset_after: wait,
        next_unit_after: Nanos::ZERO,
        wait: None,
    }
}

#[test]
fn checks_that_bypass_the_wallet_trigger_a_lease_from_the_second_on() {
    let mut holder = new_holder();
    holder.wallet.handle_decided_elsewhere(KEY, &"limit", 1, &owner_decision(true, 50), ms(0));
    holder.assert_no_request(0);
    holder.wallet.handle_decided_elsewhere(KEY, &"limit", 1, &owner_decision(true, 49), ms(5));
    let ask = holder.next_request(5).ask;
    assert_eq!(ask.need, 0);
    assert!(ask.want > 0, "{ask:?}");
}

#[test]
fn a_denial_that_bypassed_the_wallet_is_cached() {
    let mut holder = new_holder();
    holder.wallet.handle_decided_elsewhere(KEY, &"limit", 1, &owner_decision(false, 0), ms(0));
    let cell = holder.wallet.cell(KEY).expect("the key is held");
    // The cell refuses checks until the retry time.
    assert!(cell.refuse(1, ms(299)).is_some());
    assert!(cell.refuse(1, ms(300)).is_none());
    holder.assert_no_request(0);
}

#[test]
fn a_denial_that_bypassed_the_wallet_waits_for_a_lease_in_flight() {
    let mut holder = new_holder();
    let unknown = holder.wallet.handle_refused_elsewhere(KEY, ms(900), ms(0));
    assert!(matches!(unknown, CheckOutcome::NoRoom), "nothing is known of it");
    for at_ms in [0, 5] {
        holder.wallet.handle_decided_elsewhere(KEY, &"limit", 1, &owner_decision(true, 1), ms(at_ms));
    }
    let ask = holder.next_request(5);
    let CheckOutcome::Waiting(ticket) = holder.wallet.handle_refused_elsewhere(KEY, ms(900), ms(6)) else {
        panic!("an ask is under way")
    };
    let one = LeaseReply { lease: Some(LeaseId(1)), granted: 1, remaining: 0, ..empty_reply() };
    let answers = holder.deliver_reply(ask.id, &one, ROUND_TRIP_MS);
    assert!(
        answers
            .iter()
            .any(|(reported, answer)| *reported == ticket && is_admitted_from(answer, TokenSource::Owner)),
        "{answers:?}"
    );
    assert_eq!(holder.wallet.held(KEY, ms(ROUND_TRIP_MS)), 1, "whoever waited took nothing by it");
    let again = holder.wallet.handle_refused_elsewhere(KEY, ms(900), ms(ROUND_TRIP_MS));
    assert!(matches!(again, CheckOutcome::Answered(answer) if is_admitted_from(&answer, TokenSource::Lease)));
}

#[test]
fn a_denial_that_bypassed_the_wallet_stands_without_a_lease_in_flight() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let _sent = holder.next_request(0);
    let refused = holder.wallet.handle_refused_elsewhere(KEY, ms(900), ms(1));
    assert!(matches!(refused, CheckOutcome::NoRoom), "the ask under way is for the one who waits alone");
}
