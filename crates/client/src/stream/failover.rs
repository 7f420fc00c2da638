//! Finds a node for the primary stream, and later a better one: a local one while it uses another region, or another once
//! its node is silent or not ready.
//!
//! Invariant: the stream leaves its node only when the next one has completed a handshake. A pause of this process or of
//! the whole cluster therefore moves nothing.

use std::future::pending;
use std::iter;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use leasehold_model::NodeId;
use leasehold_task::Staggered;
use leasehold_wire::lease::COPIES_LEVEL;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::backoff::{Backoff, jitter};
use super::connection::{Connection, Ended, Role, SILENCE_MAX, handshake};
use super::picker::NodePicker;

/// Between probes of the local region. The first is soon, because a load balancer may only have chosen a node that stops.
const LOCAL_PROBE_BACKOFF: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(5);
/// While its node is not ready, a holder probes one address this often.
const READINESS_PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// Probes before the first pause. One address may lead to several nodes.
const QUICK_PROBES_MIN: usize = 3;
/// For a handshake with an alternative. A load balancer may choose the silent node again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);
/// How long an unanswered attempt to connect delays the next. A unit test's scripted node expects one stream at a time.
const NEXT_ATTEMPT_AFTER: Duration = if cfg!(test) { Duration::from_secs(60) } else { ATTEMPT_TIMEOUT };

/// Connects to the picker's next address. While an attempt is unanswered, others begin: on the alternatives except
/// `avoided`, or else twice on the same address, which may lead to several nodes. Returns the first acceptable connection or
/// the last result, with its address's index.
pub(super) async fn connect_to_next<'a>(
    shared: &'a Arc<Shared>,
    picker: &mut NodePicker,
    avoided: Option<usize>,
) -> (usize, Result<Connection<'a>, Ended>) {
    let picked = picker.next(shared.random());
    let mut others = picker.untried_alternatives(shared.random());
    others.retain(|&index| index != picked && Some(index) != avoided);
    let others = if others.is_empty() { vec![picked; 2] } else { others };
    let attempt = |index| async move { (index, handshake(shared, index, Role::Primary).await) };
    let mut attempts = Staggered::new(iter::once(picked).chain(others).map(attempt), NEXT_ATTEMPT_AFTER);
    let began = Instant::now();
    loop {
        let (index, result) = attempts.next().await.expect("an attempt is running");
        let has_raced = began.elapsed() >= NEXT_ATTEMPT_AFTER;
        if result.is_err() {
            picker.mark_failed(index);
        }
        let accepted =
            result.as_ref().ok().filter(|connection| picker.accept_handshake(index, connection.region()));
        if let Some(level) = accepted.map(Connection::feature_level) {
            if has_raced && level < COPIES_LEVEL {
                // An older node sends its notices to the newest stream, which may be one that has lost.
                drop((attempts, result));
                return attempt(index).await;
            }
            return (index, result);
        }
        if attempts.is_idle() {
            return (index, result);
        }
    }
}

/// Returns the connection that replaces the one to `current`, and the reason.
pub(super) async fn find_better_node<'a>(
    shared: &'a Arc<Shared>,
    picker: &mut NodePicker,
    current: NodeId,
    not_ready: &CancellationToken,
) -> (Connection<'a>, Ended) {
    let (alternatives, is_remote) = (picker.alternatives(shared.random()), picker.is_remote());
    let is_as_near = |other: &Connection<'_>| {
        is_remote || shared.config.region.as_deref().is_none_or(|own| own == other.region())
    };
    let is_acceptable = |other: &Connection<'_>| other.node() != current && is_as_near(other);
    // An older node would stop sending notices on this stream if the search reached it again.
    let may_search = shared.status.peer().is_some_and(|peer| peer.feature_level >= COPIES_LEVEL);
    let local_node = async {
        if is_remote {
            find_local_node(shared, picker).await
        } else {
            learn_regions(shared, picker).then(|()| pending()).await
        }
    };
    tokio::select! {
        biased;
        local = local_node, if is_remote || may_search => (local, Ended::LocalNodeBack),
        other = replace_silent_node(shared, &alternatives, is_acceptable), if may_search => {
            (other, Ended::Silent(SILENCE_MAX))
        }
        ready = not_ready.cancelled().then(|()| find_ready_node(shared, &alternatives, is_as_near)) => {
            (ready, Ended::ReadyNodeFound)
        }
    }
}

/// Probes each untried address. When the node stops, checks would otherwise wait for handshakes with other regions.
async fn learn_regions(shared: &Arc<Shared>, picker: &mut NodePicker) {
    for index in picker.unknown() {
        if let Ok(probe) = handshake(shared, index, Role::Direct).await {
            picker.is_local(index, probe.region());
        }
    }
}

/// Probes until a local node answers.
async fn find_local_node<'a>(shared: &'a Arc<Shared>, picker: &mut NodePicker) -> Connection<'a> {
    let mut backoff = Backoff::new(LOCAL_PROBE_BACKOFF);
    loop {
        sleep(backoff.next(shared.random())).await;
        for index in picker.local_candidates(shared.random()) {
            match handshake(shared, index, Role::Primary).await {
                Ok(connection) if picker.is_local(index, connection.region()) => return connection,
                Ok(_) | Err(_) => {}
            }
        }
    }
}

/// A node answers every request by its deadline, even without an owner. Silence beyond that is the node's own failure.
async fn replace_silent_node<'a>(
    shared: &'a Arc<Shared>,
    alternatives: &[usize],
    is_acceptable: impl Fn(&Connection<'_>) -> bool,
) -> Connection<'a> {
    let overdue_since = || shared.pending.lock().queues.primary.overdue_since;
    loop {
        let Some(since) = overdue_since() else {
            shared.request_expired.notified().await;
            continue;
        };
        sleep(SILENCE_MAX).await;
        let is_silent = || overdue_since() == Some(since);
        for &index in alternatives {
            if is_silent()
                && let Ok(Ok(other)) = timeout(ATTEMPT_TIMEOUT, handshake(shared, index, Role::Primary)).await
                && is_acceptable(&other)
                && is_silent()
            {
                return other;
            }
        }
    }
}

/// A node that is cut off from its cluster still serves a stream, but has old rules or none. The result may be the current node.
async fn find_ready_node<'a>(
    shared: &'a Arc<Shared>,
    alternatives: &[usize],
    is_as_near: impl Fn(&Connection<'_>) -> bool,
) -> Connection<'a> {
    let is_acceptable = |other: &Connection<'_>| other.is_ready() && is_as_near(other);
    for (attempts, &index) in (1..).zip(alternatives.iter().cycle()) {
        // In an outage every holder searches. So it probes with a direct stream, which gets no rules, and only its first pass is quick.
        if handshake(shared, index, Role::Direct).await.is_ok_and(|probe| is_acceptable(&probe))
            && let Ok(other) = handshake(shared, index, Role::Primary).await
            && is_acceptable(&other)
        {
            return other;
        }
        if attempts >= alternatives.len().max(QUICK_PROBES_MIN) {
            sleep(jitter(READINESS_PROBE_INTERVAL, shared.random())).await;
        }
    }
    pending().await
}
