//! Admin routes for the overview, the traffic per rule, and the regions.
//!
//! `GET /v1/overview` does not scan counters, and returns:
//!
//! ```json
//! {
//!   "name": "a", "role": "node", "version": "0.1.0", "now_unix_ms": 1796083215007, "uptime_ms": 61000,
//!   "ready": true, "reason": null, "degraded": null, "rules_version": 2,
//!   "keys": 380, "allowed": 12000, "over_limit": 40, "unavailable": 0,
//!   "nodes": [{
//!     "id": 81985529216486, "name": "b", "answers": true, "rules_version": 2,
//!     "clock_offset_us": -120, "clock_error_us": 310
//!   }],
//!   "last_leader_change": null
//! }
//! ```
//!
//! - `role` is `node` (in a cluster), `alone` (standalone) or `edge` (sidecar). `name` is empty for an unnamed process.
//! - `nodes` lists the members that are not dead, including the responding node. `clock_offset_us` is how far a node's wall
//!   clock is ahead of the responding node's, within `clock_error_us`. It is measured every two seconds.
//!   `answers` says whether the node responded.
//! - `degraded` says why some checks are being answered by their failure mode, if any are.
//! - `last_leader_change` has the format of [`events`](super::events).
//!
//! `GET /v1/traffic?limit=20&this_node=true` returns each rule's decision counts without peeks, busiest rule first:
//!
//! ```json
//! {
//!   "step_ms": 5000, "steps_max": 120,
//!   "rules": [{
//!     "domain": "api", "rule": "login", "shadow": false, "allowed": 900, "denied": 41, "degraded": 0,
//!     "limit": "5/min", "allowed_steps": [10, 12], "denied_steps": [0, 1]
//!   }],
//!   "more": false, "nodes": 3, "nodes_unanswered": []
//! }
//! ```
//!
//! The counts cover all nodes, or only the responding one with `this_node=true`, and include their sidecars. Steps are time
//! buckets, from the oldest to the last complete one. The other counts are totals since each node started.
//! `more` says whether the query's `limit` left rules out.
//!
//! `GET /v1/regions` returns each region's statistics on tokens that its nodes lease from other leaders:
//!
//! ```json
//! {
//!   "here": "eu",
//!   "regions": [{
//!     "region": "us", "nodes": 3, "answered": 3, "round_trip_us": 81000, "decisions": 120000,
//!     "local_decisions": 119950, "held_keys": 40,
//!     "granted": 9000, "returned": 200, "lent": 7000, "stranded": 0, "asks": 300, "far_messages": 90
//!   }],
//!   "nodes_unanswered": []
//! }
//! ```
//!
//! `granted` and `returned` count the tokens that its nodes leased and gave back. `lent` counts those subleased to
//! sidecars, and `stranded` the subleased ones that were never reported. `asks` counts lease requests, and `far_messages`
//! the messages sent to leaders in other regions. `held_keys` counts the counters with a lease. `round_trip_us` is to the
//! region's nearest node. Unknown values are `null`.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::QueryRejection;
use axum::extract::{Query, State};
use axum::response::Response;
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::problem::Problem;
use super::super::routes::{get_only, json};
use super::events::event_json;
use super::limits::LimitTextCache;
use super::usage::check_limit;
use crate::AdminError;
use crate::overview::{NodeSummary, Overview, RegionStatus, RegionsStatus};
use crate::traffic::{RuleTraffic, TRAFFIC_DEFAULT, TRAFFIC_MAX, TRAFFIC_STEP, TRAFFIC_STEPS};
use crate::{Admin, Decider, Readiness, Status};

