//! Settles and renews reservations, and reads usage.
//!
//! Invariant: a reservation is settled in the region that made it, so one shard orders all
//! attempts. A *part* is what it reserved of one counter.

use std::time::Duration;

use leasehold_limit::check::Request;
use leasehold_limit::late::GRACE;
use leasehold_limit::rules::{Domain, Matched, Rule, RuleBook, Scope};
use leasehold_limit::{Consistency, Decision, Limit, Operation, RegionCopy, State, TokenRequest};
use leasehold_model::{Key, Nanos, Stamp};
use leasehold_shard::{Demand, LimitSpec};
use tokio::time::{Instant, sleep_until, timeout};

use super::owners::{IfUnavailable, OwnerDemand, apply, call_owners};
use super::{Engine, require_domain, require_rule};
use crate::deadline::Deadline;
use crate::plan::{CallerLimits, KEEP_STORED_LIMIT, with_commit_mode};
use crate::region::{CopyChoice, copy_or_share, key_in_rule_scope};
use crate::reservation::{Kind, ReservedCounter};
use crate::{
    Active, Authority, CheckError, CheckOptions, Decider as _, Host, Readiness, Region, Reservation,
    RuleUsage, Settlement, bounds,
};

/// The pauses between attempts on counters that a change of the regions has moved. A reservation that was made during the
/// change reaches them only at its end, which in a small cluster is within seconds.
const MIGRATION_PAUSES_SECS: [u64; 7] = [1, 2, 2, 4, 8, 16, 32];
/// How long a settlement waits for its domain's rules. They reach a healthy node or sidecar much sooner.
const RULES_LAG_MAX: Duration = Duration::from_millis(500);
const RULES_POLL_INTERVAL: Duration = Duration::from_millis(2);

impl<A: Authority, H: Host> Engine<A, H> {
    pub(super) async fn close_reservation(
        &self,
        reservation: &Reservation,
        Settlement { cost, by_rule }: Settlement<'_>,
        budget: Option<Duration>,
    ) -> Result<bool, CheckError> {
        let deadline = self.timing(&CheckOptions::within(budget)).deadline;
        self.wait_for_domain(reservation, deadline).await;
        let active = self.host.active().ok_or_else(|| self.no_rules_error())?;
        let is_known = |name: &str| {
            reservation.parts.is_empty()
                || reservation.parts.iter().any(|part| *part.rule == *name)
                || require_rule(&active.book, reservation.domain(), name).is_ok()
        };
        if let Some((name, _)) = by_rule.iter().find(|(name, _)| !is_known(name)) {
            return Err(bounds::invalid(format!("costs.{name:.64}"), "the domain has no rule of this name"));
        }
        let named = |part: &ReservedCounter| {
            by_rule.iter().find(|(name, _)| **name == *part.rule).map(|&(_, cost)| cost)
        };
        // The parts of one descriptor have the same hold.
        let holds = reservation
            .parts
            .iter()
            .filter(|part| part.kind == Kind::Tokens && named(part).is_none())
            .map(|part| part.hold);
        if cost.is_some_and(|cost| cost > 0) && holds.clone().min() != holds.max() {
            return Err(bounds::invalid(
                "cost",
                "the reservation has several descriptors; send costs, by rule",
            ));
        }
        let settle = |part: &ReservedCounter| Some(part.settlement(named(part).or(cost)));
        let were_open = self.apply_to_parts(reservation, settle, deadline).await?;
        Ok(were_open.is_empty() || were_open.contains(&true))
    }

    pub(super) async fn renew_slots(
        &self,
        reservation: &Reservation,
        budget: Option<Duration>,
    ) -> Result<bool, CheckError> {
        let deadline = self.timing(&CheckOptions::within(budget)).deadline;
        self.wait_for_domain(reservation, deadline).await;
        let renew = |part: &ReservedCounter| part.is_slot().then_some(Operation::Renew { hold: part.hold });
        let were_open = self.apply_to_parts(reservation, renew, deadline).await?;
        let slots = reservation.parts.iter().filter(|part| part.is_slot());
        Ok(slots.zip(were_open).all(|(part, was_open)| was_open || part.kind == Kind::ShadowSlot))
    }

    /// A missing domain may have been removed, or be so new that only the reserving process has it yet.
    async fn wait_for_domain(&self, reservation: &Reservation, deadline: Deadline) {
        let now = Instant::now();
        let until = now + RULES_LAG_MAX.min(deadline.left(now) / 2);
        let is_missing = || {
            self.host.active().is_some_and(|active| !active.book.domains.contains_key(reservation.domain()))
        };
        while reservation.has_owners() && is_missing() && Instant::now() < until {
            sleep_until(until.min(Instant::now() + RULES_POLL_INTERVAL)).await;
        }
    }

