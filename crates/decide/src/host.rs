//! The [`Host`] trait: the process that supplies an engine with rules and records its metrics.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use leasehold_limit::check::{Answer, Request};
use leasehold_limit::rules::{Matched, RuleBook};
use leasehold_model::{Key, Nanos, WallTime};

use crate::{Readiness, Region, RetryWindow, region};

/// The process around an engine. Its methods run for every request, so anything slower than a few atomic operations should
/// be done once, when the rules change.
pub trait Host: Send + Sync + 'static {
    /// Data prepared once per rule set, such as the metric handles of its rules.
    type Meters: Send + Sync;

    /// The active rule set. `None` until it is loaded.
    fn active(&self) -> Option<Arc<Active<Self::Meters>>>;

    /// The rule sets that were active recently, newest first. They answer retries of the requests that they decided.
    fn replaced(&self) -> Vec<Arc<Active<Self::Meters>>> {
        Vec::new()
    }

    /// How long a request id that was charged during an outage is not charged again. The engine keeps the handle.
    fn retry_window(&self) -> RetryWindow {
        RetryWindow::default()
    }

    /// The rule set saved before a restart. Until [`Self::active`] is known, proxies are answered
    /// as it declares, because they may fail open on an error. Other callers get the error, and can
    /// try another server.
    fn last_known(&self) -> Option<Arc<Active<Self::Meters>>> {
        None
    }

    /// The process's readiness, apart from the authority's health.
    fn readiness(&self) -> Readiness;

    /// Whether `book` derives other counter keys than the cluster does. No owner may then be asked, and failure modes decide.
    fn is_offline(&self, book: &RuleBook) -> bool {
        let _ = book;
        false
    }

    /// The wall clock. It is read once, to align the windows of `best_effort` counters.
    #[expect(clippy::disallowed_methods, reason = "read once, so a later step changes nothing")]
    fn wall(&self) -> WallTime {
        WallTime(Nanos::from(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()).0)
    }

    /// A random number that tells one reservation from all others.
    fn nonce(&self) -> u64 {
        RandomState::new().hash_one(())
    }

    /// Records the metrics of one decided request. Not called for peeks.
    fn decided(&self, meters: &Self::Meters, answer: &Answer, took: Nanos);

    /// Observes one decided request, for hot key sampling. Not called for peeks.
    fn asked(&self, active: &Active<Self::Meters>, request: &Request<'_>, answer: &Answer) {
        let _ = (active, request, answer);
    }

    /// Counts one request that no rule applied to.
    fn unmatched(&self, domain_known: bool);

    /// Counts a request that hit the domain's key limit.
    fn full(&self, domain: &str);

    /// Counts a valid request that got [`CheckError::Overloaded`](crate::CheckError::Overloaded) instead of a decision.
    fn rejected(&self) {}
}

/// An active rule set, with the data prepared for it.
#[derive(Debug)]
pub struct Active<M> {
    /// The rules.
    pub book: Arc<RuleBook>,
    /// The host's metric handles.
    pub meters: M,
    /// This process's region. Without one, limits with `scope: region` have a single counter.
    pub region: Option<Region>,
}

impl<M> Active<M> {
    /// The counter that a matched rule is charged to here. `None` if the request lacks a required attribute.
    #[must_use]
    pub fn counter(&self, matched: &Matched) -> Option<Key> {
        let key = region::key_in_rule_scope(self.region.as_ref(), &matched.rule, matched.key?);
        // A global rule uses this region's counter, unless it has each key decided in a single region.
        Some(
            region::copy_or_share(
                self.region.as_ref(),
                matched,
                key,
                region::CopyChoice::LocalUnlessSingleOwner,
            )
            .map_or(key, |(located, _)| located),
        )
    }
}
