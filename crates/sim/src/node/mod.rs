//! A simulated node: its replicas, its router, and its broker for the region's sidecars.
//!
//! Invariant: a crash loses everything that is not on disk. Events for an earlier incarnation are ignored.

mod check;
mod host;
mod lead;
mod lease;
mod notice;
mod refill;
mod route;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use leasehold_lease::{EdgeId, LeaseReply, Settings};
use leasehold_model::{BootTime, Key, Nanos, RequestId};
use leasehold_router::{Leader, MessageId};
use leasehold_shard::LimitSpec;

use host::RouterRuntime;
pub(crate) use lead::HostedGroup;
use refill::RefillLeaseState;
use route::RoutedRequest;
pub(crate) use route::node_id;

use crate::clocks::{Clocks, MILLI, Time};
use crate::coverage::State;
use crate::ctx::{Ctx, Event, Message, Rules};
use crate::disk::Disk;
use crate::holder::{Holder, HolderOutput};
use crate::invariants::Applied;
use crate::log::{Effects, HEARTBEAT, Replica, SnapshotContent};
use crate::machine::Machine;
use crate::net::Endpoint;
use crate::plan::{FLOODED_TENANT, Plan, REGULAR_TENANT};

/// The index of the control group. Shard n is group n + 1.
pub(crate) const CONTROL_GROUP: usize = 0;
const TICK: Time = 25 * MILLI;
const SYNC_TIME_MIN: Time = MILLI;
/// Entries that followers may lack without needing a snapshot.
const KEPT_ENTRIES: u64 = 20;

/// A node process and its machine.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: usize,
    /// Incremented at each start.
    pub(crate) incarnation: u64,
    /// Whether its process runs.
    pub(crate) up: bool,
    /// Its machine's clocks.
    pub(crate) clocks: Clocks,
    pub(crate) disk: Disk,
    /// Its replicas, by group.
    pub(crate) hosted_groups: BTreeMap<usize, HostedGroup>,
    /// The nodes that replicate each group.
    groups: Rc<Vec<Vec<usize>>>,
    runtime: RouterRuntime,
    /// When the router's timer fires.
    router_due: Option<Time>,
    /// The router's messages that have no response yet.
    awaited: BTreeSet<MessageId>,
    pending_lease_requests: BTreeSet<RoutedRequest>,
    /// Refusals that sidecars have not acknowledged, which owners do not cache. A real stream delivers a request once, so
    /// a retransmission must not be decided again.
    lease_refusals: BTreeMap<RequestId, LeaseReply>,
    broker: Holder,
    /// The sidecars that have sent it lease requests.
    edges: BTreeMap<EdgeId, usize>,
    /// Its active rules.
    pub(crate) rules: Rules,
    /// The last known leader of each group.
    leader_hints: BTreeMap<usize, usize>,
    refill: RefillLeaseState,
    ticks: u64,
}

impl Node {
    /// The node is down until [`Self::start`].
    #[must_use]
    pub(crate) fn new(id: usize, groups: Rc<Vec<Vec<usize>>>, clocks: Clocks) -> Self {
        Self {
            id,
            incarnation: 0,
            up: false,
            clocks,
            disk: Disk::default(),
            hosted_groups: BTreeMap::new(),
            groups,
            runtime: RouterRuntime::new(node_id(id), Nanos::ZERO, 0),
            router_due: None,
            awaited: BTreeSet::new(),
            pending_lease_requests: BTreeSet::new(),
            lease_refusals: BTreeMap::new(),
            broker: Holder::new(0, Settings::default(), Some(id)),
            rules: Rules::default(),
            edges: BTreeMap::new(),
            leader_hints: BTreeMap::new(),
            refill: RefillLeaseState::default(),
            ticks: 0,
        }
    }

    /// Starts from what is on its disk.
    pub(crate) fn start(&mut self, ctx: &mut Ctx) {
        self.incarnation += 1;
        self.up = true;
        let now = self.boot_time(ctx);
        self.broker = Holder::new(ctx.rng.session_id(), Settings::default(), Some(self.id));
        self.rules = Rules::default();
        self.runtime =
            RouterRuntime::new(node_id(self.id), ctx.plan.bounds.retry_window, ctx.rng.session_id());
        ctx.checker.set_incarnation(self.id, self.incarnation);
        for (group, peers) in self.groups.iter().enumerate() {
            if !peers.contains(&self.id) {
                continue;
            }
            let log = self.disk.read(group);
            let mut machine = Machine::new(group, ctx.plan.bounds, ctx.plan.shares.is_some());
            if let Some(snapshot) = &log.snapshot {
                machine.restore(snapshot, now);
            }
            let mut replica = Replica::new(self.id, peers.clone(), log, now, &mut ctx.rng);
            replica.is_disk_full = self.disk.full;
            let leader =
                Leader::new(ctx.plan.bounds, ctx.rng.below(u64::MAX), Arc::clone(&self.runtime.meters));
            self.hosted_groups.insert(group, HostedGroup::new(replica, machine, leader));
        }
        self.activate_rules(ctx);
        ctx.trace(|| format!("node {} starts, life {}", self.id, self.incarnation));
        let first = ctx.now + ctx.rng.below(TICK);
        ctx.schedule(first, Event::Tick { node: self.id, incarnation: self.incarnation });
    }

