//! Detects a second cluster at this node's seeds. Seeds that have all lost their data bootstrap one, because they cannot
//! tell that from a first start.
//!
//! Invariant: this only raises an alarm. The other cluster may be the right one, as after a restore.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use super::Inner;
use super::contact::{member_at, seeds_to_ask};
use crate::warnings::alarms::Alarm;

const CHECK_EVERY: Duration = Duration::from_secs(5);
/// Outlasts a check in which several seeds are silent.
const ALARM_DURATION: Duration = Duration::from_secs(30);

/// Runs until the node stops.
pub(super) async fn watch(inner: Arc<Inner>) {
    loop {
        sleep(CHECK_EVERY).await;
        if is_member_missing(&inner)
            && let Some(seed) = foreign_seed(&inner).await
        {
            let text = format!(
                "another cluster answers at the seed {seed}, with its own counters: if that node lost its data, \
                 restart it with an empty directory and a member of this cluster in `cluster.seeds`; if it was \
                 restored from a backup, stop this node"
            );
            inner.alarms.raise(Alarm::Split, text, ALARM_DURATION);
        }
    }
}

/// Dead members count, so that the alarm does not end when the seed's replicas are rebuilt elsewhere.
fn is_member_missing(inner: &Inner) -> bool {
    let (me, peers) = (inner.data.node(), inner.transport.peers());
    inner.control.borrow().nodes().keys().any(|node| *node != me && !peers.contains(&(*node, true)))
}

/// The first seed at which a node of another cluster answers.
async fn foreign_seed(inner: &Inner) -> Option<String> {
    let me = inner.transport.identity()?;
    for seed in seeds_to_ask(inner).await {
        if member_at(inner, &seed).await.is_some_and(|peer| peer.cluster != me.cluster) {
            return Some(seed);
        }
    }
    None
}
