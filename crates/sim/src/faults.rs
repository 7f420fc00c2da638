//! Fault injection: starts random faults of the kinds that the seed enables, each for a random time.
//!
//! Invariant: no fault starts or continues after `faults_end_at`. Synced data is never lost on more than a minority of disks; a
//! whole cluster can crash, but restarts with its disks.

use crate::clocks::{MILLI, SECOND, Time};
use crate::ctx::{Ctx, Event, Recovery};
use crate::net::Endpoint;
use crate::node::CONTROL_GROUP;
use crate::plan::FaultKind;
use crate::world::World;

impl World {
    /// Starts a fault, and schedules the next.
    pub(crate) fn fault(&mut self) {
        if self.ctx.now >= self.ctx.plan.faults_end_at {
            return;
        }
        let next = self.ctx.now + self.ctx.rng.between(150, 2_500) * MILLI;
        self.ctx.schedule(next, Event::Fault);
        let fault_kinds: Vec<FaultKind> = self.ctx.plan.fault_kinds.iter().copied().collect();
        if fault_kinds.is_empty() {
            return;
        }
        let fault_kind = *self.ctx.rng.pick(&fault_kinds);
        self.begin(fault_kind);
    }

    fn begin(&mut self, fault_kind: FaultKind) {
        let left = self.ctx.plan.faults_end_at - self.ctx.now;
        let lasts = (self.ctx.rng.between(50, 8_000) * MILLI).min(left);
        let until = self.ctx.now + lasts;
        let nodes = self.nodes.len();
        let node = self.ctx.rng.index(nodes);
        let edge = self.ctx.rng.index(self.edges.len());
        match fault_kind {
            FaultKind::Loss => {
                self.ctx.net.lost_per_mille = self.ctx.rng.between(5, 300);
                self.ctx.schedule(until, Event::Recovery(Recovery::RepairNetwork));
            }
            FaultKind::Duplication => {
                self.ctx.net.duplicated_per_mille = self.ctx.rng.between(5, 300);
                self.ctx.schedule(until, Event::Recovery(Recovery::RepairNetwork));
            }
            FaultKind::Reordering => {
                self.ctx.net.reorder_delay_max = self.ctx.rng.between(1, 300) * MILLI;
                self.ctx.schedule(until, Event::Recovery(Recovery::RepairNetwork));
            }
            // Where limits are divided into regional shares, these sometimes hit a whole region.
            FaultKind::Cuts | FaultKind::Outages
                if self.ctx.plan.shares.is_some() && self.ctx.rng.chance_per_mille(100) =>
            {
                let lasts = (self.ctx.rng.between(10, 60) * SECOND).min(left);
                self.lose_region(node, fault_kind == FaultKind::Outages, self.ctx.now + lasts);
            }
            FaultKind::Cuts => self.cut(node, edge, until),
            // Messages to one endpoint are held back, and then arrive all at once.
            FaultKind::Clogs => {
                let endpoint = if self.ctx.rng.chance_per_mille(600) {
                    Endpoint::Node(node)
                } else {
                    Endpoint::Edge(edge)
                };
                self.ctx.trace(|| format!("what goes to {endpoint} waits"));
                self.ctx.net.delay_delivery(endpoint, until.min(self.ctx.now + 4 * SECOND));
            }
            FaultKind::Crashes
                if self.ctx.plan.has(FaultKind::Cuts) && self.ctx.rng.chance_per_mille(400) =>
            {
                self.disrupt_election();
            }
            FaultKind::Crashes => self.crash(node, until),
            FaultKind::Outages => {
                if self.ctx.rng.chance_per_mille(250) {
                    for node in 0..nodes {
                        let until = until.max(self.ctx.now + 1) + self.ctx.rng.below(SECOND);
                        self.crash(node, until);
                    }
                }
            }
            // These have no event of their own: `crash` tears writes, and clients send the flood.
            FaultKind::TornWrites | FaultKind::Flood => {}
            FaultKind::FullDisks => {
                self.ctx.trace(|| format!("the disk of node {node} is full"));
                self.nodes[node].set_disk_full(true);
                self.ctx.schedule(until, Event::Recovery(Recovery::RepairDisk(node)));
            }
            FaultKind::SlowDisks => {
                self.nodes[node].disk.sync_delay_ns = self.ctx.rng.between(5, 400) * MILLI;
                self.ctx.schedule(until, Event::Recovery(Recovery::RepairDisk(node)));
            }
            FaultKind::EdgeDeaths => {
                if self.edges[edge].up {
                    self.edges[edge].die(&mut self.ctx);
                    self.ctx.schedule(until, Event::Recovery(Recovery::StartEdge(edge)));
                }
            }
            FaultKind::Suspends => {
                let endpoint = if self.ctx.rng.chance_per_mille(400) {
                    Endpoint::Node(node)
                } else {
                    Endpoint::Edge(edge)
                };
                self.suspend(endpoint, until);
            }
            FaultKind::WallSteps => self.step_wall_clock(node),
            FaultKind::Drift => self.drift(node, edge, 1_000),
            FaultKind::BrokenClocks => {
                let slow = i64::try_from(self.ctx.rng.between(10_000, 400_000)).unwrap_or(0);
                self.edges[edge].clocks.drift(self.ctx.now, -slow);
                self.ctx.trace(|| format!("the clocks of edge {edge} run {slow} ppm too slow"));
            }
            FaultKind::Rules => {
                let set = self.ctx.rng.index(self.ctx.plan.rule_set_count);
                self.change_rules(set);
            }
            FaultKind::Moves => self.move_leader(node),
        }
    }