    /// Returns, for each part with an operation, whether it was still open.
    async fn apply_to_parts(
        &self,
        reservation: &Reservation,
        operation: impl Fn(&ReservedCounter) -> Option<Operation>,
        deadline: Deadline,
    ) -> Result<Vec<bool>, CheckError> {
        let active = self.host.active().ok_or_else(|| self.no_rules_error())?;
        let has_owners = reservation.has_owners();
        if has_owners && self.host.is_offline(&active.book) {
            return Err(super::overloaded("no node has been reached yet; it is safe to retry"));
        }
        let Some(domain) = active.book.domains.get(reservation.domain()) else {
            if has_owners && (self.readiness() != Readiness::Ready || self.authority.is_disconnected()) {
                return Err(super::overloaded(
                    "the rules here may be older than the reservation; it is safe to retry",
                ));
            }
            return Ok(vec![false; reservation.parts.len()]);
        };
        if has_owners && !reservation.is_signed_by(&domain.secret) {
            return Err(bounds::invalid(
                "reservation",
                "it was altered, or comes from another cluster or from a node without data that has restarted since; \
                 send the id that reserve returned",
            ));
        }
        let settle_locally = |(key, operation)| {
            let (local, Operation::Settle { hold, cost }) = (self.best_effort.get()?, operation) else {
                return None;
            };
            Some((local, local.counters.settle(key, hold, cost, local.stamp(Instant::now()))?))
        };
        let operations = reservation.parts.iter().filter_map(|part| Some((part.key, operation(part)?)));
        let local_credits: Vec<_> = operations.map(settle_locally).collect();
        if reservation.is_unsigned() {
            return Ok(reservation.parts.iter().filter_map(operation).map(|_| false).collect());
        }
        let demands = demands_for(&reservation.parts, operation, domain, &active);
        let were_open = apply(&*self.authority, &demands, deadline).await;
        for (credit, was_open) in local_credits.iter().zip(were_open.iter().flatten()) {
            if let (Some((local, credit)), false) = (credit, was_open) {
                local.counters.revoke(credit, local.stamp(Instant::now()));
            }
        }
        let has_moved =
            |part| current_counter(active.region.as_ref(), part).is_some_and(|(key, _)| key != part.key);
        if let Ok(were_open) = &were_open
            && were_open.contains(&false)
            && reservation.parts.iter().any(has_moved)
            && self.host.replaced().iter().any(|recent| recent.region != active.region)
        {
            let pauses = MIGRATION_PAUSES_SECS.map(Duration::from_secs).into();
            self.apply_again(demands.clone(), were_open, pauses, IfUnavailable::Continue);
        }
        if were_open.as_ref().is_ok_and(|were_open| !were_open.contains(&false))
            || !reservation.parts.iter().any(|part| part.is_late)
        {
            return were_open;
        }
        // The attempt may have overtaken the reservation.
        let so_far = were_open.as_deref().unwrap_or_default();
        let if_unavailable = if were_open.is_ok() { IfUnavailable::Retry } else { IfUnavailable::Continue };
        let again = self.apply_again(demands, so_far, vec![GRACE], if_unavailable);
        let (were_open, left) = (were_open?, deadline.left(Instant::now()));
        if left > GRACE
            && let Ok(Ok(by_now)) = timeout(left, again).await
        {
            return Ok(by_now);
        }
        Ok(were_open)
    }

    pub(super) async fn read_usage(
        &self,
        request: &Request<'_>,
        options: CheckOptions<'_>,
    ) -> Result<Vec<RuleUsage>, CheckError> {
        let active = self.host.active().ok_or_else(|| self.no_rules_error())?;
        let (book, region) = (&active.book, active.region.as_ref());
        let domain = require_domain(book, request.domain)?;
        let (sent, mut matches) = (CallerLimits::new(Some(domain), options.caller_limits)?, Vec::new());
        // Finds every counter that these attributes name, ignoring the rules' conditions on other attributes.
        for descriptor in &request.descriptors {
            matches.extend(
                domain.rules.iter().filter_map(|rule| Rule::of_customer(rule, &descriptor.attributes)),
            );
        }
        sent.apply(&mut matches);
        matches.retain(|matched| matched.key.is_some());
        let demands = matches.iter().filter_map(|matched| {
            let (rule, key) = (&matched.rule, key_in_rule_scope(region, &matched.rule, matched.key?));
            let counted = sent.unblocked(matched).unwrap_or_else(|| matched.clone());
            let (key, limit) = copy_or_share(region, &counted, key, CopyChoice::LocalUnlessSingleOwner)
                .unwrap_or_else(|| (key, Limit::clone(counted.owner())));
            // The counter may be stored under another limit: this one is `fixed` (blocked or unlimited), or callers
            // send their own.
            let is_charged_otherwise =
                matched.fixed(0).is_some() || (rule.caller_limit() && sent.get(&rule.name).is_none());
            let version = if is_charged_otherwise { KEEP_STORED_LIMIT } else { book.version };
            Some(OwnerDemand {
                demand: Demand { key, limit: 0, ask: TokenRequest::PEEK, shadow: rule.shadow },
                spec: LimitSpec {
                    tenant: rule.tenant,
                    version,
                    since: book.since_of(request.domain, matched),
                    limit: with_commit_mode(rule, limit).with_operation(Operation::Inspect),
                },
                scope: rule.scope,
                current_limit: None,
            })
        });
        let demands: Vec<_> = demands.collect();
        let (deadline, mut decisions) = (self.timing(&options).deadline, Vec::new());
        // A customer can have a counter under every rule, which is more than one request can match.
        for chunk in demands.chunks(self.demands_max.max(1)) {
            decisions.extend(call_owners(&*self.authority, chunk, deadline).await?);
        }
        Ok(matches
            .into_iter()
            .zip(decisions)
            .map(|(matched, decision)| rule_usage(matched, decision))
            .collect())
    }
}

