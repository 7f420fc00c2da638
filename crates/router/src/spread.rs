//! Routes commands to the shards of their counters, and splits those that span several.
//!
//! Invariant: an acquire is charged on all of its shards or on none, without a lock over shards
//! ([`acquire`]). Tokens are wasted if the node stops between two shards or a [`rollback`] cannot
//! be delivered; this never over-admits.

mod acquire;
mod arrival_order;
mod bursts;
mod open_charges;
mod preview;
mod refusers;
mod reports;
mod request_id;
mod rollback;
mod running;
mod split;

use leasehold_control::FeatureLevels;
use leasehold_limit::CommitMode;
use leasehold_limit::late::WhenLate;
use leasehold_model::future::box_in_place;
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Batch, Command, LimitSpec, Refund, Refusal, Reply, Reset};

use crate::permits::Permit;
use crate::shard_call::ShardCall;
use crate::shares::DividedAmongShares;
use crate::time::timeout_at;
use crate::uncancellable::Uncancellable;
use crate::{Count, Host, RequestError, Router, Time, late};
use acquire::MultiShardAcquire;
pub(crate) use arrival_order::ArrivalOrder;
pub(crate) use bursts::Bursts;
pub(crate) use open_charges::OpenCharges;
pub(crate) use refusers::RecentRefusals;
pub(crate) use reports::RecentReports;
use reports::{REPORT_MAX, is_report};
use split::{only_shard, positions_by_shard};

/// What is known of a batch when it arrives.
#[derive(Clone, Copy, Debug)]
struct Routing {
    shards: Shards,
    level: u32,
    arrived: Time,
    deadline: Time,
    is_report: bool,
    when_late: WhenLate,
}

impl<H: Host> Router<H> {
    /// Applies a batch to the shards of its counters; one reply a command, in order. Commands of several shards are
    /// carried out one after the other. A batch that needs a higher feature level is refused as malformed.
    ///
    /// # Errors
    /// [`RequestError`] says whether anything may have been done. A retry under the same request ids is safe.
    pub async fn propose(&self, mut batch: Batch, deadline: Time) -> Result<Vec<Reply>, RequestError> {
        let (shards, level) = self.layout()?;
        if !fit_to_level(&mut batch.limits, level) {
            return Ok(vec![Reply::Refused(Refusal::Malformed); batch.commands.len()]);
        }
        let arrived = self.host().now();
        let (timeout, is_report) = (deadline.since(arrived), is_report(&batch));
        let when_late = late::classify(&mut batch, if is_report { REPORT_MAX } else { timeout }, level);
        let routing = Routing { shards, level, arrived, deadline, is_report, when_late };
        if let [Command::Reset(Reset { keys })] = &batch.commands[..] {
            let own = self.0.open_charges.arrive();
            box_in_place(|| own.await_earlier(keys, self.host(), arrived + timeout / 2)).await;
        }
        // A caller's id is first recorded on a shard that the id selects, which detects its reuse for other
        // counters.
        // The rare paths are boxed, so that the future of a plain check does not carry their size.
        match self.request_id_registration(&batch) {
            Some(registration) => {
                box_in_place(|| self.register_and_dispatch(batch, registration, routing)).await
            }
            None => self.dispatch(batch, routing).await,
        }
    }

    /// Sends a batch to its only shard, or spreads it over several.
    async fn dispatch(&self, mut batch: Batch, routing: Routing) -> Result<Vec<Reply>, RequestError> {
        let Routing { shards, level, arrived, deadline, is_report, when_late } = routing;
        let timeout = deadline.since(arrived);
        request_id::choose_ids_and_denial_caching(&mut batch, || self.host().random());
        if let [Command::Acquire(acquire)] = &batch.commands[..]
            && let Some(divided) = self.divide_among_shares(&batch.limits, acquire)
        {
            let (limits, commands) =
                (divided.limits.clone(), vec![Command::Acquire(divided.acquire.clone())]);
            let batch = Batch { limits, commands, ..batch };
            let mut replies = box_in_place(|| self.spread(batch, shards, deadline)).await?;
            replies.iter_mut().for_each(|reply| divided.merge(reply));
            return Ok(replies);
        }
        if is_report && let Some(permit) = self.0.report_permits.try_acquire() {
            if self.may_wait_for_round(&batch, timeout, level) {
                late::mark(&mut batch.limits, WhenLate::Unhurried);
            }
            let report =
                self.run_across_shards(batch, shards, deadline.max(self.host().now() + REPORT_MAX), permit);
            return box_in_place(|| timeout_at(self.host(), deadline, report))
                .await
                .unwrap_or(Err(RequestError::Deadline));
        }
        let is_plain = !matches!(&batch.commands[..], [Command::Acquire(acquire)]
            if acquire.is_part(&batch.limits)
                || (!is_report && running::outlasts_outage(&batch.limits, acquire))
                || !split::keys_sent_apart(&batch.limits, acquire).is_empty());
        match only_shard(batch.commands.iter().flat_map(Command::keys), shards).filter(|_| is_plain) {
            Some(shard) => {
                late::mark(&mut batch.limits, when_late);
                let rolls_back =
                    when_late == WhenLate::RollBack && request_id::drop_sidecar_id(&mut batch, timeout);
                let call = self.shard_call(shard, batch);
                if when_late == WhenLate::Charge {
                    return self.run_urgent(call, arrived, deadline).await;
                }
                let replies = call.replies(deadline, deadline).await;
                if rolls_back && replies == Err(RequestError::Deadline) {
                    self.roll_back_late(call, shards, deadline);
                }
                replies
            }
            None => {
                if level >= FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES {
                    request_id::drop_sidecar_id(&mut batch, timeout);
                }
                self.spread(batch, shards, deadline).await
            }
        }
    }

