//! The checker: receives every relevant event of a simulation, and passes it to the invariants.

mod entries;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use leasehold_lease::LeaseId;
use leasehold_limit::Limit;
use leasehold_model::{Key, RequestId, Stamp};
use leasehold_shard::{Charge, Refund, Reply};

use super::acked_survives::AckedSurvives;
use super::all_or_none::AllOrNone;
use super::bounded_overshoot::{BoundedOvershoot, Consumed};
use super::bounded_resources::BoundedResources;
use super::conservation::Conservation;
use super::epoch_monotonic::EpochMonotonic;
use super::equal_prefix_equal_hash::EqualPrefixEqualHash;
use super::heals::RecoveryCheck;
use super::lease_once::Idempotency;
use super::no_false_denials::NoFalseDenials;
use super::one_granter::OneGranter;
use super::rules_monotonic::RulesMonotonic;
use super::stops_first::LeaseExpiry;
use super::{Finding, Findings};
use crate::clocks::Time;
use crate::coverage::{Coverage, State};
use crate::ctx::Verdict;
use crate::holder::CheckResult;
use crate::log::{Body, Entry};
use crate::machine::{Machine, Replies};
use crate::plan::{FaultKind, Plan};

/// A replica applied an entry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Applied<'a> {
    pub(crate) group: usize,
    pub(crate) entry: &'a Entry,
    /// The replies to the entry.
    pub(crate) replies: &'a Replies,
    /// The state machine after the entry.
    pub(crate) machine: &'a Machine,
    pub(crate) node: usize,
    pub(crate) incarnation: u64,
}

/// The state of all invariants, and their violations so far.
#[derive(Debug)]
pub(crate) struct Checker {
    plan: Rc<Plan>,
    findings: Findings,
    /// The coverage states that were reached.
    pub(crate) reached: Coverage,
    /// Token conservation (P2).
    pub(crate) conservation: Conservation,
    overshoot: BoundedOvershoot,
    idempotency: Idempotency,
    lease_expiry: LeaseExpiry,
    epochs: EpochMonotonic,
    /// Only one replica of a group grants tokens at a time (P2).
    granters: OneGranter,
    determinism: EqualPrefixEqualHash,
    acked: AckedSurvives,
    all_or_none: AllOrNone,
    rules: RulesMonotonic,
    resources: BoundedResources,
    denials: NoFalseDenials,
    /// Recovery after faults (P5).
    pub(crate) recovery: RecoveryCheck,
    /// The highest index that any replica has applied, per group.
    newest: BTreeMap<usize, u64>,
    /// Each node's current incarnation.
    incarnations: BTreeMap<usize, u64>,
    /// Requests whose reply has been sent.
    replied: BTreeSet<(usize, RequestId)>,
    granted_at: BTreeMap<(Key, LeaseId), Stamp>,
    /// Requests that a client gave up, and their groups.
    unknown: BTreeMap<RequestId, BTreeSet<usize>>,
    /// The node and incarnation that granted each sub-lease.
    brokers: BTreeMap<(Key, LeaseId), (usize, u64)>,
    /// Charges that were admitted from memory and are in no committed entry.
    uncommitted: u64,
    /// The total of admitted tokens.
    pub(crate) units: u64,
}

impl Checker {
    #[must_use]
    pub(crate) fn new(plan: Rc<Plan>) -> Self {
        let limits = first_limits(&plan);
        let broken = plan.has(FaultKind::BrokenClocks);
        Self {
            findings: Findings::default(),
            reached: Coverage::default(),
            conservation: Conservation::default(),
            overshoot: BoundedOvershoot::new(limits, broken),
            idempotency: Idempotency::default(),
            lease_expiry: LeaseExpiry::default(),
            epochs: EpochMonotonic::default(),
            granters: OneGranter::default(),
            determinism: EqualPrefixEqualHash::default(),
            acked: AckedSurvives::default(),
            all_or_none: AllOrNone::default(),
            rules: RulesMonotonic::default(),
            resources: BoundedResources,
            denials: NoFalseDenials::default(),
            recovery: RecoveryCheck::default(),
            newest: BTreeMap::new(),
            incarnations: BTreeMap::new(),
            replied: BTreeSet::new(),
            granted_at: BTreeMap::new(),
            unknown: BTreeMap::new(),
            brokers: BTreeMap::new(),
            uncommitted: 0,
            units: 0,
            plan,
        }
    }

