//! Splits a multi-shard request into *parts*, usually one per shard, and merges the shards' replies. Pure.
//!
//! Invariant: every demand is in exactly one part, in its original order. The merged reply has one
//! decision per demand, in that order, and is admitted only if every part was, apart from unanswered optional parts.

use std::collections::BTreeMap;

use leasehold_limit::late::{WhenLate, lockout_grace};
use leasehold_limit::{Algorithm, Decision, Limit, Operation};
use leasehold_model::{Key, ShardId, Stamp};
use leasehold_placement::Shards;
use leasehold_shard::{Acquire, Acquired, Demand, LimitSpec, RefundItem, is_pending, limit_index};
use smallvec::SmallVec;

use super::reports::REPORT_MAX;
use crate::late;

/// A limit with room for fewer requests than this is *scarce*: a burst can use it up.
pub(super) const SCARCE_BELOW: u64 = 1_000;

/// Demands of a request that go to one shard together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Part {
    pub(crate) shard: ShardId,
    pub(crate) limits: Vec<LimitSpec>,
    pub(crate) acquire: Acquire,
    /// The request may be admitted without this part's reply: it has only shadow demands, or it fails open while another
    /// part fails closed.
    pub(super) is_optional: bool,
    indexes_in_request: SmallVec<[usize; 2]>,
}

/// The index in the request of a part's first demand.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartId(usize);

impl Part {
    fn add(&mut self, position: usize, demand: &Demand, spec: Option<&LimitSpec>) {
        // An invalid index stays invalid.
        let limit = spec.map_or(u32::MAX, |spec| limit_index(&mut self.limits, spec));
        self.acquire.demands.push(Demand { limit, ..*demand });
        self.indexes_in_request.push(position);
    }

    /// Makes a rollback treat the part's reports as charges.
    pub(super) fn roll_back_reports_too(&mut self) {
        for spec in self.limits.iter_mut().filter(|spec| spec.limit.operation() == Operation::Report) {
            spec.limit = spec.limit.clone().with_operation(Operation::Check);
        }
    }

    /// Tells the parts of a request apart.
    pub(super) fn id(&self) -> PartId {
        PartId(self.indexes_in_request[0])
    }

    /// The demands on the request's own counters, each with its limit. A reservation's hold is left out: it has one token and
    /// would pass for the scarcest limit, but does not refuse.
    pub(super) fn counters(&self) -> impl Iterator<Item = (&Demand, &Limit)> + Clone {
        self.acquire
            .demands
            .iter()
            .filter_map(|demand| Some((demand, limit_unless_hold(&self.limits, demand)?)))
    }

    /// The same without those of shadow rules.
    pub(super) fn enforced_counters(&self) -> impl Iterator<Item = (&Demand, &Limit)> + Clone {
        self.counters().filter(|(demand, _)| !demand.shadow)
    }

    /// Whether the part has only shadow demands, and so never refuses.
    pub(super) fn is_shadow(&self) -> bool {
        self.acquire.demands.iter().all(|demand| demand.shadow)
    }

    /// Whether the part has a shaper, which cannot be rolled back because later requests are
    /// already scheduled behind it.
    pub(super) fn has_shaper(&self) -> bool {
        self.limits.iter().any(|spec| is_shaper(&spec.limit))
    }

    /// The same without shadow rules, which must not change the order of the enforced limits.
    pub(super) fn has_enforced_shaper(&self) -> bool {
        self.enforced_counters().any(|(_, limit)| is_shaper(limit))
    }

