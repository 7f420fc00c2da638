//! One simulation: its nodes, sidecars and clients, and the loop that dispatches events to them.
//!
//! Invariant: the run is a function of the seed. Events for a suspended machine wait until it resumes.
//!
//! A `usize` named `group` is 0 for the control group, and n + 1 for shard n.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::sync::Arc;

use leasehold_control::{Cluster, ClusterId, FeatureLevels, NodeRecord};
use leasehold_model::NodeId;
use leasehold_placement::{Layout, Member, NodeState, ShardMap, first_map};
use leasehold_router::Response;

use crate::caller_without_ids;
use crate::client::Client;
use crate::clocks::{Clocks, MILLI, SECOND, Time};
use crate::coverage::{Coverage, State};
use crate::ctx::{Ctx, Event, Message, Recovery};
use crate::edge::Edge;
use crate::invariants::Finding;
use crate::net::Endpoint;
use crate::node::{CONTROL_GROUP, Node, node_id};
use crate::plan::{FaultKind, Plan};
use crate::traffic::Traffic;

/// The bound for each node. It is many times a busy world's rate, so exceeding it means an endless loop.
const EVENTS_PER_SECOND_MAX: u64 = 16_000;

/// All actors of one simulation.
#[derive(Debug)]
pub(crate) struct World {
    pub(crate) ctx: Ctx,
    pub(crate) nodes: Vec<Node>,
    pub(crate) edges: Vec<Edge>,
    clients: Vec<Client>,
    /// Replicas of each group.
    pub(crate) groups: Rc<Vec<Vec<usize>>>,
    /// The deferred events of suspended machines.
    asleep: BTreeMap<Endpoint, Vec<Event>>,
    map: ShardMap,
}

/// The result of a simulation.
#[derive(Clone, Debug)]
pub struct Outcome {
    /// Its seed.
    pub seed: u64,
    /// The violated invariants.
    pub findings: Vec<Finding>,
    /// The coverage states that were reached.
    pub reached: Coverage,
    /// A hash of the run, which shows whether two runs were identical.
    pub hash: u64,
    /// The number of events.
    pub events: u64,
    /// Tokens admitted.
    pub units: u64,
    /// The largest overshoot, in thousandths of a limit.
    pub overshoot_per_mille: u64,
    /// The trace, if one was recorded.
    pub story: Vec<(Time, String)>,
}

impl World {
    /// Builds the actors of a plan.
    #[must_use]
    pub(crate) fn new(plan: Plan, records_trace: bool) -> Self {
        let plan = Rc::new(plan);
        let mut ctx = Ctx::new(Rc::clone(&plan), records_trace);
        let map = first_map_of(&plan);
        let groups = Rc::new(groups(&plan, &map));
        let nodes = (0..plan.nodes).map(|id| Node::new(id, Rc::clone(&groups), clocks(&mut ctx))).collect();
        let edges = (0..plan.edges).map(|id| Edge::new(id, clocks(&mut ctx))).collect();
        let clients = (0..plan.clients).map(|id| Client::new(id, ctx.rng.session_id())).collect();
        Self { ctx, nodes, edges, clients, groups, asleep: BTreeMap::new(), map }
    }

    /// Runs the simulation to its end.
    #[must_use]
    pub(crate) fn run(mut self) -> (Outcome, Traffic) {
        (self.outcome_of(Self::run_events), self.ctx.traffic)
    }

