//! One run: three nodes, clients, edges, and faults that a seed chooses; then a healing phase in which everything must
//! be answered.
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
use crate::node::{self, ALL_GROUPS, Asker, ENTRIES_MAX, GROUPS, NODES, World, name, open};
use crate::observed::{Breach, Reached};
use crate::rollback::{self, Files, is_segment};
use crate::slow::Schedule;

/// One step, in nanoseconds.
pub const MS: u64 = 1_000_000;
/// How long faults go on.
pub const TROUBLE: u64 = 12_000 * MS;
/// Any lease that is valid after this time was granted after the faults ended.
const LENT_ANEW: u64 = TROUBLE + LIFETIME_MAX_NS;
/// How much of a log a rollback loses, at least.
const ROLLED_BACK_BY: u64 = 1_500 * MS;
/// Two new requests in this many steps, on average.
const ASKS_EVERY: u32 = 20;

/// What a run showed.
#[derive(Debug)]
pub struct Outcome {
    /// The violated invariants.
    pub breaches: Vec<Breach>,
    /// What was visited.
    pub reached: Reached,
    /// Equal for equal seeds.
    pub hash: u64,
    /// The number of client requests.
    pub asks: usize,
    /// What happened, in order.
    pub story: Vec<String>,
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
enum Ends {
    Start(u64),
    Mend(u64, u64),
    Room(u64),
}

struct Run<'a> {
    sim: Sim<'a>,
    world: World,
    disks: Vec<SimDisk>,
    chance: SmallRng,
    clients: Clients,
    edges: Edges,
    ends: Vec<(u64, Ends)>,
    /// Nodes with an injected disk failure, whose fatal errors are expected.
    excused: Vec<u64>,
    down: Vec<u64>,
    /// Until this time, nodes can be killed when their term increases.
    voters_die: u64,
    /// When a serving node's log goes back in time. Once in a run: two lost disks of three can lose a commit.
    rollback_at: Option<u64>,
    now: u64,
    story: Vec<String>,
}

/// Runs one seed.
///
/// # Panics
/// When the simulation itself can't run.
#[must_use]
pub fn run(seed: u64) -> Outcome {
    let folder = TempDir::new().expect("a temporary folder can be made");
    let mut chance = SmallRng::seed_from_u64(seed);
    let mut builder = turmoil::Builder::new();
    builder
        .simulation_duration(Duration::from_secs(600))
        .tick_duration(Duration::from_millis(1))
        .min_message_latency(Duration::from_millis(0))
        .max_message_latency(Duration::from_millis(chance.random_range(1..8)))
        .tcp_capacity(4096)
        .rng_seed(chance.random());
    let mut sim = builder.build();
    let world = World::default();
    open(&world).hands_over = seed % 2 == 1;
    open(&world).slow = Schedule::new(seed);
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
        edges: Edges::new(&mut chance),
        chance,
        clients: Clients::default(),
        ends: Vec::new(),
        excused: Vec::new(),
        down: Vec::new(),
        voters_die: 0,
        rollback_at: seed.is_multiple_of(2).then_some((3_000 + seed * 997 % 6_000) * MS),
        now: 0,
        story: Vec::new(),
    };
    run.whole()
}