    /// The region of `node` is killed, or cut off with its sidecars, for long enough that its refill lease
    /// expires.
    fn lose_region(&mut self, node: usize, is_killed: bool, until: Time) {
        let region = self.ctx.net.region(Endpoint::Node(node));
        self.ctx.trace(|| format!("region {region} is lost"));
        for (group, replicas) in self.groups.iter().enumerate().skip(1) {
            if replicas.iter().all(|&node| self.ctx.net.region(Endpoint::Node(node)) == region) {
                self.ctx.checker.group_unavailable(group, until);
            }
        }
        let endpoints =
            (0..self.nodes.len()).map(Endpoint::Node).chain((0..self.edges.len()).map(Endpoint::Edge));
        let (inside, outside): (Vec<_>, Vec<_>) =
            endpoints.partition(|&endpoint| self.ctx.net.region(endpoint) == region);
        for endpoint in inside {
            match endpoint {
                Endpoint::Node(node) if is_killed => self.crash(node, until),
                Endpoint::Node(_) | Endpoint::Edge(_) | Endpoint::Client(_) => {
                    for &other in outside.iter().filter(|_| !is_killed) {
                        self.ctx.net.cut(endpoint, other, until);
                        self.ctx.net.cut(other, endpoint, until);
                    }
                }
            }
        }
    }

    fn crash(&mut self, node: usize, until: Time) {
        if !self.nodes[node].up {
            return;
        }
        // A torn write reaches the disk only in part.
        let torn = self.ctx.plan.has(FaultKind::TornWrites);
        self.cancel_suspend(Endpoint::Node(node));
        self.nodes[node].crash(torn, &mut self.ctx);
        self.ctx.schedule(until, Event::Recovery(Recovery::StartNode(node)));
    }

    /// Provokes a double vote. It kills and isolates a group's leader, so that the other two hold an election on slow disks.
    fn disrupt_election(&mut self) {
        let group = self.ctx.rng.index(self.groups.len());
        let leads = |node: &crate::node::Node| {
            node.hosted_groups.get(&group).is_some_and(|hosted| hosted.replica.is_leader())
        };
        let Some(old) = self.nodes.iter().position(leads).filter(|_| self.groups[group].len() == 3) else {
            return;
        };
        let now = self.ctx.now;
        if now + 8 * SECOND >= self.ctx.plan.faults_end_at {
            return;
        }
        for &other in self.groups[group].iter().filter(|other| **other != old) {
            self.nodes[other].disk.sync_delay_ns = 400 * MILLI;
            self.ctx.schedule(now + 4 * SECOND, Event::Recovery(Recovery::RepairDisk(other)));
            self.ctx.net.cut(Endpoint::Node(other), Endpoint::Node(old), now + 4 * SECOND);
            self.ctx.net.cut(Endpoint::Node(old), Endpoint::Node(other), now + 4 * SECOND);
        }
        self.crash(old, now + 50 * MILLI);
        self.ctx.schedule(now + 20 * MILLI, Event::Recovery(Recovery::DisruptElection(group, old, 200)));
    }

    /// Once there is a new leader, isolates it, restarts its voter, and reconnects that voter to the old leader.
    pub(crate) fn continue_disruption(&mut self, group: usize, old: usize, rounds: u64) {
        let now = self.ctx.now;
        let (leads, voters): (Vec<usize>, Vec<usize>) =
            self.groups[group].iter().filter(|node| **node != old).partition(|node| {
                self.nodes[**node].hosted_groups.get(&group).is_some_and(|hosted| hosted.replica.is_leader())
            });
        let (&[new], &[voter]) = (&leads[..], &voters[..]) else {
            if rounds > 0 && now + 4 * SECOND < self.ctx.plan.faults_end_at {
                let next = Event::Recovery(Recovery::DisruptElection(group, old, rounds - 1));
                self.ctx.schedule(now + 10 * MILLI, next);
            }
            return;
        };
        self.crash(voter, now + 5 * MILLI);
        self.ctx.net.reconnect(Endpoint::Node(old), Endpoint::Node(voter));
        for other in [old, voter] {
            self.ctx.net.cut(Endpoint::Node(new), Endpoint::Node(other), now + 3 * SECOND);
            self.ctx.net.cut(Endpoint::Node(other), Endpoint::Node(new), now + 3 * SECOND);
        }
    }