pub(super) fn demands_for<M>(
    parts: &[ReservedCounter],
    operation: impl Fn(&ReservedCounter) -> Option<Operation>,
    domain: &Domain,
    Active { book, region, .. }: &Active<M>,
) -> Vec<OwnerDemand> {
    let demands = parts.iter().filter_map(|part| {
        let (key, limit) =
            current_counter(region.as_ref(), part).unwrap_or_else(|| (part.key, part.limit.clone()));
        let spec = LimitSpec {
            tenant: domain.secret.tenant(),
            version: KEEP_STORED_LIMIT,
            since: Stamp::ZERO,
            limit: limit.with_operation(operation(part)?),
        };
        // Settling reads these two numbers from the demand; they are no range.
        let ask = TokenRequest { min: part.reserved, max: part.usage_after };
        let scope = if part.region.is_some() { Scope::Region } else { Scope::Global };
        let current_limit = current_limit(book, domain, part, &spec.limit);
        Some(OwnerDemand { demand: Demand { key, limit: 0, ask, shadow: false }, spec, scope, current_limit })
    });
    demands.collect()
}

/// The limit that a check would now send for the counter that is settled under `settling`. `None` if the rules do not tell,
/// or if it is not needed: only a bucket's credit depends on it, and any further charge.
fn current_limit(
    book: &RuleBook,
    domain: &Domain,
    part: &ReservedCounter,
    settling: &Limit,
) -> Option<LimitSpec> {
    let key = part.rule_key?;
    let rule = domain.rules.iter().find(|rule| rule.name == part.rule)?;
    let matched = Rule::of_key(rule, key).filter(|matched| matched.fixed(0).is_none())?;
    let (limit, copy) = (with_commit_mode(rule, Limit::clone(matched.owner())), settling.region_copy());
    let has_excess = matches!(settling.operation(), Operation::Settle { cost, .. } if cost > part.reserved);
    let is_needed = match limit.fresh() {
        State::Bucket(_) => has_excess || matches!(settling.fresh(), State::Bucket(_)),
        State::Window(_) | State::Log(_) | State::Counter(_) => has_excess,
        State::Queue(_) => false,
    };
    let has_same_counter = !rule.is_concurrency()
        && settling.region_share().is_none()
        && (rule.scope == Scope::Region) == part.region.is_some()
        && copy.is_none_or(|copy| Some(copy.consistency()) == rule.consistency(&limit));
    let limit = copy.into_iter().fold(limit.stored(), Limit::with_region_copy);
    (is_needed && has_same_counter).then(|| LimitSpec {
        tenant: rule.tenant,
        version: book.version,
        since: book.since_of(&domain.name, &matched),
        limit: limit.with_operation(settling.operation()),
    })
}

pub(super) fn needs_upgrade() -> CheckError {
    CheckError::Forbidden("reservations and usage need feature level 10; upgrade all nodes and run `leasehold feature-level raise`".into())
}

/// The counter that settles a part. It has another key if regions have been added or retired since.
fn current_counter(region: Option<&Region>, part: &ReservedCounter) -> Option<(Key, Limit)> {
    let region = region?;
    if let Some(id) = part.region {
        return (id == region.id()).then(|| (region.place_on_home_shards(part.key), part.limit.clone()));
    }
    let map = region.share_map().filter(|map| map.is_replicated())?;
    let (index, consistency) = part
        .limit
        .region_copy()
        .map_or((0, Consistency::SingleOwner), |copy| (copy.region(), copy.consistency()));
    let index =
        if consistency == Consistency::SingleOwner { map.home(part.key) } else { index % map.regions() };
    Some((
        map.key(part.key, index),
        part.limit.clone().with_region_copy(RegionCopy::new(index, map.regions(), consistency)?),
    ))
}

fn rule_usage(matched: Matched, inspected: Decision) -> RuleUsage {
    // `Operation::Inspect` answers in these fields of a decision.
    let Decision { remaining: used, granted: crash_charge, reset_after, next_unit_after: locked_for, .. } =
        inspected;
    let held = matched.limit.held(used);
    let remaining = if locked_for > Nanos::ZERO { 0 } else { matched.owner().cap().saturating_sub(held) };
    // Without a token left, only the owner's time tells of a debt. A caller's own limit is never leased, and may be another.
    let reset_after = if remaining == 0 || matched.rule.caller_limit() {
        reset_after
    } else {
        matched.owner().reset_without_leases(&Decision {
            remaining,
            next_unit_after: Nanos::ZERO,
            ..inspected
        })
    };
    RuleUsage {
        rule: matched.rule,
        limit: matched.limit,
        used,
        crash_charge,
        remaining,
        reset_after,
        locked_for,
    }
}