pub(super) fn routes<D: Decider + Admin>() -> Router<Arc<D>> {
    let limits = Arc::<LimitTextCache>::default();
    let traffic = move |admin, query| traffic::<D>(admin, query, Arc::clone(&limits));
    Router::new()
        .route("/v1/overview", get(overview::<D>).fallback(get_only))
        .route("/v1/traffic", get(traffic).fallback(get_only))
        .route("/v1/regions", get(regions::<D>).fallback(get_only))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TrafficQuery {
    limit: Option<u32>,
    #[serde(default)]
    this_node: bool,
}

async fn overview<D: Admin>(State(admin): State<Arc<D>>) -> Response {
    json(&overview_of(&*admin).await)
}

pub(super) async fn overview_of(admin: &impl Admin) -> Value {
    let mut overview = overview_json(&admin.overview().await);
    for (node, counts) in admin.decisions().await {
        overview["decisions"][node] = json!({ "allowed": counts.allowed, "over_limit": counts.over_limit, "unavailable": counts.unavailable });
    }
    overview
}

async fn traffic<D: Admin>(
    State(admin): State<Arc<D>>,
    query: Result<Query<TrafficQuery>, QueryRejection>,
    limits: Arc<LimitTextCache>,
) -> Result<Response, Problem> {
    let Query(TrafficQuery { limit, this_node }) =
        query.map_err(|_| Problem::field("query", "it takes limit=NUMBER and this_node=true"))?;
    let limit = check_limit(limit, TRAFFIC_DEFAULT, TRAFFIC_MAX)?;
    Ok(json(&traffic_of(&*admin, &limits, limit, this_node).await))
}

async fn regions<D: Admin>(State(admin): State<Arc<D>>) -> Result<Response, Problem> {
    Ok(json(&regions_of(&*admin).await?))
}

fn overview_json(overview: &Overview) -> Value {
    let Status { version, readiness, uptime, keys, allowed, over_limit, unavailable, degraded, .. } =
        &overview.status;
    let (ready, reason) = match readiness {
        Readiness::Ready => (true, None),
        Readiness::NotReady(reason) => (false, Some(reason)),
    };
    json!({
        "name": overview.name,
        "role": overview.role.name(),
        "version": version,
        "now_unix_ms": overview.now.0 / 1_000_000,
        "uptime_ms": uptime.millis_ceil(),
        "ready": ready,
        "reason": reason,
        "degraded": degraded,
        "rules_version": overview.rules_version.0,
        "keys": keys,
        "allowed": allowed,
        "over_limit": over_limit,
        "unavailable": unavailable,
        "nodes": overview.nodes.iter().map(node_json).collect::<Vec<_>>(),
        "last_leader_change": overview.last_leader_change.as_ref().map(event_json),
    })
}

fn node_json(node: &NodeSummary) -> Value {
    json!({
        "id": node.id.0,
        "name": node.name,
        "answers": node.answers,
        "rules_version": node.rules_version.map(|version| version.0),
        "clock_offset_us": node.clock.map(|clock| clock.micros),
        "clock_error_us": node.clock.map(|clock| clock.error_micros),
    })
}

pub(super) async fn traffic_of(
    admin: &impl Admin,
    limits: &LimitTextCache,
    limit: u32,
    this_node: bool,
) -> Value {
    let traffic = admin.traffic(limit, this_node).await;
    let limits = limits.of(admin, &traffic.rules).await;
    json!({
        "step_ms": TRAFFIC_STEP.millis_ceil(),
        "steps_max": TRAFFIC_STEPS,
        "rules": traffic.rules.iter().zip(limits).map(rule_json).collect::<Vec<_>>(),
        "more": traffic.more,
        "nodes": traffic.nodes,
        "nodes_unanswered": traffic.nodes_unanswered,
    })
}

fn rule_json((rule, limit): (&RuleTraffic, Option<String>)) -> Value {
    json!({
        "domain": rule.domain,
        "rule": rule.rule,
        "limit": limit,
        "shadow": rule.shadow,
        "allowed": rule.allowed,
        "denied": rule.denied,
        "degraded": rule.degraded,
        "allowed_steps": rule.steps.iter().map(|step| step.allowed).collect::<Vec<_>>(),
        "denied_steps": rule.steps.iter().map(|step| step.denied).collect::<Vec<_>>(),
    })
}

pub(super) async fn regions_of<D: Admin>(admin: &D) -> Result<Value, AdminError> {
    Ok(regions_json(&admin.regions().await?, &admin.far_checks().await))
}

fn regions_json(regions: &RegionsStatus, far_checks: &BTreeMap<String, u64>) -> Value {
    let region_json =
        |region: &RegionStatus| region_json(region, far_checks.get(&region.name).copied().unwrap_or(0));
    json!({
        "here": regions.here,
        "regions": regions.regions.iter().map(region_json).collect::<Vec<_>>(),
        "nodes_unanswered": regions.nodes_unanswered,
    })
}

fn region_json(region: &RegionStatus, far_checks: u64) -> Value {
    let lease_stats = &region.flow;
    json!({
        "region": region.name,
        "nodes": region.nodes,
        "answered": region.answered,
        "round_trip_us": region.round_trip.map(|took| u64::try_from(took.as_micros()).unwrap_or(u64::MAX)),
        "decisions": lease_stats.decisions,
        "local_decisions": lease_stats.decisions.saturating_sub(far_checks),
        "held_keys": lease_stats.held_keys,
        "granted": lease_stats.granted,
        "returned": lease_stats.returned,
        "lent": lease_stats.lent,
        "stranded": lease_stats.stranded,
        "asks": lease_stats.asks,
        "far_messages": lease_stats.far_messages,
    })
}
