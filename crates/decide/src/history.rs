//! The active rule set, and those that it has just replaced.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use leasehold_limit::rules::Domain;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::task::AbortHandle;
use tokio::time::{Instant, sleep_until};

use crate::{Active, RetryWindow};

/// Settlements tell by the replaced sets that the regions have just changed, so a short retry window does not apply.
const KEPT_MIN: Duration = Duration::from_secs(60);
/// The newest sets, which are the last to be thinned out.
const RECENT: usize = 4;
/// A set can take many megabytes. Two older sets cover a retry window of overrides: one stands for the changes that are arriving,
/// while the other expires.
const REPLACED_MAX: usize = RECENT + 2;

/// A set, and the time until which it is kept.
type Kept<M> = (Instant, Arc<Active<M>>);
/// Newest first.
type Replaced<M> = VecDeque<Kept<M>>;

/// What a [`Host`](crate::Host) keeps its rules in.
#[derive(Debug)]
pub struct RuleHistory<M> {
    active: ArcSwapOption<Active<M>>,
    replaced: Arc<Mutex<Replaced<M>>>,
    /// How long a replaced set is kept.
    retry_window: RetryWindow,
    /// The one task that frees expired sets. A task for each change would pile up in a long window.
    expiry: Mutex<Option<AbortHandle>>,
}

impl<M> Default for RuleHistory<M> {
    fn default() -> Self {
        Self::new(RetryWindow::default())
    }
}

impl<M> RuleHistory<M> {
    /// Keeps each replaced set for the value that `retry_window` has when the set is replaced, and at least a minute.
    #[must_use]
    pub fn new(retry_window: RetryWindow) -> Self {
        Self {
            active: ArcSwapOption::empty(),
            replaced: Arc::default(),
            retry_window,
            expiry: Mutex::default(),
        }
    }

    /// A handle to the window that it follows.
    #[must_use]
    pub fn retry_window(&self) -> RetryWindow {
        self.retry_window.clone()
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
        replaced.push_front((Instant::now() + self.retry_window.get().max(KEPT_MIN), Arc::clone(&old)));
        trim(&mut replaced);
        // Without a runtime, the memory is freed by a later call.
        if let Ok(runtime) = Handle::try_current() {
            let task = runtime.spawn(free_when_expired(Arc::downgrade(&self.replaced)));
            if let Some(earlier) = self.expiry.lock().replace(task.abort_handle()) {
                earlier.abort();
            }
        }
        Some(old)
    }

    /// The replaced sets that are still kept, newest first.
    #[must_use]
    pub fn replaced(&self) -> Vec<Arc<Active<M>>> {
        let mut replaced = self.replaced.lock();
        trim(&mut replaced);
        replaced.iter().map(|(_, rules)| Arc::clone(rules)).collect()
    }
}

/// Removes the sets that have expired, and one beyond [`REPLACED_MAX`].
fn trim<M: Send + Sync + 'static>(replaced: &mut Replaced<M>) {
    let now = Instant::now();
    let (kept, mut removed): (Replaced<M>, _) = replaced.drain(..).partition(|&(until, _)| now < until);
    *replaced = kept;
    if replaced.len() > REPLACED_MAX {
        removed.extend(remove_least_useful(replaced));
    }
    // Freeing a large set takes longer than a proxy waits for a check.
    if let Some(runtime) = Handle::try_current().ok().filter(|_| !removed.is_empty()) {
        runtime.spawn_blocking(move || drop(removed));
    }
}