    /// Whether an enforced limit refuses it for another reason than a wait for other regions.
    pub(super) fn lacks_tokens<'a>(&self, decisions: impl IntoIterator<Item = &'a Decision>) -> bool {
        self.acquire.demands.iter().zip(decisions).any(|(demand, decision)| {
            !decision.allowed && !demand.shadow && !is_pending(&self.limits, demand, decision)
        })
    }

    fn needs_own_turn(&self) -> bool {
        self.acquire.demands.iter().any(|demand| needs_own_turn(&self.limits, demand))
    }

    /// The demands, by index, whose decision does not tell what their counter has without the charge.
    pub(super) fn demands_to_reread(&self, acquired: &Acquired) -> Vec<usize> {
        let needs_reread = |demand: &Demand, decision: &Decision| {
            let operation = demand.operation(&self.limits);
            decision.granted > 0
                && !operation.is_unconditional()
                && (self.has_shaper() || (operation == Operation::Overdraw && decision.remaining == 0))
        };
        let decided = self.acquire.demands.iter().zip(&acquired.decisions).enumerate();
        decided
            .filter(|(_, (demand, decision))| needs_reread(demand, decision))
            .map(|(index, _)| index)
            .collect()
    }
}

fn limit_unless_hold<'a>(limits: &'a [LimitSpec], demand: &Demand) -> Option<&'a Limit> {
    Some(&demand.spec(limits)?.limit).filter(|limit| limit.operation() != Operation::Hold)
}

fn is_shaper(limit: &Limit) -> bool {
    matches!(limit.algorithm(), Algorithm::Shaper { .. })
}

pub(super) fn is_scarce(limit: &Limit, demand: &Demand) -> bool {
    demand.ask.max.max(1) > limit.cap() / SCARCE_BELOW
}

/// Whether its place in the order matters. Two such counters that are on one shard by chance get separate parts. Otherwise
/// callers would take their shared limits in different orders, and refuse each other.
fn needs_own_turn(limits: &[LimitSpec], demand: &Demand) -> bool {
    limit_unless_hold(limits, demand).is_some_and(|limit| {
        let is_charge = !demand.ask.is_peek() && !limit.operation().is_unconditional();
        is_charge && (is_shaper(limit) || (!demand.shadow && is_scarce(limit, demand)))
    })
}

/// How far a part got.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// The shard decided.
    Decided(Acquired),
    /// Another shard refused, so this part was rolled back or only previewed.
    Uncharged(Acquired),
    /// The verdict is known without this part, which gave no decision.
    Unanswered,
}

/// The shard of all these keys, or `None` if there are several. Without a key it is the first.
pub(crate) fn only_shard(mut keys: impl Iterator<Item = Key>, shards: Shards) -> Option<ShardId> {
    let first = keys.next().map_or(ShardId(0), |key| shards.of(key));
    keys.all(|key| shards.of(key) == first).then_some(first)
}

/// The parts of an acquire, in calling order. Peeks come first, because their refusal needs no
/// rollback. Charges follow by ascending shard, so that concurrent requests use the same order.
/// Parts with only shadow demands, which never refuse, come last. A digest is left out.
pub(crate) fn split_acquire(limits: &[LimitSpec], acquire: &Acquire, shards: Shards) -> Vec<Part> {
    let mut parts = Vec::<Part>::with_capacity(acquire.demands.len());
    let counters = acquire.demands.len() - usize::from(acquire.is_part(limits));
    let (mut keys_apart, is_mixed) = (keys_sent_apart(limits, acquire), late::is_mixed(limits, acquire));
    // A shard can have only one part under the request's id.
    if acquire.id.is_some() && (is_mixed || !only_reports_keep_id(limits, acquire, &keys_apart, shards)) {
        keys_apart.clear();
    }
    let is_apart = |key| keys_apart.contains(&key);
    // Two parts of one shard cannot overlap their commits, which a short timeout needs.
    let takes_turns = acquire.id.is_none()
        && limits.iter().all(|spec| spec.limit.when_late() == WhenLate::Unspecified)
        && only_shard(acquire.demands[..counters].iter().map(|demand| demand.key), shards).is_none();
    for (position, demand) in acquire.demands[..counters].iter().enumerate() {
        let shard = shards.of(demand.key);
        let mut candidates = parts.iter().enumerate().filter(|(_, part)| {
            part.shard == shard && is_apart(part.acquire.demands[0].key) == is_apart(demand.key)
        });
        // Holds and `shard_with` keep the low half of a key.
        let is_related =
            |part: &Part| part.acquire.demands.iter().any(|other| other.key.low == demand.key.low);
        let may_share =
            |part: &Part| !(takes_turns && needs_own_turn(limits, demand) && part.needs_own_turn());
        let related = candidates.clone().find(|(_, part)| is_related(part));
        let existing =
            related.or_else(|| candidates.find(|(_, part)| may_share(part))).map(|(index, _)| index);
        let index = existing.unwrap_or_else(|| {
            let id = acquire.id.filter(|_| keys_apart.is_empty() || is_apart(demand.key));
            let acquire = Acquire { id, demands: Vec::with_capacity(1), ..*acquire };
            parts.push(Part {
                shard,
                limits: Vec::with_capacity(1),
                acquire,
                is_optional: false,
                indexes_in_request: SmallVec::new(),
            });
            parts.len() - 1
        });
        parts[index].add(position, demand, demand.spec(limits));
    }
    // A caller's retry could find a late part's denial, and would roll back the charges of an admitted request.
    let has_callers_id = acquire.id.is_some() && acquire.remember_denial;
    for part in &mut parts {
        let fails_open = is_mixed && !has_callers_id && !late::rolls_back(&part.limits, &part.acquire);
        part.is_optional = fails_open || part.is_shadow();
        if is_mixed {
            late::mark(&mut part.limits, if fails_open { WhenLate::Charge } else { WhenLate::RollBack });
        }
    }
    parts.sort_unstable_by_key(|part| (peek_charge_shadow_order(&part.acquire.demands), part.shard));
    parts
}

