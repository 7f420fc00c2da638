//! Finishes a [late] multi-shard check in the background.
//!
//! Invariant: its charges stay unless a shard refuses it or does not answer within the grace period.

use leasehold_limit::Operation;
use leasehold_shard::{Acquired, Reply};

use super::{MultiShardAcquire, Part, ROLLBACK_TIMEOUT};
use crate::permits::Permit;
use crate::shard_call::ShardCall;
use crate::{Host, late};

/// A part without a reply, its call, and whether a leader may have received that.
type Unanswered<H> = (Part, ShardCall<H>, bool);

impl<H: Host> MultiShardAcquire<'_, H> {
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
