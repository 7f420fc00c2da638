//! The active rule set, and those that it has just replaced.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use leasehold_limit::rules::{Domain, RuleBook};
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep};

use crate::Active;

/// The default retry window.
const KEPT_FOR: Duration = Duration::from_secs(60);
/// A set can take many megabytes.
const REPLACED_MAX: usize = 4;

/// Each with the time until which it is kept, newest first.
type Replaced<M> = VecDeque<(Instant, Arc<Active<M>>)>;

/// What a [`Host`](crate::Host) keeps its rules in.
#[derive(Debug)]
pub struct RuleHistory<M> {
    active: ArcSwapOption<Active<M>>,
    replaced: Arc<Mutex<Replaced<M>>>,
}

impl<M> Default for RuleHistory<M> {
    fn default() -> Self {
        Self { active: ArcSwapOption::empty(), replaced: Arc::default() }
    }
}

impl<M: Send + Sync + 'static> RuleHistory<M> {
    /// The active set. `None` until one is activated.
    #[must_use]
    pub fn active(&self) -> Option<Arc<Active<M>>> {
        self.active.load_full()
    }

    /// Activates `next`, and returns the set that it replaces.
    pub fn activate(&self, next: Arc<Active<M>>) -> Option<Arc<Active<M>>> {
        let mut replaced = self.replaced.lock();
        let old = self.active.swap(Some(next))?;
        replaced.push_front((Instant::now() + KEPT_FOR, Arc::clone(&old)));
        if replaced.len() > REPLACED_MAX {
            // Each stored override makes a new set, but seldom changes a request's counters.
            let has_rules_of_next =
                |&index: &usize| has_same_files(&replaced[index].1.book, &replaced[index - 1].1.book);
            let least_useful = (1..replaced.len()).rfind(has_rules_of_next).unwrap_or(REPLACED_MAX);
            replaced.remove(least_useful);
        }
        // Without a runtime, the memory is freed by a later call.
        if let Ok(runtime) = Handle::try_current() {
            let replaced = Arc::downgrade(&self.replaced);
            runtime.spawn(async move {
                sleep(KEPT_FOR).await;
                if let Some(replaced) = replaced.upgrade() {
                    drop_expired(&mut replaced.lock());
                }
            });
        }
        Some(old)
    }

    /// The sets that were active in the last minute, newest first.
    #[must_use]
    pub fn replaced(&self) -> Vec<Arc<Active<M>>> {
        let mut replaced = self.replaced.lock();
        drop_expired(&mut replaced);
        replaced.iter().map(|(_, rules)| Arc::clone(rules)).collect()
    }
}

fn has_same_files(one: &RuleBook, other: &RuleBook) -> bool {
    one.domains.values().map(Domain::written_source).eq(other.domains.values().map(Domain::written_source))
}

fn drop_expired<M>(replaced: &mut Replaced<M>) {
    let now = Instant::now();
    replaced.retain(|&(until, _)| now < until);
}

#[cfg(test)]
mod tests {
    use leasehold_model::RulesVersion;

    use super::*;

    fn rules(version: u64) -> Arc<Active<()>> {
        let book = Arc::new(RuleBook { version: RulesVersion(version), ..RuleBook::default() });
        Arc::new(Active { book, meters: (), region: None })
    }

    #[test]
    fn only_the_last_four_sets_are_kept() {
        let history = RuleHistory::default();
        for version in 1..=7 {
            history.activate(rules(version));
        }
        let versions: Vec<_> = history.replaced().iter().map(|rules| rules.book.version.0).collect();
        assert_eq!(versions, [6, 5, 4, 3]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_replaced_set_is_freed_after_a_minute() {
        let (history, first) = (RuleHistory::default(), rules(1));
        history.activate(Arc::clone(&first));
        history.activate(rules(2));

        sleep(Duration::from_secs(59)).await;
        assert_eq!(Arc::strong_count(&first), 2);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(Arc::strong_count(&first), 1);
    }
}
