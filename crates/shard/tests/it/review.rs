//! Reviews of denials: what is recalled, deferred and announced, and that none of it changes the shard.

use leasehold_lease::recall::{Notice, PROVISIONAL, Recalls};
use leasehold_lease::{EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LeaseRequest, MilliRate};
use leasehold_limit::{CommitMode, Operation, RetryAfter};

use super::*;

const HOLDER: EdgeId = EdgeId(1);

/// A shard with reviews, beside one that applies the same log without them.
struct Owner {
    reviewed: Shard,
    recalls: Recalls,
    replica: Bench,
}

impl Owner {
    /// Limit 0 is a bucket of `n` a minute, and limit 1 refunds to it.
    fn new(n: u64) -> Self {
        let refunding = LimitSpec { limit: bucket(n).limit.with_operation(Operation::Refund), ..bucket(n) };
        Self {
            reviewed: Shard::new(Bounds::default()),
            recalls: Recalls::default(),
            replica: Bench::new([bucket(n), refunding]),
        }
    }

    fn apply(&mut self, after_ms: u64, command: Command) -> (Reply, Vec<Notice>) {
        let after = Nanos::from_millis(after_ms);
        let batch =
            Batch { limits: self.replica.limits.clone(), commands: vec![command], ..Batch::default() };
        let reply = self.reviewed.apply_reviewed(&mut self.recalls, &batch, START.after(after)).remove(0);
        if !reply.is_deferred() {
            self.replica.batch(after, batch.commands);
        }
        assert_eq!(self.reviewed.state_hash(), self.replica.shard.state_hash());
        (reply, self.recalls.take_notices())
    }

    /// The retry time of a denied check, and whether it recalls the holder's lease.
    fn deny(&mut self, after_ms: u64, cost: u64) -> (RetryAfter, bool) {
        let (reply, notices) = self.apply(after_ms, acquire([take(1, cost)]));
        (
            acquired(reply).decisions[0].retry_after.expect("denied"),
            notices == [Notice::Recall { key: key(1), holder: HOLDER }],
        )
    }
}

fn lease(want: u64) -> Command {
    let ask = LeaseRequest {
        edge: HOLDER,
        key: key(1),
        need: 0,
        want,
        rate: MilliRate(0),
        lifetime: LIFETIME_DEFAULT,
        usage: Vec::new(),
        slot: FallbackSlotRequest::NONE,
    };
    Command::Lease(LeaseCommand { id: None, limit: 0, ask })
}

#[test]
fn a_lease_is_recalled_only_if_it_could_cover_the_request_and_is_awaited_for_a_second() {
    let mut owner = Owner::new(10);
    owner.apply(0, lease(4));
    owner.apply(0, acquire([take(1, 6)]));
    assert_eq!(owner.deny(0, 5), (RetryAfter::In(secs(30)), false));
    assert_eq!(owner.deny(0, 4), (PROVISIONAL, true));
    assert_eq!(owner.deny(1, 4), (PROVISIONAL, false));
    assert_eq!(owner.deny(999, 4), (PROVISIONAL, true));
    assert_eq!(owner.deny(1_010, 4), (RetryAfter::In(Nanos::from_millis(100)), true));
}

#[test]
fn an_overloaded_counter_is_not_recalled_until_the_overload_ends() {
    let mut owner = Owner::new(6_000);
    owner.apply(0, acquire([take(1, 6_000)]));
    owner.deny(0, 1);
    owner.apply(100, lease(10));
    assert_eq!(owner.deny(100, 1), (RetryAfter::In(Nanos::from_millis(10)), false));
    assert_eq!(owner.deny(4_000, 400), (PROVISIONAL, true));
}

#[test]
fn a_request_id_is_deferred_once_and_then_keeps_its_answer() {
    let mut owner = Owner::new(10);
    owner.apply(0, lease(4));
    let request = || acquire_as(1, [take(1, 10)]);
    assert!(owner.apply(0, request()).0.is_deferred());
    assert!(!owner.apply(1, request()).0.is_deferred());
    let recorded = owner.reviewed.cached_reply(id(1)).expect("recorded").reply.clone();
    assert_eq!(owner.apply(50_000, request()), (recorded, Vec::new()));
}

#[test]
fn the_rollback_of_a_last_token_is_announced_although_part_of_it_has_refilled() {
    let mut owner = Owner::new(10);
    owner.apply(0, acquire([take(1, 10)]));
    assert_eq!(owner.apply(1, refund_as(1, 1, 1, START)).1, [Notice::Credit { key_high: key(1).high }]);
}

#[test]
fn a_reset_or_a_refund_of_an_empty_counter_is_announced() {
    for credit in [reset([1]), refund_as(1, 1, 3, START), acquire([under(1, take(1, 10))])] {
        let mut owner = Owner::new(10);
        owner.apply(0, acquire([take(1, 10)]));
        assert_eq!(owner.apply(0, credit).1, [Notice::Credit { key_high: key(1).high }]);
        assert_eq!(owner.apply(10, acquire([under(1, take(1, 1))])).1, [], "it was not empty");
    }
}

#[test]
fn a_refund_is_not_announced_if_no_holder_caches_the_counters_denials() {
    for credit in [refund_as(1, 1, 3, START), acquire([under(1, take(1, 10))])] {
        let mut owner = Owner::new(10);
        let slots = spec(Algorithm::SlidingLog, 10).limit.with_commit_mode(CommitMode::WriteThrough);
        for spec in &mut owner.replica.limits {
            spec.limit = slots.clone().with_operation(spec.limit.operation());
        }
        owner.apply(0, acquire([take(1, 10)]));
        assert_eq!(owner.apply(0, credit).1, []);
    }
}
