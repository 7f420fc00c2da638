//! Statistics of a lease holder.
//!
//! Every decision increments a counter, so those counters are striped by thread to avoid contention.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use leasehold_lease::Totals;
use leasehold_limit::check::Source;
use leasehold_model::Nanos;

/// With more threads than this, some share a stripe.
const STRIPES: usize = 16;

static THREADS: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static STRIPE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % STRIPES;
}

/// Statistics since startup. All are monotonic except [`Counts::keys`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Decisions made by a counter's owner, for a single request or for several queued ones.
    pub by_owner: u64,
    /// Decisions made from a local lease.
    pub by_lease: u64,
    /// Denials served from the cache.
    pub by_deny_cache: u64,
    /// Decisions made from a fallback reserve or overshoot allowance.
    pub by_fallback: u64,
    /// Demands that got no decision.
    pub undecided: u64,
    /// Lease requests and exact checks sent to owners. One message can carry several.
    pub hops: u64,
    /// Requests that waited for an answer.
    pub waited: u64,
    /// Their total waiting time.
    pub waited_for: Nanos,
    /// Tokens put back because another limit denied the request.
    pub put_back: u64,
    /// Keys held now.
    pub keys: u64,
    /// Totals of the lease tables.
    pub wallet: Totals,
}

impl Counts {
    /// Decisions from all sources.
    #[must_use]
    pub const fn decisions(&self) -> u64 {
        self.by_owner
            .saturating_add(self.by_lease)
            .saturating_add(self.by_deny_cache)
            .saturating_add(self.by_fallback)
    }
}

/// The atomic counters behind [`Counts`].
#[derive(Debug, Default)]
pub(crate) struct Meters {
    stripes: [Stripe; STRIPES],
    undecided: AtomicU64,
    sent_to_owner: AtomicU64,
    waited: AtomicU64,
    waited_for_ns: AtomicU64,
    put_back: AtomicU64,
}

/// Aligned to avoid false sharing.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Stripe {
    sources: [AtomicU64; 4],
}

impl Meters {
    #[inline]
    pub(crate) fn decided(&self, source: Source) {
        let source = match source {
            Source::Owner => 0,
            Source::Lease => 1,
            Source::DenyCache => 2,
            Source::Fallback => 3,
        };
        self.stripes[STRIPE.with(|&stripe| stripe)].sources[source].fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn undecided(&self, demands: usize) {
        self.undecided.fetch_add(u64::try_from(demands).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    pub(crate) fn sent_to_owner(&self) {
        self.sent_to_owner.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn waited(&self, time: Nanos) {
        self.waited.fetch_add(1, Ordering::Relaxed);
        self.waited_for_ns.fetch_add(time.0, Ordering::Relaxed);
    }

    pub(crate) fn put_back(&self, units: u64) {
        self.put_back.fetch_add(units, Ordering::Relaxed);
    }

    pub(crate) fn read(&self, wallet: Totals, keys: usize) -> Counts {
        let source = |index: usize| {
            self.stripes.iter().map(|stripe| stripe.sources[index].load(Ordering::Relaxed)).sum::<u64>()
        };
        Counts {
            by_owner: source(0),
            by_lease: source(1),
            by_deny_cache: source(2),
            by_fallback: source(3),
            undecided: self.undecided.load(Ordering::Relaxed),
            hops: self.sent_to_owner.load(Ordering::Relaxed) + wallet.asks + wallet.resends,
            waited: self.waited.load(Ordering::Relaxed),
            waited_for: Nanos(self.waited_for_ns.load(Ordering::Relaxed)),
            put_back: self.put_back.load(Ordering::Relaxed),
            keys: u64::try_from(keys).unwrap_or(u64::MAX),
            wallet,
        }
    }
}