/// The counters that fail open and need a commit, if those that fail closed need none. They get their own part even on the
/// same shard, so that a slow disk does not fail the check. So do reports beside a check that is followed up only briefly.
pub(super) fn keys_sent_apart(limits: &[LimitSpec], acquire: &Acquire) -> Vec<Key> {
    if acquire.remember_denial {
        return Vec::new();
    }
    if !late::is_mixed(limits, acquire) {
        let reports = acquire.demands.iter().filter(|demand| demand.operation(limits) == Operation::Report);
        return reports
            .filter(|_| limits.iter().any(is_followed_up_briefly))
            .map(|demand| demand.key)
            .collect();
    }
    let commits =
        |demand: &&Demand| demand.spec(limits).is_some_and(|spec| !spec.limit.fits_allowance(demand.ask.max));
    // A hold and its charge must be in one command.
    let may_go_apart =
        |demand| limit_unless_hold(limits, demand).is_some_and(|limit| limit.when_late() == WhenLate::Charge);
    let committing = acquire.demands.iter().filter(|demand| !demand.ask.is_peek()).filter(commits);
    committing
        .map(|demand| may_go_apart(demand).then_some(demand.key))
        .collect::<Option<_>>()
        .unwrap_or_default()
}

fn is_followed_up_briefly(spec: &LimitSpec) -> bool {
    lockout_grace(std::iter::once(&spec.limit)).is_some_and(|grace| grace < REPORT_MAX)
}

/// Whether a sidecar's reports would be given up with a check on their shard. They then go apart under its id, so that a resent
/// call counts them once. Its checks lose the id, as they do under a short timeout without a report. A reservation keeps it.
fn only_reports_keep_id(limits: &[LimitSpec], acquire: &Acquire, reported: &[Key], shards: Shards) -> bool {
    let checks = || acquire.demands.iter().filter(|demand| demand.operation(limits) != Operation::Report);
    let cuts_report_short = |check: &Demand| {
        reported.iter().any(|&key| shards.of(key) == shards.of(check.key))
            && check.spec(limits).is_some_and(is_followed_up_briefly)
    };
    checks().any(cuts_report_short)
        && checks().all(|check| !reported.contains(&check.key) && check.operation(limits) != Operation::Hold)
}

/// Whether some parts are not optional, and all of those have passed.
pub(super) fn required_parts_pass(parts: &[Part], outcomes: &[Outcome]) -> bool {
    let mut required = parts.iter().zip(outcomes).filter(|(part, _)| !part.is_optional).peekable();
    required.peek().is_some()
        && required.all(|(_, outcome)| matches!(outcome, Outcome::Decided(acquired) if acquired.admitted))
}

