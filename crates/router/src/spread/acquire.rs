//! One acquire over several shards. Each shard's *part* of it is sent in one of several rounds,
//! likeliest refusal first, and a refusal rolls back the other parts.
//!
//! Invariant: a request is admitted only if every required part holds a charge for it. Under a request id, several attempts may run
//! at once and in different orders, so:
//!
//! - every part carries the digest of the whole request, and no other request can use its cached reply;
//! - a charge is rolled back only while a shard remembers the denial or another request, which stops every attempt. After a
//!   refusal that is not remembered (no room, no leader) the charges stay for the retry;
//! - a rollback revokes the cached reply of its charge.
//!
//! Digests and revocation are called *request binding*. Below feature level 4 there is neither, and a caller's id
//! keeps the order by shard.

mod round;
mod scarcest;
mod shapers;

use std::slice;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::{FutureExt as _, join, join_all};
use leasehold_limit::late::{GRACE, lockout_grace};
use leasehold_limit::{Decision, Operation, TokenRequest};
use leasehold_model::Key;
use leasehold_model::future::box_in_place;
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, Refusal, Reply};

use super::open_charges::ChargesGuard;
use super::request_id::{IdChosenBy, REUSED};
use super::rollback::{Denial, ROLLBACK_TIMEOUT, resolve_deadline};
use super::running::{RunningCheck, has_report};
use super::split::{Outcome, Part, PartId, merge_acquired, split_acquire};
use crate::await_recall::changes_when_refused;
use crate::shard_call::ShardCall;
use crate::time::timeout_at;
use crate::uncancellable::Uncancellable;
use crate::{Count, Host, RequestError, Router, Time, late};
pub(super) use round::may_start_early;
use scarcest::Remaining;

/// One attempt at an acquire.
pub(super) struct MultiShardAcquire<'a, H> {
    router: &'a Router<H>,
    batch: &'a Batch,
    id_chosen_by: IdChosenBy,
    /// Whether the cluster's feature level has request binding.
    supports_binding: bool,
    /// The hash of the whole request, if the parts under its id carry it.
    digest: Option<u64>,
    /// In the order in which they are asked.
    parts: Vec<Part>,
    /// A part that shares no round, because others are nearly used up too.
    goes_alone: Option<PartId>,
    /// Empty except in a burst.
    remaining: Remaining,
    /// Counts a round's parts before any of them is sent.
    parts_sent: AtomicUsize,
    /// Whether its parts are sent a second time, because their cached replies contradict each other.
    is_decided_anew: bool,
    /// The caller's.
    deadline: Time,
    check: Option<&'a RunningCheck>,
}

impl<'a, H: Host> MultiShardAcquire<'a, H> {
    pub(super) fn new(
        router: &'a Router<H>,
        batch: &'a Batch,
        acquire: &Acquire,
        shards: Shards,
        deadline: Time,
        check: Option<&'a RunningCheck>,
    ) -> Self {
        let mut parts = split_acquire(&batch.limits, acquire, shards);
        let id_chosen_by = IdChosenBy::of(acquire.id, &batch.settled);
        let supports_binding = router.supports_request_binding();
        // Hits are never rolled back, and a part with a digest always commits.
        let carries_digest = id_chosen_by != IdChosenBy::Node
            && !(late::only_counts_hits(&batch.limits, acquire) && router.supports_queries())
            && (parts.len() > 1 || acquire.is_part(&batch.limits))
            && supports_binding;
        if carries_digest || id_chosen_by != IdChosenBy::Caller {
            router.0.recent_refusals.lock().sort(&mut parts, router.host().now());
        }
        let digest = carries_digest.then(|| acquire.digest(&batch.limits));
        // If only reports have kept a sidecar's id, the checks are this node's own to roll back.
        let has_lost_id = parts.iter().any(|part| part.acquire.id.is_none());
        let id_chosen_by = if has_lost_id { IdChosenBy::Node } else { id_chosen_by };
        Self {
            router,
            batch,
            id_chosen_by,
            supports_binding,
            digest,
            parts,
            goes_alone: None,
            remaining: Remaining::new(),
            parts_sent: AtomicUsize::new(0),
            is_decided_anew: false,
            deadline,
            check,
        }
    }

