//! One run: three nodes, clients, lease holders (*edges*) and faults that a seed chooses, then a recovery
//! phase in which every request must be answered.
//!
//! Invariant: all randomness comes from the seed. Each class of faults is off in half of the runs; in some all are off.

use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::disk::sim::SimDisk;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};
use tempfile::TempDir;
use turmoil::Sim;

use crate::clients::{Clients, HEALED_WITHIN};
use crate::edges::{Edges, LIFETIME_MAX_NS};
use crate::node::{self, ALL_GROUPS, ENTRIES_MAX, GROUPS, NODES, Requester, World, lock_world, name};
use crate::observed::{Reached, Violation};
use crate::rollback::{self, Files, is_segment};
use crate::slow::Schedule;

/// One step, in nanoseconds.
pub const MS: u64 = 1_000_000;
/// The length of the fault phase.
pub const FAULT_PHASE_NS: u64 = 12_000 * MS;
/// Any lease that is valid after this time was granted after the faults ended.
const OLD_LEASES_EXPIRED_NS: u64 = FAULT_PHASE_NS + LIFETIME_MAX_NS;
/// How much of a log a rollback loses, at least.
const ROLLED_BACK_BY: u64 = 1_500 * MS;
/// Two new requests in this many steps, on average.
const REQUESTS_EVERY: u32 = 20;

/// The result of a run.
#[derive(Debug)]
pub struct Outcome {
    /// The violated invariants.
    pub violations: Vec<Violation>,
    /// The coverage counts.
    pub reached: Reached,
    /// A hash of the run. It is equal for equal seeds.
    pub hash: u64,
    /// The number of client requests.
    pub asks: usize,
    /// The trace of the run's events.
    pub trace: Vec<String>,
}

/// Classes of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Class {
    Kill,
    KillAll,
    /// A node crashes just after its term increases.
    KillVoter,
    Cut,
    CutOneWay,
    Clog,
    FullDisk,
    FailingSync,
    PowerCut,
}

const CLASSES: [Class; 9] = [
    Class::Kill,
    Class::KillAll,
    Class::KillVoter,
    Class::Cut,
    Class::CutOneWay,
    Class::Clog,
    Class::FullDisk,
    Class::FailingSync,
    Class::PowerCut,
];

/// The action that ends a fault.
#[derive(Clone, Copy, Debug)]
enum FaultEnd {
    Start(u64),
    RepairLink(u64, u64),
    FreeDisk(u64),
}

struct Run<'a> {
    sim: Sim<'a>,
    world: World,
    disks: Vec<SimDisk>,
    rng: SmallRng,
    clients: Clients,
    edges: Edges,
    ends: Vec<(u64, FaultEnd)>,
    /// Nodes with an injected disk failure, whose fatal errors are expected.
    expected_to_fail: Vec<u64>,
    down: Vec<u64>,
    /// Until this time, nodes can be killed when their term increases.
    kill_voters_until: u64,
    /// When a serving node's log is replaced by an older copy. This happens once per run, because losing two
    /// disks of three can lose a commit.
    rollback_at: Option<u64>,
    now: u64,
    trace: Vec<String>,
}

/// Runs one seed.
///
/// # Panics
/// When the simulation itself can't run.
#[must_use]
pub fn run(seed: u64) -> Outcome {
    let folder = TempDir::new().expect("a temporary folder can be made");
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut builder = turmoil::Builder::new();
    builder
        .simulation_duration(Duration::from_secs(600))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(0))
        .max_message_latency(Duration::from_millis(rng.random_range(1..8)))
        .tcp_capacity(4096)
        .rng_seed(rng.random());
    let mut sim = builder.build();
    let world = World::default();
    lock_world(&world).hands_over = seed % 2 == 1;
    lock_world(&world).slow = Schedule::new(seed);
    let mut disks = Vec::new();
    for me in NODES {
        let (disk, dir, shared) = (SimDisk::new(), folder.path().join(name(me)), Arc::clone(&world));
        disks.push(disk.clone());
        sim.host(name(me), move || node::run(me, disk.clone(), dir.clone(), Arc::clone(&shared)));
    }
    let run = Run {
        sim,
        world,
        disks,
        edges: Edges::new(&mut rng),
        rng,
        clients: Clients::default(),
        ends: Vec::new(),
        expected_to_fail: Vec::new(),
        down: Vec::new(),
        kill_voters_until: 0,
        rollback_at: seed.is_multiple_of(2).then_some((3_000 + seed * 997 % 6_000) * MS),
        now: 0,
        trace: Vec::new(),
    };
    run.run_phases()
}