pub(super) fn peek_charge_shadow_order(demands: &[Demand]) -> u8 {
    if demands.iter().all(|demand| demand.ask.is_peek()) {
        return 0;
    }
    // Shadow charges beside enforced peeks may refuse and need a rollback, like any other charge.
    if demands.iter().all(|demand| demand.shadow) { 2 } else { 1 }
}

/// Merges the parts' outcomes into one reply. Its `at` is the earliest of an admitted request's parts, so that a
/// rollback credits no shard too much, and otherwise that of the last decided part.
pub(crate) fn merge_acquired(parts: &[Part], outcomes: &[Outcome]) -> Acquired {
    let demands = parts.iter().map(|part| part.indexes_in_request.len()).sum();
    let mut merged =
        Acquired { admitted: true, at: Stamp::ZERO, decisions: vec![Decision::NOT_EVALUATED; demands] };
    for (part, outcome) in parts.iter().zip(outcomes) {
        let acquired = match outcome {
            Outcome::Decided(acquired) => {
                merged.admitted &= acquired.admitted;
                let keeps_earliest = merged.admitted && merged.at > Stamp::ZERO;
                merged.at = if keeps_earliest { merged.at.min(acquired.at) } else { acquired.at };
                acquired
            }
            Outcome::Uncharged(acquired) => {
                merged.admitted = false;
                acquired
            }
            Outcome::Unanswered => {
                merged.admitted &= part.is_optional;
                continue;
            }
        };
        for (&position, &decision) in part.indexes_in_request.iter().zip(&acquired.decisions) {
            merged.decisions[position] = decision;
        }
    }
    let is_denied = |part: &Part| {
        part.lacks_tokens(part.indexes_in_request.iter().map(|&position| &merged.decisions[position]))
    };
    let is_denied = !merged.admitted && parts.iter().any(is_denied);
    for part in parts.iter().filter(|_| !merged.admitted) {
        let mut returned = BTreeMap::<Key, u64>::new();
        for (&position, demand) in part.indexes_in_request.iter().zip(&part.acquire.demands) {
            let (decision, operation) = (&mut merged.decisions[position], demand.operation(&part.limits));
            if decision.granted > 0 && !operation.is_unconditional() {
                // Its `remaining` is after the earlier demands on the same counter.
                let sum = returned.entry(demand.key).or_default();
                *sum = sum.saturating_add(decision.granted);
                decision.granted = *sum;
            }
            if let Some(spec) = demand.spec(&part.limits) {
                *decision = spec.limit.without_grant(*decision);
            }
            // A strict limit that has the tokens, and only waits for other regions, is not why the request is refused. But a hit
            // stands alone, and was not counted.
            if is_denied && operation != Operation::Count && is_pending(&part.limits, demand, decision) {
                (decision.allowed, decision.retry_after) = (true, None);
            }
        }
    }
    merged
}

/// The refund items that roll back an admitted part.
pub(crate) fn rollback_items(part: &Part, acquired: &Acquired) -> Vec<RefundItem> {
    let granted = part.acquire.demands.iter().zip(&acquired.decisions).filter(|(demand, decision)| {
        acquired.admitted && decision.granted > 0 && !demand.operation(&part.limits).is_unconditional()
    });
    let item = |demand: &Demand, cost| RefundItem { key: demand.key, cost, charged_at: acquired.at };
    // A caller that failed open may settle its reservation before the rollback arrives. A last item of cost 0 names the
    // hold, so that the shard then refunds nothing.
    let hold = granted.clone().find(|(demand, _)| demand.operation(&part.limits) == Operation::Hold);
    granted
        .map(|(demand, decision)| item(demand, decision.granted))
        .chain(hold.map(|(demand, _)| item(demand, 0)))
        .collect()
}

/// The positions of the keys of each shard.
pub(crate) fn positions_by_shard(
    keys: impl Iterator<Item = Key>,
    shards: Shards,
) -> BTreeMap<ShardId, Vec<usize>> {
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    keys.enumerate().for_each(|(at, key)| parts.entry(shards.of(key)).or_default().push(at));
    parts
}

#[cfg(test)]
mod tests;
