//! Changes the rules under load.

use std::time::Duration;

use crate::kit::Deadline;
use bytes::Bytes;
use http::Method;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;

use super::ReportNote;
use crate::history::{Event, Rules};
use crate::poll::{get, metric};
use crate::recorder::HistoryRecorder;
use crate::scenario::{DOMAIN, LimitSpec, rules_yaml};
use crate::testbed::Testbed;

/// How long a change is retried. A cluster may accept it only after another fault has ended.
const APPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// If a process lacks the rules after this, they are never recorded as in force.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(5);

/// Sets each limit to the second amount that the scenario gives it, or back to the first if `changed` is false. The rules
/// are sent to a random node.
pub(super) async fn push(
    testbed: &Testbed,
    recorder: &HistoryRecorder,
    changed: bool,
    rng: &mut SmallRng,
) -> ReportNote {
    let limits: Vec<LimitSpec> = testbed
        .scenario
        .limits
        .iter()
        .map(|limit| if changed { limit.with_changed_amount() } else { limit.clone() })
        .collect();
    let (text, deadline) = (rules_yaml(&limits), Deadline::after(APPLY_TIMEOUT));
    let sent_at = recorder.now_ns();
    while !deadline.passed() {
        let Some(node) = testbed.cluster.running().choose(rng).copied() else { break };
        let http = testbed.cluster.admin_http(node);
        let path = format!("/v1/rules/{DOMAIN}");
        let put = http.try_send(Method::PUT, &path, &[], Bytes::from(text.clone()));
        if let Ok(Ok(reply)) = tokio::time::timeout(Duration::from_secs(2), put).await
            && reply.status == 200
            && let Some(version) = reply.json()["version"].as_u64()
        {
            let in_force_at = propagated(testbed, version).await.then(|| recorder.now_ns());
            let limits = limits.iter().map(LimitSpec::history_limit).collect();
            recorder.write(&Event::Rules(Rules { version, sent_at, in_force_at, limits }));
            return format!("version {version} through node-{node}");
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    // A change that timed out may still have been applied.
    let limits = limits.iter().map(LimitSpec::history_limit).collect();
    let version = version(testbed).await.unwrap_or(0);
    recorder.write(&Event::Rules(Rules { version, sent_at, in_force_at: None, limits }));
    "no node applied them in time".to_owned()
}

/// The version of the rules that the cluster has now.
pub(crate) async fn version(testbed: &Testbed) -> Option<u64> {
    testbed.cluster.status().await.map(|status| status.rules_version)
}

/// Waits until every process has this version. Returns false on a timeout.
async fn propagated(testbed: &Testbed, version: u64) -> bool {
    let (poller, deadline) = (testbed.poller(), Deadline::after(PROPAGATION_TIMEOUT));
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
