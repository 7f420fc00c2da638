//! Returns what the shards of a refused or unanswered request have charged.
//!
//! Invariant: only a charge that a shard has confirmed is returned, and only once. A request can therefore waste tokens, but
//! never gains any.

use std::time::Duration;

use leasehold_model::{RequestId, ShardId, Stamp};
use leasehold_shard::{Acquire, Acquired, Command, Refund, RefundItem, Refusal, Reply};
use tokio::time::{Instant, sleep, timeout_at};

use super::split::{Part, taken};
use crate::Unanswered;
use crate::counts::Count;
use crate::router::{Router, ShardAsk};

/// A rollback is retried for this long, and so is a part whose outcome is unknown; then the tokens are wasted. Longer than
/// an election, and no longer than replies are remembered.
pub(super) const RETURN_MAX: Duration = Duration::from_secs(60);
/// A refusal waits this long for its rollbacks, so that the refused caller finds the tokens back.
const RETURN_WAIT: Duration = Duration::from_millis(100);
/// Pause before an overloaded shard is asked again.
const RETURN_PAUSE: Duration = Duration::from_millis(100);
/// Derives the id of a rollback from its request's, below feature level 4.
const RETURN_SALT: u128 = 0x7265_7475_726e_2d6f_662d_7265_7175_6573;

/// The remembered denial of a request with a caller's id. Once it expires, a retry may be admitted and need its charges.
#[derive(Clone, Copy, Debug)]
pub(super) struct Denial {
    pub(super) shard: ShardId,
    /// On that shard's clock.
    pub(super) at: Stamp,
}

impl Router {
    /// Returns the charges in the background, and waits a moment for that.
    pub(super) async fn roll_back<'a>(
        &self,
        charges: impl IntoIterator<Item = (&'a Part, &'a Acquired)>,
        denial: Option<Denial>,
        deadline: Instant,
    ) {
        let until = deadline.min(Instant::now() + RETURN_WAIT);
        let mut tasks = Vec::new();
        for (part, acquired) in charges {
            let (router, shard, id, items) =
                (self.clone(), part.shard, part.acquire.id, taken(part, acquired));
            if !items.is_empty() {
                tasks.push(tokio::spawn(async move { router.give_back(shard, items, id, denial).await }));
            }
        }
        for task in tasks {
            // The task outlives the wait.
            let _ = timeout_at(until, task).await;
        }
    }

    /// Retries a part in the background until its outcome is known, and returns what it charged.
    pub(super) fn roll_back_unknown(&self, part: Part, ask: ShardAsk, known_by: Instant) {
        let Ok(permit) = self.asking_on().try_acquire_owned() else {
            return self.meters().count(Count::Stranded);
        };
        let router = self.clone();
        tokio::spawn(async move {
            let _permit = permit;
            let items = match retry(&ask, known_by).await {
                Ok(Reply::Acquired(acquired)) => taken(&part, &acquired),
                // That no leader was reached this time says nothing about the first attempt.
                Err(_) => return router.meters().count(Count::Stranded),
                Ok(_) => return,
            };
            if !items.is_empty() {
                router.give_back(part.shard, items, None, None).await;
            }
        });
    }

    async fn give_back(
        &self,
        shard: ShardId,
        items: Vec<RefundItem>,
        id: Option<RequestId>,
        denial: Option<Denial>,
    ) {
        let meters = self.meters();
        meters.count(Count::Returns);
        let Ok(_permit) = self.returning().try_acquire_owned() else {
            return meters.count(Count::Stranded);
        };
        let Some(deadline) = self.rollback_deadline(denial).await else {
            return meters.count(Count::Stranded);
        };
        let id = match id {
            // Not of a session that settles: a copy of a rollback must find its reply.
            None => RequestId { session: rand::random(), seq: 0 },
            Some(id) if self.has_operations() => Refund::rollback_id(id),
            Some(id) => RequestId { session: id.session ^ RETURN_SALT, ..id },
        };
        let ask = self.shard_ask(shard, super::alone(Vec::new(), Command::Refund(Refund { id, items })));
        if !matches!(retry(&ask, deadline).await, Ok(Reply::Refunded(_))) {
            meters.count(Count::Stranded);
        }
    }

    /// Until when a rollback is safe: a quarter of the retry window before its denial expires. `None`: no longer.
    async fn rollback_deadline(&self, denial: Option<Denial>) -> Option<Instant> {
        let began = Instant::now();
        let Some(Denial { shard, at }) = denial else { return Some(began + RETURN_MAX) };
        // An empty preview reads the shard's clock.
        let reply = self.preview_shard(shard, &[], &Acquire::default(), began + RETURN_MAX).await;
        let Ok(Reply::Acquired(now)) = reply else { return None };
        let left = (self.retry_window().0 / 4 * 3).checked_sub(now.at.since(at).0)?;
        Some(began + Duration::from_nanos(left).min(RETURN_MAX)).filter(|&until| Instant::now() < until)
    }
}

/// Asks until there is a reply, through overload.
async fn retry(ask: &ShardAsk, deadline: Instant) -> Result<Reply, Unanswered> {
    loop {
        match ask.reply(deadline).await {
            Err(Unanswered::Overloaded) | Ok(Reply::Refused(Refusal::RepliesFull(_)))
                if Instant::now() < deadline =>
            {
                sleep(RETURN_PAUSE).await;
            }
            answered => return answered,
        }
    }
}
