//! One leader over one shard, with the log and the clock in the test's hands.

mod lockouts;
mod long_limits;
mod queries;
mod registrations;
mod reports;
mod retry;
mod small_limits;

use leasehold_limit::{Algorithm, CommitMode, Limit, TokenRequest, Window};
use leasehold_model::{Key, RequestId, RulesVersion, TenantId};
use leasehold_shard::{Demand, Reset, STANDING_LEASE};
use proptest::prelude::*;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

struct LeaderAndShard {
    shard: Shard,
    /// `()`: the tests need no value that matches a queued batch with its replies.
    leader: Leader<()>,
    term: u64,
    level: u32,
    now: Stamp,
    in_flight: Option<Arc<Entry>>,
}

fn limit(algorithm: Algorithm, mode: CommitMode) -> LimitSpec {
    let limit = Limit::new(algorithm, 100, Nanos::from_secs(60)).unwrap().with_commit_mode(mode);
    LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }
}

/// `100/min`, of which five units may be uncommitted.
fn per_minute_bucket() -> LimitSpec {
    limit(Algorithm::TokenBucket { burst: 100 }, CommitMode::WriteBehind)
}

fn algorithms() -> [LimitSpec; 4] {
    let windows = [Algorithm::FixedWindow(Window::Epoch), Algorithm::SlidingLog, Algorithm::SlidingCounter];
    let [window, log, counter] = windows.map(|algorithm| limit(algorithm, CommitMode::WriteBehind));
    [per_minute_bucket(), window, log, counter]
}

fn key(key_id: u64) -> Key {
    Key { high: key_id.wrapping_mul(0x9e37_79b9_7f4a_7c15), low: 0 }
}

fn acquire(key_id: u64, cost: u64) -> Acquire {
    Acquire {
        demands: vec![Demand { key: key(key_id), limit: 0, ask: TokenRequest::exactly(cost), shadow: false }],
        ..Acquire::default()
    }
}

fn batch(spec: &LimitSpec, command: Command) -> Batch {
    Batch { limits: vec![spec.clone()], commands: vec![command], ..Batch::default() }
}

impl LeaderAndShard {
    fn new() -> Self {
        let (bounds, now) = (Bounds::default(), Stamp(Nanos::from_secs(600).0));
        let (leader, level) = (Leader::new(bounds, 1, Arc::default()), FeatureLevels::SUPPORTED.max);
        Self { shard: Shard::new(bounds), leader, term: 1, level, now, in_flight: None }
    }

    fn with_standing_lease() -> Self {
        let mut group = Self::new();
        group.renew_standing_lease();
        assert!(group.shard.standing().lease.is_some());
        group
    }

    /// Two checks in quick succession make the leader open or renew its standing lease with the next entry.
    fn renew_standing_lease(&mut self) {
        for _ in 0..2 {
            self.check_from_memory(&per_minute_bucket(), 1_000, 1);
        }
        self.commit();
    }

    fn with_leader<R>(&mut self, work: impl FnOnce(&mut Leader<()>, Replica<'_>) -> R) -> R {
        let replica = Replica {
            shard: &self.shard,
            term: self.term,
            at: self.now,
            level: self.level,
            spans_regions: false,
        };
        work(&mut self.leader, replica)
    }

    fn submit(&mut self, batch: Batch) -> Submitted {
        self.with_leader(|leader, replica| leader.submit(replica, Arc::new(batch), TIMEOUT, || ()))
    }

    /// Returns `false` if the check was queued for an entry instead.
    fn check_from_memory(&mut self, spec: &LimitSpec, key_id: u64, cost: u64) -> bool {
        self.submit(batch(spec, Command::Acquire(acquire(key_id, cost)))) != Submitted::Waiting
    }

    fn remaining(&mut self, spec: &LimitSpec, key_id: u64) -> u64 {
        let reply = self.with_leader(|leader, replica| {
            leader.preview(replica, std::slice::from_ref(spec), &acquire(key_id, 0))
        });
        let Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
        acquired.decisions[0].remaining
    }

    /// Waits until an entry is due, and proposes it.
    fn propose(&mut self) -> bool {
        loop {
            match self.with_leader(Leader::poll) {
                Next::Propose(entry) => return self.in_flight.replace(entry).is_none(),
                Next::At(due) => self.now = due,
                Next::Idle => return false,
            }
        }
    }

    fn apply(&mut self) -> Vec<Reply> {
        let replies = self.shard.apply_entry(&self.in_flight.take().unwrap());
        self.leader.applied(&self.shard, self.level, replies, Nanos::ZERO);
        self.leader.take_finished().into_iter().flat_map(|((), replies)| replies.unwrap()).collect()
    }

    fn commit(&mut self) -> Vec<Reply> {
        assert!(self.propose());
        self.apply()
    }

    /// The leader crashes. `tick` makes its successor commit an entry without commands.
    fn fail_over(&mut self) {
        self.term += 1;
        self.leader = Leader::new(Bounds::default(), self.term << 32, Arc::default());
        self.leader.tick();
        self.commit();
    }
}

#[test]
fn a_lone_check_commits_first_and_opens_no_standing_lease() {
    let mut group = LeaderAndShard::new();
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 1));
    assert_eq!(group.commit().len(), 1);
    assert!(group.shard.standing().lease.is_none() && !group.propose());
}

