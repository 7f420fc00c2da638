//! Tokens that go back to the owner despite delays, rejections and queued requests.

use super::*;
use crate::recall::Notice;

#[test]
fn a_rejected_return_is_repeated_after_a_pause() {
    let mut holder = new_holder();
    holder.take_lease(1, 9, 0);
    holder.wallet.return_all(ms(20));
    let sent = holder.next_request(20);
    holder.wallet.handle_refused(sent.id, ms(21));
    holder.wallet.handle_rules_changed(|_, &limit| Some(limit), ms(22));
    holder.assert_no_request(22);
    let pause = Settings::default().prefetch_backoff(Nanos::from_millis(ROUND_TRIP_MS));
    let due = BootTime(ms(21).0 + pause.0);
    holder.wallet.handle_timeout(due);
    assert_eq!(holder.wallet.poll_request(due).expect("a report").ask.usage, sent.ask.usage);
}

#[test]
fn a_lease_that_comes_after_its_end_goes_back_whole() {
    let mut holder = new_holder();
    let _ticket = holder.queue_check(1, 0);
    let sent = holder.next_request(0);
    let short = LeaseReply {
        lease: Some(LeaseId(1)),
        granted: 9,
        lifetime: Nanos::from_millis(100),
        ..empty_reply()
    };
    let answers = holder.deliver_reply(sent.id, &LeaseReply { sync: 1, ..short }, 150);
    assert!(is_admitted_from(&answers[0].1, TokenSource::Owner));
    assert_eq!(holder.wallet.held(KEY, ms(150)), 0);
    assert_eq!(holder.next_request(150).ask.usage[0].returned_total, 9);
}

#[test]
fn a_lease_is_returned_however_late_its_owner_granted_it() {
    for (lifetime_ms, has_refusals_by_other_limits) in [(100, false), (5_000, true)] {
        let mut holder = new_holder();
        let _ticket = holder.queue_check(1, 0);
        let sent = holder.next_request(0);
        if has_refusals_by_other_limits {
            let unspent = Decision { allowed: true, remaining: 50, ..Decision::NOT_EVALUATED };
            holder.wallet.handle_decided_elsewhere(KEY, &"limit", 1, &unspent, ms(1_500));
        }
        let lifetime = Nanos::from_millis(lifetime_ms);
        let late = LeaseReply { lease: Some(LeaseId(1)), granted: 9, sync: 1, lifetime, ..empty_reply() };
        holder.deliver_reply(sent.id, &late, 1_600);
        let returned = Usage { lease: LeaseId(1), spent_total: 0, returned_total: 9 };
        assert_eq!(holder.next_request(1_600).ask.usage, [returned], "{lifetime_ms} ms");
    }
}

#[test]
fn overlapping_requests_that_are_too_large_do_not_keep_recalled_tokens() {
    let mut holder = new_holder();
    holder.take_lease(1, 9, 0);
    let _first = holder.queue_check(50, 20);
    let sent = holder.next_request(20);
    holder.wallet.handle_notice(Notice::Recall { key: KEY, holder: EDGE }, ms(25));
    let _second = holder.queue_check(50, 26);
    assert_eq!(holder.deliver_reply(sent.id, &LeaseReply { remaining: 0, ..empty_reply() }, 30).len(), 1);
    let returned: u64 = holder.next_request(30).ask.usage.iter().map(|usage| usage.returned_total).sum();
    assert_eq!(returned, 9);
}
