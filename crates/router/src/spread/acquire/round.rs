//! Sends one round of a multi-shard acquire. Under a short timeout, the commits of successive rounds overlap.
//!
//! Invariant: a round starts only once every earlier part has passed, or its leader predicts that it will. Otherwise the
//! requests of a burst could each take the tokens of a different limit, and all be refused.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, join, join_all, select};
use leasehold_limit::Operation;
use leasehold_shard::Reply;

use super::{MultiShardAcquire, Part, RunningCheck};
use crate::shard_call::ShardCall;
use crate::{Host, RequestError, Time, late};

/// The time before a request's first prediction, and between further ones. An answer from memory takes less.
const PREDICTION_INTERVAL: Duration = Duration::from_millis(1);

/// The calls of consecutive parts, with their results.
type Replies<H> = Vec<(ShardCall<H>, Result<Reply, RequestError>)>;

/// Whether a round's commit may overlap those of later rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Overlap {
    Never,
    From(Time),
    /// An earlier round is still committing.
    Begun,
}

impl<H: Host> MultiShardAcquire<'_, H> {
    pub(super) fn overlap_from(&self, started: Time) -> Overlap {
        if self.has_short_timeout() { Overlap::From(started + PREDICTION_INTERVAL) } else { Overlap::Never }
    }

    /// Sends the round that begins with the part `first`, and those that overlap it. `lengths` begins with its length.
    pub(super) async fn round(&self, first: usize, lengths: &[usize], overlap: Overlap) -> Replies<H> {
        let (end, later_lengths) = (first + lengths[0], &lengths[1..]);
        let may_overlap = overlap != Overlap::Never
            && later_lengths
                .first()
                .is_some_and(|&length| self.parts[end..end + length].iter().all(may_start_early));
        let call =
            |part| (self.part_call(part, Operation::Bind, end > 1 || may_overlap), AtomicBool::new(false));
        let calls: Vec<_> = self.parts[first..end].iter().map(call).collect();
        let replies =
            join_all(self.parts[first..].iter().zip(&calls).map(|(part, (call, has_passed))| async {
                let reply = self.reply(part, call).await;
                has_passed
                    .store(matches!(&reply, Ok(Reply::Acquired(acquired)) if acquired.admitted), Relaxed);
                reply
            }));
        let (replies, later) = if may_overlap {
            match select(replies, pin!(self.until_predicted_to_pass(first, &calls, overlap))).await {
                Either::Right(((), replies)) => {
                    join(replies, self.overlapping_round(end, later_lengths)).await
                }
                Either::Left((replies, _))
                    if overlap == Overlap::Begun
                        && calls.iter().all(|(_, has_passed)| has_passed.load(Relaxed)) =>
                {
                    (replies, self.overlapping_round(end, later_lengths).await)
                }
                Either::Left((replies, _)) => (replies, Vec::new()),
            }
        } else {
            (replies.await, Vec::new())
        };
        calls.into_iter().map(|(call, _)| call).zip(replies).chain(later).collect()
    }

    fn overlapping_round<'a>(&'a self, first: usize, lengths: &'a [usize]) -> BoxFuture<'a, Replies<H>> {
        Box::pin(self.round(first, lengths, Overlap::Begun))
    }

    async fn until_predicted_to_pass(
        &self,
        first: usize,
        calls: &[(ShardCall<H>, AtomicBool)],
        overlap: Overlap,
    ) {
        let host = self.router.host();
        if let Overlap::From(start) = overlap {
            host.sleep_until(start).await;
        }
        for (part, (call, has_passed)) in self.parts[first..].iter().zip(calls) {
            while !has_passed.load(Relaxed) {
                let will_pass = Box::pin(call.will_pass(&part.acquire, self.deadline)).await;
                // A refused check is still here while its refusal is stored. A late one's rounds may as well take turns.
                if self.check.is_some_and(RunningCheck::is_refused)
                    || (!will_pass && host.now() >= self.deadline)
                {
                    return std::future::pending().await;
                }
                if will_pass {
                    break;
                }
                host.sleep_until(host.now() + PREDICTION_INTERVAL).await;
            }
        }
    }
}

/// Whether a rollback undoes the part's charges, should a prediction be wrong. An urgent check risks its turn under a shaper,
/// which it would otherwise pass unasked.
fn may_start_early(part: &Part) -> bool {
    (!part.has_shaper() || late::is_urgent(&part.limits))
        && !part.limits.iter().any(|spec| spec.limit.operation().is_unconditional())
}