#[test]
fn two_checks_a_second_keep_the_standing_lease_and_much_fewer_do_not() {
    for (gap, commits) in [(Nanos::from_millis(500), 2), (Nanos::from_secs(3), 20)] {
        let mut group = LeaderAndShard::new();
        let mut must_commit = |key_id| {
            let next_check = group.now.after(gap);
            let waits = !group.check_from_memory(&per_minute_bucket(), key_id, 1);
            while group.now < next_check && group.propose() {
                group.apply();
            }
            group.now = group.now.max(next_check);
            waits
        };
        assert_eq!((0..20).filter(|&key_id| must_commit(key_id)).count(), commits);
        let entries_after_the_last = std::iter::from_fn(|| group.propose().then(|| group.apply())).take(100);
        assert!(entries_after_the_last.count() < 20 && group.shard.standing().lease.is_none());
    }
}

#[test]
fn below_its_feature_level_a_leader_writes_only_what_older_replicas_read() {
    let mut group = LeaderAndShard { level: FeatureLevels::WRITE_BEHIND - 1, ..LeaderAndShard::new() };
    assert!((0..5).all(|key_id| !group.check_from_memory(&per_minute_bucket(), key_id, 1)));
    assert!(group.propose());
    let standing_lease_holder = group.in_flight.unwrap().holder;
    assert_eq!(standing_lease_holder, None);
}

#[test]
fn a_key_is_answered_from_memory_up_to_its_allowance_including_the_entry_in_flight() {
    let mut group = LeaderAndShard::with_standing_lease();
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 3));
    assert!(group.propose());
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 2));
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 95);
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 1));
    group.apply();
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 3));
    assert_eq!(group.commit().len(), 1);
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 91);
}

#[test]
fn request_ids_and_other_commit_modes_commit_first() {
    let mut group = LeaderAndShard::with_standing_lease();
    let with_id = Acquire { id: Some(RequestId { session: 1, seq: 1 }), ..acquire(1, 1) };
    assert_eq!(group.submit(batch(&per_minute_bucket(), Command::Acquire(with_id))), Submitted::Waiting);
    for mode in [CommitMode::Unspecified, CommitMode::WriteThrough] {
        assert!(!group.check_from_memory(&limit(Algorithm::TokenBucket { burst: 100 }, mode), 2, 1));
    }
}

#[test]
fn a_counter_that_the_entry_in_flight_changes_waits_for_it() {
    let mut group = LeaderAndShard::with_standing_lease();
    group.check_from_memory(&per_minute_bucket(), 1, 100);
    assert!(group.propose());
    assert!(
        !group.check_from_memory(&per_minute_bucket(), 1, 1)
            && group.check_from_memory(&per_minute_bucket(), 2, 1)
    );
    group.apply();
    assert!(matches!(&group.commit()[..], [Reply::Acquired(denied)] if !denied.admitted));
}