    /// Answers a check of one shard that fails open by its deadline. Its call goes on, through a change of leader if need be,
    /// because the caller has passed. The shard's queue bounds such calls.
    async fn run_urgent(
        &self,
        call: ShardCall<H>,
        arrived: Time,
        deadline: Time,
    ) -> Result<Vec<Reply>, RequestError> {
        let (host, call_ends) = (self.host(), late::grace_end(&call.batch().limits, deadline));
        let work = || async move {
            let open = call.router().0.open_charges.open(call.acquires(), deadline);
            let replies = call.replies(deadline, call_ends).await;
            drop(open);
            (replies, call)
        };
        let (replies, call) =
            timeout_at(host, deadline, Uncancellable::new(host, work)).await.ok_or(RequestError::Deadline)?;
        // Any later, a sidecar could time out and fail open.
        let halfway = arrived + deadline.since(arrived) / 2;
        if let Ok([refusal]) = replies.as_deref()
            && let Some(store) = call.store_refusal(refusal, deadline)
            && let Some(Ok(stored)) = box_in_place(|| timeout_at(host, halfway, store)).await
        {
            return Ok(vec![stored]);
        }
        replies
    }

    /// What an acquire would be answered now. Takes and records nothing.
    ///
    /// # Errors
    /// The leader of a shard didn't answer.
    pub async fn preview(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let Some(divided) = self.divide_among_shares(limits, acquire) else {
            return self.preview_parts(limits, acquire, deadline).await;
        };
        let mut reply =
            box_in_place(|| self.preview_parts(&divided.limits, &divided.acquire, deadline)).await?;
        divided.merge(&mut reply);
        Ok(reply)
    }

    /// Divides each cost that exceeds one region's share among all shares. `None` if no cost does.
    fn divide_among_shares(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
    ) -> Option<Box<DividedAmongShares>> {
        DividedAmongShares::new(limits, acquire, || self.host().control().share_map()).map(Box::new)
    }

    /// Reports get here once their own permits are taken. While a shard is down, sidecars repeat enough of them to take
    /// those of all checks too.
    fn multi_shard_permit(&self, has_report: bool) -> Result<Permit, RequestError> {
        let permits = &self.0.multi_shard_permits;
        (if has_report { permits.try_acquire_from_half() } else { permits.try_acquire() }).ok_or_else(|| {
            self.0.meters.count(Count::Overloaded);
            RequestError::Overloaded
        })
    }

    async fn spread(
        &self,
        mut batch: Batch,
        shards: Shards,
        deadline: Time,
    ) -> Result<Vec<Reply>, RequestError> {
        if matches!(batch.commands[..], [Command::Acquire(_)])
            && !is_report(&batch)
            && self.supports_queries()
            && let Some(Command::Acquire(acquire)) = batch.commands.pop()
        {
            return Ok(vec![box_in_place(|| self.run_check(batch, acquire, shards, deadline)).await?]);
        }
        let permit = self.multi_shard_permit(is_report(&batch))?;
        self.run_across_shards(batch, shards, deadline, permit).await
    }

