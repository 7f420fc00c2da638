//! An owner that stops answering between a recall and the last attempt.

use std::cell::Cell;
use std::time::Duration;

use leasehold_lease::recall;
use leasehold_limit::{Ask, Decision};
use leasehold_model::{Key, Stamp};
use leasehold_shard::{Acquired, Command, Demand};
use tokio::time::sleep_until;

use super::*;

#[tokio::test(start_paused = true)]
async fn a_provisional_denial_stands_if_the_last_attempt_gets_no_answer_in_time() {
    let reply = |decision: Decision| {
        Reply::Acquired(Acquired { admitted: decision.allowed, at: Stamp(1), decisions: vec![decision] })
    };
    let denial =
        reply(Decision { allowed: false, retry_after: Some(recall::PROVISIONAL), ..Decision::UNSEEN });
    let demands = vec![Demand { key: Key::MIN, limit: 0, ask: Ask::exactly(1), shadow: false }];
    let commands = vec![Command::Acquire(Acquire { demands, ..Acquire::default() })];
    let batch = Batch { commands, ..Batch::default() };
    for fails_after_ms in [0, 12] {
        let (started, attempts) = (Instant::now(), Cell::new(0));
        let attempt = || async {
            if attempts.replace(attempts.get() + 1) == 0 {
                return Ok(vec![denial.clone()]);
            }
            sleep_until(started + Duration::from_millis(fails_after_ms)).await;
            Err("no answer")
        };
        let deadline = started + Duration::from_millis(12);
        let answer = submit(&batch, Some(deadline), attempt, |_| async { Ok(reply(Decision::UNSEEN)) }).await;
        assert_eq!((answer, attempts.get()), (Ok(vec![denial.clone()]), 2));
        assert!(Instant::now() < deadline, "a sidecar with the same deadline would time out first");
    }
}
