//! Changes the rules under load.

use std::time::Duration;

use crate::kit::Deadline;
use bytes::Bytes;
use http::Method;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use crate::history::{Event, Rules};
use crate::poll::{get, metric};
use crate::record::Record;
use crate::scenario::{DOMAIN, LimitSpec, yaml};
use crate::world::World;

/// How long a change is retried. A cluster may accept it only after another fault has ended.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// If a process lacks the rules after this, they are never recorded as in force.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Applies each limit's `other_amount` through a random node, or restores the original if `other` is false.
pub(super) async fn push(world: &World, record: &Record, other: bool, rng: &mut SmallRng) -> String {
    let limits: Vec<LimitSpec> = world
        .scenario
        .limits
        .iter()
        .map(|limit| if other { limit.with_other_amount() } else { limit.clone() })
        .collect();
    let (text, deadline) = (yaml(&limits), Deadline::after(APPLY_TIMEOUT));
    let pushed = record.now_ns();
    while !deadline.passed() {
        let Some(node) = world.cluster.running().choose(rng).copied() else { break };
        let http = world.cluster.admin_http(node);
        let path = format!("/v1/rules/{DOMAIN}");
        let put = http.try_send(Method::PUT, &path, &[], Bytes::from(text.clone()));
        if let Ok(Ok(reply)) = tokio::time::timeout(Duration::from_secs(2), put).await
            && reply.status == 200
            && let Some(version) = reply.json()["version"].as_u64()
        {
            let in_force = propagated(world, version).await.then(|| record.now_ns());
            let limits = limits.iter().map(LimitSpec::describe).collect();
            record.write(&Event::Rules(Rules { version, pushed, in_force, limits }));
            return format!("version {version} through node-{node}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // A change that timed out may still have been applied.
    let limits = limits.iter().map(LimitSpec::describe).collect();
    let version = version(world).await.unwrap_or(0);
    record.write(&Event::Rules(Rules { version, pushed, in_force: None, limits }));
    "no node applied them in time".to_owned()
}

/// The version of the rules that the cluster has now.
pub(crate) async fn version(world: &World) -> Option<u64> {
    world.cluster.status().await.map(|status| status.rules_version)
}

/// Waits until every process has this version. Returns false on a timeout.
async fn propagated(world: &World, version: u64) -> bool {
    let (poller, deadline) = (world.poller(), Deadline::after(PROPAGATION_TIMEOUT));
    for (_, admin) in poller.nodes.iter().chain(&poller.edges) {
        loop {
            let page = get(*admin, "/metrics").await;
            if page
                .and_then(|page| metric(&page, "leasehold_rules_version", ""))
                .is_some_and(|now| now >= version)
            {
                break;
            }
            if deadline.passed() {
                return false;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    true
}