    /// A caller that goes away must not leave the batch half done.
    fn run_across_shards(
        &self,
        batch: Batch,
        shards: Shards,
        deadline: Time,
        permit: Permit,
    ) -> Uncancellable<'_, H, Result<Vec<Reply>, RequestError>> {
        let router = self.clone();
        Uncancellable::new(self.host(), || async move {
            let _permit = permit;
            router.one_by_one(&batch, shards, deadline).await
        })
    }

    async fn one_by_one(
        &self,
        batch: &Batch,
        shards: Shards,
        deadline: Time,
    ) -> Result<Vec<Reply>, RequestError> {
        let mut replies = Vec::with_capacity(batch.commands.len());
        for command in &batch.commands {
            let answered = match command {
                Command::Acquire(acquire) => {
                    MultiShardAcquire::new(self, batch, acquire, shards, deadline, None).run().await
                }
                Command::Refund(refund) => Box::pin(self.refund(refund, shards, deadline)).await,
                Command::Reset(reset) => Box::pin(self.reset(reset, shards, deadline)).await,
                Command::Lease(lease) => {
                    let batch = Batch::of(batch.limits.clone(), command.clone());
                    Box::pin(self.shard_call(shards.of(lease.ask.key), batch).reply(deadline)).await
                }
            };
            replies.push(answered.map_err(|error| error.outcome_unknown_if(!replies.is_empty()))?);
        }
        Ok(replies)
    }

    async fn refund(&self, refund: &Refund, shards: Shards, deadline: Time) -> Result<Reply, RequestError> {
        let mut units = vec![0; refund.items.len()];
        let parts = positions_by_shard(refund.items.iter().map(|item| item.key), shards);
        for (nth, (shard, positions)) in parts.into_iter().enumerate() {
            let part =
                Refund { id: refund.id, items: positions.iter().map(|&at| refund.items[at]).collect() };
            let reply =
                self.shard_call(shard, Batch::of(Vec::new(), Command::Refund(part))).reply(deadline).await;
            let reply = reply.map_err(|error| error.outcome_unknown_if(nth > 0))?;
            let Reply::Refunded(returned) = reply else { return Ok(reply) };
            positions.into_iter().zip(returned).for_each(|(at, returned)| units[at] = returned);
        }
        Ok(Reply::Refunded(units))
    }

    async fn reset(&self, reset: &Reset, shards: Shards, deadline: Time) -> Result<Reply, RequestError> {
        let mut had_usage: u32 = 0;
        let parts = positions_by_shard(reset.keys.iter().copied(), shards);
        for (nth, (shard, positions)) in parts.into_iter().enumerate() {
            let part = Reset { keys: positions.into_iter().map(|at| reset.keys[at]).collect() };
            let reply =
                self.shard_call(shard, Batch::of(Vec::new(), Command::Reset(part))).reply(deadline).await;
            let reply = reply.map_err(|error| error.outcome_unknown_if(nth > 0))?;
            let Reply::Reset(part) = reply else { return Ok(reply) };
            had_usage = had_usage.saturating_add(part);
        }
        Ok(Reply::Reset(had_usage))
    }
}

/// Older replicas know neither reservations nor usage queries.
fn has_unsupported_quota_operation(limits: &[LimitSpec], level: u32) -> bool {
    level < FeatureLevels::QUOTAS && limits.iter().any(|spec| spec.limit.operation().is_quota_operation())
}

/// Removes what older replicas would ignore. Returns `false` if the limits would then count differently.
fn fit_to_level(limits: &mut [LimitSpec], level: u32) -> bool {
    if has_unsupported_quota_operation(limits, level) {
        return false;
    }
    if level < FeatureLevels::SHARE_FORMATS
        && limits.iter().any(|spec| spec.limit.region_share().is_some() || spec.limit.region_copy().is_some())
    {
        return false;
    }
    if level < FeatureLevels::WRITE_BEHIND_FOR_ALL_RULES {
        // On older replicas, a takeover's charge could start a lockout.
        for LimitSpec { limit, .. } in limits.iter_mut().filter(|spec| spec.limit.block_for().is_some()) {
            *limit = limit.clone().with_commit_mode(CommitMode::WriteThrough);
        }
    }
    if level >= FeatureLevels::WRITE_BEHIND {
        return true;
    }
    // Older replicas ignore options such as operations and lockouts. `stored()` is the limit without those two.
    let has_options = level >= FeatureLevels::USAGE_REPORTS;
    let fits = has_options || !limits.iter().any(|spec| spec.limit.needs_options());
    for LimitSpec { limit, .. } in limits {
        *limit = if has_options { limit.clone() } else { limit.stored() }
            .with_commit_mode(CommitMode::Unspecified);
    }
    fits
}
