//! `/v1/overrides/set`, `/v1/overrides/remove` and `/v1/overrides/list`: the service `leasehold.v1.Overrides` as JSON.
//!
//! A listed override is `active` if it is valid under the current rules.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::Response;
use axum::routing::post;
use leasehold_wire::proto::leasehold::v1::{RemoveOverrideRequest, SetOverrideRequest};
use serde_json::json;

use super::actor;
use crate::http::json::{Json, Path};
use crate::http::request::domain_of;
use crate::http::routes::{json, post_only};
use crate::http::{Problem, body};
use crate::{Admin, AdminError, CheckError, bounds};

pub(super) fn routes<D: Admin>() -> Router<Arc<D>> {
    Router::new()
        .route("/v1/overrides/set", post(set::<D>).fallback(post_only))
        .route("/v1/overrides/remove", post(remove::<D>).fallback(post_only))
        .route("/v1/overrides/list", post(list::<D>).fallback(post_only))
}

async fn set<D: Admin>(State(admin): State<Arc<D>>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let bytes = body::read_json(&parts.headers, body, bounds::MESSAGE_BYTES_MAX).await?;
    let [target @ .., limit, burst, ttl_ms] = Json::parse(&bytes)?
        .fields(&Path::Root, ["domain", "rule", "attributes", "limit", "burst", "ttl_ms"])?;
    let RemoveOverrideRequest { domain, rule, attributes } = target_of(target)?;
    let number =
        |json: Option<Json<'_>>, name| json.map(|json| json.unsigned(&Path::Root.field(name))).transpose();
    let (limit, burst, ttl_ms) = (
        required(limit, "limit", "a rate such as 500/min")?,
        number(burst, "burst")?,
        number(ttl_ms, "ttl_ms")?,
    );
    let request = SetOverrideRequest { domain, rule, attributes, limit, burst, ttl_ms };
    let version = admin.set_override(request, &actor(&parts.extensions)).await.map_err(problem)?;
    Ok(json(&json!({ "rules_version": version.0 })))
}

async fn remove<D: Admin>(State(admin): State<Arc<D>>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let bytes = body::read_json(&parts.headers, body, bounds::MESSAGE_BYTES_MAX).await?;
    let request = target_of(Json::parse(&bytes)?.fields(&Path::Root, ["domain", "rule", "attributes"])?)?;
    let version = admin.remove_override(request, &actor(&parts.extensions)).await?;
    Ok(json(&json!({ "rules_version": version.0 })))
}

async fn list<D: Admin>(State(admin): State<Arc<D>>, request: Request) -> Result<Response, Problem> {
    let (parts, body) = request.into_parts();
    let bytes = body::read_json(&parts.headers, body, bounds::MESSAGE_BYTES_MAX).await?;
    let [domain] = Json::parse(&bytes)?.fields(&Path::Root, ["domain"])?;
    let overrides = admin.overrides(&domain_of(domain)?).await?.into_iter().map(|one| {
        let mut object = json!({ "rule": one.rule, "attributes": one.attributes, "limit": one.limit, "active": one.active });
        for (name, number) in [("burst", one.burst), ("expires_at_ms", one.expires_at_ms)] {
            if let Some(number) = number {
                object[name] = number.into();
            }
        }
        object
    });
    Ok(json(&json!({ "overrides": overrides.collect::<Vec<_>>() })))
}

fn target_of([domain, rule, attributes]: [Option<Json<'_>>; 3]) -> Result<RemoveOverrideRequest, CheckError> {
    let (domain, rule, at) = (
        domain_of(domain)?.into_owned(),
        required(rule, "rule", "the rule's name")?,
        Path::Root.field("attributes"),
    );
    let members = attributes
        .ok_or_else(|| at.missing_error("those in the rule's per"))?
        .members(&at, bounds::ATTRIBUTES_MAX)?;
    let attributes = members
        .into_iter()
        .map(|(name, value)| Ok((name.to_string(), value.scalar(&at.field(&name))?.into_owned())));
    Ok(RemoveOverrideRequest { domain, rule, attributes: attributes.collect::<Result<_, CheckError>>()? })
}

fn required(json: Option<Json<'_>>, name: &str, what: &str) -> Result<String, CheckError> {
    let at = Path::Root.field(name);
    Ok(json.ok_or_else(|| at.missing_error(what))?.scalar(&at)?.into_owned())
}

fn problem(error: AdminError) -> Problem {
    error.invalid_field().map_or_else(|| error.into(), Into::into)
}
