//! Detects that this node's scheduling stalls or disk syncs take much longer than its peers', and transfers
//! its leaderships.
//!
//! Invariant: a node is slow only in comparison with a majority of its region, so nothing moves when all are slow.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::{Buf, Bytes};
use leasehold_consensus::transport::{Access, Incoming, Refusal};
use leasehold_model::{Nanos, NodeId};
use leasehold_placement::NodeState;
use tokio::time::Instant;

use super::services::HAND_OVER_TIMEOUT;
use super::{Inner, each_second};
use crate::clock::{Clock, SystemClock};
use crate::peers::calls::DELAY;
use crate::peers::fan_out::FanOut;
use crate::warnings::alarms::Alarm;

/// Stalls are measured by how much a sleep of this length overruns.
const PROBE_EVERY: Nanos = Nanos::from_millis(20);
/// A delay counts only if it lasts for this many consecutive seconds.
const WINDOW_SECONDS: usize = 4;
/// A shorter delay is never slow. It is a proxy's usual deadline for a check.
const SLOW_MIN: Nanos = Nanos::from_millis(20);
/// How many times longer than its peers' a node's delay has to be.
const SLOW_FACTOR: u64 = 4;
/// A node takes no leadership for this long after it was last slow. The time doubles with each relapse, because a node under a
/// CPU quota is fast as long as it leads nothing.
const LEADERSHIP_BAN_MIN: Duration = Duration::from_secs(15);
const LEADERSHIP_BAN_MAX: Duration = Duration::from_secs(600);
/// A peer that takes longer to report its delay does not count as fast.
const PEER_DELAY_TIMEOUT: Duration = Duration::from_millis(500);

/// This node's recent delays.
#[derive(Default)]
struct Delays {
    /// For each second, newest first.
    window: [Nanos; WINDOW_SECONDS],
    /// The time of a sync in the last second that had any.
    last_sync: Nanos,
    seconds_since_sync: u32,
}

impl Delays {
    fn add(&mut self, stall: Nanos, sync: Option<Nanos>) {
        self.last_sync = sync.unwrap_or(self.last_sync);
        self.seconds_since_sync = if sync.is_some() { 0 } else { self.seconds_since_sync.saturating_add(1) };
        self.window.rotate_right(1);
        self.window[0] = if self.is_disk_idle() { stall } else { stall.max(self.last_sync) };
    }

    /// A quiet node does not sync in every second.
    const fn is_disk_idle(&self) -> bool {
        self.seconds_since_sync > 1
    }

    fn least(&self) -> Nanos {
        self.window.into_iter().min().unwrap_or(Nanos::ZERO)
    }

    /// The median. An idle disk is no faster than at its last sync, or busy nodes would look slow beside it.
    fn for_peers(&self) -> Nanos {
        let mut sorted = self.window;
        sorted.sort_unstable();
        let median = sorted[WINDOW_SECONDS / 2];
        if self.is_disk_idle() { median.max(self.last_sync) } else { median }
    }
}

/// Runs until the node stops.
pub(super) async fn watch(inner: Arc<Inner>) {
    let Some(services) = inner.services.get() else { return };
    let (stalls, reported) = (start_probe(), serve(&inner));
    let (mut tick, mut delays) = (each_second(), Delays::default());
    let (mut leadership_ban, mut slow_at) = (LEADERSHIP_BAN_MIN, None::<Instant>);
    loop {
        tick.tick().await;
        let stall = Nanos(stalls.swap(0, Relaxed));
        delays.add(stall, inner.log.take_sync_time());
        reported.store(delays.for_peers().0, Relaxed);
        if delays.least() >= SLOW_MIN && is_outlier(delays.least(), &delays_of_peers(&inner).await) {
            if !inner.alarms.is_raised(Alarm::Slow) {
                let is_relapse = slow_at.is_some_and(|at| at.elapsed() < leadership_ban + LEADERSHIP_BAN_MAX);
                leadership_ban = if is_relapse {
                    (leadership_ban * 2).min(LEADERSHIP_BAN_MAX)
                } else {
                    LEADERSHIP_BAN_MIN
                };
            }
            slow_at = Some(Instant::now());
            let (stall, sync) = (stall.millis_ceil(), delays.last_sync.millis_ceil());
            let text = format!(
                "it is slower than its peers and gives up leadership: stalls of {stall} ms, disk syncs of {sync} ms; check its CPU quota and disk"
            );
            inner.alarms.raise(Alarm::Slow, text, leadership_ban);
            services.coordinator.step_down(HAND_OVER_TIMEOUT).await;
        }
    }
}

