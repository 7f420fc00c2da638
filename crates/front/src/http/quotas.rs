//! The HTTP handlers for reservations and usage queries: `/v1/reserve`, `/v1/settle`, `/v1/renew`
//! and `/v1/usage`.

use axum::extract::{Request, State};
use axum::response::Response;
use http::Extensions;
use leasehold_decide::{Reservation, Reserved, Settlement};
use leasehold_limit::rules::RULES_MAX;
use serde_json::json;

use super::answer::{self, DecisionBody};
use super::body;
use super::json::{Json, Path};
use super::request::{Check, Mode};
use super::routes::{ApiState, json, with_correlation_id};
use crate::access::caller::may_use_domain;
use crate::{CheckError, Decider, is_unknown_domain};

pub(super) async fn reserve<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let work = async {
        let bytes = body::read_json(&parts.headers, body, api.config.check_bytes_max).await?;
        // With `slots_only`, only concurrency rules are reserved, and the others are checked as usual.
        let (mut check, slots_only) = Check::parse_reservation(&bytes)?;
        if let Some(key) = body::idempotency_key(&parts.headers)? {
            check.set_request_id(key)?;
        }
        let request = check.request(&*api.decider)?;
        may_use_domain(&parts.extensions, request.domain)?;
        let options = check.options(body::budget(&parts.headers)?).slots_only(slots_only);
        let Reserved { answer, reservation, .. } = api.decider.reserve(&request, options).await?;
        let unknown_domain = is_unknown_domain(&*api.decider, request.domain, &answer);
        let body = DecisionBody {
            unknown_domain,
            reservation: reservation.as_ref(),
            ..DecisionBody::new(&answer, check.is_peek())
        };
        Ok(api.with_readiness(&answer, answer::respond(&body, &api.config)))
    };
    with_correlation_id(&parts.headers, work).await
}

pub(super) async fn settle<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let work = async {
        let bytes = body::read_json(&parts.headers, body, api.config.check_bytes_max).await?;
        let [id, cost, costs] = Json::parse(&bytes)?.fields(&Path::Root, ["reservation", "cost", "costs"])?;
        let (reservation, at) = (reservation_of(id, &parts.extensions)?, Path::Root.field("costs"));
        let cost = cost.map(|cost| cost.unsigned(&Path::Root.field("cost"))).transpose()?;
        let (rules, costs): (Vec<_>, Vec<_>) =
            costs.map(|costs| costs.members(&at, RULES_MAX)).transpose()?.into_iter().flatten().unzip();
        let mut by_rule = Vec::new();
        for (rule, cost) in rules.iter().zip(costs) {
            by_rule.push((&**rule, cost.unsigned(&at.field(rule))?));
        }
        let settled = api
            .decider
            .settle(&reservation, Settlement::new(cost, &by_rule), body::budget(&parts.headers)?)
            .await?;
        Ok(json(&json!({ "settled": settled })))
    };
    with_correlation_id(&parts.headers, work).await
}

pub(super) async fn renew<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let work = async {
        let bytes = body::read_json(&parts.headers, body, api.config.check_bytes_max).await?;
        let [id] = Json::parse(&bytes)?.fields(&Path::Root, ["reservation"])?;
        let renewed =
            api.decider.renew(&reservation_of(id, &parts.extensions)?, body::budget(&parts.headers)?).await?;
        Ok(json(&json!({ "renewed": renewed })))
    };
    with_correlation_id(&parts.headers, work).await
}

pub(super) async fn usage<D: Decider>(State(api): ApiState<D>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let work = async {
        let bytes = body::read_json(&parts.headers, body, api.config.check_bytes_max).await?;
        let check = Check::parse(Json::parse(&bytes)?, Mode::Peek)?;
        let request = check.request(&*api.decider)?;
        may_use_domain(&parts.extensions, request.domain)?;
        let usage = api.decider.usage(&request, check.options(body::budget(&parts.headers)?)).await?;
        let usage = usage.iter().map(|usage| {
            json!({
                "rule": &*usage.rule.name,
                "limit": usage.rule.describe(&usage.limit),
                "used": usage.used,
                "remaining": usage.remaining,
                "reset_after_ms": usage.reset_after.millis_ceil(),
                "locked_for_ms": usage.locked_for.millis_ceil(),
                "crash_charge": usage.crash_charge,
            })
        });
        Ok(json(&json!({ "usage": usage.collect::<Vec<_>>() })))
    };
    with_correlation_id(&parts.headers, work).await
}

fn reservation_of(json: Option<Json<'_>>, extensions: &Extensions) -> Result<Reservation, CheckError> {
    let at = Path::Root.field("reservation");
    let reservation: Reservation =
        json.ok_or_else(|| at.missing_error("the id that /v1/reserve returned"))?.text(&at)?.parse()?;
    may_use_domain(extensions, reservation.domain())?;
    Ok(reservation)
}
