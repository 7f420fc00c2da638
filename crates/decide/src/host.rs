//! What an engine needs of the process that it decides in: the rules in force, and somebody who counts.

use std::sync::Arc;
use std::time::{SystemTime, UNIX_EPOCH};

use leasehold_limit::check::{Answer, Request};
use leasehold_limit::rules::{Matched, RuleBook};
use leasehold_model::{Key, Nanos, WallTime};

use crate::engine::nanos;
use crate::{Readiness, Region, region};

/// The process around an engine. It is on the way of every request: what takes longer than a few atomics is done when the
/// rules are swapped.
pub trait Host: Send + Sync + 'static {
    /// What is resolved for a rule set when it comes into force, such as the counters of its rules.
    type Meters: Send + Sync;

    /// The rule set in force. `None`: it isn't known yet.
    fn active(&self) -> Option<Arc<Active<Self::Meters>>>;

    /// The rule set of before a restart. Until [`Self::active`] is known, proxies are answered as it declares, because
    /// they may fail open on an error. Other callers get the error, and can try another server.
    fn last_known(&self) -> Option<Arc<Active<Self::Meters>>> {
        None
    }

    /// Whether traffic should come here, whatever the authority says.
    fn readiness(&self) -> Readiness;

    /// Whether `book` names counters differently from their owners, so that no owner may be asked under it.
    fn is_offline(&self, book: &RuleBook) -> bool {
        let _ = book;
        false
    }

    /// The wall clock. It is read once, to align the windows of `best_effort` counters.
    #[expect(clippy::disallowed_methods, reason = "read once, so a later step changes nothing")]
    fn wall(&self) -> WallTime {
        WallTime(nanos(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()).0)
    }

    /// Counts one decided request, peeks aside.
    fn decided(&self, meters: &Self::Meters, answer: &Answer, took: Nanos);

    /// Sees one decided request, peeks aside, with what it asked for.
    fn asked(&self, active: &Active<Self::Meters>, request: &Request<'_>, answer: &Answer) {
        let _ = (active, request, answer);
    }

    /// Counts one request that no rule applied to.
    fn unmatched(&self, domain_known: bool);

    /// Notes a request that found no room for a counter.
    fn full(&self, domain: &str);
}

/// One rule set, with what was resolved when it came into force.
#[derive(Debug)]
pub struct Active<M> {
    /// The rules.
    pub book: Arc<RuleBook>,
    /// What its host counts by.
    pub meters: M,
    /// Where it is decided. `None`: nowhere in particular, and limits with `scope: region` count as one.
    pub region: Option<Region>,
}

impl<M> Active<M> {
    /// The counter that a matched rule is charged to here. `None`: it refuses what lacks an attribute.
    #[must_use]
    pub fn counter(&self, matched: &Matched) -> Option<Key> {
        let key = region::counter(self.region.as_ref(), &matched.rule, matched.key?);
        Some(
            region::locate(self.region.as_ref(), matched, key, region::Route::ByRule)
                .map_or(key, |(located, _)| located),
        )
    }
}