/// Whether the peers that are much faster make a majority of the region.
fn is_outlier(own: Nanos, peers: &[Option<Nanos>]) -> bool {
    let faster = peers.iter().flatten().filter(|peer| peer.0.saturating_mul(SLOW_FACTOR) <= own.0);
    2 * faster.count() > peers.len() + 1
}

async fn delays_of_peers(inner: &Inner) -> Vec<Option<Nanos>> {
    let control = Arc::clone(&inner.control.borrow());
    let region = control
        .nodes()
        .values()
        .filter(|node| *node.region == *inner.config.region && node.standing != NodeState::Dead);
    let peers: Vec<NodeId> = region.map(|node| node.id).filter(|node| *node != inner.data.node()).collect();
    let fan_out = FanOut { kind: DELAY, payload: Bytes::new(), within: PEER_DELAY_TIMEOUT };
    let replies = fan_out.call(&inner.transport, peers).await;
    replies.into_iter().map(|reply| reply.answer?.try_get_u64_le().ok().map(Nanos)).collect()
}

/// Registers the `DELAY` handler, which reports the value of the returned atomic to peers.
fn serve(inner: &Inner) -> Arc<AtomicU64> {
    let delay_ns = Arc::new(AtomicU64::new(0));
    let reported = Arc::clone(&delay_ns);
    inner.transport.register(DELAY, Access::Members, move |_: Incoming| {
        std::future::ready(Ok::<_, Refusal>(Bytes::copy_from_slice(&reported.load(Relaxed).to_le_bytes())))
    });
    delay_ns
}

/// Starts measuring stalls, until the result is dropped. The probe has its own thread, so a busy runtime does
/// not count as a stall.
fn start_probe() -> Arc<AtomicU64> {
    let stalls_ns = Arc::new(AtomicU64::new(0));
    let weak = Arc::downgrade(&stalls_ns);
    if let Err(error) = std::thread::Builder::new().name("stall-probe".to_owned()).spawn(move || probe(&weak))
    {
        tracing::warn!(%error, "stalls of this process can't be measured");
    }
    stalls_ns
}

/// Adds up the stalls, each weighted by the fraction of a second that it lasts. One second's sum is then the
/// expected length of the stall that a request at a random time hits.
fn probe(stalls_ns: &Weak<AtomicU64>) {
    while let Some(sum) = stalls_ns.upgrade() {
        let due = SystemClock.boot().0.saturating_add(PROBE_EVERY.0);
        std::thread::sleep(Duration::from_nanos(PROBE_EVERY.0));
        let late = SystemClock.boot().0.saturating_sub(due);
        sum.fetch_add(late.saturating_mul(late) / Nanos::from_secs(1).0, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_node_with_a_slow_disk_is_neither_slow_nor_fast() {
        let (mut delays, sync) = (Delays::default(), Nanos::from_millis(30));
        (0..WINDOW_SECONDS).for_each(|_| delays.add(Nanos::ZERO, Some(sync)));
        assert_eq!((delays.least(), delays.for_peers()), (sync, sync));
        (0..60).for_each(|_| delays.add(Nanos::ZERO, None));
        assert_eq!((delays.least(), delays.for_peers()), (Nanos::ZERO, sync));
    }

    #[test]
    fn a_node_is_slow_only_beside_a_fast_majority() {
        let (fast, slow) = (Some(Nanos::from_millis(2)), Some(Nanos::from_millis(40)));
        let check = |peers: &[Option<Nanos>]| is_outlier(Nanos::from_millis(60), peers);
        assert!(check(&[fast, fast]) && check(&[fast, slow, fast, fast]));
        assert!(!check(&[]) && !check(&[slow, slow]) && !check(&[fast, slow]) && !check(&[fast, None]));
    }
}