    /// The violations found so far.
    #[must_use]
    pub(crate) fn findings(&self) -> &[Finding] {
        self.findings.all()
    }

    /// The largest overshoot, in thousandths of a limit. Known at the end.
    #[must_use]
    pub(crate) const fn overshoot_per_mille(&self) -> u64 {
        self.overshoot.per_mille
    }

    /// A node starts a new incarnation.
    pub(crate) fn set_incarnation(&mut self, node: usize, incarnation: u64) {
        self.incarnations.insert(node, incarnation);
    }

    /// Records that a replica leads a term.
    pub(crate) fn leader_elected(&mut self, group: usize, term: u64, node: usize, now: Time) {
        self.granters.leads(group, term, node, now, &mut self.findings);
    }

    /// Whether a leader in that term has a successor.
    #[must_use]
    pub(crate) fn is_deposed(&self, group: usize, term: u64) -> bool {
        self.granters.newest_term(group) > term
    }

    /// A leader answers from its own state.
    pub(crate) fn answered_locally(&mut self, group: usize, term: u64, node: usize, now: Time) {
        self.granters.served(group, term, node, now, &mut self.findings);
    }

    /// Records that an entry's replies were sent.
    pub(crate) fn entry_acknowledged(&mut self, group: usize, index: u64, term: u64) {
        self.acked.acked(group, index, term);
    }

    /// A leader sends a reply. `restored_index` is the index of the snapshot that the leader started from.
    pub(crate) fn check_reply(
        &mut self,
        (group, node): (usize, usize),
        id: RequestId,
        reply: &Reply,
        restored_index: u64,
        now: Time,
    ) {
        let record = self.idempotency.lookup(group, id);
        let grants = match reply {
            // Registering a request id, to detect its reuse, grants no tokens. Nor does a peek at another region's share.
            Reply::Acquired(acquired) => {
                acquired.admitted && acquired.decisions.iter().any(|decision| decision.granted > 0)
            }
            Reply::Leased(leased) => leased.granted > 0 || leased.sync > 0,
            Reply::Refunded(_) | Reply::Reset(_) | Reply::Refused(_) => false,
        };
        if grants {
            let in_log = self.idempotency.is_in_log(group, id, reply);
            self.granters.replied(in_log, group, node, now, &mut self.findings);
        }
        if self.replied.insert((group, id))
            && let Some(record) = record
            && self.incarnations.get(&record.proposer.0) != Some(&record.proposer.1)
        {
            self.reached.note(State::KilledBeforeReply);
            if restored_index >= record.index {
                self.reached.note(State::KilledBeforeReplyThenSnapshot);
            }
        }
    }

    /// Records tokens that a leader admitted before committing them.
    pub(crate) fn admitted_from_memory(&mut self, charge: &Charge, now: Time) {
        self.uncommitted += 1;
        self.units += charge.units;
        if let Some(index) = self.plan.index_of(charge.key) {
            self.overshoot.spent(
                index,
                Consumed { at: now, units: charge.units, shard_time: charge.at, request: None },
            );
        }
    }

