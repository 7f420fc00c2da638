//! Write-behind for long limits, lockouts, post-paid rules and ratelimit files.
//!
//! A *long limit* is a slow bucket, or a window above a minute. The standing lease covers one only while it is in use.
//! `check_from_memory(spec, key, cost)` returns whether the check was answered without waiting for a commit.

use leasehold_lease::{EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseRequest, MilliRate};
use leasehold_limit::late::WhenLate;
use leasehold_limit::{Decision, Operation, RetryAfter};
use leasehold_shard::LeaseCommand;

use super::*;

const DAY: Nanos = Nanos::from_secs(86_400);

fn daily(algorithm: Algorithm, n: u64) -> LimitSpec {
    LimitSpec {
        limit: Limit::new(algorithm, n, DAY).unwrap().with_commit_mode(CommitMode::WriteBehind),
        ..per_minute_bucket()
    }
}

fn daily_quota(n: u64) -> LimitSpec {
    daily(Algorithm::FixedWindow(Window::Epoch), n)
}

/// Three units of each may be uncommitted.
fn long_limits() -> [LimitSpec; 3] {
    [
        daily_quota(3_000),
        daily(Algorithm::SlidingCounter, 3_000),
        daily(Algorithm::TokenBucket { burst: 3_000 }, 3_000),
    ]
}

fn with_operation(spec: &LimitSpec, operation: Operation) -> LimitSpec {
    LimitSpec { limit: spec.limit.clone().with_operation(operation), ..*spec }
}

fn lockout() -> LimitSpec {
    LimitSpec { limit: per_minute_bucket().limit.with_block_for(DAY), ..per_minute_bucket() }
}

fn with_id(seq: u64, cost: u64) -> Acquire {
    Acquire { id: Some(RequestId { session: 1, seq }), ..acquire(1, cost) }
}

impl LeaderAndShard {
    /// A group at the current feature level whose standing lease covers `spec`.
    pub(super) fn with_lease_covering(spec: &LimitSpec) -> Self {
        let mut group = Self { shard: Shard::standalone(Bounds::default()), ..Self::new() };
        group.extend_lease_to(spec);
        group
    }

    pub(super) fn extend_lease_to(&mut self, spec: &LimitSpec) {
        self.check_from_memory(spec, 1_001, 1);
        self.renew_standing_lease();
    }

    pub(super) fn decide(&mut self, spec: &LimitSpec, key_id: u64, cost: u64) -> Decision {
        let replies = match self.submit(batch(spec, Command::Acquire(acquire(key_id, cost)))) {
            Submitted::Done(replies) => replies.unwrap(),
            Submitted::Waiting => self.commit(),
        };
        let [Reply::Acquired(acquired)] = &replies[..] else { panic!("{replies:?}") };
        acquired.decisions[0]
    }
}

#[test]
fn a_takeover_charges_the_long_limits_in_use_and_no_others() {
    for spec in long_limits() {
        let mut group = LeaderAndShard::with_lease_covering(&spec);
        group.decide(&spec, 1, 10);
        group.decide(&daily_quota(5_000), 3, 10);
        assert!(
            group.check_from_memory(&spec, 1, 3)
                && group.check_from_memory(&spec, 2, 3)
                && !group.check_from_memory(&spec, 2, 1)
        );
        group.fail_over();
        assert_eq!([1, 2].map(|key_id| group.remaining(&spec, key_id)), [2_987, 2_997], "{spec:?}");
        assert_eq!([3, 4].map(|key_id| group.remaining(&daily_quota(5_000), key_id)), [4_990, 5_000]);
        assert_eq!(group.remaining(&LimitSpec { version: RulesVersion(2), ..spec.clone() }, 2), 2_997);
        assert_eq!(group.remaining(&LimitSpec { tenant: TenantId(2), ..spec }, 5), 3_000);
    }
}

#[test]
fn an_absent_counter_keeps_a_takeovers_charge_until_it_has_refilled() {
    let limit = Limit::new(Algorithm::TokenBucket { burst: 5_400 }, 1, Nanos::from_secs(16)).unwrap();
    let spec = LimitSpec { limit: limit.with_commit_mode(CommitMode::WriteBehind), ..per_minute_bucket() };
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    assert!(group.check_from_memory(&spec, 1, 5));
    group.fail_over();
    group.now = group.now.after(Nanos::from_secs(40));
    group.decide(&spec, 2, 10);
    assert_eq!(group.remaining(&spec, 1), 5_397);
}

