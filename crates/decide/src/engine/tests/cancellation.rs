//! Cancels and settles reservations whose owner's reply is missing.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use leasehold_limit::check::Verdict;
use leasehold_shard::{Bounds, LimitSpec};

use super::support::*;
use super::*;
use crate::{LeaseSettings, ProposeError};

const TIMEOUT: Duration = Duration::from_secs(1);

/// What becomes of one proposal.
#[derive(Clone, Copy)]
enum Fate {
    Answered,
    /// It fails at once, and is not applied.
    Unsent,
    /// It is applied, and fails this much later.
    ReplyLost(Duration),
    /// It fails at once, and is applied this much later.
    Delayed(Duration),
    Overloaded,
}

/// A shard whose first proposals have the given fates. The others are answered.
struct Faulty {
    shard: Arc<SingleShard>,
    fates: Vec<Fate>,
    proposals: AtomicUsize,
}

impl Faulty {
    fn new(fates: &[Fate]) -> Self {
        let shard = Arc::new(SingleShard::new(Bounds::default()));
        Self { shard, fates: fates.to_vec(), proposals: 0.into() }
    }
}

impl Authority for Faulty {
    fn patience(&self) -> Option<Duration> {
        Some(TIMEOUT)
    }

    async fn propose(&self, proposal: Proposal, _: Option<Instant>) -> Result<ProposalReply, ProposeError> {
        let shard = Arc::clone(&self.shard);
        match self.fates.get(self.proposals.fetch_add(1, Relaxed)).copied().unwrap_or(Fate::Answered) {
            Fate::Answered => return shard.propose(proposal, None).await,
            Fate::Overloaded => return Err(ProposeError::Overloaded("too many")),
            Fate::Unsent => {}
            Fate::ReplyLost(after) => {
                shard.propose(proposal, None).await?;
                tokio::time::sleep(after).await;
            }
            Fate::Delayed(by) => {
                tokio::spawn(async move {
                    tokio::time::sleep(by).await;
                    shard.propose(proposal, None).await
                });
            }
        }
        Err(ProposeError::Unreachable)
    }

    async fn preview(
        &self,
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
        acquire: &Acquire,
        _: Option<Instant>,
    ) -> Result<ProposalReply, ProposeError> {
        self.shard.preview(limits, terms, acquire, None).await
    }

    fn health(&self) -> Result<(), String> {
        Ok(())
    }
}

/// What is left of ten tokens after a refused reservation, and the number of proposals.
async fn after_failure(fate: Fate) -> (Vec<Option<u64>>, usize) {
    let authority = Faulty::new(&[fate]);
    let rules = "domain: d\nlimits: [{ name: a, limit: 10/day, on_unavailable: deny }]";
    let engine = engine_with_authority(authority, rules);
    let reserved = engine.reserve(&request_with_cost(&[], 4), CheckOptions::default()).await.unwrap();
    assert_eq!((reserved.answer.verdict, reserved.reservation), (Verdict::Unavailable, None));
    tokio::time::sleep(3 * TIMEOUT).await;
    (remaining_per_rule(&peek(&engine, &[]).await), engine.authority().proposals.load(Relaxed))
}

#[tokio::test(start_paused = true)]
async fn a_reservation_whose_reply_is_lost_is_cancelled_whenever_that_is_noticed() {
    for after in [TIMEOUT, TIMEOUT / 100] {
        assert_eq!(after_failure(Fate::ReplyLost(after)).await, (vec![Some(10)], 2), "{after:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_known_outage_queues_no_cancellations() {
    assert_eq!(after_failure(Fate::Unsent).await, (vec![Some(10)], 1));
}

#[tokio::test(start_paused = true)]
async fn a_settlement_that_has_overtaken_its_reservation_is_repeated_through_an_overload() {
    let authority = Faulty::new(&[Fate::Delayed(TIMEOUT / 100), Fate::Answered, Fate::Overloaded]);
    let engine = engine_with_authority(
        authority,
        "domain: d\nlimits: [{ name: a, limit: 10/day, on_unavailable: allow }]",
    );
    let reserved = engine.reserve(&request_with_cost(&[], 4), CheckOptions::default()).await.unwrap();
    engine.settle(&reserved.reservation.unwrap(), crate::Settlement::new(Some(1), &[]), None).await.unwrap();
    tokio::time::sleep(3 * TIMEOUT).await;
    assert_eq!(remaining_per_rule(&peek(&engine, &[]).await), [Some(9)]);
}

#[tokio::test(start_paused = true)]
async fn only_current_rules_show_that_a_reservations_domain_is_gone() {
    let engine = engine(TEN_A_DAY_PER_USER);
    let reserved = engine.reserve(&request_with_cost(&[("user", "u")], 4), CheckOptions::default()).await;
    let reservation = reserved.unwrap().reservation.unwrap();
    let settle = || engine.settle(&reservation, crate::Settlement::new(Some(1), &[]), None);
    engine.host().set_rules("domain: other\nlimits: [{ name: a, limit: 10/day }]");
    *engine.host().is_stale.lock() = true;
    assert!(matches!(settle().await, Err(CheckError::Overloaded { .. })));
    *engine.host().is_stale.lock() = false;
    assert_eq!(settle().await, Ok(false));
}