    /// A panic becomes a finding, with its time and the trace up to it.
    fn outcome_of(&mut self, body: impl FnOnce(&mut Self)) -> Outcome {
        let assertion = catch_unwind(AssertUnwindSafe(|| body(self))).err().map(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
            Finding { invariant: "assertion", at: self.ctx.now, what: text.unwrap_or_default().to_owned() }
        });
        let checker = &self.ctx.checker;
        Outcome {
            seed: self.ctx.plan.seed,
            findings: checker.findings().iter().cloned().chain(assertion).collect(),
            reached: checker.reached,
            hash: self.ctx.hash(),
            events: self.ctx.events(),
            units: checker.units,
            overshoot_per_mille: checker.overshoot_per_mille(),
            story: self.ctx.take_trace(),
        }
    }

    fn run_events(&mut self) {
        self.begin_all();
        let end = self.ctx.plan.end_at;
        let events_max = EVENTS_PER_SECOND_MAX * self.nodes.len() as u64 * end / SECOND;
        while let Some(event) = self.ctx.next(end) {
            self.dispatch(event);
            if self.ctx.events() > events_max {
                self.ctx.checker.event_limit_exceeded(self.ctx.now);
                break;
            }
        }
        self.finish();
    }

    fn begin_all(&mut self) {
        let fault_kinds: Vec<FaultKind> = self.ctx.plan.fault_kinds.iter().copied().collect();
        self.ctx.trace(|| format!("a world with {fault_kinds:?}"));
        for node in 0..self.nodes.len() {
            self.nodes[node].start(&mut self.ctx);
        }
        for edge in 0..self.edges.len() {
            self.edges[edge].start(&mut self.ctx);
            self.ctx.schedule(SECOND + self.ctx.rng.clone().below(SECOND), Event::PollRules { edge });
            let plan = Rc::clone(&self.ctx.plan);
            for key in (0..plan.keys.len()).filter(|&key| plan.keys[key].edge.is_none_or(|only| only == edge))
            {
                let first = SECOND + self.ctx.rng.below(SECOND);
                self.ctx.schedule(first, Event::SidecarCheck { edge, key });
            }
        }
        let plan = Rc::clone(&self.ctx.plan);
        // Only a run that counts the messages that sidecars cause ties keys to one sidecar. It has no other callers.
        let has_callers = plan.keys.iter().all(|planned| planned.edge.is_none());
        for client in (0..self.clients.len()).filter(|_| has_callers) {
            let first = SECOND + self.ctx.rng.below(SECOND);
            self.ctx.schedule(first, Event::NewRequest { client });
        }
        self.ctx.schedule(SECOND, Event::CreateCluster);
        if has_callers {
            self.ctx.schedule(2 * SECOND, Event::CheckWithoutId { key: 0 });
        }
        self.ctx.schedule(5 * SECOND, Event::Fault);
        self.ctx.schedule(plan.faults_end_at, Event::EndAllFaults);
        self.ctx.schedule(plan.recovered_at, Event::ThroughputProbe);
        self.ctx.schedule(
            plan.recovered_at,
            Event::WithinLimitRequest { edge: 0, left: plan.within_limit_key().limit_by_rule_set[0].cap() },
        );
    }

    fn dispatch(&mut self, event: Event) {
        if let Some(asleep) = machine_of(&event).and_then(|endpoint| self.asleep.get_mut(&endpoint)) {
            return asleep.push(event);
        }
        let (nodes, edges, ctx) = (&mut self.nodes, &mut self.edges, &mut self.ctx);
        match event {
            Event::Deliver { from, to, message } => self.deliver(from, to, message),
            Event::Tick { node, incarnation } => if_running(nodes, node, incarnation, |node| node.tick(ctx)),
            Event::DiskSynced { node, incarnation } => {
                if_running(nodes, node, incarnation, |node| node.synced(ctx))
            }
            Event::RouterTimer { node, incarnation } => {
                if_running(nodes, node, incarnation, |node| node.wake_router(ctx))
            }
            Event::RouterRequestTimeout { node, incarnation, id } => {
                if_running(nodes, node, incarnation, |node| {
                    node.handle_router_response(id, Response::TimedOut, ctx)
                });
            }
            Event::Transfer { node, incarnation, group, transfer } => {
                if_running(nodes, node, incarnation, |node| node.transfer(group, *transfer, ctx));
            }
            Event::CheckWithoutId { key } => caller_without_ids::send(key, ctx),
            Event::WalletTimer { endpoint: Endpoint::Node(node), incarnation } => {
                if_running(nodes, node, incarnation, |node| node.wake_broker(ctx));
            }
            Event::WalletTimer { endpoint: Endpoint::Edge(edge), incarnation } => {
                if edges[edge].up && edges[edge].incarnation == incarnation {
                    edges[edge].wake(ctx);
                }
            }
            Event::WalletTimer { endpoint: Endpoint::Client(_), .. } => {}
            Event::SidecarCheck { edge, key } => self.sidecar_check(edge, key),
            Event::PollRules { edge } => {
                ctx.schedule(ctx.now + SECOND / 2, Event::PollRules { edge });
                if edges[edge].up {
                    edges[edge].poll(ctx);
                }
            }
            Event::NewRequest { client } => {
                if ctx.now < ctx.plan.traffic_ends_at {
                    self.clients[client].new_request(ctx);
                }
            }
            Event::ThroughputProbe => self.probe(),
            Event::WithinLimitRequest { edge, left } => self.within_limit_request(edge, left),
            Event::AttemptTimeout { client, id, attempt } => {
                self.clients[client].handle_timeout(id, attempt, ctx)
            }
            Event::Fault => self.fault(),
            Event::Recovery(recovery) => self.recover(recovery),
            Event::EndAllFaults => self.heal(),
            Event::CreateCluster => self.create(),
        }
    }

    fn deliver(&mut self, from: Endpoint, to: Endpoint, message: Message) {
        let ctx = &mut self.ctx;
        match (to, from, message) {
            (Endpoint::Node(to), from, message) => {
                let Some(node) = self.nodes.get_mut(to).filter(|node| node.up) else { return };
                match (from, message) {
                    (Endpoint::Node(from), Message::Raft { group, raft_message }) => {
                        node.handle_raft_message(group, from, raft_message, ctx)
                    }
                    (Endpoint::Node(from), Message::RouterRequest { call, group, request, timeout }) => {
                        node.serve(group, request, timeout, (from, call), ctx);
                    }
                    (Endpoint::Node(_), Message::RouterResponse { call: (id, incarnation), response }) => {
                        if incarnation == node.incarnation {
                            node.handle_router_response(id, response, ctx);
                        }
                    }
                    (Endpoint::Client(client), Message::Check { id, costs }) => {
                        node.check(client, id, &costs, ctx)
                    }
                    (Endpoint::Edge(edge), Message::RequestLease { id, ask, spec, settled }) => {
                        node.handle_lease_request(edge, id, &ask, &spec, settled, ctx);
                    }
                    (Endpoint::Node(_), Message::Notice(notice)) => node.relay_notice(notice, ctx),
                    (Endpoint::Node(from), Message::RenewRefill { version, sent }) => {
                        node.handle_refill_renewal(from, version, sent, ctx)
                    }
                    (Endpoint::Node(_), Message::RefillRenewed { version, sent }) => {
                        node.handle_refill_confirmation(version, sent)
                    }
                    (Endpoint::Edge(_), Message::RequestRules) => {
                        let message = Message::Rules(node.rules);
                        ctx.send(Endpoint::Node(to), from, message);
                    }
                    _ => unreachable!("nobody sends that to a node"),
                }
            }
            (Endpoint::Edge(to), Endpoint::Node(from), message) => {
                let Some(edge) = self.edges.get_mut(to).filter(|edge| edge.up) else { return };
                match message {
                    Message::LeaseResponse { id, leased } => {
                        edge.handle_lease_reply(from, id, leased.as_ref(), ctx)
                    }
                    Message::Notice(notice) => edge.notify(notice, ctx),
                    Message::Rules(rules) => edge.activate_rules(rules, ctx),
                    Message::Raft { .. }
                    | Message::RouterRequest { .. }
                    | Message::RouterResponse { .. }
                    | Message::Check { .. }
                    | Message::CheckResponse { .. }
                    | Message::RequestLease { .. }
                    | Message::RenewRefill { .. }
                    | Message::RefillRenewed { .. }
                    | Message::RequestRules => unreachable!("nobody sends that to an edge"),
                }
            }
            (Endpoint::Client(to), _, Message::CheckResponse { id, verdict }) => {
                self.clients[to].answered(id, verdict, ctx);
            }
            _ => unreachable!("nobody sends that"),
        }
    }

    /// Delivers an application's check to a sidecar, and schedules the next.
    fn sidecar_check(&mut self, edge: usize, key: usize) {
        let ctx = &mut self.ctx;
        let rate = ctx.plan.keys[key].requests_per_1000s;
        if rate == 0 || ctx.now >= ctx.plan.traffic_ends_at {
            return;
        }
        // Bursts of half a second, now and then.
        let is_burst = (ctx.now / (SECOND / 2) + u64::try_from(key).unwrap_or(0)) % 7 < 2;
        let mean = SECOND * 1_000 / (rate * if is_burst { 3 } else { 1 });
        let wait = ctx.rng.between(mean / 5, mean * 9 / 5);
        ctx.schedule(ctx.now + wait, Event::SidecarCheck { edge, key });
        let cost = if ctx.rng.chance_per_mille(100) { ctx.rng.between(2, 3) } else { 1 };
        if self.edges[edge].up {
            self.edges[edge].handle_check(key, cost, ctx);
        }
    }

    /// Sends a request of the caller that stays within its limit. It changes sidecars now and then, which
    /// leaves leased tokens behind.
    fn within_limit_request(&mut self, edge: usize, left: u64) {
        let ctx = &mut self.ctx;
        self.edges[edge].handle_check(ctx.plan.within_limit_key_index(), 1, ctx);
        if left > 1 {
            let edge = if ctx.rng.chance_per_mille(200) { ctx.rng.index(ctx.plan.edges) } else { edge };
            let next = ctx.now + ctx.rng.below(10 * MILLI);
            ctx.schedule(next, Event::WithinLimitRequest { edge, left: left - 1 });
        }
    }

    /// Requests the last counter at twice its rate until traffic stops, to measure throughput after recovery.
    fn probe(&mut self) {
        let ctx = &mut self.ctx;
        if ctx.now >= ctx.plan.traffic_ends_at {
            return;
        }
        let rule_set_index = self.nodes[0].rules.rule_set_index;
        let n = ctx.plan.keys.last().map_or(1, |key| key.limit_by_rule_set[rule_set_index].n());
        ctx.schedule(ctx.now + SECOND / (2 * n), Event::ThroughputProbe);
        self.clients[0].probe(ctx);
    }

    fn recover(&mut self, recovery: Recovery) {
        match recovery {
            Recovery::StartNode(node) => {
                if !self.nodes[node].up {
                    self.nodes[node].start(&mut self.ctx);
                }
            }
            Recovery::Resume(endpoint) => self.resume(endpoint),
            Recovery::RepairDisk(node) => {
                self.nodes[node].set_disk_full(false);
                self.nodes[node].disk.sync_delay_ns = 0;
            }
            // Waits for the next leader, then isolates it and restarts its voter, to provoke a second vote in one term.
            Recovery::DisruptElection(group, old_leader, polls_left) => {
                self.continue_disruption(group, old_leader, polls_left)
            }
            Recovery::HandOver(group, old_and_new_leader, attempts_left) => {
                self.hand_over(group, old_and_new_leader, attempts_left)
            }
            Recovery::RepairNetwork => {
                let net = &mut self.ctx.net;
                (net.lost_per_mille, net.duplicated_per_mille, net.reorder_delay_max) = (0, 0, 0);
            }
            Recovery::StartEdge(edge) => {
                if !self.edges[edge].up {
                    self.edges[edge].start(&mut self.ctx);
                }
            }
        }
    }

    fn heal(&mut self) {
        self.ctx.trace(|| "all heals".to_owned());
        self.ctx.net.heal();
        let asleep: Vec<Endpoint> = self.asleep.keys().copied().collect();
        asleep.into_iter().for_each(|endpoint| self.resume(endpoint));
        for node in 0..self.nodes.len() {
            self.recover(Recovery::RepairDisk(node));
            self.recover(Recovery::StartNode(node));
        }
        for edge in 0..self.edges.len() {
            self.recover(Recovery::StartEdge(edge));
        }
    }

    /// Retries creating the cluster until it exists. A majority is up by `faults_end_at` at the latest.
    fn create(&mut self) {
        let created = self.nodes.iter().any(|node| {
            node.hosted_groups
                .get(&CONTROL_GROUP)
                .and_then(|hosted| hosted.machine.control())
                .is_some_and(|c| c.cluster().is_some())
        });
        if created {
            return;
        }
        self.ctx.schedule(self.ctx.now + SECOND, Event::CreateCluster);
        let plan = &self.ctx.plan;
        let cluster = Cluster { id: ClusterId(1), secret: [7; 16], shards: plan.shards.count(), replicas: 3 };
        let nodes = (0..plan.nodes).map(|node| record(node, plan)).collect();
        let map = self.map.clone();
        self.submit_control_command(leasehold_control::Command::Create { cluster, nodes, map });
    }

    pub(crate) fn suspend(&mut self, endpoint: Endpoint, until: Time) {
        let up = match endpoint {
            Endpoint::Node(node) => self.nodes[node].up,
            Endpoint::Edge(edge) => self.edges[edge].up,
            Endpoint::Client(_) => false,
        };
        if !up || self.asleep.contains_key(&endpoint) {
            return;
        }
        self.ctx.trace(|| format!("{endpoint} is suspended"));
        self.asleep.insert(endpoint, Vec::new());
        let now = self.ctx.now;
        self.clocks(endpoint, |clocks| clocks.sleep(now));
        let keys: Vec<_> = self.ctx.plan.keys.iter().map(|key| key.key).collect();
        if let Endpoint::Edge(edge) = endpoint {
            let edge = &self.edges[edge];
            if edge.has_expiring_tokens(&keys, edge.boot_time(now), edge.boot_time(until)) {
                self.ctx.checker.reached.note(State::ResumedPastExpiry);
            }
        }
        self.ctx.schedule(until, Event::Recovery(Recovery::Resume(endpoint)));
    }

    fn resume(&mut self, endpoint: Endpoint) {
        let Some(waiting) = self.asleep.remove(&endpoint) else { return };
        let now = self.ctx.now;
        self.clocks(endpoint, |clocks| clocks.wake(now));
        self.ctx.trace(|| format!("{endpoint} goes on"));
        for event in waiting {
            // Applications are suspended with their sidecar, so only their first request was deferred.
            self.ctx.schedule(now, event);
        }
    }

    pub(crate) fn is_asleep(&self, endpoint: Endpoint) -> bool {
        self.asleep.contains_key(&endpoint)
    }

    /// A crash ends a suspend.
    pub(crate) fn cancel_suspend(&mut self, endpoint: Endpoint) {
        self.resume(endpoint);
    }

    fn clocks(&mut self, endpoint: Endpoint, change: impl FnOnce(&mut Clocks)) {
        match endpoint {
            Endpoint::Node(node) => change(&mut self.nodes[node].clocks),
            Endpoint::Edge(edge) => change(&mut self.edges[edge].clocks),
            Endpoint::Client(_) => {}
        }
    }

    fn finish(&mut self) {
        let end = self.ctx.plan.end_at;
        let rule_set_index = self.nodes[0].rules.rule_set_index;
        let replicas = self.nodes.iter().flat_map(|node| {
            node.hosted_groups.iter().map(|(group, hosted)| {
                let replica = &hosted.replica;
                (*group, node.id, replica.applied(), replica.serves(), &hosted.machine)
            })
        });
        self.ctx.checker.finish(replicas, rule_set_index, end);
    }
}

