//! Write-behind for limits of a few tokens a second.

use leasehold_limit::RetryAfter;

use super::*;

const SECOND: Nanos = Nanos::from_secs(1);

fn three_a_second() -> [LimitSpec; 4] {
    let (bucket, window) = (Algorithm::TokenBucket { burst: 3 }, Algorithm::FixedWindow(Window::Epoch));
    [bucket, window, Algorithm::SlidingLog, Algorithm::SlidingCounter].map(|algorithm| LimitSpec {
        limit: Limit::new(algorithm, 3, SECOND).unwrap().with_commit_mode(CommitMode::WriteBehind),
        ..per_minute_bucket()
    })
}

#[test]
fn a_takeover_costs_one_token_for_at_most_two_periods() {
    for spec in three_a_second() {
        let mut group = LeaderAndShard::with_lease_covering(&spec);
        assert!(group.check_from_memory(&spec, 1, 1) && !group.check_from_memory(&spec, 1, 1));
        group.fail_over();
        assert_eq!([1, 2].map(|key_id| group.remaining(&spec, key_id)), [2, 2], "{spec:?}");
        group.now = group.now.after(SECOND).after(SECOND);
        assert_eq!(group.remaining(&spec, 2), 3, "{spec:?}");
    }
}

#[test]
fn a_takeovers_charge_starts_no_lockout() {
    let block_for = Nanos::from_secs(60);
    for LimitSpec { limit, .. } in three_a_second() {
        let spec = LimitSpec { limit: limit.with_block_for(block_for), ..per_minute_bucket() };
        let mut group = LeaderAndShard::with_lease_covering(&spec);
        group.fail_over();
        let is_locked_out = |_| group.decide(&spec, 1, 1).retry_after == Some(RetryAfter::In(block_for));
        assert_eq!((0..5).position(is_locked_out), Some(3), "{spec:?}");
    }
}

#[test]
fn beside_older_replicas_it_commits_first_and_loses_nothing() {
    for spec in three_a_second() {
        let mut group = LeaderAndShard::new();
        group.extend_lease_to(&spec);
        assert!(!group.check_from_memory(&spec, 1, 1));
        group.fail_over();
        assert_eq!(group.remaining(&spec, 2), 3);
    }
}

proptest! {
    /// A shard that sees only the admissions, and never crashes, admits them too.
    #[test]
    fn crashes_never_over_admit(kind in 0..4_usize, steps in prop::collection::vec((0..8, 0..400_u64), 1..150)) {
        let spec = &three_a_second()[kind];
        let (mut group, mut exact) = (LeaderAndShard::with_lease_covering(spec), Shard::standalone(Bounds::default()));
        for (step, pause_ms) in steps {
            match step {
                0 => group.fail_over(),
                1..4 => {
                    group.now = group.now.after(Nanos::from_millis(pause_ms));
                    group.decide(spec, 2, 1);
                    if group.propose() {
                        group.apply();
                    }
                }
                _ if group.decide(spec, 1, 1).allowed => {
                    let replies = exact.apply(&batch(spec, Command::Acquire(acquire(1, 1))), group.now);
                    prop_assert!(matches!(&replies[..], [Reply::Acquired(one)] if one.admitted), "{replies:?}");
                }
                _ => {}
            }
        }
    }
}