#[test]
fn crashes_cost_at_most_a_hundredth_of_a_window() {
    let (spec, mut from_memory) = (daily_quota(3_000), 0);
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    for _ in 0..20 {
        from_memory += u64::from(group.check_from_memory(&spec, 1, 3));
        group.fail_over();
        group.now = group.now.after(Nanos::from_secs(200));
        group.extend_lease_to(&spec);
    }
    assert_eq!((from_memory, group.remaining(&spec, 1)), (10, 2_970));
    group.now = group.now.after(DAY).after(DAY);
    group.extend_lease_to(&spec);
    assert!(group.check_from_memory(&spec, 1, 3));
    assert_eq!(group.remaining(&spec, 1), 2_997);
}

#[test]
fn the_elections_of_one_outage_charge_once() {
    let mut group = LeaderAndShard::with_lease_covering(&daily_quota(3_000));
    for _ in 0..3 {
        group.fail_over();
        group.extend_lease_to(&daily_quota(3_000));
    }
    assert_eq!(group.remaining(&daily_quota(3_000), 1), 2_997);
}

#[test]
fn a_long_limit_that_is_no_longer_used_is_not_charged() {
    let mut group = LeaderAndShard::with_lease_covering(&daily_quota(3_000));
    group.now = group.now.after(Nanos::from_secs(11));
    group.renew_standing_lease();
    assert!(!group.check_from_memory(&daily_quota(3_000), 1, 1));
    group.fail_over();
    assert_eq!(group.remaining(&daily_quota(3_000), 1), 3_000);
}

#[test]
fn beside_older_replicas_long_limits_and_lockouts_commit_first() {
    for spec in [daily_quota(3_000), lockout()] {
        // Unlike `Shard::standalone`, the shard of `new` has not reached feature level 10.
        let mut group = LeaderAndShard::new();
        group.extend_lease_to(&spec);
        assert!(!group.check_from_memory(&spec, 1, 1));
    }
}

#[test]
fn a_retry_is_charged_once_whether_it_was_answered_from_memory_or_queued() {
    let spec = daily_quota(3_000);
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    let send = |group: &mut LeaderAndShard, acquire| group.submit(batch(&spec, Command::Acquire(acquire)));
    let first = send(&mut group, with_id(1, 3));
    assert!(first != Submitted::Waiting && group.propose());
    assert_eq!(send(&mut group, with_id(2, 1)), Submitted::Waiting);
    group.apply();
    assert_eq!(send(&mut group, with_id(1, 3)), first);
    assert_eq!(send(&mut group, with_id(2, 1)), Submitted::Waiting);
    // A batch with a reset is decided in order, through the log.
    let mut ordered = batch(&spec, Command::Acquire(with_id(1, 3)));
    ordered.commands.push(Command::Reset(Reset { keys: Vec::new() }));
    group.submit(ordered);
    group.commit();
    assert_eq!(group.remaining(&spec, 1), 2_996);
    assert_eq!(send(&mut group, Acquire { remember_denial: true, ..with_id(3, 1) }), Submitted::Waiting);
}

#[test]
fn a_lockout_commits_first_and_a_takeovers_charge_starts_none() {
    let (spec, locked) = (lockout(), Some(RetryAfter::In(DAY)));
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    group.decide(&spec, 1, 99);
    assert!(group.check_from_memory(&spec, 1, 1) && !group.check_from_memory(&spec, 1, 1));
    group.commit();
    assert_eq!(group.decide(&spec, 1, 1).retry_after, locked);
    group.fail_over();
    assert_eq!((0..101).position(|_| group.decide(&spec, 2, 1).retry_after == locked), Some(100));
}