fn if_running(nodes: &mut [Node], node: usize, incarnation: u64, act: impl FnOnce(&mut Node)) {
    let node = &mut nodes[node];
    if node.up && node.incarnation == incarnation {
        act(node);
    }
}

/// The machine that must be running for an event.
fn machine_of(event: &Event) -> Option<Endpoint> {
    match event {
        Event::Deliver { to, .. } => Some(*to),
        Event::Tick { node, .. }
        | Event::DiskSynced { node, .. }
        | Event::RouterTimer { node, .. }
        | Event::Transfer { node, .. }
        | Event::RouterRequestTimeout { node, .. } => Some(Endpoint::Node(*node)),
        Event::WalletTimer { endpoint, .. } => Some(*endpoint),
        Event::SidecarCheck { edge, .. } | Event::PollRules { edge } => Some(Endpoint::Edge(*edge)),
        Event::NewRequest { .. }
        | Event::CheckWithoutId { .. }
        | Event::ThroughputProbe
        | Event::WithinLimitRequest { .. }
        | Event::AttemptTimeout { .. }
        | Event::Fault
        | Event::Recovery(_)
        | Event::EndAllFaults
        | Event::CreateCluster => None,
    }
}

fn clocks(ctx: &mut Ctx) -> Clocks {
    let boot = ctx.rng.between(1, 1_000_000) * SECOND;
    let (rate, wall_offset) = if ctx.plan.has(FaultKind::Drift) {
        (i64::try_from(ctx.rng.below(2_001)).unwrap_or(0) - 1_000, ctx.rng.below(200 * MILLI))
    } else {
        (0, 0)
    };
    Clocks::new(boot, rate, i64::try_from(wall_offset).unwrap_or(0))
}