    /// A replica applied an entry.
    pub(crate) fn applied(&mut self, applied: &Applied<'_>, now: Time) {
        let Applied { group, entry, replies, machine, node, incarnation } = *applied;
        self.acked.applied(group, entry.index, entry.term, now, &mut self.findings);
        self.determinism.applied((group, entry.index, node), replies, machine, now, &mut self.findings);
        if let Some(control) = machine.control() {
            self.epochs.check((node, incarnation), control, now, &mut self.findings);
        }
        let newest = self.newest.entry(group).or_default();
        if entry.index <= *newest {
            return;
        }
        *newest = entry.index;
        if let (Body::Shard(logged), Replies::Shard(replies), Some(shard)) =
            (&entry.body, replies, machine.shard())
        {
            self.lease_expiry.clock_advanced(group, shard.last(), entry.proposed.true_time);
            self.uncommitted -= u64::try_from(logged.usage.charges.len()).unwrap_or(0);
            self.committed(group, entry, &logged.batch, replies, shard, now);
        }
    }

    /// Records tokens that a sidecar spent from a lease.
    pub(crate) fn lease_spent(&mut self, key: Key, lease: LeaseId, units: u64, now: Time) {
        self.conservation.spent(key, lease, units, now, &mut self.findings);
        let owner_lease = self.lease_expiry.spent(key, lease, now).unwrap_or(lease);
        if self
            .brokers
            .get(&(key, lease))
            .is_some_and(|(node, incarnation)| self.incarnations.get(node) != Some(incarnation))
        {
            self.reached.note(State::OutlivedBroker);
        }
        let shard_time = self.granted_at.get(&(key, owner_lease)).copied().unwrap_or_default();
        let Some(index) = self.plan.index_of(key) else { return };
        self.units += units;
        self.overshoot.spent(index, Consumed { at: now, units, shard_time, request: None });
    }

    /// Checks that the waiting requests that a response admitted are covered by the owner's charge and by leased tokens.
    pub(crate) fn check_waiters_paid_for(
        &mut self,
        key: Key,
        consumed: u64,
        spent: u64,
        passed: u64,
        now: Time,
    ) {
        self.conservation.given_to_waiters(key, consumed);
        if passed > consumed + spent {
            self.findings.add("conservation", now, || {
                format!("requests for {passed} units of {key} passed by {consumed} consumed for them and {spent} of leases")
            });
        }
    }

    /// Records tokens that a broker spent from its own leases for a child.
    pub(crate) fn spent_by_broker(&mut self, key: Key, units: u64, now: Time) {
        self.conservation.charged_for_waiters(key, units);
        // The lease, and so its window, is unknown here, so only buckets are metered.
        let is_bucket = self.plan.index_of(key).filter(|index| {
            let limit = &self.plan.keys[*index].limit_by_rule_set[0];
            matches!(limit.algorithm(), leasehold_limit::Algorithm::TokenBucket { .. })
        });
        if let Some(index) = is_bucket.filter(|_| units > 0) {
            self.units += units;
            self.overshoot.spent(index, Consumed { at: now, units, shard_time: Stamp::ZERO, request: None });
        }
    }

    /// A broker granted a sub-lease.
    pub(crate) fn sub_leased(
        &mut self,
        key: Key,
        lease: (LeaseId, Option<LeaseId>),
        units: u64,
        node: usize,
    ) {
        let (sub_lease, parent) = lease;
        self.conservation.granted_lease(key, sub_lease, units);
        if let Some(parent) = parent {
            self.lease_expiry.sub_leased(key, sub_lease, parent);
        }
        let incarnation = self.incarnations.get(&node).copied().unwrap_or(0);
        self.brokers.insert((key, sub_lease), (node, incarnation));
    }

    /// A process has activated a rule set.
    pub(crate) fn rules_activated(
        &mut self,
        endpoint: crate::net::Endpoint,
        incarnation: u64,
        version: leasehold_model::RulesVersion,
        now: Time,
    ) {
        self.rules.rules_activated(endpoint, incarnation, version, now, &mut self.findings);
    }

    /// Records the verdict that a client received.
    pub(crate) fn client_answered(
        &mut self,
        id: RequestId,
        verdict: Verdict,
        groups: BTreeSet<usize>,
        now: Time,
    ) {
        self.idempotency.replied(id, verdict, now, &mut self.findings);
        self.all_or_none.replied(id, verdict, groups, (now, self.plan.bounds.retry_window.0));
    }

