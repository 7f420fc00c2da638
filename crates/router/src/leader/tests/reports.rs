//! Checks behind unhurried usage reports, which wait for the next round.

use leasehold_limit::Operation;
use leasehold_limit::late::WhenLate;

use super::*;
use crate::preview::Query;

fn window() -> LimitSpec {
    limit(Algorithm::FixedWindow(Window::Epoch), CommitMode::WriteBehind)
}

fn queue_report(group: &mut LeaderAndShard, cost: u64) {
    let limit = window().limit.with_operation(Operation::Report).with_when_late(WhenLate::Unhurried);
    let report = batch(&LimitSpec { limit, ..window() }, Command::Acquire(acquire(1, cost)));
    assert_eq!(group.submit(report), Submitted::Waiting);
}

/// `None` if it waits for a commit.
fn is_admitted(group: &mut LeaderAndShard, when_late: WhenLate, command: Command) -> Option<bool> {
    let spec = LimitSpec { limit: window().limit.with_when_late(when_late), ..window() };
    let Submitted::Done(replies) = group.submit(batch(&spec, command)) else { return None };
    Some(matches!(&replies.unwrap()[..], [Reply::Acquired(acquired)] if acquired.admitted))
}

#[test]
fn an_urgent_check_or_peek_is_answered_at_once_by_what_the_reports_leave() {
    for (reported, cost, expected) in
        [(99, 0, true), (100, 0, false), (101, 0, false), (98, 2, true), (99, 2, false)]
    {
        let mut group = LeaderAndShard::with_lease_covering(&window());
        queue_report(&mut group, reported);
        let answer = is_admitted(&mut group, WhenLate::Charge, Command::Acquire(acquire(1, cost)));
        assert_eq!(answer, Some(expected), "{reported}, {cost}");
    }
}

#[test]
fn a_crash_charge_that_was_reset_does_not_count_behind_a_report() {
    for (reported, expected) in [(96, true), (100, false)] {
        let mut group = LeaderAndShard::with_lease_covering(&window());
        group.fail_over();
        group.now = group.now.after(Nanos::from_secs(1));
        group.submit(batch(&window(), Command::Reset(Reset { keys: vec![key(1)] })));
        group.commit();
        // The refund makes it uncertain what is left, so the reports are replayed.
        let limit = window().limit.with_operation(Operation::Refund).with_when_late(WhenLate::Unhurried);
        group.submit(batch(&LimitSpec { limit, ..window() }, Command::Acquire(acquire(1, 50))));
        queue_report(&mut group, reported);
        let preview = Query::Preview.to_command(&acquire(1, 0));
        assert_eq!(is_admitted(&mut group, WhenLate::Unspecified, preview), Some(expected), "{reported}");
    }
}
