//! Previews and predictions, which arrive as commands.

use super::*;
use crate::preview::{Query, fingerprint};

fn exact() -> LimitSpec {
    limit(Algorithm::SlidingLog, CommitMode::WriteThrough)
}

fn check(seq: u64, cost: u64) -> Acquire {
    Acquire { id: Some(RequestId { session: 1, seq }), ..acquire(1, cost) }
}

fn passes(group: &mut LeaderAndShard, query: Query, check: &Acquire) -> bool {
    let Submitted::Done(Ok(replies)) = group.submit(batch(&exact(), query.to_command(check))) else {
        panic!("it waits for an entry")
    };
    matches!(&replies[..], [Reply::Acquired(acquired)] if acquired.admitted)
}

#[test]
fn a_preview_is_neither_charged_nor_logged() {
    let mut group = LeaderAndShard::new();
    assert_eq!(
        [100, 100, 101].map(|cost| passes(&mut group, Query::Preview, &acquire(1, cost))),
        [true, true, false]
    );
    assert!(!group.propose());
}

#[test]
fn a_check_is_predicted_to_pass_if_it_is_queued_and_fits_behind_the_others() {
    let mut group = LeaderAndShard::new();
    let checks = [check(1, 60), check(2, 40), check(3, 1)];
    let predictions = |group: &mut LeaderAndShard| {
        checks.each_ref().map(|check| passes(group, Query::Prediction(fingerprint(check)), check))
    };
    group.submit(batch(&exact(), Command::Acquire(checks[0].clone())));
    assert_eq!(predictions(&mut group), [true, false, false]);
    assert!(group.propose());
    for check in [&acquire(2, 100), &checks[1], &checks[2]] {
        group.submit(batch(&exact(), Command::Acquire(check.clone())));
    }
    assert_eq!(predictions(&mut group), [true, true, false]);
}
