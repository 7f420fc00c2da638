//! Finishes a [late] multi-shard check in the background.
//!
//! Invariant: its charges stay unless a shard refuses it or does not answer within the grace period.

use leasehold_limit::{Operation, late};
use leasehold_shard::{Acquired, Reply};

use super::{MultiShardAcquire, Part, ROLLBACK_TIMEOUT};
use crate::Host;
use crate::permits::Permit;
use crate::shard_call::ShardCall;

/// A part without a reply, its call, and whether a leader may have received that.
type Unanswered<H> = (Part, ShardCall<H>, bool);

impl<H: Host> MultiShardAcquire<'_, H> {
    /// Waits for a part that nothing depends on. A leader whose replies are never awaited would be skipped as silent.
    pub(super) fn follow_up(&self, call: ShardCall<H>) {
        let Some(permit) =
            self.router.0.unknown_outcome_permits.try_acquire().filter(|_| call.is_idempotent())
        else {
            return;
        };
        let deadline = self.deadline + late::GRACE;
        self.router.host().spawn(Box::pin(async move {
            let (_permit, _) = (permit, call.reply(deadline).await);
        }));
    }

    /// Retries a request under its caller's id, as the caller could. Nothing is rolled back unless a shard refuses it.
    pub(super) fn retry_late(&self) {
        let Some(permit) = self.router.0.unknown_outcome_permits.try_acquire() else { return };
        let (router, mut batch, acquire) = (self.router.clone(), self.batch.clone(), self.acquire.clone());
        let Ok((shards, level)) = router.layout() else { return };
        // It is no longer urgent, and so is not retried again.
        crate::late::classify(&mut batch, late::GRACE, level);
        let deadline = self.deadline + late::GRACE;
        self.router.host().spawn(Box::pin(async move {
            let _permit = permit;
            let _ = MultiShardAcquire::new(&router, &batch, &acquire, shards, deadline).run().await;
        }));
    }

    /// The parts that have `passed` come first, then the `unanswered` ones, then those of rounds that have not begun.
    pub(super) fn finish_late(
        &self,
        passed: Vec<Acquired>,
        mut unanswered: Vec<Unanswered<H>>,
        permit: Permit,
    ) {
        let unsent = &self.parts[passed.len() + unanswered.len()..];
        unanswered.extend(
            unsent.iter().map(|part| (part.clone(), self.part_call(part, Operation::Bind, false), false)),
        );
        let mut charged: Vec<_> = self.parts.iter().cloned().zip(passed).collect();
        let (router, deadline) = (self.router.clone(), self.deadline + late::GRACE);
        self.router.host().spawn(Box::pin(async move {
            let (_permit, mut passes) = (permit, true);
            for (part, call, mut is_unknown) in unanswered {
                if passes && is_unknown && !call.is_idempotent() {
                    // Another attempt would charge again. Its outcome stays unknown, and the counter's state stands for it.
                    let preview =
                        router.preview_once(part.shard, &part.limits, &part.acquire, deadline).await;
                    passes = matches!(preview, Ok(Reply::Acquired(acquired)) if acquired.admitted);
                    continue;
                } else if passes {
                    match call.reply(deadline).await {
                        Ok(Reply::Acquired(acquired)) if acquired.admitted => {
                            charged.push((part, acquired));
                            continue;
                        }
                        reply => {
                            passes = false;
                            is_unknown = reply.is_err_and(|error| is_unknown || !error.had_no_effect());
                        }
                    }
                }
                if is_unknown {
                    router.roll_back_unknown(part, call, None, deadline + ROLLBACK_TIMEOUT);
                }
            }
            if !passes {
                router
                    .roll_back(
                        charged.iter().map(|(part, acquired)| (part, acquired)).collect(),
                        None,
                        deadline,
                    )
                    .await;
            }
        }));
    }
}