#[test]
fn a_reset_follows_the_usage_before_it() {
    let mut group = LeaderAndShard::with_standing_lease();
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 5));
    group.submit(batch(&per_minute_bucket(), Command::Reset(Reset { keys: vec![key(1)] })));
    let counters_with_usage = 1;
    assert_eq!(group.commit(), [Reply::Reset(counters_with_usage)]);
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 100);
}

#[test]
fn a_denial_needs_no_entry_and_waits_for_none() {
    let mut group = LeaderAndShard::new();
    group.check_from_memory(&per_minute_bucket(), 1, 100);
    group.commit();
    group.check_from_memory(&per_minute_bucket(), 2, 1);
    assert!(group.propose());
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 1));
}

#[test]
fn nothing_is_answered_from_memory_after_the_standing_lease_has_run_out() {
    let mut group = LeaderAndShard::with_standing_lease();
    group.now = group.now.after(STANDING_LEASE);
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 1));
}

#[test]
fn a_takeover_charges_every_counter_that_may_have_lost_usage_and_no_other() {
    let always_committed = limit(Algorithm::TokenBucket { burst: 100 }, CommitMode::WriteThrough);
    for spec in algorithms() {
        let mut group = LeaderAndShard::with_standing_lease();
        group.check_from_memory(&spec, 1, 10);
        group.check_from_memory(&spec, 2, 98);
        group.check_from_memory(&always_committed, 3, 10);
        group.commit();
        assert!(
            group.check_from_memory(&spec, 1, 5)
                && group.check_from_memory(&spec, 2, 2)
                && group.check_from_memory(&spec, 4, 5)
        );
        let lease = group.shard.standing().lease.unwrap();
        group.fail_over();
        assert_eq!(group.now, lease.until);
        assert_eq!([1, 2, 4].map(|key_id| group.remaining(&spec, key_id)), [85, 0, 95], "{spec:?}");
        assert_eq!([3, 5].map(|key_id| group.remaining(&always_committed, key_id)), [90, 100]);
        group.now = group.now.after(Nanos::from_secs(121));
        assert_eq!(group.remaining(&spec, 4), 100);
        group.leader.tick();
        group.commit();
        assert!(group.shard.standing().takeovers.is_empty());
    }
}

#[test]
fn an_entry_of_unknown_fate_is_taken_over_like_a_crash() {
    let mut group = LeaderAndShard::with_standing_lease();
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 5) && group.propose());
    group.in_flight = None;
    group.leader.failed(AttemptError::Unknown);
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 1));
    group.commit();
    assert_eq!(group.remaining(&per_minute_bucket(), 1), 94);
}

#[test]
fn an_entry_that_commits_after_a_stall_costs_nothing() {
    let mut group = LeaderAndShard::with_standing_lease();
    group.leader.take_finished();
    assert!(group.check_from_memory(&per_minute_bucket(), 1, 5));
    assert!(!group.check_from_memory(&per_minute_bucket(), 2, 50) && group.propose());
    group.leader.step_down();
    assert_eq!(group.leader.take_finished(), [((), Err(AttemptError::Unknown))]);
    group.now = group.now.after(Nanos::from_millis(400));
    group.apply();
    group.commit();
    assert_eq!([1, 2, 3].map(|key_id| group.remaining(&per_minute_bucket(), key_id)), [95, 50, 100]);
}

#[test]
fn a_handover_or_a_crash_while_idle_costs_nothing() {
    let window = limit(Algorithm::FixedWindow(Window::Epoch), CommitMode::WriteBehind);
    for is_handover in [true, false] {
        let mut group = LeaderAndShard::with_standing_lease();
        assert!(group.check_from_memory(&window, 1, 2));
        // Commit until the standing lease is closed: on request for a handover, otherwise for lack of checks.
        while if is_handover { !group.with_leader(Leader::close) } else { group.leader.is_writing_behind() } {
            group.commit();
        }
        assert!(!group.check_from_memory(&window, 3, 1));
        group.fail_over();
        assert_eq!([1, 2].map(|key_id| group.remaining(&window, key_id)), [98, 100]);
    }
}