impl Run<'_> {
    fn run_phases(mut self) -> Outcome {
        let quiet = self.rng.random_ratio(1, 8);
        let classes: Vec<Class> =
            CLASSES.into_iter().filter(|_| self.rng.random_bool(0.5) && !quiet).collect();
        let slow = lock_world(&self.world).slow.clone();
        self.record(format!("faults: {classes:?}, slow nodes: {slow:?}"));
        self.clients.request_remaining(&mut lock_world(&self.world));
        let mut next = 1_500 * MS;
        let mut older = Vec::new();
        while self.now < FAULT_PHASE_NS {
            if self.rollback_at == Some(self.now + ROLLED_BACK_BY) {
                older = self
                    .disks
                    .iter()
                    .map(|disk| rollback::copy(disk, is_segment).expect("it can be read"))
                    .collect();
            }
            if !quiet && self.rollback_at.is_some_and(|at| self.now >= at) {
                self.roll_back(&older);
            }
            if self.rng.random_ratio(2, REQUESTS_EVERY) {
                self.clients.begin(self.now, &mut self.rng);
            }
            if self.now >= next && !classes.is_empty() {
                let class = classes[self.rng.random_range(0..classes.len())];
                self.inject_fault(class);
                next = self.now + self.rng.random_range(50..1_800) * MS;
            }
            self.step();
        }
        self.heal();
        self.until_idle("requests");
        self.until_none("heals", |run| run.edges.unserved(OLD_LEASES_EXPIRED_NS));
        self.clients.replay(self.now);
        self.until_idle("replayed requests");
        self.clients.request_remaining(&mut lock_world(&self.world));
        // Nodes report every 64 steps, so discard reports from before the last response.
        lock_world(&self.world).states.clear();
        self.until_none("heals", Self::differing);
        self.until_none("bounded_resources", Self::unpurged);
        self.end()
    }

    /// Steps until `wrong` returns `None`, and records a violation if recovery times out first.
    fn until_none(&mut self, invariant: &'static str, wrong: impl Fn(&Self) -> Option<String>) {
        let until = self.now + HEALED_WITHIN.as_nanos() as u64;
        while wrong(self).is_some() && self.now < until {
            self.step();
        }
        if let Some(what) = wrong(self) {
            lock_world(&self.world).observed.violation(invariant, self.now, what);
        }
    }

    /// Finds a log that is no longer being purged.
    fn unpurged(&self) -> Option<String> {
        let shared = lock_world(&self.world);
        // Raft checks for a due snapshot only on commit, and only these groups are still committing.
        let mut logs = shared.entries.iter().filter(|((group, _), _)| GROUPS.contains(group));
        let ((group, node), entries) = logs.find(|(_, entries)| **entries > ENTRIES_MAX)?;
        Some(format!("group {group}: node {node} keeps {entries} entries, at most {ENTRIES_MAX}"))
    }

    /// Finds a group whose replicas have not converged.
    fn differing(&self) -> Option<String> {
        let shared = lock_world(&self.world);
        ALL_GROUPS.iter().find_map(|group| {
            let states: Vec<_> =
                NODES.iter().map(|node| shared.states.get(&(*group, *node)).copied()).collect();
            let differ = states.iter().any(|state| state.is_none() || *state != states[0]);
            differ.then(|| format!("group {group}: replicas have {states:?}"))
        })
    }

    fn end(mut self) -> Outcome {
        let (asks, _) = self.clients.counts();
        self.record("end".to_owned());
        let mut shared = lock_world(&self.world);
        self.edges.final_check(self.now, &mut shared.observed);
        std::mem::take(&mut shared.write_behind).final_check(self.now, &mut shared.observed);
        let client_violations = self.clients.final_check(&shared, self.now);
        let mut violations = std::mem::take(&mut shared.observed.violations);
        violations.extend(client_violations);
        Outcome {
            violations,
            reached: shared.observed.reached,
            hash: shared.observed.hash,
            asks,
            trace: self.trace,
        }
    }

    /// Advances the simulation by one millisecond.
    fn step(&mut self) {
        lock_world(&self.world).tick += 1;
        for (node, disk) in NODES.into_iter().zip(&self.disks) {
            disk.set_sync_delay(lock_world(&self.world).slow.sync_delay(node, self.now));
        }
        self.sim.step().expect("the simulation runs");
        self.now += MS;
        self.restart_failed_nodes();
        let term_increased = std::mem::take(&mut lock_world(&self.world).term_increased);
        for node in term_increased {
            if self.now < self.kill_voters_until.min(FAULT_PHASE_NS) && self.rng.random_bool(0.5) {
                self.record(format!("node {node} dies with a new term"));
                let down_ms = self.rng.random_range(20..400);
                self.kill(node, down_ms);
            }
        }
        for (_, ends) in self.ends.extract_if(.., |(at, _)| *at <= self.now).collect::<Vec<_>>() {
            self.end_fault(ends);
        }
        // Raft checks for a due snapshot only on commit, so keep sending until the logs are purged.
        let edges_active = self.edges.unserved(OLD_LEASES_EXPIRED_NS).is_some() || self.unpurged().is_some();
        let mut shared = lock_world(&self.world);
        let (now, rng) = (self.now, &mut self.rng);
        for (requester, node, response) in std::mem::take(&mut shared.responses) {
            match requester {
                Requester::Client(number) => {
                    self.clients.handle_response(number, node, response, now, &mut shared, rng)
                }
                Requester::Edge(group, id) => {
                    self.edges.handle_response((group, id), response, now, &mut shared.observed, rng)
                }
            }
        }
        self.clients.step(now, &shared, rng);
        if edges_active {
            self.edges.begin(now, &mut shared, rng);
        }
        self.edges.step(now, &mut shared, rng);
    }

    /// Restarts nodes that reported a fatal error, as a process supervisor would.
    fn restart_failed_nodes(&mut self) {
        let fatal = std::mem::take(&mut lock_world(&self.world).fatal);
        for (node, reason) in fatal {
            self.record(format!("node {node} ends: {reason}"));
            if !self.expected_to_fail.contains(&node) {
                lock_world(&self.world).observed.violation(
                    "heals",
                    self.now,
                    format!("node {node} ended: {reason}"),
                );
            }
            self.kill(node, 300);
        }
    }

    fn inject_fault(&mut self, class: Class) {
        let served = lock_world(&self.world).serving.values().next().copied();
        let random_node = NODES[self.rng.random_range(0..NODES.len())];
        let node = served.filter(|_| self.rng.random_bool(0.6)).unwrap_or(random_node);
        let peer = NODES[(node as usize + self.rng.random_range(0..2)) % NODES.len()];
        let duration_ms = self.rng.random_range(20..2_500);
        let is_disk_fault = matches!(class, Class::FullDisk | Class::FailingSync | Class::PowerCut);
        if is_disk_fault && self.down.contains(&node) {
            return;
        }
        self.record(format!("{class:?}: node {node}, peer {peer}, {duration_ms} ms"));
        let disk = &self.disks[node as usize - 1];
        match class {
            Class::Kill => return self.kill(node, duration_ms),
            Class::KillVoter => {
                // Kill a node to trigger an election.
                self.kill_voters_until = self.now + duration_ms * MS;
                return self.kill(node, duration_ms);
            }
            Class::KillAll => return NODES.into_iter().for_each(|node| self.kill(node, duration_ms)),
            Class::Cut => self.sim.partition(name(node), name(peer)),
            Class::CutOneWay => self.sim.partition_oneway(name(node), name(peer)),
            Class::Clog => self.sim.hold(name(node), name(peer)),
            Class::FullDisk => {
                disk.set_capacity(Some(disk.used_bytes()));
                lock_world(&self.world).observed.reached.full_disks += 1;
                return self.ends.push((self.now + duration_ms * MS, FaultEnd::FreeDisk(node)));
            }
            Class::FailingSync => {
                disk.fail_sync_after(self.rng.random_range(0..20));
                return self.expected_to_fail.push(node);
            }
            Class::PowerCut => {
                disk.cut_power_after(self.rng.random_range(0..40));
                return self.expected_to_fail.push(node);
            }
        }
        self.ends.push((self.now + duration_ms * MS, FaultEnd::RepairLink(node, peer)));
    }

    /// Kills a serving node, if there is one, and restores its `older` log segments.
    fn roll_back(&mut self, older: &[Files]) {
        let Some(node) = lock_world(&self.world).serving.values().next().copied() else { return };
        self.record(format!("the log of node {node} goes back in time"));
        self.rollback_at = None;
        let disk = self.disks[node as usize - 1].clone();
        let mut files = rollback::copy(&disk, |name| !is_segment(name)).expect("it can be read");
        files.extend_from_slice(&older[node as usize - 1]);
        self.kill(node, 20);
        rollback::restore(&disk, &files).expect("a crash ends the disk's faults");
        lock_world(&self.world).observed.rolled_back(node);
    }

    fn kill(&mut self, node: u64, down_ms: u64) {
        if self.down.contains(&node) {
            return;
        }
        let mut shared = lock_world(&self.world);
        shared.inboxes.remove(&node);
        shared.observed.crashed(node);
        let led = shared.serving.values().any(|known| *known == node);
        shared.observed.reached.killed_while_asked += u64::from(led && self.clients.has_request_at(node));
        shared.observed.reached.crashed_disks += 1;
        shared.serving.retain(|_, known| *known != node);
        drop(shared);
        self.sim.crash(name(node));
        self.disks[node as usize - 1].crash(self.rng.random());
        // The crash clears its disk faults.
        self.expected_to_fail.retain(|expected_to_fail| *expected_to_fail != node);
        // Responses that it sent before the crash are still delivered.
        self.clients.died(node, self.now);
        self.down.push(node);
        self.ends.push((self.now + down_ms * MS, FaultEnd::Start(node)));
    }

    fn end_fault(&mut self, ends: FaultEnd) {
        self.record(format!("ends: {ends:?}"));
        match ends {
            FaultEnd::Start(node) => {
                self.down.retain(|down| *down != node);
                self.sim.bounce(name(node));
            }
            FaultEnd::RepairLink(node, peer) => {
                self.sim.repair(name(node), name(peer));
                self.sim.release(name(node), name(peer));
            }
            FaultEnd::FreeDisk(node) => self.disks[node as usize - 1].set_capacity(None),
        }
    }

    /// Ends all faults. A node whose disk fault has not triggered yet is restarted to clear it.
    fn heal(&mut self) {
        self.record("heal".to_owned());
        lock_world(&self.world).hands_over = false;
        for node in self.expected_to_fail.clone() {
            self.kill(node, 50);
        }
        for (at, _) in &mut self.ends {
            *at = (*at).min(self.now + 50 * MS);
        }
    }

    fn until_idle(&mut self, what: &str) {
        self.until_none("heals", |run| {
            let (_, left) = run.clients.counts();
            (left > 0).then(|| format!("{left} {what} have no answer"))
        });
    }

    fn record(&mut self, line: String) {
        self.trace.push(format!("{:>9.3} s  {line}", self.now as f64 / 1e9));
    }
}