fn member(node: usize, plan: &Plan) -> Member {
    Member {
        id: node_id(node),
        weight: 100,
        zone: Arc::from(format!("zone {node}")),
        region: Arc::from(format!("region {}", node % plan.regions)),
        standing: NodeState::Active,
    }
}

fn record(node: usize, plan: &Plan) -> NodeRecord {
    let Member { id, weight, zone, region, standing } = member(node, plan);
    let address: Arc<str> = Arc::from(format!("node{node}:1"));
    NodeRecord {
        id,
        name: Arc::from(format!("node {node}")),
        peer_address: Arc::clone(&address),
        gossip_address: Arc::clone(&address),
        client_address: address,
        zone,
        region,
        weight,
        standing,
        levels: if plan.shares.is_some() {
            crate::shares::FEATURE_LEVELS_WITH_SHARES
        } else {
            FeatureLevels::SUPPORTED
        },
    }
}

fn first_map_of(plan: &Plan) -> ShardMap {
    let members: Vec<Member> = (0..plan.nodes).map(|node| member(node, plan)).collect();
    let layout = Layout { shards: plan.shards, replicas: 3 };
    first_map(&layout, &members)
        .unwrap_or_else(|error| unreachable!("three nodes hold three replicas: {error}"))
}

/// Replicas of each group: all nodes have the control state, shards are where the map says.
fn groups(plan: &Plan, map: &ShardMap) -> Vec<Vec<usize>> {
    let index = |id: &NodeId| usize::try_from(id.0 - 1).unwrap_or(0);
    let shards = map.shards.iter().map(|placement| placement.replicas.iter().map(index).collect());
    std::iter::once((0..plan.nodes).collect()).chain(shards).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_world_that_panics_keeps_its_trace() {
        let outcome = World::new(Plan::new(0, 40), true).outcome_of(|world| {
            world.begin_all();
            panic!("units are missing");
        });
        let found: Vec<_> = outcome.findings.iter().map(|found| (found.invariant, &*found.what)).collect();
        assert_eq!(found, [("assertion", "units are missing")]);
        assert!(!outcome.story.is_empty());
    }
}
