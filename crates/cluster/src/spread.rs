//! Requests whose counters lie on several shards: all are charged or none, without a lock over shards.
//!
//! Invariant: shards are asked one after the other. What was taken before goes back when one refuses, and when one doesn't
//! answer in time. Whether that one took anything isn't known then: it is asked on in the background, under the same ids, and
//! what it turns out to have taken goes back as well. Only what a shard said that it took is ever returned, so a request may
//! lose tokens but never gains any. It loses them when its node ends between two shards, which leaves the earlier ones
//! charged, and when a shard can't be asked for longer than [`RETURN_MAX`].
//!
//! Under a caller's own id each shard remembers its part of the answer, denials too, and a return has an id made of the
//! caller's: a retry finds the same charges, the same denial and the same returns. That rests on the denial being
//! remembered. A refusal that isn't (no room, no leader) returns nothing under a caller's id, since the retry that finds the
//! earlier charges may be admitted after all; until then the outcome is called unknown. It also rests on an edge
//! never settling an ask that it sent to two nodes.
//!
//! Without a caller's id the part that is likeliest to refuse is asked first ([`refusers`]). With one the order is fixed: a retry
//! in another could make a charge that is returned and yet remembered for longer than the denial, and be admitted by it later.

mod refusers;
mod split;

use std::time::Duration;

use leasehold_model::{RequestId, ShardId};
use leasehold_placement::Shards;
use leasehold_shard::{
    Acquire, Acquired, Batch, Command, LeaseCommand, LimitSpec, Refund, RefundItem, Refusal, Reply, Reset,
};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout_at};
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument as _;

use crate::Unanswered;
use crate::counts::Count;
use crate::router::{Router, ShardAsk};
pub(crate) use refusers::Refusers;
use split::{Outcome, Part, merge_acquired, only_shard, split_acquire, split_refund, split_reset, taken};

/// A return is tried for so long, and so long from its request on a shard is asked what it took; then the units are stranded.
/// Longer than a shard is without a leader, and no longer than replies are remembered.
const RETURN_MAX: Duration = Duration::from_secs(60);
/// A refusal waits for its returns this long, so that who is refused finds the tokens back.
const RETURN_WAIT: Duration = Duration::from_millis(100);
/// Pause before an overloaded shard is offered a return again.
const RETURN_PAUSE: Duration = Duration::from_millis(100);
/// Makes the id of a return from its request's.
const RETURN_SALT: u128 = 0x7265_7475_726e_2d6f_662d_7265_7175_6573;

/// A look at one shard that is under way.
type Look = AbortOnDropHandle<Result<Reply, Unanswered>>;

