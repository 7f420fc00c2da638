//! A circuit breaker per shard, so that requests do not wait for an owner that is known to be down.
//!
//! Invariant: requests never open it. A timeout only starts probes, which have their own deadline and charge nothing, so
//! a caller with a tiny deadline cannot switch off a healthy shard. The first probe that is answered closes it.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_limit::TokenRequest;
use leasehold_limit::rules::Lease;
use leasehold_model::{Key, ShardId};
use leasehold_shard::{Acquire, Demand, LimitSpec};
use parking_lot::Mutex;
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use crate::{Authority, LeaseSettings, ProposeError};

/// Probes go unanswered this long before the breaker opens: more than a round trip between regions.
const OPEN_AFTER: Duration = Duration::from_millis(250);
/// An outage this long is no leader election, so the breaker is open for callers with any timeout.
const ELECTION_MAX: Duration = Duration::from_secs(3);
/// Probes overlap, so that a lost one delays closing by this interval and not by its timeout.
const PROBE_INTERVAL: Duration = Duration::from_millis(200);
/// Probing begins at most this often. An overloaded shard is late all the time, and a probe for each timeout would add to its load.
const RESTART_INTERVAL: Duration = Duration::from_millis(100);
const _: () =
    assert!(RESTART_INTERVAL.as_nanos() <= OPEN_AFTER.as_nanos(), "an answered probe must not open it");
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// A probe that fails this quickly closes the breaker: the authority knows that it has no connection, answers at once, and
/// recovers the moment it has one.
const FAST_FAILURE: Duration = Duration::from_millis(5);
/// After this many probes without a request for the shard (30 s), probing stops and the breaker closes.
const IDLE_PROBES_MAX: u32 = 150;

/// Timeouts at a healthy shard are logged at most this often.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// The shards that are being probed.
#[derive(Debug)]
pub(crate) struct Breaker {
    outages: Mutex<BTreeMap<ShardId, Outage>>,
    /// Whether `outages` has entries: healthy requests take no lock.
    probing: AtomicBool,
    warned_at: OnceLock<Arc<Mutex<Option<Instant>>>>,
}

#[derive(Debug)]
struct Outage {
    /// When the request that timed out began.
    since: Instant,
    first_probe_at: Instant,
    requested_since_probe: Arc<AtomicBool>,
    /// Ends when the shard answers.
    probes: JoinHandle<()>,
}

impl Outage {
    fn is_over(&self, now: Instant) -> bool {
        self.probes.is_finished() && now >= self.first_probe_at + RESTART_INTERVAL
    }
}

impl Drop for Outage {
    fn drop(&mut self) {
        self.probes.abort();
    }
}

/// A peek at one counter that only its owner can answer.
#[derive(Debug)]
pub(crate) struct Probe {
    limits: [LimitSpec; 1],
    terms: [LeaseSettings; 1],
    acquire: Acquire,
}

impl Probe {
    pub(crate) fn new(key: Key, spec: &LimitSpec, terms: LeaseSettings) -> Self {
        // A probe must not repeat the request's operation or lockout, which the stored form of a limit omits.
        let spec = LimitSpec { limit: spec.limit.stored(), ..*spec };
        let demands = vec![Demand { key, limit: 0, ask: TokenRequest::PEEK, shadow: false }];
        let terms = [LeaseSettings { lease: Lease::Never, ..terms }];
        Self { limits: [spec], terms, acquire: Acquire { demands, ..Acquire::default() } }
    }

    /// Whether the shard answered, if that ends the probing. `None`: the probe timed out.
    async fn send<A: Authority>(self: Arc<Self>, authority: Arc<A>) -> Option<bool> {
        let sent = Instant::now();
        let deadline = Some(sent + PROBE_TIMEOUT);
        let reply = authority.preview(&self.limits, &self.terms, &self.acquire, deadline).await;
        // Overload is no outage: it must not let `allow` rules pass.
        let answered = reply != Err(ProposeError::Unreachable);
        (answered || sent.elapsed() < FAST_FAILURE).then_some(answered)
    }
}

