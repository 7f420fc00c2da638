//! Sends one round of a multi-shard acquire. Under a short timeout, the commits of successive rounds overlap.
//!
//! Invariant: a round starts only once every earlier part has passed, is predicted to, or is optional and slow. Otherwise
//! the requests of a burst could each take the tokens of a different limit, and all be refused. Only a part that is expected
//! to refuse may overtake others.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::{BoxFuture, Either, join, join_all, select};
use leasehold_limit::Operation;
use leasehold_model::future::box_in_place;
use leasehold_shard::Reply;

use super::{IdChosenBy, MultiShardAcquire, Part, RunningCheck};
use crate::shard_call::ShardCall;
use crate::{Host, RequestError, Time, late};

/// The time before a request's first prediction, and between further ones. An answer from memory takes less.
const PREDICTION_INTERVAL: Duration = Duration::from_millis(1);

/// The calls of consecutive parts, with their results.
type Replies<H> = Vec<(ShardCall<H>, Result<Reply, RequestError>)>;

/// Whether a round's commit may overlap those of later rounds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overlap {
    Never,
    From(Time),
    /// An earlier round is still committing.
    Begun,
}

impl<H: Host> MultiShardAcquire<'_, H> {
    /// Sends the round that begins with the part `first`. A part that overtakes others meanwhile is moved to its end.
    pub(super) async fn next_round(&mut self, first: usize, started: Time) -> Replies<H> {
        let lengths = if self.supports_binding {
            self.router.0.recent_refusals.lock().round_lengths(&self.parts[first..], self.goes_alone, started)
        } else {
            vec![1; self.parts.len() - first]
        };
        let overlap = if self.has_short_timeout() {
            Overlap::From(started + PREDICTION_INTERVAL)
        } else {
            Overlap::Never
        };
        // The task that names such a part polls this next.
        let overtaking = poll_fn(|_| self.part_to_overtake().map_or(Poll::Pending, Poll::Ready));
        let (index, call, (mut replies, reply)) =
            match select(pin!(self.round(first, &lengths, overlap)), overtaking).await {
                Either::Left((replies, _)) => return replies,
                Either::Right((index, round)) => {
                    let call = self.part_call(&self.parts[index], Operation::Bind, true);
                    let results = join(round, box_in_place(|| self.reply(&self.parts[index], &call))).await;
                    (index, call, results)
                }
            };
        // Under a sidecar's id, the round's denial may not be remembered, and so permits no rollback of this part.
        let end = first + replies.len();
        if index >= end && (self.id_chosen_by != IdChosenBy::Sidecar || !is_admission(&reply)) {
            self.parts[end..=index].rotate_right(1);
            replies.push((call, reply));
        }
        replies
    }

    fn part_to_overtake(&self) -> Option<usize> {
        let check = self.check?;
        let id = *check.overtaking.get()?;
        self.parts.iter().position(|part| part.id() == id && !check.has_begun(part))
    }

    /// Sends the round that begins with the part `first`, and those that overlap it. `lengths` begins with its length.
    async fn round(&self, first: usize, lengths: &[usize], overlap: Overlap) -> Replies<H> {
        let (end, later_lengths) = (first + lengths[0], &lengths[1..]);
        let follows_optional = self.parts[..end].iter().any(|part| part.is_optional);
        let may_overlap = overlap != Overlap::Never
            && later_lengths.first().is_some_and(|&length| {
                self.parts[end..end + length].iter().all(|part| may_start_early(part, follows_optional))
            });
        let call =
            |part| (self.part_call(part, Operation::Bind, end > 1 || may_overlap), AtomicBool::new(false));
        let calls: Vec<_> = self.parts[first..end].iter().map(call).collect();
        let replies =
            join_all(self.parts[first..].iter().zip(&calls).map(|(part, (call, has_passed))| async {
                let reply = self.reply(part, call).await;
                has_passed.store(is_admission(&reply), Relaxed);
                reply
            }));
        let (replies, later) = if may_overlap {
            match select(replies, pin!(self.until_predicted_to_pass(first, &calls, overlap))).await {
                Either::Right(((), replies)) => {
                    // Polled first, so that a refusal in this round knows of its charges.
                    let (later, replies) = join(self.overlapping_round(end, later_lengths), replies).await;
                    (replies, later)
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
        if self.check.is_some_and(|check| check.overtaking.get().is_some()) {
            // It could send the overtaking part a second time.
            return Box::pin(std::future::ready(Vec::new()));
        }
        box_in_place(|| self.round(first, lengths, Overlap::Begun))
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
            let until = self.check.filter(|_| part.is_optional).map_or(self.deadline, |check| check.halfway);
            while !has_passed.load(Relaxed) {
                let will_pass = box_in_place(|| call.will_pass(&part.acquire, until)).await
                    || (part.is_optional && host.now() >= until);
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

const fn is_admission(reply: &Result<Reply, RequestError>) -> bool {
    matches!(reply, Ok(Reply::Acquired(acquired)) if acquired.admitted)
}

/// Whether a rollback undoes the part's charges, should a prediction be wrong. An urgent check risks its turn under a shaper,
/// which it would otherwise pass unasked, and so does one that would fail closed behind an optional part.
/// A report counts whatever the verdict is.
pub(in crate::spread) fn may_start_early(part: &Part, follows_optional: bool) -> bool {
    (!part.has_shaper() || follows_optional || late::is_urgent(&part.limits))
        && part
            .limits
            .iter()
            .map(|spec| spec.limit.operation())
            .all(|operation| operation == Operation::Report || !operation.is_unconditional())
}
