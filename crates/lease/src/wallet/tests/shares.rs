//! A holder under scarcity: when it requests its fair share, and how it answers checks meanwhile.

use super::*;

/// A holder that got five tokens for twenty requests, and a gate. All times in these tests are milliseconds.
fn gated(gate: u64, rtt: u64) -> Edge {
    gated_after(20, gate, rtt)
}

fn gated_after(requests: usize, gate: u64, rtt: u64) -> Edge {
    let mut edge = edge();
    for _ in 0..requests {
        let _ticket = edge.queue_check(1, 0);
    }
    let asked = edge.ask(0);
    let gate = Some(Nanos::from_millis(gate));
    let answers = edge.deliver(asked.id, &LeaseReply { sync: 5, gate, remaining: 0, ..no_grant() }, rtt);
    assert_eq!(answers.len(), requests);
    edge
}

fn is_refused(checked: &CheckOutcome) -> bool {
    matches!(checked, CheckOutcome::Answered(Answer::Denied { asked: false, .. }))
}

#[test]
fn a_share_request_reaches_the_owner_as_the_gate_ends() {
    // The owner set the gate at 50 ms, so it ends at 250 ms.
    let mut edge = gated(200, 100);
    edge.run_timers(199);
    edge.asks_nothing(199);
    edge.run_timers(200);
    assert_eq!(edge.ask(200).ask.need, 0);
}

#[test]
fn checks_are_denied_while_a_share_request_is_in_flight() {
    let mut edge = gated(200, 100);
    edge.run_timers(200);
    let asked = edge.ask(200);
    assert!(is_refused(&edge.check(1, 290)));
    edge.deliver(asked.id, &full_grant(&asked.ask, 1), 300);
    assert!(matches!(edge.check(1, 301), CheckOutcome::Answered(Answer::Taken { .. })));
}

#[test]
fn requests_wait_again_when_the_answer_about_a_share_is_late() {
    let mut edge = gated(200, 100);
    edge.run_timers(200);
    let _asked = edge.ask(200);
    assert!(is_refused(&edge.check(1, 312)));
    assert!(matches!(edge.check(1, 313), CheckOutcome::Waiting(_)));
}

#[test]
fn an_owner_so_far_away_that_the_share_has_come_is_asked_at_once() {
    let mut edge = gated(100, 300);
    assert!(is_refused(&edge.check(1, 301)));
    assert_eq!(edge.ask(301).ask.need, 0);
}

#[test]
fn a_gate_that_ends_without_demand_does_not_spin() {
    let mut edge = gated_after(8, 980, RTT);
    edge.run_timers(981);
    edge.asks_nothing(981);
    assert!(edge.wallet.next_deadline().is_none_or(|due| due > ms(982)));
}

#[test]
fn under_scarcity_usage_is_reported_early_with_a_request_for_more() {
    let mut edge = edge();
    edge.queue_ten_checks(0);
    let asked = edge.ask(0);
    edge.deliver(asked.id, &LeaseReply { remaining: 3, ..full_grant(&asked.ask, 1) }, RTT);
    edge.spend_all(2, RTT + 1);
    let due = edge.wallet.next_deadline().expect("word to send");
    assert!(due <= ms(RTT + 50), "{due:?}");
    edge.run_timers(RTT + 50);
    let ask = edge.ask(RTT + 50).ask;
    assert_eq!((ask.need, ask.usage[0].spent_total), (0, 2));
}
