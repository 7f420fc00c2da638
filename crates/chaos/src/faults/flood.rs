//! Floods a separate domain with new keys. That may use up the domain's bound on keys, but must not affect other domains.

use std::time::Duration;

use crate::kit::Http;
use bytes::Bytes;
use http::Method;
use rand::Rng;
use rand::rngs::SmallRng;
use serde_json::json;
use tokio::task::{AbortHandle, JoinSet};

use super::ReportNote;
use crate::check::reached::FLOOD_HAS_RULES;
use crate::recorder::HistoryRecorder;
use crate::scenario::FaultSpec;
use crate::testbed::Testbed;

const RULES: &str =
    "domain: flood\nlimits:\n  - { name: each, per: [each], limit: 1/3600s, on_unavailable: deny }\n";

/// The number of flood requests in flight.
const SENDERS: u32 = 4;

/// Starts a task that sends new keys at the fault's rate, until it is aborted or the fault's time is up.
pub(super) async fn begin(
    testbed: &Testbed,
    recorder: &HistoryRecorder,
    spec: &FaultSpec,
    length: Duration,
    rng: &mut SmallRng,
) -> (ReportNote, AbortHandle) {
    let admin = testbed.cluster.admin_http(testbed.cluster.running().first().copied().unwrap_or(0));
    let put = admin.try_send(Method::PUT, "/v1/rules/flood", &[], Bytes::from(RULES));
    let put = tokio::time::timeout(Duration::from_secs(2), put).await;
    let has_rules = matches!(put, Ok(Ok(reply)) if reply.status == 200);
    if has_rules {
        recorder.reached(FLOOD_HAS_RULES, String::new());
    }
    let rate = spec.rate.map_or(1, |rate| rate.sample_integer(rng)).max(1);
    let between = Duration::from_secs(1) * SENDERS / u32::try_from(rate).unwrap_or(u32::MAX);
    let (endpoints, key_prefix): (_, u32) = (testbed.cluster.all_clients(), rng.random());
    let flood = tokio::spawn(async move {
        let mut senders = JoinSet::new();
        for sender in 0..SENDERS {
            let clients: Vec<Http> = endpoints.iter().map(|endpoint| Http::new(*endpoint)).collect();
            senders.spawn(async move {
                let mut ticks = tokio::time::interval(between);
                ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
                for number in 0_usize.. {
                    ticks.tick().await;
                    let key = format!("{key_prefix:x}-{sender}-{number}");
                    let body = json!({ "domain": "flood", "attributes": { "each": key } });
                    let header = [("content-type", "application/json")];
                    let http = &clients[number % clients.len()];
                    let request =
                        http.try_send(Method::POST, "/v1/check", &header, Bytes::from(body.to_string()));
                    let _ = tokio::time::timeout(Duration::from_secs(2), request).await;
                }
            });
        }
        tokio::time::sleep(length).await;
    });
    (
        format!("{rate} new keys per second in a separate domain; rules applied: {has_rules}"),
        flood.abort_handle(),
    )
}

pub(super) const fn end() -> ReportNote {
    String::new()
}