    /// Kills the process, which loses all state that is not on disk.
    pub(crate) fn crash(&mut self, may_tear_write: bool, ctx: &mut Ctx) {
        self.up = false;
        self.hosted_groups.clear();
        // Requests in progress can no longer roll back, so they are excused from the all-or-none check.
        self.runtime.running().into_iter().for_each(|id| ctx.checker.lost_rollback(id));
        self.router_due = None;
        self.awaited.clear();
        self.pending_lease_requests.clear();
        self.lease_refusals.clear();
        self.leader_hints.clear();
        self.refill = RefillLeaseState::default();
        self.edges.clear();
        if self.disk.crash(may_tear_write, &mut ctx.rng) {
            ctx.checker.reached.note(State::TornTail);
        }
        ctx.checker.set_incarnation(self.id, self.incarnation + 1);
        ctx.trace(|| format!("node {} is killed", self.id));
    }

    /// Reads the machine's boot clock.
    #[must_use]
    pub(crate) fn boot_time(&self, ctx: &Ctx) -> BootTime {
        self.clocks.boot_time(ctx.now)
    }

    /// A key's limit under this node's rules.
    #[must_use]
    pub(crate) fn spec(&self, key: Key, plan: &Plan) -> LimitSpec {
        spec(key, &self.rules, plan)
    }

    /// Runs the node's periodic work.
    pub(crate) fn tick(&mut self, ctx: &mut Ctx) {
        ctx.schedule(ctx.now + TICK, Event::Tick { node: self.id, incarnation: self.incarnation });
        self.ticks += 1;
        let now = self.boot_time(ctx);
        let groups: Vec<usize> = self.hosted_groups.keys().copied().collect();
        for group in groups {
            let Some(hosted) = self.hosted_groups.get_mut(&group) else { continue };
            let out = hosted.replica.tick(now, &mut ctx.rng);
            self.apply_effects(group, out, ctx);
            if self.ticks.is_multiple_of(40) {
                self.tick_shard(group, ctx);
            }
        }
        if self.ticks.is_multiple_of(40) {
            self.renew_refill_lease(ctx);
        }
    }

    /// Handles a Raft message.
    pub(crate) fn handle_raft_message(
        &mut self,
        group: usize,
        from: usize,
        raft_message: crate::log::RaftMessage,
        ctx: &mut Ctx,
    ) {
        let now = self.boot_time(ctx);
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        if let crate::log::RaftMessage::Append { entries, .. } = &raft_message {
            entries.iter().for_each(|entry| hosted.machine.received(entry, now));
        }
        let led = hosted.replica.is_leader();
        let out = hosted.replica.handle(from, raft_message, now, &mut ctx.rng);
        if let Some(leader) = hosted.replica.leader() {
            self.leader_hints.insert(group, leader);
        }
        if hosted.replica.is_leader() && !led {
            let term = hosted.replica.term();
            ctx.checker.leader_elected(group, term, self.id, ctx.now);
            ctx.trace(|| format!("node {} leads group {group} in term {term}", self.id));
        }
        self.apply_effects(group, out, ctx);
    }

    /// Handles a completed disk sync.
    pub(crate) fn synced(&mut self, ctx: &mut Ctx) {
        for (group, after_sync) in self.disk.synced() {
            self.send_raft(group, after_sync, ctx);
        }
        self.sync(ctx);
    }

    fn sync(&mut self, ctx: &mut Ctx) {
        if self.disk.begin_sync() {
            let at = ctx.now + SYNC_TIME_MIN + ctx.rng.below(SYNC_TIME_MIN) + self.disk.sync_delay_ns;
            ctx.schedule(at, Event::DiskSynced { node: self.id, incarnation: self.incarnation });
        }
    }

    fn send_raft(&mut self, group: usize, messages: Vec<(usize, crate::log::RaftMessage)>, ctx: &mut Ctx) {
        for (to, raft_message) in messages {
            if to == self.id {
                self.handle_raft_message(group, to, raft_message, ctx);
            } else {
                ctx.send(Endpoint::Node(self.id), Endpoint::Node(to), Message::Raft { group, raft_message });
            }
        }
    }