impl Run<'_> {
    fn whole(mut self) -> Outcome {
        let quiet = self.chance.random_ratio(1, 8);
        let classes: Vec<Class> =
            CLASSES.into_iter().filter(|_| self.chance.random_bool(0.5) && !quiet).collect();
        let slow = open(&self.world).slow.clone();
        self.tell(format!("faults: {classes:?}, slow nodes: {slow:?}"));
        self.clients.want_left(&mut open(&self.world));
        let mut next = 1_500 * MS;
        let mut older = Vec::new();
        while self.now < TROUBLE {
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
            if self.chance.random_ratio(2, ASKS_EVERY) {
                self.clients.begin(self.now, &mut self.chance);
            }
            if self.now >= next && !classes.is_empty() {
                let class = classes[self.chance.random_range(0..classes.len())];
                self.strike(class);
                next = self.now + self.chance.random_range(50..1_800) * MS;
            }
            self.step();
        }
        self.heal();
        self.until_idle("asks");
        self.until_none("heals", |run| run.edges.unserved(LENT_ANEW));
        self.clients.echo(self.now);
        self.until_idle("repeated asks");
        self.clients.want_left(&mut open(&self.world));
        // Nodes report every 64 steps, so discard reports from before the last response.
        open(&self.world).states.clear();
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
            open(&self.world).observed.breach(invariant, self.now, what);
        }
    }

    /// Finds a log that is no longer being purged.
    fn unpurged(&self) -> Option<String> {
        let shared = open(&self.world);
        // Only these groups go on committing, which is when Raft looks whether a snapshot is due.
        let mut logs = shared.entries.iter().filter(|((group, _), _)| GROUPS.contains(group));
        let ((group, node), entries) = logs.find(|(_, entries)| **entries > ENTRIES_MAX)?;
        Some(format!("group {group}: node {node} keeps {entries} entries, at most {ENTRIES_MAX}"))
    }

    /// Finds a group whose replicas have not converged.
    fn differing(&self) -> Option<String> {
        let shared = open(&self.world);
        ALL_GROUPS.iter().find_map(|group| {
            let states: Vec<_> =
                NODES.iter().map(|node| shared.states.get(&(*group, *node)).copied()).collect();
            let differ = states.iter().any(|state| state.is_none() || *state != states[0]);
            differ.then(|| format!("group {group}: replicas have {states:?}"))
        })
    }

    fn end(mut self) -> Outcome {
        let (asks, _) = self.clients.counts();
        self.tell("end".to_owned());
        let mut shared = open(&self.world);
        self.edges.judge(self.now, &mut shared.observed);
        std::mem::take(&mut shared.write_behind).judge(self.now, &mut shared.observed);
        let judged = self.clients.judge(&shared, self.now);
        let mut breaches = std::mem::take(&mut shared.observed.breaches);
        breaches.extend(judged);
        Outcome {
            breaches,
            reached: shared.observed.reached,
            hash: shared.observed.hash,
            asks,
            story: self.story,
        }
    }

    /// One millisecond.
    fn step(&mut self) {
        open(&self.world).tick += 1;
        for (node, disk) in NODES.into_iter().zip(&self.disks) {
            disk.set_sync_delay(open(&self.world).slow.sync_delay(node, self.now));
        }
        self.sim.step().expect("the simulation runs");
        self.now += MS;
        self.bury();
        let risen = std::mem::take(&mut open(&self.world).risen);
        for node in risen {
            if self.now < self.voters_die.min(TROUBLE) && self.chance.random_bool(0.5) {
                self.tell(format!("node {node} dies with a new term"));
                let down_ms = self.chance.random_range(20..400);
                self.kill(node, down_ms);
            }
        }
        for (_, ends) in self.ends.extract_if(.., |(at, _)| *at <= self.now).collect::<Vec<_>>() {
            self.mend(ends);
        }
        // Raft checks for a due snapshot only on commit, so keep sending until the logs are purged.
        let edges_ask = self.edges.unserved(LENT_ANEW).is_some() || self.unpurged().is_some();
        let mut shared = open(&self.world);
        let (now, chance) = (self.now, &mut self.chance);
        for (asker, node, told) in std::mem::take(&mut shared.told) {
            match asker {
                Asker::Client(number) => self.clients.hear(number, node, told, now, &mut shared, chance),
                Asker::Edge(group, id) => {
                    self.edges.hear((group, id), told, now, &mut shared.observed, chance)
                }
            }
        }
        self.clients.step(now, &shared, chance);
        if edges_ask {
            self.edges.begin(now, &mut shared, chance);
        }
        self.edges.step(now, &mut shared, chance);
    }

    /// Restarts nodes that reported a fatal error, as a process supervisor would.
    fn bury(&mut self) {
        let fatal = std::mem::take(&mut open(&self.world).fatal);
        for (node, reason) in fatal {
            self.tell(format!("node {node} ends: {reason}"));
            if !self.excused.contains(&node) {
                open(&self.world).observed.breach("heals", self.now, format!("node {node} ended: {reason}"));
            }
            self.kill(node, 300);
        }
    }

    fn strike(&mut self, class: Class) {
        let served = open(&self.world).serving.values().next().copied();
        let drawn = NODES[self.chance.random_range(0..NODES.len())];
        let node = served.filter(|_| self.chance.random_bool(0.6)).unwrap_or(drawn);
        let peer = NODES[(node as usize + self.chance.random_range(0..2)) % NODES.len()];
        let lasts = self.chance.random_range(20..2_500);
        let of_disk = matches!(class, Class::FullDisk | Class::FailingSync | Class::PowerCut);
        if of_disk && self.down.contains(&node) {
            return;
        }
        self.tell(format!("{class:?}: node {node}, peer {peer}, {lasts} ms"));
        let disk = &self.disks[node as usize - 1];
        match class {
            Class::Kill => return self.kill(node, lasts),
            Class::KillVoter => {
                // Kill a node to trigger an election.
                self.voters_die = self.now + lasts * MS;
                return self.kill(node, lasts);
            }
            Class::KillAll => return NODES.into_iter().for_each(|node| self.kill(node, lasts)),
            Class::Cut => self.sim.partition(name(node), name(peer)),
            Class::CutOneWay => self.sim.partition_oneway(name(node), name(peer)),
            Class::Clog => self.sim.hold(name(node), name(peer)),
            Class::FullDisk => {
                disk.set_capacity(Some(disk.used_bytes()));
                open(&self.world).observed.reached.full_disks += 1;
                return self.ends.push((self.now + lasts * MS, Ends::Room(node)));
            }
            Class::FailingSync => {
                disk.fail_sync_after(self.chance.random_range(0..20));
                return self.excused.push(node);
            }
            Class::PowerCut => {
                disk.cut_power_after(self.chance.random_range(0..40));
                return self.excused.push(node);
            }
        }
        self.ends.push((self.now + lasts * MS, Ends::Mend(node, peer)));
    }

    /// Kills a node that serves, if there is one, and gives it its `older` segments back.
    fn roll_back(&mut self, older: &[Files]) {
        let Some(node) = open(&self.world).serving.values().next().copied() else { return };
        self.tell(format!("the log of node {node} goes back in time"));
        self.rollback_at = None;
        let disk = self.disks[node as usize - 1].clone();
        let mut files = rollback::copy(&disk, |name| !is_segment(name)).expect("it can be read");
        files.extend_from_slice(&older[node as usize - 1]);
        self.kill(node, 20);
        rollback::restore(&disk, &files).expect("a crash ends the disk's faults");
        open(&self.world).observed.rolled_back(node);
    }

    fn kill(&mut self, node: u64, down_ms: u64) {
        if self.down.contains(&node) {
            return;
        }
        let mut shared = open(&self.world);
        shared.inboxes.remove(&node);
        shared.observed.crashed(node);
        let led = shared.serving.values().any(|known| *known == node);
        shared.observed.reached.killed_while_asked += u64::from(led && self.clients.is_asked(node));
        shared.observed.reached.crashed_disks += 1;
        shared.serving.retain(|_, known| *known != node);
        drop(shared);
        self.sim.crash(name(node));
        self.disks[node as usize - 1].crash(self.chance.random());
        // The crash clears its disk faults.
        self.excused.retain(|excused| *excused != node);
        // Responses that it sent before the crash are still delivered.
        self.clients.died(node, self.now);
        self.down.push(node);
        self.ends.push((self.now + down_ms * MS, Ends::Start(node)));
    }

    fn mend(&mut self, ends: Ends) {
        self.tell(format!("ends: {ends:?}"));
        match ends {
            Ends::Start(node) => {
                self.down.retain(|down| *down != node);
                self.sim.bounce(name(node));
            }
            Ends::Mend(node, peer) => {
                self.sim.repair(name(node), name(peer));
                self.sim.release(name(node), name(peer));
            }
            Ends::Room(node) => self.disks[node as usize - 1].set_capacity(None),
        }
    }

    /// Ends all faults. A node whose disk fault has not triggered yet is restarted to clear it.
    fn heal(&mut self) {
        self.tell("heal".to_owned());
        open(&self.world).hands_over = false;
        for node in self.excused.clone() {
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

    fn tell(&mut self, line: String) {
        self.story.push(format!("{:>9.3} s  {line}", self.now as f64 / 1e9));
    }
}
