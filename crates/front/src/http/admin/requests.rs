//! The admin route that looks up the outcome of a request whose response was lost. Unlike a retry, it never charges.
//!
//! `GET /v1/requests/ID?domain=DOMAIN` answers
//!
//! ```json
//! { "parts": [{ "shard": 3, "admitted": true, "counters": 2, "ago_ms": 4200 }], "shards_unanswered": 0 }
//! ```
//!
//! There is one part for each shard that holds some of the request's counters. If all are admitted, the counters were
//! charged. If one is refused, the request was denied and the other shards were refunded. If there are no parts and all
//! shards responded, nothing was charged, or the request is older than `counters.retry_window_seconds`.

use std::sync::Arc;

use axum::Router;
use axum::extract::rejection::{PathRejection, QueryRejection};
use axum::extract::{Path, Query, State};
use axum::response::Response;
use axum::routing::get;
use serde::Deserialize;
use serde_json::{Value, json};

use super::super::problem::Problem;
use super::super::routes::{get_only, json};
use crate::request_status::PartStatus;
use crate::{Admin, Decider, bounds};

pub(super) fn routes<D: Decider + Admin>() -> Router<Arc<D>> {
    Router::new().route("/v1/requests/{id}", get(lookup::<D>).fallback(get_only))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct LookupQuery {
    domain: String,
}

async fn lookup<D: Decider + Admin>(
    State(admin): State<Arc<D>>,
    id: Result<Path<String>, PathRejection>,
    query: Result<Query<LookupQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let Path(id) = id.map_err(|_| Problem::field("request_id", "it can't be read from the path"))?;
    let Query(LookupQuery { domain }) =
        query.map_err(|_| Problem::field("domain", "name the request's domain: ?domain=DOMAIN"))?;
    bounds::request_id(&id)?;
    bounds::domain(&domain)?;
    // `recall` reads the reply caches. It is unrelated to the recall of leases.
    let status = admin.recall(admin.request_id(&domain, &id)).await?;
    let parts: Vec<Value> = status.parts.iter().map(part_json).collect();
    Ok(json(&json!({ "parts": parts, "shards_unanswered": status.shards_unanswered })))
}

fn part_json(part: &PartStatus) -> Value {
    let PartStatus { shard, admitted, counters, ago } = part;
    json!({ "shard": shard.0, "admitted": admitted, "counters": counters, "ago_ms": ago.0 / 1_000_000 })
}