impl Breaker {
    pub(crate) const fn new() -> Self {
        Self {
            outages: Mutex::new(BTreeMap::new()),
            probing: AtomicBool::new(false),
            warned_at: OnceLock::new(),
        }
    }

    /// Whether any breaker may be open.
    pub(crate) fn is_probing(&self) -> bool {
        self.probing.load(Relaxed)
    }

    /// How many breakers are open for callers with a short timeout.
    pub(crate) fn open_count(&self, now: Instant) -> usize {
        let is_open = |outage: &&Outage| !outage.is_over(now) && now >= outage.first_probe_at + OPEN_AFTER;
        self.outages.lock().values().filter(is_open).count()
    }

    /// Whether a caller that would wait for `timeout` should skip the shard.
    ///
    /// A caller whose timeout is longer than the outage so far still waits, and so rides out a leader election.
    pub(crate) fn is_open(&self, shard: ShardId, timeout: Duration, now: Instant) -> bool {
        let mut outages = self.outages.lock();
        outages.retain(|_, outage| !outage.is_over(now));
        self.probing.store(!outages.is_empty(), Relaxed);
        outages.get(&shard).is_some_and(|outage| {
            outage.requested_since_probe.store(true, Relaxed);
            now >= outage.first_probe_at + OPEN_AFTER && now >= outage.since + timeout.min(ELECTION_MAX)
        })
    }

    /// Starts probing a shard after a request that began at `since` timed out, unless it is being probed or just was.
    pub(crate) fn start_probing<A: Authority>(
        &self,
        authority: &Arc<A>,
        shard: ShardId,
        probe: Probe,
        since: Instant,
    ) {
        let (now, mut outages) = (Instant::now(), self.outages.lock());
        if outages.get(&shard).is_some_and(|outage| !outage.is_over(now)) {
            return;
        }
        let requested_since_probe = Arc::new(AtomicBool::new(false));
        let probes =
            probe_until_answered(Arc::clone(authority), Arc::new(probe), Arc::clone(&requested_since_probe));
        let (warned_at, waited) = (Arc::clone(self.warned_at.get_or_init(Arc::default)), since.elapsed());
        let probes = tokio::spawn(async move {
            let mut probes = std::pin::pin!(probes);
            let Ok(answered) = timeout(OPEN_AFTER, &mut probes).await else {
                tracing::info!(shard = shard.0, "circuit breaker opened");
                let answered = probes.await;
                tracing::info!(shard = shard.0, answered, "circuit breaker closed");
                return;
            };
            let mut warned_at = warned_at.lock();
            if answered && warned_at.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
                *warned_at = Some(Instant::now());
                tracing::warn!(
                    shard = shard.0,
                    ?waited,
                    "a check timed out although this shard answers; if this repeats, raise the caller's timeout, \
                     authorize.timeout_ms, or the library's authority.patience"
                );
            }
        });
        outages.insert(shard, Outage { since, first_probe_at: now, requested_since_probe, probes });
        self.probing.store(true, Relaxed);
    }
}

/// Returns false if it stopped because no request needs the shard, or the authority fails fast by itself.
async fn probe_until_answered<A: Authority>(
    authority: Arc<A>,
    probe: Arc<Probe>,
    requested_since_probe: Arc<AtomicBool>,
) -> bool {
    let mut pending = JoinSet::new();
    let mut idle = 0;
    while idle < IDLE_PROBES_MAX {
        pending.spawn(Arc::clone(&probe).send(Arc::clone(&authority)));
        let mut next = std::pin::pin!(sleep(PROBE_INTERVAL));
        loop {
            tokio::select! {
                biased;
                Some(answered) = pending.join_next() => {
                    if let Ok(Some(answered)) = answered {
                        return answered;
                    }
                }
                () = &mut next => break,
            }
        }
        idle = if requested_since_probe.swap(false, Relaxed) { 0 } else { idle + 1 };
    }
    false
}
