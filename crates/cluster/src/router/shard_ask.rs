//! What one shard is asked, as something that can be asked again.
//!
//! Invariant: all asks of it go out under the same ids, and those drawn here stay open as long as it lives. So however often
//! it is asked, it is carried out once, and an answer tells what became of all attempts before.

use std::sync::Arc;

use leasehold_control::FeatureLevels;
use leasehold_lease::SlotAsk;
use leasehold_model::ShardId;
use leasehold_shard::{Batch, Command, Refusal, Reply};
use tokio::time::Instant;

use super::{Router, ShardPath};
use crate::lane::fits;
use crate::sessions::OpenIds;
use crate::{Unanswered, await_recall};

/// See the module.
#[derive(Debug)]
pub(crate) struct ShardAsk {
    router: Router,
    path: Arc<ShardPath>,
    batch: Arc<Batch>,
    _ids: OpenIds,
}

impl Router {
    /// Asks one shard. Acquires without an id get one, and are asked again under it until the deadline.
    ///
    /// # Errors
    /// [`Unanswered`] says whether anything may have been done.
    pub(crate) async fn ask_shard(
        &self,
        shard: ShardId,
        batch: Batch,
        deadline: Instant,
    ) -> Result<Vec<Reply>, Unanswered> {
        self.shard_ask(shard, batch).replies(deadline).await
    }

    /// What [`Self::ask_shard`] asks, for who may have to ask it again after the deadline.
    pub(crate) fn shard_ask(&self, shard: ShardId, mut batch: Batch) -> ShardAsk {
        let path = self.0.shard(shard);
        let mut ids = path.session.open();
        identify(&mut batch, &mut ids);
        keep_to_level(&mut batch, || self.0.control.borrow().feature_level());
        ShardAsk { router: self.clone(), path, batch: Arc::new(batch), _ids: ids }
    }
}

impl ShardAsk {
    /// Asks until somebody answers; one reply a command.
    ///
    /// # Errors
    /// [`Unanswered`] says whether this time anything may have been done. It says nothing of the times before.
    pub(crate) async fn replies(&self, deadline: Instant) -> Result<Vec<Reply>, Unanswered> {
        if !fits(&self.batch) {
            return Ok(vec![Reply::Refused(Refusal::Malformed); self.batch.commands.len()]);
        }
        let span = leasehold_observe::child!(
            "ask",
            leasehold.shard = self.path.group.shard().map(|shard| i64::from(shard.0)),
            leasehold.attempts = tracing::field::Empty,
            leasehold.outcome = tracing::field::Empty,
        );
        let submit = || self.router.0.ask(&self.path, &self.batch, deadline, &span);
        let preview =
            |acquire| self.router.preview_group(self.path.group, &self.batch.limits, acquire, deadline);
        let answered = await_recall::submit(&self.batch, Some(deadline), submit, preview).await;
        if !span.is_none() {
            let outcome = answered.as_ref().err().copied().map_or("answered", Unanswered::name);
            span.record("leasehold.outcome", outcome);
        }
        answered
    }

    /// The reply to the only command.
    ///
    /// # Errors
    /// As of [`Self::replies`].
    pub(crate) async fn reply(&self, deadline: Instant) -> Result<Reply, Unanswered> {
        let replies = self.replies(deadline).await?;
        Ok(replies.into_iter().next().unwrap_or(Reply::Refused(Refusal::Malformed)))
    }
}

/// Gives each acquire and each lease an id. Whose id was drawn here asks again only when no answer came.
fn identify(batch: &mut Batch, ids: &mut OpenIds) {
    for command in &mut batch.commands {
        match command {
            Command::Acquire(acquire) => {
                acquire.id.get_or_insert_with(|| ids.draw());
            }
            Command::Lease(lease) => {
                lease.id.get_or_insert_with(|| ids.draw());
            }
            Command::Refund(_) | Command::Reset(_) => {}
        }
    }
}

/// Leaves out what replicas of an older program would pass over: their state would part from the others'.
fn keep_to_level(batch: &mut Batch, level: impl Fn() -> u32) {
    for command in &mut batch.commands {
        if let Command::Lease(lease) = command
            && level() < FeatureLevels::SLOT_ASKS
        {
            lease.ask.slot = SlotAsk::ANY;
        }
    }
}

#[cfg(test)]
mod tests {
    use leasehold_lease::{EdgeId, LIFETIME_DEFAULT, LeaseAsk, MilliRate};
    use leasehold_model::Key;
    use leasehold_shard::LeaseCommand;

    use super::*;

    fn asking(slot: SlotAsk) -> Batch {
        let (edge, rate, lifetime) = (EdgeId(1), MilliRate(0), LIFETIME_DEFAULT);
        let ask = LeaseAsk { edge, key: Key::MIN, need: 0, want: 0, rate, lifetime, usage: Vec::new(), slot };
        Batch { commands: vec![Command::Lease(LeaseCommand { id: None, limit: 0, ask })], ..Batch::default() }
    }

    #[test]
    fn no_number_is_released_in_a_log_that_older_programs_may_apply() {
        for (level, logged) in [(2, SlotAsk::ANY), (3, SlotAsk::Release)] {
            let mut batch = asking(SlotAsk::Release);
            keep_to_level(&mut batch, || level);
            assert_eq!(batch, asking(logged));
        }
    }
}