    /// Records that a group is down with its region until `until`.
    pub(crate) fn group_unavailable(&mut self, group: usize, until: Time) {
        self.all_or_none.group_unavailable(group, until);
    }

    /// Records the outcome of a check at a sidecar.
    pub(crate) fn sidecar_decided(&mut self, key: Key, result: CheckResult, now: Time) {
        if key == self.plan.within_limit_key().key {
            self.denials.observe(result, &self.plan, now, &mut self.findings);
        }
    }

    /// Records that a client stopped retrying a request.
    pub(crate) fn gave_up(&mut self, id: RequestId, groups: BTreeSet<usize>) {
        self.unknown.insert(id, groups);
    }

    /// A request's rollback was abandoned.
    pub(crate) fn lost_rollback(&mut self, id: RequestId) {
        self.all_or_none.lost_rollback(id);
    }

    /// The simulation exceeded its limit on events.
    pub(crate) fn event_limit_exceeded(&mut self, now: Time) {
        self.findings.add("bounded_resources", now, || "events without end".to_owned());
    }

    /// Checks a size against its limit.
    pub(crate) fn check_size(&mut self, what: &str, held: usize, most: usize, now: Time) {
        self.resources.check_size(what, held, most, now, &mut self.findings);
    }

    /// Checks the invariants on one replica's state.
    pub(crate) fn check_replica(&mut self, machine: &Machine, entries: usize, now: Time) {
        if let Some(shard) = machine.shard() {
            self.conservation.check_replica(shard, now, &mut self.findings);
            self.resources.check_replica(shard, entries, &self.plan.bounds, now, &mut self.findings);
        }
    }

    /// Runs the final checks. Each replica is (group, node, applied index, whether it serves), with its state
    /// machine.
    pub(crate) fn finish<'a>(
        &mut self,
        replicas: impl Iterator<Item = (usize, usize, u64, bool, &'a Machine)>,
        rule_set: usize,
        now: Time,
    ) {
        let mut reached = Vec::new();
        for (group, node, applied, serves, machine) in replicas {
            self.determinism.state((group, applied, node), machine, now, &mut self.findings);
            reached.push((group, node, applied, serves));
        }
        for group in 0..=reached.iter().map(|(group, ..)| *group).max().unwrap_or(0) {
            let applied =
                reached.iter().filter(|(of, ..)| *of == group).map(|(_, _, applied, _)| *applied).max();
            self.acked.finish(group, applied.unwrap_or(0), now, &mut self.findings);
        }
        if self.uncommitted > 0 {
            self.reached.note(State::UsageLost);
        }
        let first = first_limits(&self.plan);
        let idempotency = &self.idempotency;
        let was_rolled_back =
            |group, id: RequestId| idempotency.lookup(group, Refund::rollback_id(id)).is_some();
        self.overshoot.finish(&first, was_rolled_back, &mut self.findings);
        if !self.plan.has(FaultKind::BrokenClocks) {
            self.lease_expiry.finish(&mut self.findings);
        }
        self.denials.finish(&self.plan, now, &mut self.findings);
        self.conservation.finish(now, &mut self.findings);
        self.all_or_none.finish(&self.idempotency, now, &mut self.findings);
        let n = self.plan.keys.last().map_or(0, |key| key.limit_by_rule_set[rule_set].n());
        self.recovery.finish(n, self.plan.traffic_ends_at, &reached, now, &mut self.findings);
        for (id, groups) in &self.unknown {
            let committed = groups.iter().any(|group| self.idempotency.lookup(*group, *id).is_some());
            self.reached.note(if committed { State::UnknownCommitted } else { State::UnknownAbsent });
        }
    }
}

fn first_limits(plan: &Plan) -> Vec<Limit> {
    plan.keys.iter().map(|key| key.limit_by_rule_set[0].clone()).collect()
}
