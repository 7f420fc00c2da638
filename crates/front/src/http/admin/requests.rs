//! What became of a request whose answer was lost, for operators. Asking changes nothing: a request that is sent again under its
//! id is charged if it wasn't.
//!
//! `GET /v1/requests/ID?domain=DOMAIN` answers
//!
//! ```json
//! { "parts": [{ "shard": 3, "admitted": true, "counters": 2, "ago_ms": 4200 }], "shards_unanswered": 0 }
//! ```
//!
//! A request has a part on each shard that holds some of its counters. All admitted: these counters were charged. One refused:
//! the request was, and what others had charged was given back. No parts, and all shards answered: nothing was charged, or it
//! is longer ago than `counters.retry_window_seconds`.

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
use crate::recall::PartStatus;
use crate::{Admin, Decider, bounds};

/// The route.
pub(super) fn routes<D: Decider + Admin>() -> Router<Arc<D>> {
    Router::new().route("/v1/requests/{id}", get(recall::<D>).fallback(get_only))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RecallQuery {
    domain: String,
}

async fn recall<D: Decider + Admin>(
    State(admin): State<Arc<D>>,
    id: Result<Path<String>, PathRejection>,
    query: Result<Query<RecallQuery>, QueryRejection>,
) -> Result<Response, Problem> {
    let Path(id) = id.map_err(|_| Problem::field("request_id", "it can't be read from the path"))?;
    let Query(RecallQuery { domain }) =
        query.map_err(|_| Problem::field("domain", "name the request's domain: ?domain=DOMAIN"))?;
    bounds::request_id(&id)?;
    bounds::domain(&domain)?;
    let recalled = admin.recall(admin.request_id(&domain, &id)).await?;
    let parts: Vec<Value> = recalled.parts.iter().map(part_json).collect();
    Ok(json(&json!({ "parts": parts, "shards_unanswered": recalled.shards_unanswered })))
}

fn part_json(part: &PartStatus) -> Value {
    let PartStatus { shard, admitted, counters, ago } = part;
    json!({ "shard": shard.0, "admitted": admitted, "counters": counters, "ago_ms": ago.0 / 1_000_000 })
}