#[test]
fn a_takeovers_charge_starts_no_lockout_for_as_long_as_it_lasts() {
    let slow_bucket = daily(Algorithm::TokenBucket { burst: 90_000 }, 90_000);
    for LimitSpec { limit, .. } in long_limits().into_iter().chain([slow_bucket]) {
        let spec = LimitSpec { limit: limit.with_block_for(DAY), ..per_minute_bucket() };
        let mut group = LeaderAndShard::with_lease_covering(&spec);
        assert!(group.check_from_memory(&spec, 1, 1));
        group.fail_over();
        for (hours, excused) in [(1, 3), (48, 0)] {
            group.now = group.now.after(Nanos::from_secs(hours * 3_600));
            let left = group.remaining(&spec, 1);
            assert!(group.decide(&spec, 1, left).allowed);
            let is_locked_out = |_| group.decide(&spec, 1, 1).retry_after >= Some(RetryAfter::In(DAY));
            assert_eq!((0..10).position(is_locked_out), Some(excused), "{spec:?} after {hours} h");
        }
    }
}

#[test]
fn a_takeovers_charge_starts_no_lockout_after_the_limit_is_changed() {
    let [before, after] = [(1, 3_000), (2, 3_500)].map(|(version, n)| LimitSpec {
        limit: daily_quota(n).limit.with_block_for(DAY),
        version: RulesVersion(version),
        ..per_minute_bucket()
    });
    let mut group = LeaderAndShard::with_lease_covering(&before);
    group.decide(&before, 1, 10);
    group.fail_over();
    assert!(group.decide(&after, 1, 3_487).allowed);
    let is_locked_out = |_| group.decide(&after, 1, 1).retry_after >= Some(RetryAfter::In(DAY));
    assert_eq!((0..10).position(is_locked_out), Some(3));
}

#[test]
fn a_takeovers_charge_does_not_bring_the_lockout_by_reports_forward() {
    let spec = LimitSpec { limit: daily_quota(5_000).limit.with_block_for(DAY), ..per_minute_bucket() };
    let report = with_operation(&spec, Operation::Report);
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    group.fail_over();
    group.decide(&report, 1, 4_990);
    let is_locked_out = |_: &u64| {
        group.decide(&report, 1, 1);
        group.decide(&with_operation(&spec, Operation::Inspect), 1, 0).next_unit_after > Nanos::ZERO
    };
    assert_eq!((4_991..5_010).find(is_locked_out), Some(5_000));
}

#[test]
fn an_early_refusal_that_is_excused_announces_no_lockout() {
    for LimitSpec { limit, .. } in [per_minute_bucket(), daily_quota(3_000)] {
        let limit = limit.with_block_for(DAY).with_when_late(WhenLate::Charge);
        let spec = LimitSpec { limit, ..per_minute_bucket() };
        let mut group = LeaderAndShard::with_lease_covering(&spec);
        group.fail_over();
        let left = group.remaining(&spec, 1);
        assert!(group.decide(&spec, 1, left).allowed);
        let refusal = group.decide(&spec, 1, 1);
        assert!(!refusal.allowed && refusal.retry_after < Some(RetryAfter::In(DAY)), "{refusal:?}");
    }
}

#[test]
fn each_takeover_excuses_its_own_refusals() {
    let spec = LimitSpec { limit: daily_quota(3_000).limit.with_block_for(DAY), ..per_minute_bucket() };
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    let wait_hours = |group: &mut LeaderAndShard, hours: u64| {
        group.now = group.now.after(Nanos::from_secs(hours * 3_600));
    };
    for hours in [22, 2] {
        group.extend_lease_to(&spec);
        group.fail_over();
        wait_hours(&mut group, hours);
        let left = group.remaining(&spec, 1);
        group.decide(&spec, 1, left);
        assert!((0..3).all(|_| group.decide(&spec, 1, 1).retry_after < Some(RetryAfter::In(DAY))));
        wait_hours(&mut group, 48 - hours);
    }
    group.decide(&spec, 1, 3_000);
    assert_eq!(group.decide(&spec, 1, 1).retry_after, Some(RetryAfter::In(DAY)));
}

#[test]
fn refusals_that_count_are_answered_from_memory() {
    let spec = with_operation(&daily_quota(10), Operation::Count);
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    group.decide(&spec, 1, 10);
    assert!((0..50).all(|_| group.check_from_memory(&spec, 1, 1)));
    group.commit();
    assert_eq!(group.decide(&with_operation(&spec, Operation::Refund), 1, 53).remaining, 3);
}

