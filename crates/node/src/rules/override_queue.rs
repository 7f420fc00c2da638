//! Lets concurrent overrides share one change of the rules, which across regions takes several round trips.
//!
//! Invariant: an override is acknowledged only with a version that contains it. One that another call did not store is
//! stored by its own call, which also reports its mistakes.

use std::sync::{Arc, OnceLock, Weak};

use leasehold_front::AdminError;
use leasehold_limit::rules::{Domain, StoredOverride};
use leasehold_model::RulesVersion;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::rule_store::{REWRITE_TIMEOUT, too_many_changes};

/// The most overrides that join another. Each is compared with all that the domain stores.
const COMPANIONS_MAX: usize = 64;

/// The overrides that wait to be stored by this node.
#[derive(Debug, Default)]
pub(super) struct OverrideQueue {
    waiting: Mutex<Vec<Weak<Queued>>>,
    /// Held by the call that stores them.
    turn: tokio::sync::Mutex<()>,
}

/// One call's override. It leaves the queue when that call ends.
#[derive(Debug)]
struct Queued {
    domain: Arc<str>,
    actor: String,
    new: StoredOverride,
    stored_in: OnceLock<RulesVersion>,
}

impl OverrideQueue {
    /// Waits until `new` is stored: by another call, or by `store`, which gets it and any valid overrides that wait behind it.
    pub(super) async fn store<F: Future<Output = Result<RulesVersion, AdminError>>>(
        &self,
        domain: &Domain,
        actor: &str,
        new: StoredOverride,
        store: impl Fn(Vec<StoredOverride>) -> F,
    ) -> Result<RulesVersion, AdminError> {
        let own = Arc::new(Queued {
            domain: Arc::clone(&domain.name),
            actor: actor.into(),
            new,
            stored_in: OnceLock::new(),
        });
        self.push(&own);
        let turn = self.take_turn().await;
        if let Some(version) = own.stored_in.get() {
            return Ok(*version);
        }
        let _turn = turn?;
        let companions = self.companions_of(&own, domain);
        match store([&own].into_iter().chain(&companions).map(|one| one.new.clone()).collect()).await {
            Ok(version) => {
                companions.iter().for_each(|one| _ = one.stored_in.set(version));
                Ok(version)
            }
            // The domain may have room for this one alone, and its rules may have changed for the others.
            Err(AdminError::Refused(_) | AdminError::Invalid(_)) if !companions.is_empty() => {
                store(vec![own.new.clone()]).await
            }
            Err(error) => Err(error),
        }
    }

    /// Runs another change of overrides between those that store some. Many at once then delay other nodes' changes by one only.
    pub(super) async fn in_turn<T>(
        &self,
        change: impl Future<Output = Result<T, AdminError>>,
    ) -> Result<T, AdminError> {
        let _turn = self.take_turn().await?;
        change.await
    }

    async fn take_turn(&self) -> Result<tokio::sync::MutexGuard<'_, ()>, AdminError> {
        timeout(REWRITE_TIMEOUT, self.turn.lock()).await.map_err(|_| too_many_changes())
    }

    fn push(&self, queued: &Arc<Queued>) {
        let mut waiting = self.waiting.lock();
        waiting.retain(|other| other.strong_count() > 0);
        waiting.push(Arc::downgrade(queued));
    }

    /// A change names one actor.
    fn companions_of(&self, own: &Arc<Queued>, domain: &Domain) -> Vec<Arc<Queued>> {
        let can_join = |other: &Arc<Queued>| {
            !Arc::ptr_eq(other, own)
                && other.stored_in.get().is_none()
                && (&other.domain, &other.actor) == (&own.domain, &own.actor)
                && other.new.check(domain).is_ok()
        };
        self.waiting.lock().iter().filter_map(Weak::upgrade).filter(can_join).take(COMPANIONS_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use futures_util::future::join_all;
    use leasehold_limit::KeySecret;
    use leasehold_limit::rules::parse;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_overrides_share_changes_and_fail_alone() {
        let rules = "{ domain: api, limits: [{ name: r, per: [user], limit: 1/s }] }";
        let domain = &parse("rules", rules, &KeySecret::new([0; 16])).unwrap();
        for (room, expected_stored, changes_max) in [(1_000, 99, 4), (10, 10, 10)] {
            let (queue, changes) = (OverrideQueue::default(), &Mutex::new(Vec::<Vec<StoredOverride>>::new()));
            let store = async |overrides: Vec<StoredOverride>| {
                tokio::time::sleep(Duration::from_millis(50)).await;
                let mut changes = changes.lock();
                let is_full = changes.concat().len() + overrides.len() > room;
                if is_full || overrides.iter().any(|one| one.check(domain).is_err()) {
                    return Err(AdminError::Refused(String::new()));
                }
                changes.push(overrides);
                Ok(RulesVersion(changes.len() as u64))
            };
            let new = |user: usize| {
                let limit = if user == 50 { "many" } else { "9/s" };
                StoredOverride::new("r".into(), [("user".into(), user.to_string())].into(), limit.into())
            };

            let results = join_all((0..100).map(|user| queue.store(domain, "a", new(user), store))).await;

            let changes = changes.lock();
            for (user, result) in results.iter().enumerate() {
                let version = (1..).zip(&*changes).find(|(_, change)| change.contains(&new(user)));
                assert_eq!(
                    result.as_ref().ok().map(|version| version.0),
                    version.map(|found| found.0),
                    "{user}"
                );
            }
            assert_eq!(changes.concat().len(), expected_stored);
            assert!(changes.len() <= changes_max, "{}", changes.len());
        }
    }
}
