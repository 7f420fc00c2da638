//! Checks for a misplaced data directory, which belongs to a different cluster than the seeds do. The check runs at startup
//! and whenever the node has no connected peer.
//!
//! Invariant: a node that fails the check at startup starts no replica until it passes. A node that fails it later is not
//! ready.

use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::transport::{ClusterId, Identity};
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{Inner, Phase, seeds, services};
use crate::error::StartError;
use crate::membership::misplaced::{ClusterProbe, misplaced_message};

const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const ISOLATED_CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Starts the services now, or in the background once the check passes.
pub(super) async fn start_unless_data_is_foreign(inner: &Arc<Inner>) -> Result<(), StartError> {
    let Some(why) = misplaced(inner).await? else { return services::start(inner, Vec::new()).await };
    let mut last_message = String::new();
    report(inner, &mut last_message, why);
    let waiting = Arc::clone(inner);
    let startup_task = tokio::spawn(async move {
        let stop = waiting.stop.clone();
        let belongs = async {
            loop {
                sleep(RETRY_INTERVAL).await;
                match misplaced(&waiting).await? {
                    Some(why) => report(&waiting, &mut last_message, why),
                    None => return Ok(()),
                }
            }
        };
        let started = match stop.run_until_cancelled(belongs).await {
            Some(Ok(())) => services::start(&waiting, Vec::new()).await,
            Some(Err(error)) => Err(error),
            None => Ok(()),
        };
        if let Err(error) = started {
            waiting.fatal.report(&error.to_string());
        }
    });
    *inner.startup_task.lock() = Some(startup_task);
    Ok(())
}

fn report(inner: &Inner, last_message: &mut String, why: String) {
    if why != *last_message {
        tracing::error!("{why}");
        last_message.clone_from(&why);
        inner.phase.send_replace(Phase::Waiting(why));
    }
}

/// Repeats the check while no peer is connected. The directory may come from a single-node cluster, which has a quorum
/// alone.
pub(super) async fn watch(inner: Arc<Inner>) {
    let mut tick = interval(ISOLATED_CHECK_INTERVAL);
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tick.tick().await;
        let alone = !inner.transport.peers().iter().any(|(_, up)| *up);
        let found = if alone { misplaced(&inner).await } else { Ok(None) };
        // The metadata was readable at startup, and was checked then.
        let Ok(found) = found else { continue };
        if let Some(why) = found.as_ref().filter(|why| inner.readiness.misplaced().as_ref() != Some(why)) {
            tracing::error!("{why}");
        }
        inner.readiness.set_misplaced(found);
    }
}

/// If the directory is misplaced, raises the `split` alarm and returns an error message.
async fn misplaced(inner: &Inner) -> Result<Option<String>, StartError> {
    let Some(cluster) = inner.bootstrap_state.cluster() else { return Ok(None) };
    let initial_members = inner
        .bootstrap_state
        .bootstrap_record_of_joined_cluster()
        .map(|bootstrap_record| bootstrap_record.founders)
        .unwrap_or_default();
    let initial_members =
        initial_members.iter().map(|initial_member| initial_member.peer_address.to_string());
    let peers = inner.data.peers()?.into_iter().map(|(_, address)| address.to_string());
    let probe = ClusterProbe {
        me: Identity { cluster: ClusterId(cluster.0), node: inner.data.node() },
        request: inner.bootstrap_state.discovery_request().clone(),
        known_peers: initial_members.chain(peers).collect(),
    };
    let foreign_seeds = probe.find_foreign_seeds(&inner.transport).await;
    if let Some(seed) = foreign_seeds.iter().flatten().next() {
        seeds::raise_split_alarm(inner, seed);
    }
    Ok(foreign_seeds
        .map(|foreign_seeds| misplaced_message(&inner.config.data, &inner.config.name, &foreign_seeds)))
}