#[test]
fn a_peek_counts_a_lease_that_expired_since_the_last_answer_from_memory() {
    let spec = limit(Algorithm::SlidingLog, CommitMode::WriteBehind);
    let mut group = LeaderAndShard::with_lease_covering(&spec);
    let ask = LeaseRequest {
        edge: EdgeId(1),
        key: key(1),
        need: 0,
        want: 10,
        rate: MilliRate(100_000),
        lifetime: LIFETIME_DEFAULT,
        usage: Vec::new(),
        slot: FallbackSlotRequest::ANY,
    };
    group.submit(batch(&spec, Command::Lease(LeaseCommand { id: None, limit: 0, ask })));
    group.commit();
    let (unleased, granted_at) = (group.remaining(&spec, 1), group.now);
    group.now = granted_at.after(LIFETIME_DEFAULT).before(Nanos::from_secs(1));
    group.renew_standing_lease();
    assert!(unleased < 100 && group.check_from_memory(&spec, 1, 1));
    group.now = group.now.after(LIFETIME_DEFAULT);
    assert_eq!(group.remaining(&spec, 1), unleased - 1);
}

proptest! {
    #[test]
    fn without_faults_no_answer_changes(
        kind in 0..9_usize,
        checks in prop::collection::vec((0..3_u64, 0..5_u64, 0..90_u64), 1..100),
    ) {
        let others = [lockout(), with_operation(&daily_quota(3_000), Operation::Count), with_operation(&per_minute_bucket(), Operation::Overdraw)];
        let spec = &[long_limits(), long_limits().map(|spec| with_operation(&spec, Operation::Overdraw)), others].concat()[kind];
        let (mut group, mut reference_shard) = (LeaderAndShard::with_lease_covering(spec), Shard::standalone(Bounds::default()));
        for (key_id, cost, pause_ms) in (0..2).map(|key_id| (key_id, spec.limit.n() - 20, 0)).chain(checks) {
            group.now = group.now.after(Nanos::from_millis(pause_ms));
            if let Next::Propose(entry) = group.with_leader(Leader::poll) {
                group.in_flight = Some(entry);
                group.apply();
            }
            let decision = group.decide(spec, key_id, cost);
            let expected = reference_shard.apply(&batch(spec, Command::Acquire(acquire(key_id, cost))), group.now);
            prop_assert!(matches!(&expected[..], [Reply::Acquired(one)] if one.decisions == [decision]), "{expected:?} {decision:?}");
        }
    }

    /// A cost of 0 stands for a crash.
    #[test]
    fn crashes_never_over_admit(steps in prop::collection::vec((0..2_u64, 0..4_u64, prop_oneof![0..50_u64, 9_900..10_100_u64]), 1..150)) {
        let (spec, mut admitted) = (daily_quota(3_000), [0; 2]);
        let mut group = LeaderAndShard::with_lease_covering(&spec);
        for (key_id, cost, pause_ms) in steps {
            group.now = group.now.after(Nanos::from_millis(pause_ms));
            if cost == 0 {
                group.fail_over();
            }
            group.renew_standing_lease();
            admitted[usize::from(key_id == 1)] += group.decide(&spec, key_id, cost).granted;
        }
        group.fail_over();
        for (key_id, admitted) in (0..).zip(admitted) {
            prop_assert!((2_970..=3_000).contains(&(admitted + group.remaining(&spec, key_id))));
        }
    }
}

#[test]
fn a_domain_with_many_limits_leaves_write_behind_to_the_others() {
    let mut group = LeaderAndShard::with_lease_covering(&daily_quota(3_000));
    for n in 3_001..3_300 {
        group.check_from_memory(&daily_quota(n), n, 1);
    }
    group.commit();
    let of_other_domain = LimitSpec { tenant: TenantId(2), ..daily_quota(3_000) };
    group.extend_lease_to(&of_other_domain);
    assert!(group.check_from_memory(&of_other_domain, 1, 1));
    assert!(!group.check_from_memory(&daily_quota(3_299), 2, 1));
}
