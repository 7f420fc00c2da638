//! A holder under scarcity: when it requests its fair share, and how it answers checks meanwhile.
//!
//! A *share request* is the lease request that a gated holder sends by itself, with no check waiting. The last
//! argument of each `TestHolder` method is the time in milliseconds.

use super::*;

/// A holder that got five tokens for twenty requests, and a gate.
fn gated(gate: u64, round_trip_ms: u64) -> TestHolder {
    gated_after(20, gate, round_trip_ms)
}

fn gated_after(requests: usize, gate: u64, round_trip_ms: u64) -> TestHolder {
    let mut holder = new_holder();
    for _ in 0..requests {
        let _ticket = holder.queue_check(1, 0);
    }
    let sent = holder.next_request(0);
    let gate = Some(Nanos::from_millis(gate));
    let answers = holder.deliver_reply(
        sent.id,
        &LeaseReply { sync: 5, gate, remaining: 0, ..empty_reply() },
        round_trip_ms,
    );
    assert_eq!(answers.len(), requests);
    holder
}

/// Whether the holder denied the check without having asked the owner.
fn is_cached_denial(checked: &CheckOutcome) -> bool {
    matches!(checked, CheckOutcome::Answered(Answer::Denied { asked: false, .. }))
}

#[test]
fn a_share_request_reaches_the_owner_as_the_gate_ends() {
    // The owner set the gate at 50 ms, so it ends at 250 ms.
    let mut holder = gated(200, 100);
    holder.run_timers(199);
    holder.assert_no_request(199);
    holder.run_timers(200);
    assert_eq!(holder.next_request(200).ask.need, 0);
}

#[test]
fn checks_are_denied_while_a_share_request_is_in_flight() {
    let mut holder = gated(200, 100);
    holder.run_timers(200);
    let sent = holder.next_request(200);
    assert!(is_cached_denial(&holder.check_at(1, 290)));
    holder.deliver_reply(sent.id, &full_grant(&sent.ask, 1), 300);
    assert!(matches!(holder.check_at(1, 301), CheckOutcome::Answered(Answer::Taken { .. })));
}

#[test]
fn requests_wait_again_when_the_answer_about_a_share_is_late() {
    let mut holder = gated(200, 100);
    holder.run_timers(200);
    let _sent = holder.next_request(200);
    assert!(is_cached_denial(&holder.check_at(1, 312)));
    assert!(matches!(holder.check_at(1, 313), CheckOutcome::Waiting(_)));
}

#[test]
fn an_owner_so_far_away_that_the_share_has_come_is_asked_at_once() {
    let mut holder = gated(100, 300);
    assert!(is_cached_denial(&holder.check_at(1, 301)));
    assert_eq!(holder.next_request(301).ask.need, 0);
}

#[test]
fn a_gate_that_ends_without_demand_does_not_spin() {
    let mut holder = gated_after(8, 980, ROUND_TRIP_MS);
    holder.run_timers(981);
    holder.assert_no_request(981);
    assert!(holder.wallet.next_deadline().is_none_or(|due| due > ms(982)));
}

#[test]
fn under_scarcity_usage_is_reported_early_with_a_request_for_more() {
    let mut holder = new_holder();
    holder.queue_ten_checks(0);
    let sent = holder.next_request(0);
    holder.deliver_reply(sent.id, &LeaseReply { remaining: 3, ..full_grant(&sent.ask, 1) }, ROUND_TRIP_MS);
    holder.spend_one_by_one(2, ROUND_TRIP_MS + 1);
    let due = holder.wallet.next_deadline().expect("a usage report is due");
    assert!(due <= ms(ROUND_TRIP_MS + 50), "{due:?}");
    holder.run_timers(ROUND_TRIP_MS + 50);
    let ask = holder.next_request(ROUND_TRIP_MS + 50).ask;
    assert_eq!((ask.need, ask.usage[0].spent_total), (0, 2));
}
