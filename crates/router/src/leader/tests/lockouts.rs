//! What happens between an early refusal and the call that stores it decides whether its lockout starts.

use leasehold_limit::late::WhenLate;
use leasehold_limit::{Operation, RetryAfter};
use leasehold_shard::{Acquired, Refund, RefundItem, hold_key};

use super::*;

const BLOCK_FOR: Nanos = Nanos::from_secs(300);

/// A counter that was used up at `charged_at`.
struct UsedUp {
    group: LeaderAndShard,
    spec: LimitSpec,
    charged_at: Stamp,
}

/// Every algorithm, at a low and a high rate.
fn used_up(operation: Operation) -> impl Iterator<Item = UsedUp> {
    [3, 1_000].into_iter().flat_map(move |n| {
        let (bucket, window) = (Algorithm::TokenBucket { burst: n }, Algorithm::FixedWindow(Window::Epoch));
        [bucket, window, Algorithm::SlidingLog, Algorithm::SlidingCounter].map(|algorithm| {
            let limit = Limit::new(algorithm, n, Nanos::from_secs(1)).unwrap().with_operation(operation);
            let limit = limit.with_block_for(BLOCK_FOR).with_when_late(WhenLate::Charge);
            let (group, spec) = (LeaderAndShard::new(), LimitSpec { limit, ..per_minute_bucket() });
            let mut counter = UsedUp { charged_at: group.now, group, spec };
            assert!(counter.check(n).admitted);
            counter
        })
    })
}

impl UsedUp {
    fn send(&mut self, batch: Batch) -> Reply {
        match self.group.submit(batch) {
            Submitted::Done(replies) => replies.unwrap().remove(0),
            Submitted::Waiting => self.group.commit().remove(0),
        }
    }

    fn check(&mut self, cost: u64) -> Acquired {
        let reply = self.send(batch(&self.spec, Command::Acquire(acquire(1, cost))));
        let Reply::Acquired(acquired) = reply else { panic!("{reply:?}") };
        acquired
    }

    /// Returns the batch that stores the refusal.
    fn refuse(&mut self, cost: u64) -> Batch {
        let refusal = Reply::Acquired(self.check(cost));
        late::refusal_to_store(&batch(&self.spec, Command::Acquire(acquire(1, cost))), &refusal).unwrap()
    }

    fn roll_back(&mut self, seq: u64, cost: u64) {
        let items = vec![RefundItem { key: key(1), cost, charged_at: self.charged_at }];
        self.send(batch(&self.spec, Command::Refund(Refund { id: RequestId { session: 1, seq }, items })));
    }

    #[track_caller]
    fn assert_lockout(&mut self, refusal: Batch, expected: bool) {
        let Reply::Acquired(stored) = self.send(refusal) else { panic!("it is not stored") };
        let is_told = stored.decisions[0].retry_after == Some(RetryAfter::In(BLOCK_FOR));
        self.group.now = self.group.now.after(Nanos::from_secs(10));
        let is_locked = !self.check(1).admitted;
        assert_eq!((stored.admitted, is_told, is_locked), (false, expected, expected), "{:?}", self.spec);
    }
}

#[test]
fn a_refill_does_not_cancel_a_lockout_even_if_another_check_passes() {
    for mut counter in used_up(Operation::Check) {
        let Some(RetryAfter::In(refill)) = counter.check(0).decisions[0].retry_after else { panic!() };
        counter.group.now = counter.charged_at.after(Nanos(refill.0 - 1));
        let refusal = counter.refuse(1);
        counter.group.now = counter.group.now.after(Nanos::from_millis(5));
        assert!(counter.check(1).admitted);
        counter.assert_lockout(refusal, true);
    }
}

#[test]
fn rollbacks_cancel_a_lockout_once_they_cover_what_its_request_lacked() {
    use Operation::{Check, Overdraw};
    for (operation, cost, before, after, is_locked) in [
        (Check, 1, 0, 0, true),
        (Check, 1, 0, 1, false),
        (Check, 2, 0, 1, true),
        (Check, 2, 0, 2, false),
        (Check, 2, 1, 0, true),
        (Check, 2, 1, 1, false),
        (Overdraw, 3, 0, 1, false),
    ] {
        for mut counter in used_up(operation) {
            counter.roll_back(9, before);
            let refusal = counter.refuse(cost);
            (0..after).for_each(|seq| counter.roll_back(seq, 1));
            counter.assert_lockout(refusal, is_locked);
        }
    }
}

#[test]
fn a_check_behind_the_settlement_that_frees_its_tokens_passes() {
    for mut counter in used_up(Operation::Check) {
        let (spec, mut reserve) = (counter.spec.clone(), acquire(2, counter.spec.limit.n()));
        let settle = Command::Acquire(reserve.clone());
        reserve.demands.push(Demand { key: hold_key(key(2), 7), limit: 1, ..acquire(2, 1).demands[0] });
        let limits = vec![spec.clone(), spec.hold(BLOCK_FOR)];
        counter.send(Batch { limits, ..batch(&spec, Command::Acquire(reserve)) });
        let limit = spec.limit.stored().with_operation(Operation::Settle { hold: 7, cost: 1 });
        counter.group.submit(batch(&LimitSpec { limit, ..spec }, settle));

        assert!(!counter.group.check_from_memory(&spec, 2, 1));

        assert!(matches!(&counter.group.commit()[1], Reply::Acquired(acquired) if acquired.admitted));
    }
}

#[test]
fn a_settlement_that_credits_nothing_cancels_no_lockout() {
    for mut counter in used_up(Operation::Check) {
        let refusal = counter.refuse(1);
        let limit = counter.spec.limit.stored().with_operation(Operation::Settle { hold: 7, cost: 0 });
        counter.send(batch(&LimitSpec { limit, ..counter.spec }, Command::Acquire(acquire(1, 2))));
        counter.assert_lockout(refusal, true);
    }
}

#[test]
fn a_reset_cancels_a_lockout_until_the_key_is_refused_again() {
    for is_refused_again in [false, true] {
        for mut counter in used_up(Operation::Check) {
            let mut refusal = counter.refuse(1);
            counter.send(batch(&counter.spec, Command::Reset(Reset { keys: vec![key(1)] })));
            if is_refused_again {
                assert!(counter.check(counter.spec.limit.n()).admitted);
                refusal = counter.refuse(1);
            }
            counter.assert_lockout(refusal, is_refused_again);
        }
    }
}

#[test]
fn a_lockout_does_not_overtake_the_checks_that_are_returned_with_its_refusal() {
    for mut counter in used_up(Operation::Check) {
        counter.roll_back(9, 1);
        let [legal, refused] = [1, 2].map(|seq| {
            let check = Acquire { id: Some(RequestId { session: 2, seq }), ..acquire(1, 1) };
            batch(&counter.spec, Command::Acquire(check))
        });
        let commands = [&legal, &refused].map(|batch| batch.commands[0].clone()).into();
        let Submitted::Done(Ok(replies)) = counter.group.submit(Batch { commands, ..legal.clone() }) else {
            panic!("the refusal waits for a commit")
        };
        assert_eq!(replies[0], late::SEND_AGAIN);

        counter.assert_lockout(late::refusal_to_store(&refused, &replies[1]).unwrap(), true);

        assert!(matches!(counter.send(legal), Reply::Acquired(acquired) if acquired.admitted));
    }
}