/// Removes a set whose files are all in the sets beside it, or else the oldest.
fn remove_least_useful<M>(replaced: &mut Replaced<M>) -> Option<Kept<M>> {
    let has_files_in =
        |index: usize, others: &[usize]| has_texts_in(replaced, index, others, Domain::written_source);
    let is_redundant =
        |&index: &usize| has_texts_in(replaced, index, &[index - 1, index + 1], |domain| &domain.source);
    let oldest = replaced.len() - 1;
    let is_inside_run =
        |&index: &usize| has_files_in(index, &[index - 1]) && has_files_in(index, &[index + 1]);
    if let Some(index) = (RECENT..oldest).chain((1..RECENT).rev()).find(is_inside_run) {
        // Each stored override makes a new set. The two ends of such a run have a key's counters before and after its override.
        merge_into_older(replaced, index)
    } else if let Some(index) = (1..oldest).rfind(is_redundant) {
        // Applying a folder makes a set for each domain. The neighbours have its overrides too, so no retry needs it.
        merge_into_older(replaced, index)
    } else if let Some(index) = (1..=oldest).rfind(|&index| has_files_in(index, &[index - 1])) {
        // An override seldom changes a request's counters, so it matters less than a file.
        replaced.remove(index)
    } else if let Some(index) = (1..oldest).rfind(|&index| has_files_in(index, &[index - 1, index + 1])) {
        // Its files remain, although with other overrides.
        merge_into_older(replaced, index)
    } else {
        replaced.pop_back()
    }
}

/// Whether each domain of the set at `index` has the same `text` in one of the `others`.
fn has_texts_in<M>(
    replaced: &Replaced<M>,
    index: usize,
    others: &[usize],
    text: fn(&Domain) -> &str,
) -> bool {
    replaced[index].1.book.domains.values().all(|domain| {
        let mut same_domain = others.iter().filter_map(|&at| replaced[at].1.book.domains.get(&domain.name));
        same_domain.any(|other| text(other) == text(domain))
    })
}

/// Removes a set, whose older neighbour must then last as long as it would have.
fn merge_into_older<M>(replaced: &mut Replaced<M>, index: usize) -> Option<Kept<M>> {
    replaced[index + 1].0 = replaced[index].0;
    replaced.remove(index)
}

/// Ends when no set is left.
async fn free_when_expired<M: Send + Sync + 'static>(replaced: Weak<Mutex<Replaced<M>>>) {
    let next_expiry = || {
        let replaced = replaced.upgrade()?;
        let mut replaced = replaced.lock();
        trim(&mut replaced);
        replaced.iter().map(|&(until, _)| until).min()
    };
    while let Some(at) = next_expiry() {
        sleep_until(at).await;
    }
}

#[cfg(test)]
mod tests {
    use std::thread::{self, ThreadId};

    use leasehold_limit::KeySecret;
    use leasehold_limit::rules::{RuleBook, StoredOverride, StoredOverrides, parse};
    use leasehold_model::RulesVersion;
    use tokio::time::sleep;

    use super::*;

    fn rules(version: u64) -> Arc<Active<()>> {
        let book = Arc::new(RuleBook { version: RulesVersion(version), ..RuleBook::default() });
        Arc::new(Active { book, meters: (), region: None })
    }

    #[test]
    fn the_last_four_sets_and_two_early_ones_are_kept() {
        let history = RuleHistory::default();
        for version in 1..=11 {
            history.activate(rules(version));
        }
        let versions: Vec<_> = history.replaced().iter().map(|rules| rules.book.version.0).collect();
        assert_eq!(versions, [10, 9, 8, 7, 2, 1]);
    }

    /// Ten domains, of which the first `changed` have their new file.
    fn during_a_change(changed: u64) -> Arc<Active<()>> {
        let domains = (0..10).map(|index| {
            let limit = if index < changed { "new" } else { "old" };
            let text = format!("domain: d{index}\nlimits: [{{ name: {limit}, limit: 1/s }}]\n");
            (index.to_string(), parse("rules.yaml", &text, &KeySecret::new([1; 16])).expect("valid rules"))
        });
        let book = RuleBook::new(RulesVersion(changed), domains.collect()).expect("different domains");
        Arc::new(Active { book: Arc::new(book), meters: (), region: None })
    }