#[test]
fn after_many_takeovers_checks_commit_first() {
    let mut group = LeaderAndShard::new();
    for _ in 0..20 {
        group.renew_standing_lease();
        group.fail_over();
    }
    group.renew_standing_lease();
    assert_eq!(group.shard.standing().takeovers.len(), 8);
    assert!(!group.check_from_memory(&per_minute_bucket(), 1, 1));
}

#[test]
fn uncommitted_counters_count_against_the_key_bound() {
    let mut group = LeaderAndShard::new();
    group.leader = Leader::new(Bounds { keys_per_tenant_max: 20, ..Bounds::default() }, 1, Arc::default());
    group.renew_standing_lease();
    assert!((0..40).filter(|&key_id| group.check_from_memory(&per_minute_bucket(), key_id, 1)).count() > 10);
    group.commit();
    assert_eq!(group.shard.keys(), 20);
}

#[test]
fn what_waits_is_bounded_expires_and_is_sent_elsewhere_when_the_leader_steps_down() {
    let mut group = LeaderAndShard::new();
    let many = |commands| Batch {
        commands: vec![Command::Reset(Reset { keys: Vec::new() }); commands],
        ..Batch::default()
    };
    assert_eq!(group.submit(many(COMMANDS_WAITING_MAX)), Submitted::Waiting);
    assert_eq!(group.submit(many(1)), Submitted::Done(Err(AttemptError::Overloaded)));
    group.now = group.now.after(Nanos::from(TIMEOUT));
    assert!(!group.propose());
    group.submit(many(1));
    group.leader.step_down();
    assert_eq!(
        group.leader.take_finished(),
        [((), Err(AttemptError::Unknown)), ((), Err(AttemptError::NotLeader))]
    );
}

#[test]
fn the_next_entry_is_delayed_only_after_a_slow_one_of_several_batches() {
    for (batches, took, is_delayed) in
        [(2, SLOW_COMMIT, true), (1, SLOW_COMMIT, false), (2, Nanos::ZERO, false)]
    {
        let mut group = LeaderAndShard::new();
        (0..batches).for_each(|key_id| assert!(!group.check_from_memory(&per_minute_bucket(), key_id, 50)));
        assert!(group.propose());
        let replies = group.shard.apply_entry(&group.in_flight.take().unwrap());
        group.now = group.now.after(took);
        group.leader.applied(&group.shard, group.level, replies, took);
        group.check_from_memory(&per_minute_bucket(), 9, 50);
        assert_eq!(matches!(group.with_leader(Leader::poll), Next::At(_)), is_delayed);
    }
}

proptest! {
    /// Whether a check is answered from memory or by an entry, its reply is that of a shard that applies it at once.
    #[test]
    fn without_faults_writing_behind_changes_no_answer(
        algorithm in 0..4_usize,
        checks in prop::collection::vec((0..3_u64, 0..7_u64, 0..90_u64), 1..200),
    ) {
        let spec = &algorithms()[algorithm];
        let (mut group, mut reference_shard) = (LeaderAndShard::with_standing_lease(), Shard::new(Bounds::default()));
        for (key_id, cost, pause_ms) in checks {
            group.now = group.now.after(Nanos::from_millis(pause_ms));
            let batch = batch(spec, Command::Acquire(acquire(key_id, cost)));
            let expected = reference_shard.apply(&batch, group.now);
            let mut replies = match group.submit(batch) {
                Submitted::Done(replies) => replies.unwrap(),
                Submitted::Waiting => Vec::new(),
            };
            if let Next::Propose(entry) = group.with_leader(Leader::poll) {
                group.in_flight = Some(entry);
                replies.extend(group.apply());
            }
            prop_assert_eq!(replies, expected);
        }
    }
}

#[test]
fn a_short_close_ends_soon_but_does_not_shorten_a_handover() {
    for is_handover in [false, true] {
        let (mut group, duration) = (LeaderAndShard::with_standing_lease(), Nanos::from_millis(50));
        assert!(!is_handover || !group.with_leader(Leader::close));
        while !group.with_leader(|leader, replica| leader.close_for(replica, duration)) {
            group.commit();
        }
        group.now = group.now.after(duration);
        group.renew_standing_lease();
        assert_eq!(group.check_from_memory(&per_minute_bucket(), 1, 1), !is_handover);
    }
}