    fn cut(&mut self, node: usize, edge: usize, until: Time) {
        let (one_way, inwards) = (self.ctx.rng.chance_per_mille(400), self.ctx.rng.chance_per_mille(500));
        let nodes = (0..self.nodes.len()).filter(|other| *other != node).map(Endpoint::Node);
        let mut others: Vec<Endpoint> = nodes.collect();
        let mut endpoint = Endpoint::Node(node);
        match self.ctx.rng.below(3) {
            0 => {
                endpoint = Endpoint::Edge(edge);
                others.push(Endpoint::Node(node));
            }
            1 => others.truncate(1),
            _ => others.extend((0..self.edges.len()).map(Endpoint::Edge)),
        }
        self.ctx.trace(|| format!("{endpoint} is cut off{}", if one_way { " one way" } else { "" }));
        for other in others {
            if !one_way || inwards {
                self.ctx.net.cut(other, endpoint, until);
            }
            if !one_way || !inwards {
                self.ctx.net.cut(endpoint, other, until);
            }
        }
    }

    /// Steps a node's wall clock by up to two hours.
    fn step_wall_clock(&mut self, node: usize) {
        let by = i64::try_from(self.ctx.rng.between(1, 7_200) * SECOND).unwrap_or(0);
        let by = if self.ctx.rng.chance_per_mille(500) { -by } else { by };
        self.nodes[node].clocks.step(by);
        self.ctx.trace(|| format!("the wall clock of node {node} steps by {} s", by / 1_000_000_000));
    }

    fn drift(&mut self, node: usize, edge: usize, most_ppm: u64) {
        let now = self.ctx.now;
        let rate = |ctx: &mut Ctx| {
            let most = i64::try_from(most_ppm).unwrap_or(0);
            i64::try_from(ctx.rng.below(2 * most_ppm + 1)).unwrap_or(0) - most
        };
        let of_node = rate(&mut self.ctx);
        self.nodes[node].clocks.drift(now, of_node);
        if !self.ctx.plan.has(FaultKind::BrokenClocks) {
            let of_edge = rate(&mut self.ctx);
            self.edges[edge].clocks.drift(now, of_edge);
        }
    }

    /// Pushes a rule set through a random node.
    pub(crate) fn change_rules(&mut self, set: usize) {
        self.ctx.trace(|| format!("rule set {set} is pushed"));
        let change = leasehold_control::RulesChange {
            domain: "sim".into(),
            text: Some(set.to_string().into()),
            expected: None,
            by: "operator".into(),
        };
        self.submit_control_command(leasehold_control::Command::Rules(change));
    }

    fn move_leader(&mut self, node: usize) {
        let group = self.ctx.rng.index(self.groups.len());
        let Some(leader) = self.nodes.iter().position(|node| {
            node.up && node.hosted_groups.get(&group).is_some_and(|hosted| hosted.replica.is_leader())
        }) else {
            return;
        };
        if self.ctx.rng.chance_per_mille(500) && group != CONTROL_GROUP {
            let control = self.nodes[leader]
                .hosted_groups
                .get(&CONTROL_GROUP)
                .and_then(|hosted| hosted.machine.control());
            let Some(mut map) = control.map(|control| control.map().clone()) else { return };
            let Some(placement) = map.shards.get_mut(group - 1) else { return };
            let ids = &placement.replicas;
            placement.leader = Some(*self.ctx.rng.pick(ids));
            map.epoch.0 += 1;
            return self.submit_control_command(leasehold_control::Command::SetMap { map });
        }
        let tries = *self.ctx.rng.pick(&[0, 50]);
        self.hand_over(group, (leader, node), tries);
    }

    /// Without tries left, the leader hands over with its standing lease open.
    pub(crate) fn hand_over(&mut self, group: usize, (from, to): (usize, usize), tries: u64) {
        if tries == 0
            || self.is_asleep(Endpoint::Node(from))
            || self.nodes[from].close_standing_lease(group, &mut self.ctx)
        {
            return self.nodes[from].hand_over(group, to, &mut self.ctx);
        }
        self.ctx.schedule(
            self.ctx.now + 10 * MILLI,
            Event::Recovery(Recovery::HandOver(group, (from, to), tries - 1)),
        );
    }

    /// Submits a control command through a random running node.
    pub(crate) fn submit_control_command(&mut self, command: leasehold_control::Command) {
        let running: Vec<usize> = (0..self.nodes.len())
            .filter(|node| self.nodes[*node].up && !self.is_asleep(Endpoint::Node(*node)))
            .collect();
        if running.is_empty() {
            return;
        }
        let node = *self.ctx.rng.pick(&running);
        self.nodes[node].submit_control_command(command, &mut self.ctx);
    }
}