    #[tokio::test(start_paused = true)]
    async fn every_old_file_is_kept_for_a_minute_when_many_domains_change_in_turn() {
        let (history, mut replaced_at) = (RuleHistory::default(), Vec::new());
        history.activate(during_a_change(0));
        for changed in 1..=10 {
            history.activate(during_a_change(changed));
            replaced_at.push(Instant::now());
            sleep(Duration::from_secs(1)).await;
        }
        for (index, at) in replaced_at.into_iter().enumerate() {
            sleep_until(at + Duration::from_secs(60) - Duration::from_millis(1)).await;
            let name = format!("d{index}");
            let has_old_file = |rules: &Arc<Active<()>>| rules.book.domains[&*name].source.contains("old");
            assert!(history.replaced().iter().any(has_old_file), "{name}");
        }
    }

    /// The ten domains with their new files. The last has a stored override for each of `users`.
    fn with_overrides(version: u64, users: &[&str]) -> Arc<Active<()>> {
        let read = |text: &str| parse("rules.yaml", text, &KeySecret::new([1; 16])).expect("valid rules");
        let domains = (0..10).map(|index| {
            let text = format!("domain: d{index}\nlimits: [{{ name: new, limit: 1/s }}]\n");
            let (domain, mut stored) = (read(&text), StoredOverrides::default());
            for &user in users.iter().filter(|_| index == 9) {
                let values = [("user".to_owned(), user.to_owned())];
                stored.set(&domain, StoredOverride::new("new".to_owned(), values.into(), "9/s".to_owned()));
            }
            (index.to_string(), read(&stored.append_to(&text).expect("few overrides")))
        });
        let book = RuleBook::new(RulesVersion(version), domains.collect()).expect("different domains");
        Arc::new(Active { book: Arc::new(book), meters: (), region: None })
    }

    #[test]
    fn the_set_before_overrides_is_kept_when_many_domains_have_just_changed() {
        let history = RuleHistory::default();
        for changed in 0..=10 {
            history.activate(during_a_change(changed));
        }
        let users = ["a", "b", "c", "d", "e", "f"];
        for (version, count) in (11..).zip(1..=users.len()) {
            history.activate(with_overrides(version, &users[..count]));
            let versions: Vec<_> = history.replaced().iter().map(|rules| rules.book.version.0).collect();
            assert!(versions.contains(&10) && versions.contains(&0), "{count} overrides: {versions:?}");
        }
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

    #[tokio::test(start_paused = true)]
    async fn no_set_is_freed_on_a_thread_of_the_runtime() {
        struct Meters(Arc<Mutex<Vec<ThreadId>>>);
        impl Drop for Meters {
            fn drop(&mut self) {
                self.0.lock().push(thread::current().id());
            }
        }
        let (history, freed_on) = (RuleHistory::default(), Arc::default());
        for _ in 0..10 {
            let meters = Meters(Arc::clone(&freed_on));
            history.activate(Arc::new(Active { book: Arc::default(), meters, region: None }));
        }
        sleep(Duration::from_secs(61)).await;
        assert_eq!(freed_on.lock().iter().filter(|&&id| id != thread::current().id()).count(), 9);
    }

    #[tokio::test(start_paused = true)]
    async fn many_changes_in_a_long_window_leave_six_sets_and_one_task_until_it_ends() {
        let (history, last) = (RuleHistory::default(), rules(100));
        history.retry_window().set_seconds(3_600);
        for next in (1..100).map(rules).chain([Arc::clone(&last), rules(101)]) {
            history.activate(next);
            sleep(Duration::from_secs(1)).await;
        }
        let tasks = || Handle::current().metrics().num_alive_tasks();
        assert_eq!((history.replaced().len(), tasks()), (REPLACED_MAX, 1));

        sleep(Duration::from_secs(3_598)).await;
        assert_eq!(Arc::strong_count(&last), 2);
        sleep(Duration::from_secs(2)).await;
        assert_eq!((Arc::strong_count(&last), tasks()), (1, 0));
    }
}