    pub(super) async fn run(mut self) -> Result<Reply, RequestError> {
        if self.parts.len() > 1 {
            // The metric of requests that span several shards.
            self.router.0.meters.count(Count::Spread);
        }
        if self
            .parts
            .iter()
            .flat_map(|part| &part.limits)
            .all(|spec| spec.limit.operation().is_unconditional())
        {
            self.all_at_once().await
        } else {
            let _open = self.open_charges(&self.parts);
            let bursts = self.join_bursts();
            if let Some(bursts) = &bursts
                && let Some(first) = self.first_with_burst(bursts)
            {
                box_in_place(|| self.put_scarcest_first(first, bursts)).await;
            }
            let has_later_shaper = self.parts.iter().skip(1).any(Part::has_enforced_shaper);
            let _turn = if has_later_shaper && self.supports_binding {
                box_in_place(|| self.put_full_shaper_first()).await
            } else {
                None
            };
            if !self.has_short_timeout()
                && let Some(shaper) = self.parts.iter().position(Part::has_shaper)
                && !self.parts[shaper].has_enforced_shaper()
                && self.supports_binding
            {
                box_in_place(|| self.preview_after_shadow_shaper(shaper)).await;
            }
            self.in_rounds().await
        }
    }

    /// Reads the counters of a refused request again if their uncharged state cannot be computed
    /// from the decision.
    async fn reread_counters(&self, part: &Part, outcome: &mut Outcome) {
        let Outcome::Uncharged(acquired) = outcome else { return };
        let to_reread = part.demands_to_reread(acquired);
        let demands = to_reread
            .iter()
            .map(|&index| Demand { ask: TokenRequest::PEEK, ..part.acquire.demands[index] })
            .collect();
        if !to_reread.is_empty()
            && let Some(previewed) = self.preview(part, &Acquire { demands, ..Acquire::default() }).await
        {
            for (index, peek) in
                to_reread.into_iter().zip(previewed.decisions).filter(|(_, peek)| peek.allowed)
            {
                acquired.decisions[index] = Decision { wait: None, ..peek };
            }
        }
    }

    async fn preview(&self, part: &Part, acquire: &Acquire) -> Option<Acquired> {
        match self.router.preview_once(part.shard, &part.limits, acquire, self.deadline).await {
            Ok(Reply::Acquired(acquired)) => Some(acquired),
            Ok(_) | Err(_) => None,
        }
    }

