//! Routes commands to the shards of their counters, and splits those that span several.
//!
//! Invariant: an acquire is charged on all of its shards or on none, without a lock over shards ([`acquire`]). Tokens are
//! wasted if the node stops between two shards or a [`rollback`] cannot be delivered; none are ever gained.

mod acquire;
mod refusers;
mod request_id;
mod rollback;
mod split;

use std::time::Duration;

use leasehold_limit::Operation;
use leasehold_model::ShardId;
use leasehold_placement::Shards;
use leasehold_shard::{
    Acquire, Batch, Command, Demand, LeaseCommand, LimitSpec, Refund, Refusal, Reply, Reset,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::Unanswered;
use crate::counts::Count;
use crate::router::Router;
use acquire::Spread;
pub(crate) use refusers::Refusers;
use split::{Outcome, Part, merge_acquired, only_shard, split_acquire, split_refund, split_reset};

/// A usage report or refund is retried for this long, even after its caller has gone; then it is lost. Longer than an
/// election, and well within the default retry window.
const REPORT_MAX: Duration = Duration::from_secs(30);

/// A look at one shard that is under way.
type Look = AbortOnDropHandle<Result<Reply, Unanswered>>;

impl Router {
    /// Applies a batch to the shards of its counters; one reply a command, in order. Commands of several shards are
    /// carried out one after the other. A batch that needs a higher feature level is refused as malformed.
    ///
    /// # Errors
    /// [`Unanswered`] says whether anything may have been done. A retry under the same request ids is safe.
    pub async fn propose(&self, mut batch: Batch, deadline: Instant) -> Result<Vec<Reply>, Unanswered> {
        let shards = self.shards().ok_or(Unanswered::Forming)?;
        if !self.fit_to_level(&mut batch.limits) {
            return Ok(vec![Reply::Refused(Refusal::Malformed); batch.commands.len()]);
        }
        if self.id_is_reused(&batch, deadline).await {
            return Ok(vec![Reply::Refused(Refusal::RequestIdReused)]);
        }
        request_id::prepare(&mut batch);
        if is_report(&batch)
            && let Ok(permit) = self.reporting().try_acquire_owned()
        {
            let (router, until) = (self.clone(), deadline.max(Instant::now() + REPORT_MAX));
            let report = async move {
                let _permit = permit;
                router.one_by_one(&batch, shards, until).await
            };
            let report = tokio::spawn(report.instrument(leasehold_observe::trace::here()));
            let replies = timeout_at(deadline, report).await.ok().and_then(Result::ok);
            return replies.unwrap_or(Err(Unanswered::Deadline));
        }
        if let Some(shard) = only_shard(&batch, shards) {
            return self.ask_shard(shard, batch, deadline).await;
        }
        // In a task of its own: a caller that goes away must not leave it half done.
        let permit = self.place()?;
        let router = self.clone();
        let spread = async move {
            let _permit = permit;
            router.one_by_one(&batch, shards, deadline).await
        };
        let spread = tokio::spawn(spread.instrument(leasehold_observe::trace::here()));
        spread.await.unwrap_or(Err(Unanswered::Deadline))
    }

    /// What an acquire would be answered now. Takes and records nothing.
    ///
    /// # Errors
    /// The leader of a shard didn't answer.
    pub async fn preview(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Instant,
    ) -> Result<Reply, Unanswered> {
        let shards = self.shards().ok_or(Unanswered::Forming)?;
        let parts = split_acquire(limits, acquire, shards);
        match parts.as_slice() {
            [] => self.preview_shard(ShardId(0), limits, acquire, deadline).await,
            [part] => self.preview_shard(part.shard, limits, acquire, deadline).await,
            _ => {
                let _place = self.place()?;
                let mut outcomes = Vec::with_capacity(parts.len());
                for look in self.look(&parts, deadline) {
                    match joined(look).await? {
                        Reply::Acquired(acquired) => outcomes.push(Outcome::Decided(acquired)),
                        other @ (Reply::Refused(_)
                        | Reply::Refunded(_)
                        | Reply::Reset(_)
                        | Reply::Leased(_)) => {
                            return Ok(other);
                        }
                    }
                }
                Ok(Reply::Acquired(merge_acquired(&parts, &outcomes)))
            }
        }
    }

    /// Removes what older replicas would ignore. Returns `false` if the limits would then count differently.
    fn fit_to_level(&self, limits: &mut [LimitSpec]) -> bool {
        let plain =
            |spec: &LimitSpec| spec.limit.operation() == Operation::Check && !spec.limit.needs_options();
        if limits.iter().all(plain) || self.has_operations() {
            return true;
        }
        let fits = !limits.iter().any(|spec| spec.limit.needs_options());
        limits.iter_mut().for_each(|spec| spec.limit = spec.limit.stored());
        fits
    }

    /// A place among the requests over several shards.
    fn place(&self) -> Result<OwnedSemaphorePermit, Unanswered> {
        self.spreading().try_acquire_owned().map_err(|_| {
            self.meters().count(Count::Overloaded);
            Unanswered::Overloaded
        })
    }

    async fn one_by_one(
        &self,
        batch: &Batch,
        shards: Shards,
        deadline: Instant,
    ) -> Result<Vec<Reply>, Unanswered> {
        let mut replies = Vec::with_capacity(batch.commands.len());
        for command in &batch.commands {
            let answered = match command {
                Command::Acquire(acquire) => Spread::new(self, batch, acquire, shards, deadline).run().await,
                Command::Refund(refund) => self.refund(refund, shards, deadline).await,
                Command::Reset(reset) => self.reset(reset, shards, deadline).await,
                Command::Lease(lease) => self.lease(&batch.limits, lease, shards, deadline).await,
            };
            replies.push(answered.map_err(|error| error.of_whole(!replies.is_empty()))?);
        }
        Ok(replies)
    }

    /// What each part would be answered, asked at the same time; nobody is asked any more once the answer is dropped.
    fn look(&self, parts: &[Part], deadline: Instant) -> Vec<Look> {
        let look = |part: &Part| {
            let (router, part) = (self.clone(), part.clone());
            AbortOnDropHandle::new(tokio::spawn(async move {
                router.preview_shard(part.shard, &part.limits, &part.acquire, deadline).await
            }))
        };
        parts.iter().map(look).collect()
    }

    async fn refund(&self, refund: &Refund, shards: Shards, deadline: Instant) -> Result<Reply, Unanswered> {
        let mut units = vec![0; refund.items.len()];
        for (nth, (shard, (part, places))) in split_refund(refund, shards).into_iter().enumerate() {
            let answered = self.ask_one(shard, Vec::new(), Command::Refund(part), deadline).await;
            match answered.map_err(|error| error.of_whole(nth > 0))? {
                Reply::Refunded(returned) => {
                    places.iter().zip(returned).for_each(|(&place, returned)| units[place] = returned);
                }
                other @ (Reply::Refused(_) | Reply::Acquired(_) | Reply::Reset(_) | Reply::Leased(_)) => {
                    return Ok(other);
                }
            }
        }
        Ok(Reply::Refunded(units))
    }

    async fn reset(&self, reset: &Reset, shards: Shards, deadline: Instant) -> Result<Reply, Unanswered> {
        let mut held: u32 = 0;
        for (nth, (shard, part)) in split_reset(reset, shards).into_iter().enumerate() {
            let answered = self.ask_one(shard, Vec::new(), Command::Reset(part), deadline).await;
            match answered.map_err(|error| error.of_whole(nth > 0))? {
                Reply::Reset(part) => held = held.saturating_add(part),
                other @ (Reply::Refused(_) | Reply::Acquired(_) | Reply::Refunded(_) | Reply::Leased(_)) => {
                    return Ok(other);
                }
            }
        }
        Ok(Reply::Reset(held))
    }

    async fn lease(
        &self,
        limits: &[LimitSpec],
        lease: &LeaseCommand,
        shards: Shards,
        deadline: Instant,
    ) -> Result<Reply, Unanswered> {
        let spec = usize::try_from(lease.limit).ok().and_then(|at| limits.get(at));
        let Some(spec) = spec else { return Ok(Reply::Refused(Refusal::Malformed)) };
        let command = Command::Lease(LeaseCommand { limit: 0, ..lease.clone() });
        self.ask_one(shards.of(lease.ask.key), vec![spec.clone()], command, deadline).await
    }

    async fn ask_one(
        &self,
        shard: ShardId,
        limits: Vec<LimitSpec>,
        command: Command,
        deadline: Instant,
    ) -> Result<Reply, Unanswered> {
        self.shard_ask(shard, alone(limits, command)).reply(deadline).await
    }
}

/// Whether the batch is one request that only reports or refunds usage.
fn is_report(batch: &Batch) -> bool {
    let reports =
        |demand: &Demand| matches!(demand.operation(&batch.limits), Operation::Report | Operation::Refund);
    matches!(&batch.commands[..], [Command::Acquire(Acquire { demands, .. })] if !demands.is_empty() && demands.iter().all(reports))
}

fn alone(limits: Vec<LimitSpec>, command: Command) -> Batch {
    Batch { limits, commands: vec![command], ..Batch::default() }
}

async fn joined(look: Look) -> Result<Reply, Unanswered> {
    look.await.unwrap_or(Err(Unanswered::Deadline))
}