impl Router {
    /// Applies a batch to the shards of its counters; one reply a command, in order. Commands of several shards are
    /// carried out one after the other.
    ///
    /// # Errors
    /// [`Unanswered`] says whether anything may have been done. A retry under the same request ids is safe.
    pub async fn propose(&self, batch: Batch, deadline: Instant) -> Result<Vec<Reply>, Unanswered> {
        let shards = self.shards().ok_or(Unanswered::Forming)?;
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
                Command::Acquire(acquire) => self.acquire(batch, acquire, shards, deadline).await,
                Command::Refund(refund) => self.refund(refund, shards, deadline).await,
                Command::Reset(reset) => self.reset(reset, shards, deadline).await,
                Command::Lease(lease) => self.lease(&batch.limits, lease, shards, deadline).await,
            };
            replies.push(answered.map_err(|error| error.of_whole(!replies.is_empty()))?);
        }
        Ok(replies)
    }

    async fn acquire(
        &self,
        batch: &Batch,
        acquire: &Acquire,
        shards: Shards,
        deadline: Instant,
    ) -> Result<Reply, Unanswered> {
        let mut parts = split_acquire(&batch.limits, acquire, shards);
        // An edge's own id is of a session that says what it has settled; it isn't asked again once it was answered.
        if acquire.id.is_none_or(|id| batch.settled.iter().any(|settled| settled.session == id.session)) {
            self.refusers().sort(&mut parts, self.now());
        }
        let spread = parts.len() > 1;
        if spread {
            self.meters().count(Count::Spread);
        }
        let known_by = Instant::now() + RETURN_MAX;
        let mut took: Vec<Acquired> = Vec::with_capacity(parts.len());
        for part in &parts {
            let command = Command::Acquire(part.acquire.clone());
            let settled = batch.settled.clone();
            let ask = self.shard_ask(part.shard, Batch { settled, ..alone(part.limits.clone(), command) });
            match ask.reply(deadline).await {
                Ok(Reply::Acquired(acquired)) if acquired.admitted => took.push(acquired),
                Ok(Reply::Acquired(denied)) => {
                    let refused = self.refused(&parts, took, denied, acquire.id, deadline).await;
                    self.refusers().note(&acquire.demands, &refused, self.now());
                    return Ok(Reply::Acquired(refused));
                }
                Ok(other) => {
                    if acquire.id.is_none() {
                        self.undo(&parts, &took, None, deadline).await;
                    }
                    return Ok(other);
                }
                Err(error) => {
                    // A router that has stopped asks nobody, for returns neither.
                    let undone = acquire.id.is_none() && error != Unanswered::Stopping;
                    if undone {
                        self.undo(&parts, &took, None, deadline).await;
                    }
                    if undone && spread && !error.is_undone() {
                        self.undo_unknown(part.clone(), ask, known_by);
                    }
                    return Err(error.of_whole(!undone && !took.is_empty()));
                }
            }
        }
        let outcomes: Vec<Outcome> = took.into_iter().map(Outcome::Decided).collect();
        Ok(Reply::Acquired(merge_acquired(&parts, &outcomes)))
    }

    /// The answer to a request that one of its shards denied: what was taken before goes back, and the shards that weren't
    /// asked say how they stand.
    async fn refused(
        &self,
        parts: &[Part],
        took: Vec<Acquired>,
        denied: Acquired,
        id: Option<RequestId>,
        deadline: Instant,
    ) -> Acquired {
        let asked = took.len() + 1;
        let looks = self.look(&parts[asked..], deadline);
        self.undo(parts, &took, id, deadline).await;
        let mut outcomes: Vec<Outcome> = took.into_iter().map(Outcome::Returned).collect();
        outcomes.push(Outcome::Decided(denied));
        for look in looks {
            outcomes.push(match joined(look).await {
                Ok(Reply::Acquired(acquired)) => Outcome::Looked(acquired),
                Ok(_) | Err(_) => Outcome::Unseen,
            });
        }
        merge_acquired(parts, &outcomes)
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

    /// Returns what was taken, in the background; waits a moment for it.
    async fn undo(&self, parts: &[Part], took: &[Acquired], id: Option<RequestId>, deadline: Instant) {
        let until = deadline.min(Instant::now() + RETURN_WAIT);
        let returning = |(part, acquired): (&Part, &Acquired)| {
            let (router, shard, items) = (self.clone(), part.shard, taken(part, acquired));
            (!items.is_empty()).then(|| tokio::spawn(async move { router.give_back(shard, items, id).await }))
        };
        let returns: Vec<_> = parts.iter().zip(took).filter_map(returning).collect();
        for returned in returns {
            // It goes on although nobody waits for it.
            let _ = timeout_at(until, returned).await;
        }
    }

    /// Asks on, in the background, until it is known what a part took, and returns that.
    fn undo_unknown(&self, part: Part, ask: ShardAsk, known_by: Instant) {
        let Ok(place) = self.asking_on().try_acquire_owned() else {
            return self.meters().count(Count::Stranded);
        };
        let router = self.clone();
        tokio::spawn(async move {
            let _place = place;
            let items = match ask_on(&ask, known_by).await {
                Ok(Reply::Acquired(acquired)) => taken(&part, &acquired),
                // That nobody could be reached this time says nothing of the times before.
                Err(_) => return router.meters().count(Count::Stranded),
                Ok(_) => return,
            };
            if !items.is_empty() {
                router.give_back(part.shard, items, None).await;
            }
        });
    }

    /// Returns until it is known to be done.
    async fn give_back(&self, shard: ShardId, items: Vec<RefundItem>, id: Option<RequestId>) {
        let meters = self.meters();
        meters.count(Count::Returns);
        let Ok(_permit) = self.returning().try_acquire_owned() else {
            return meters.count(Count::Stranded);
        };
        let deadline = Instant::now() + RETURN_MAX;
        // Not one of the sessions that say what they have settled: a copy of a return must find its reply.
        let own = || RequestId { session: rand::random(), seq: 0 };
        let id = id.map_or_else(own, |id| RequestId { session: id.session ^ RETURN_SALT, ..id });
        let refund = Refund { id, items };
        loop {
            let command = Command::Refund(refund.clone());
            match self.ask_one(shard, Vec::new(), command, deadline).await {
                Ok(Reply::Refunded(_)) => return,
                Err(Unanswered::Overloaded) | Ok(Reply::Refused(Refusal::RepliesFull(_)))
                    if Instant::now() < deadline =>
                {
                    sleep(RETURN_PAUSE).await;
                }
                Ok(_) | Err(_) => return meters.count(Count::Stranded),
            }
        }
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

/// Asks until there is a reply, beyond what is too much for a moment.
async fn ask_on(ask: &ShardAsk, deadline: Instant) -> Result<Reply, Unanswered> {
    loop {
        match ask.reply(deadline).await {
            Err(Unanswered::Overloaded) if Instant::now() < deadline => sleep(RETURN_PAUSE).await,
            answered => return answered,
        }
    }
}

fn alone(limits: Vec<LimitSpec>, command: Command) -> Batch {
    Batch { limits, commands: vec![command], ..Batch::default() }
}

async fn joined(look: Look) -> Result<Reply, Unanswered> {
    look.await.unwrap_or(Err(Unanswered::Deadline))
}