    fn open_charges(&self, parts: &[Part]) -> ChargesGuard<'a> {
        let acquires = parts.iter().map(|part| (&part.limits[..], &part.acquire));
        self.router.0.open_charges.open(acquires, self.check.map_or(self.deadline, |check| check.halfway))
    }

    fn has_short_timeout(&self) -> bool {
        self.check.is_some_and(|check| check.has_short_timeout)
    }

    fn quarter_of_time_left(&self) -> Time {
        let now = self.router.host().now();
        now + self.deadline.since(now) / 4
    }

    fn calls_end(&self) -> Time {
        self.check.map_or(self.deadline, |check| check.calls_end)
    }

    fn record(&self, part: &Part, reply: &Result<Reply, RequestError>) {
        let Ok(Reply::Acquired(acquired)) = reply else { return };
        if let Some(check) = self.check {
            check.record(part, acquired);
        }
        if acquired.is_denial() {
            // The caller's next request must ask this shard first, even while another part of this one is still waiting.
            self.router.0.recent_refusals.lock().record(part, acquired, self.router.host().now());
        } else {
            self.forget_lockouts(part);
        }
    }

    fn forget_lockouts(&self, passed: &Part) {
        if passed.limits.iter().any(|spec| spec.limit.block_for().is_some()) {
            self.router.0.recent_refusals.lock().forget_lockouts(passed, self.router.host().now());
        }
    }

    async fn reply(&self, part: &Part, call: &ShardCall<H>) -> Result<Reply, RequestError> {
        let grace = lockout_grace(part.limits.iter().map(|spec| &spec.limit));
        let ends_at = grace.map_or(Time(u64::MAX), |grace| self.deadline + grace);
        let mut reply = match self.check.and_then(|check| check.begin(part)) {
            // The caller may already have this refusal.
            Some(previewed) => Ok(Reply::Acquired(previewed)),
            None if late::rolls_back(&part.limits, &part.acquire) => call.reply(self.deadline).await,
            None if grace.is_some() && self.router.host().now() > ends_at => Err(RequestError::Unreached),
            None => call.reply_by(self.deadline, ends_at.min(self.calls_end())).await,
        };
        self.record(part, &reply);
        if self.is_uncharged_sidecar_check(part) {
            return reply;
        }
        if let Some(store) = reply.as_ref().ok().and_then(|reply| call.store_refusal(reply, self.deadline)) {
            // Under a shared id, only a stored denial permits rollbacks.
            reply = if self.id_chosen_by == IdChosenBy::Node { store.await.or(reply) } else { store.await };
            self.record(part, &reply);
        }
        reply
    }

    /// Whether a refusal of this part would be stored only to permit rollbacks, and there can be none.
    fn is_uncharged_sidecar_check(&self, part: &Part) -> bool {
        self.id_chosen_by == IdChosenBy::Sidecar
            && self.parts_sent.load(Relaxed) == 1
            && !changes_when_refused(&part.limits)
    }

    /// Unconditional demands do not depend on each other, and nothing of them is rolled back.
    async fn all_at_once(&self) -> Result<Reply, RequestError> {
        let calls: Vec<_> =
            self.parts.iter().map(|part| self.part_call(part, Operation::Bind, false)).collect();
        let replies = self.parts.iter().zip(&calls).map(|(part, call)| async move {
            let open = self.open_charges(slice::from_ref(part));
            open.await_earlier(&refunded_keys(part), self.router.host(), self.deadline).await;
            self.reply(part, call).await
        });
        let mut outcomes = Vec::with_capacity(calls.len());
        for reply in join_all(replies).await {
            match reply {
                Ok(Reply::Acquired(acquired)) => outcomes.push(Outcome::Decided(acquired)),
                Ok(other) => return Ok(other),
                Err(error) => return Err(error.outcome_unknown_if(self.parts.len() > 1)),
            }
        }
        Ok(Reply::Acquired(merge_acquired(&self.parts, &outcomes)))
    }

    async fn in_rounds(&mut self) -> Result<Reply, RequestError> {
        let now = self.router.host().now();
        let mut passed = Vec::<Acquired>::with_capacity(self.parts.len());
        while passed.len() < self.parts.len() || self.starts_anew(&mut passed) {
            let first = passed.len();
            let replies = self.next_round(first, now).await;
            let (mut denied, mut failures) = (None, Vec::new());
            // The parts that passed move to the front, followed by the first that was denied.
            for (index, (call, reply)) in (first..).zip(replies) {
                match reply {
                    Ok(Reply::Acquired(acquired)) if !acquired.is_denial() => {
                        self.parts[passed.len()..=index].rotate_right(1);
                        passed.push(acquired);
                    }
                    Ok(Reply::Acquired(acquired)) if denied.is_none() => {
                        self.parts[passed.len()..=index].rotate_right(1);
                        denied = Some(acquired);
                    }
                    Ok(Reply::Acquired(_)) => {}
                    failure => failures.push((self.parts[index].clone(), call, failure)),
                }
            }
            let is_id_reused = failures.iter().any(|(.., failure)| *failure == Ok(REUSED));
            if let Some(check) = self.check.filter(|_| denied.is_some() || !failures.is_empty()) {
                let only_shadows_failed =
                    denied.is_none() && !is_id_reused && failures.iter().all(|(part, ..)| part.is_shadow());
                if (only_shadows_failed && !check.is_refused() && check.verdict().is_some()) || !check.abort()
                {
                    self.send_waiting_parts(Operation::Bind, |_| true);
                    return check.verdict().map(Reply::Acquired).ok_or(RequestError::Deadline);
                }
            }
            // A router that has stopped sends no rollbacks either.
            let rolls_back = (self.id_chosen_by == IdChosenBy::Node
                || (is_id_reused && self.digest.is_some())
                || (self.id_chosen_by == IdChosenBy::Sidecar && denied.is_some()))
                && failures.iter().all(|(.., failure)| *failure != Err(RequestError::Stopping));
            let mut worst = None;
            for (part, call, failure) in failures {
                let is_unknown = failure.as_ref().is_err_and(|error| !error.had_no_effect());
                if rolls_back && is_unknown && self.parts.len() > 1 {
                    let resolve_by = resolve_deadline(&part, self.deadline, now);
                    self.router.roll_back_unknown(part, call, None, resolve_by);
                }
                worst = worst.filter(|_| !is_unknown).or(Some(failure));
            }
            if let Some(denied) = denied {
                return Ok(Reply::Acquired(box_in_place(|| self.refused(passed, denied)).await));
            }
            let has_failed_closed = self.check.is_some_and(RunningCheck::is_aborted);
            let Some(failure) = worst.or(has_failed_closed.then_some(Err(RequestError::Deadline))) else {
                continue;
            };
            // Envoy does not send its usage again.
            if self.id_chosen_by != IdChosenBy::Caller
                && (failure.is_err() || self.router.host().now() >= self.deadline)
            {
                self.send_waiting_parts(Operation::BindRefused, |part| {
                    has_report(&part.limits, &part.acquire)
                });
            }
            if rolls_back {
                // A caller that still waits proposes it again without its new counters, and under other ids.
                if matches!(failure, Ok(Reply::Refused(Refusal::KeysFull(_))))
                    && self.router.host().now() < self.deadline
                {
                    self.parts.iter_mut().for_each(Part::roll_back_reports_too);
                }
                box_in_place(|| {
                    self.router.roll_back(self.parts.iter().zip(&passed).collect(), None, self.deadline)
                })
                .await;
            }
            return failure.map_err(|error| error.outcome_unknown_if(!rolls_back && !passed.is_empty()));
        }
        if passed.iter().any(|acquired| !acquired.admitted) {
            // The denial has expired a moment before the replies that it revoked. The caller must retry: any other error
            // could fail open.
            return Err(RequestError::Overloaded);
        }
        let outcomes: Vec<Outcome> = passed.into_iter().map(Outcome::Decided).collect();
        Ok(Reply::Acquired(merge_acquired(&self.parts, &outcomes)))
    }

    /// Starts over, once, if a part remembers a denial that no part has. Another region may have refused the request, and this
    /// one has heard that from some of its shards only.
    fn starts_anew(&mut self, passed: &mut Vec<Acquired>) -> bool {
        let is_idempotent = self.id_chosen_by == IdChosenBy::Caller && self.digest.is_some();
        if !is_idempotent || self.is_decided_anew || passed.iter().all(|acquired| acquired.admitted) {
            return false;
        }
        self.is_decided_anew = true;
        self.check.inspect(|check| check.forget_replies());
        passed.clear();
        true
    }

    /// Sends parts that have not had their turn in the background, once the caller has its answer.
    fn send_waiting_parts(&self, marker: Operation, is_wanted: impl Fn(&Part) -> bool) {
        let (host, Some(check)) = (self.router.host(), self.check) else { return };
        for part in self.parts.iter().filter(|part| is_wanted(part) && !check.has_begun(part)) {
            let call = self.part_call(part, marker, false);
            let deadline = check.calls_end.max(late::grace_end(&part.limits, host.now()));
            host.spawn(Box::pin(async move { drop(call.reply(deadline).await) }));
        }
    }

    /// Rolls back the parts before the one that was denied, and completes the answer with those after it.
    async fn refused(&self, passed: Vec<Acquired>, denied: Acquired) -> Acquired {
        let (refuser, rest) = (&self.parts[passed.len()], &self.parts[passed.len() + 1..]);

        if !refuser.lacks_tokens(&denied.decisions) {
            self.claim_for_retry(rest);
        }
        let denial = (self.id_chosen_by == IdChosenBy::Caller)
            .then_some(Denial { shard: refuser.shard, at: denied.at });
        let answer_by = self.router.refusal_deadline(self.deadline);
        let complete = |part| {
            timeout_at(self.router.host(), answer_by, self.after_refusal(part, denial))
                .map(|outcome| outcome.unwrap_or(Outcome::Unanswered))
        };
        let ((), later) = join(
            self.router.roll_back(self.parts.iter().zip(&passed).collect(), denial, self.deadline),
            join_all(rest.iter().map(complete)),
        )
        .await;
        self.parts[..passed.len()].iter().for_each(|part| self.forget_lockouts(part));
        let earlier = passed.into_iter().map(Outcome::Uncharged);
        let mut outcomes: Vec<_> = earlier.chain([Outcome::Decided(denied)]).chain(later).collect();
        for (part, outcome) in self.parts.iter().zip(&mut outcomes) {
            timeout_at(self.router.host(), answer_by, self.reread_counters(part, outcome)).await;
        }
        merge_acquired(&self.parts, &outcomes)
    }

    /// Previews the strict parts of a request that only waits for other regions. Their leaders then claim its tokens too.
    fn claim_for_retry(&self, parts: &[Part]) {
        for part in parts.iter().filter(|part| part.limits.iter().any(|spec| spec.limit.is_strict())) {
            let (router, part, deadline) = (self.router.clone(), part.clone(), self.deadline + GRACE);
            self.router.host().spawn(Box::pin(async move {
                let acquire = Acquire { id: None, ..part.acquire };
                drop(router.preview_once(part.shard, &part.limits, &acquire, deadline).await);
            }));
        }
    }

    /// A preview is enough, unless the shard has usage to record, a lockout to start, or an answer to keep for a retry.
    async fn after_refusal(&self, part: &Part, denial: Option<Denial>) -> Outcome {
        // A second call would have another id, and count the usage again.
        let has_reported = self.id_chosen_by == IdChosenBy::Node
            && has_report(&part.limits, &part.acquire)
            && self.check.is_some_and(|check| check.has_begun(part));
        let writes = (changes_when_refused(&part.limits) && !has_reported)
            || (self.id_chosen_by == IdChosenBy::Caller && self.digest.is_some());
        let reply = if writes {
            let call = self.part_call(part, Operation::BindRefused, false);
            let router = self.router.clone();
            // A slow shard of an earlier round may have used up a short timeout.
            let deadline = if self.has_short_timeout() {
                self.calls_end().max(self.deadline.max(router.host().now()) + GRACE)
            } else {
                self.calls_end()
            };
            // An earlier attempt may have charged it, and the caller has no reason to retry.
            let retried = denial.map(|_| part.clone());
            let write = || async move {
                let reply = call.reply(deadline).await;
                match (retried, &reply) {
                    (Some(part), Ok(Reply::Acquired(acquired))) => {
                        router.roll_back(vec![(&part, acquired)], denial, deadline).await
                    }
                    (Some(part), Err(_)) => {
                        router.roll_back_unknown(part, call, denial, router.host().now() + ROLLBACK_TIMEOUT)
                    }
                    (Some(_), Ok(_)) | (None, _) => {}
                }
                reply
            };
            Uncancellable::new(self.router.host(), write).await
        } else if let Some(denied) = self.check.and_then(|check| check.denial_of(part)) {
            // It was refused in the same round. To a preview, its cached reply would look like a reused id.
            return Outcome::Decided(denied);
        } else {
            self.router.preview_as_refused(part, self.deadline).await
        };
        self.record(part, &reply);
        match reply {
            Ok(Reply::Acquired(acquired)) => Outcome::Uncharged(acquired),
            Ok(_) | Err(_) => Outcome::Unanswered,
        }
    }

    /// `marker` is the operation of the extra demand that carries the digest. `BindRefused` also says that another shard has
    /// refused. `after_charges`: a denial of this part would roll back others.
    fn part_call(&self, part: &Part, marker: Operation, after_charges: bool) -> ShardCall<H> {
        self.parts_sent.fetch_add(1, Relaxed);
        let (mut limits, mut acquire) = (part.limits.clone(), part.acquire.clone());
        acquire.remember_denial |= after_charges && self.id_chosen_by == IdChosenBy::Sidecar;
        let digest = self.digest.filter(|_| acquire.id.is_some());
        if digest.is_some() || marker == Operation::BindRefused {
            acquire.append_digest(&mut limits, marker, digest.unwrap_or_default());
        }
        if self.is_decided_anew {
            acquire.mark_decided_anew(&limits);
        }
        let settled = self.batch.settled.clone();
        self.router.shard_call(part.shard, Batch { settled, ..Batch::of(limits, Command::Acquire(acquire)) })
    }
}

/// The counters whose earlier charges a part waits for. It waits for none if it has hits too, which need a verdict in time.
fn refunded_keys(Part { limits, acquire, .. }: &Part) -> Vec<Key> {
    let under =
        |operation| acquire.demands.iter().filter(move |demand| demand.operation(limits) == operation);
    let has_hits = under(Operation::Count).next().is_some();
    under(Operation::Refund).filter(|_| !has_hits).map(|demand| demand.key).collect()
}