    /// Carries out a replica's effects, and applies its committed entries.
    pub(super) fn apply_effects(&mut self, group: usize, out: Effects, ctx: &mut Ctx) {
        let now = self.boot_time(ctx);
        if let (Some(snapshot), Some(hosted)) = (&out.restored, self.hosted_groups.get_mut(&group)) {
            hosted.machine.restore(snapshot, now);
            ctx.checker.reached.note(State::SnapshotInstalled);
            ctx.trace(|| {
                format!("node {} starts group {group} from a snapshot at entry {}", self.id, snapshot.index)
            });
            if let SnapshotContent::Control(..) = snapshot.content {
                self.activate_rules(ctx);
            }
        }
        for (write, after_sync) in out.writes {
            self.disk.write(group, write, after_sync);
        }
        self.sync(ctx);
        self.send_raft(group, out.messages, ctx);
        self.apply(group, ctx);
        self.drive_leader(group, ctx);
    }

    fn apply(&mut self, group: usize, ctx: &mut Ctx) {
        let boot = self.boot_time(ctx);
        loop {
            let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
            let Some(entry) = hosted.replica.next_to_apply() else { return };
            let replies = hosted.machine.apply(&entry, boot);
            let applied = Applied {
                group,
                entry: &entry,
                replies: &replies,
                machine: &hosted.machine,
                node: self.id,
                incarnation: self.incarnation,
            };
            ctx.checker.applied(&applied, ctx.now);
            ctx.mix_into_hash(entry.index ^ entry.term.rotate_left(20) ^ entry.stamp.0.rotate_left(7));
            self.applied(group, &entry, replies, ctx);
            if group == CONTROL_GROUP {
                self.activate_rules(ctx);
            }
            self.snapshot_if_due(group, ctx);
        }
    }

    /// Takes a snapshot when it is time.
    fn snapshot_if_due(&mut self, group: usize, ctx: &mut Ctx) {
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        hosted.entries_since_snapshot += 1;
        if hosted.entries_since_snapshot < ctx.plan.snapshot_every || self.disk.full {
            return;
        }
        hosted.entries_since_snapshot = 0;
        let snapshot = hosted.machine.snapshot(hosted.replica.applied(), hosted.replica.applied_term());
        let out = hosted.replica.compact(Rc::new(snapshot), KEPT_ENTRIES);
        for (write, after_sync) in out.writes {
            self.disk.write(group, write, after_sync);
        }
        self.sync(ctx);
    }

    /// Activates the rules in its control state.
    fn activate_rules(&mut self, ctx: &mut Ctx) {
        let Some(control) =
            self.hosted_groups.get(&CONTROL_GROUP).and_then(|hosted| hosted.machine.control())
        else {
            return;
        };
        self.runtime.shared().control = Arc::new(control.clone());
        // A simulated rule file is just a number, which selects one of the plan's sets of limits.
        let index = control.rules().values().next().and_then(|rules| rules.text.parse().ok());
        let rules = Rules {
            version: control.rules_version(),
            since: control.rules_since(),
            rule_set_index: index.unwrap_or(0),
        };
        if rules == self.rules {
            return;
        }
        self.rules = rules;
        ctx.checker.rules_activated(Endpoint::Node(self.id), self.incarnation, rules.version, ctx.now);
        let now = self.boot_time(ctx);
        self.broker.rules_changed(now);
        self.poll_broker(HolderOutput::default(), ctx);
    }

    /// Transfers a group's leadership to `to`.
    pub(crate) fn hand_over(&mut self, group: usize, to: usize, ctx: &mut Ctx) {
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        let out = hosted.replica.hand_over(to);
        self.apply_effects(group, out, ctx);
    }

    /// Sets whether the disk is full.
    pub(crate) fn set_disk_full(&mut self, full: bool) {
        self.disk.full = full;
        self.hosted_groups.values_mut().for_each(|hosted| hosted.replica.is_disk_full = full);
    }

    /// The group's leader, as far as this node knows.
    fn leader(&self, group: usize) -> Option<usize> {
        let own = self.hosted_groups.get(&group).and_then(|hosted| hosted.replica.leader());
        own.or_else(|| self.leader_hints.get(&group).copied())
    }
}

/// A key's limit under `rules`. A key that is not in the plan belongs to a flood.
#[must_use]
pub(crate) fn spec(key: Key, rules: &Rules, plan: &Plan) -> LimitSpec {
    let (tenant, limit) = match plan.limit(key, rules.rule_set_index) {
        Some(limit) => (REGULAR_TENANT, limit),
        None => (FLOODED_TENANT, plan.keys[0].limit_by_rule_set[0].clone()),
    };
    LimitSpec { tenant, version: rules.version, since: rules.since, limit }
}

/// The group that owns a key.
#[must_use]
pub(crate) fn group_of(key: Key, plan: &Plan) -> usize {
    usize::try_from(plan.shards.of(key).0).unwrap_or(0) + 1
}

const _: () = assert!(TICK < HEARTBEAT.0, "leaders beat in time");
