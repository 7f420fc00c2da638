//! Injects the planned faults, and records the start and end of each.
//!
//! Invariant: every fault ends within the fault phase, and targets only running processes. Targets and parameters come from
//! the plan's seed. Only the current leader is read from the cluster.

mod clocks;
mod disks;
mod flood;
mod gossip;
mod network;
mod processes;
mod regions;
mod rollback;
mod rules;
mod throttle;

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

use crate::kit::Deadline;
use crate::kit::cluster::ShardStatus;
use rand::SeedableRng;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use tokio::task::AbortHandle;

use crate::history::{Event, Fault, FaultPhase};
use crate::net::Host;
use crate::recorder::HistoryRecorder;
use crate::scenario::{FaultKind, FaultSpec, OneWay, Planned, Target};
use crate::testbed::{Testbed, name};

pub(crate) use rules::version as rules_version;

/// How long to wait for a leader to target.
const LEADER_TIMEOUT: Duration = Duration::from_secs(6);

/// What the start or end of a fault did, for the report's table of faults.
type ReportNote = String;

/// A fault in progress.
#[derive(Debug, Default)]
struct ActiveFault {
    targets: Vec<Host>,
    /// Its background task, such as a flood.
    task: Option<AbortHandle>,
}

#[derive(Debug)]
pub(crate) struct FaultInjector<'a> {
    testbed: &'a mut Testbed,
    recorder: HistoryRecorder,
    /// Shards whose leader has been a target.
    targeted_shards: BTreeSet<u32>,
}

impl<'a> FaultInjector<'a> {
    pub(crate) const fn new(testbed: &'a mut Testbed, recorder: HistoryRecorder) -> Self {
        Self { testbed, recorder, targeted_shards: BTreeSet::new() }
    }

    /// Executes a plan, whose times count from now.
    ///
    /// # Errors
    /// When the harness cannot inject a fault.
    pub(crate) async fn run(&mut self, planned: &[Planned]) -> io::Result<()> {
        let began = Deadline::after(Duration::ZERO);
        let mut steps: Vec<(Duration, bool, usize)> = Vec::new();
        for (number, one) in planned.iter().enumerate() {
            let spec = &self.testbed.scenario.faults[one.fault];
            steps.push((one.at, false, number));
            if !spec.kind.ends_by_itself() {
                steps.push((one.at + one.length, true, number));
            }
        }
        steps.sort();
        let mut begun: Vec<Option<ActiveFault>> = planned.iter().map(|_| None).collect();
        for (at, is_end, number) in steps {
            tokio::time::sleep(at.saturating_sub(began.elapsed())).await;
            let one = &planned[number];
            let spec = self.testbed.scenario.faults[one.fault].clone();
            let mut rng = SmallRng::seed_from_u64(one.seed);
            if is_end {
                if let Some(done) = begun[number].take() {
                    self.end(&spec, &done, &mut rng).await?;
                }
            } else {
                begun[number] = self.begin(&spec, one, &mut rng).await?;
            }
        }
        Ok(())
    }

    /// Starts and records a fault. `None` if no target is running.
    async fn begin(
        &mut self,
        spec: &FaultSpec,
        planned: &Planned,
        rng: &mut SmallRng,
    ) -> io::Result<Option<ActiveFault>> {
        let leader = self.leader(spec).await;
        let targets = self.targets(spec, leader, rng);
        if targets.is_empty() && spec.kind.has_target() {
            return Ok(None);
        }
        let at = self.recorder.now_ns();
        let (note, task) = self.inject(spec, &targets, planned, rng).await?;
        let once = spec.kind.ends_by_itself();
        let phase = if once { FaultPhase::Once } else { FaultPhase::Begin };
        self.write(spec, &targets, at, phase, leader, &note);
        Ok(Some(ActiveFault { targets, task }))
    }

    /// Injects a fault. Returns a note for the report, and its background task if it has one.
    async fn inject(
        &mut self,
        spec: &FaultSpec,
        targets: &[Host],
        planned: &Planned,
        rng: &mut SmallRng,
    ) -> io::Result<(ReportNote, Option<AbortHandle>)> {
        let mut task = None;
        let note = match spec.kind {
            // When the fault ends, a killed node restarts on its data, and a replaced one on an empty directory.
            FaultKind::Kill | FaultKind::Replace => processes::kill(self.testbed, targets),
            FaultKind::Stop => processes::suspend(self.testbed, targets),
            FaultKind::RollingRestart => processes::rolling_restart(self.testbed, &self.recorder).await,
            // Removing decommissions running nodes. Retiring gives up killed ones, with their data.
            FaultKind::RemoveRegion => regions::remove(self.testbed, &self.recorder, targets).await?,
            FaultKind::RetireRegion => regions::retire(self.testbed, &self.recorder, targets).await?,
            FaultKind::Cut => network::cut(self.testbed, targets, spec.one_way),
            FaultKind::BadNetwork => network::degrade(self.testbed, spec, rng),
            FaultKind::ClockStep => clocks::step(self.testbed, targets, spec, rng),
            FaultKind::ClockDrift => clocks::drift(self.testbed, targets, spec, rng),
            FaultKind::DiskFull => disks::fill(self.testbed, &self.recorder, targets).await,
            FaultKind::SyncFails => disks::fail_syncs(self.testbed, targets)?,
            FaultKind::SlowDisk => disks::delay_syncs(self.testbed, targets, spec, rng)?,
            FaultKind::PowerLoss => disks::lose_power(self.testbed, targets)?,
            FaultKind::FlipByte => disks::flip_byte(self.testbed, targets).await,
            FaultKind::TruncateLog => rollback::truncate_log(self.testbed, targets)?,
            // Copies the data directory. When the fault ends, the node restarts on that stale copy.
            FaultKind::RestoreVolume => rollback::copy_volume(self.testbed, targets)?,
            FaultKind::SlowLink => {
                let kbit_per_s = spec.kbit_per_s.map_or(0, |rate| rate.sample_integer(rng));
                network::limit_bandwidth(self.testbed, targets, kbit_per_s)
            }
            // Imitates a CPU quota: the node is suspended for `stopped_ms` of every 100 ms.
            FaultKind::Throttle => {
                let stopped = Duration::from_millis(spec.stopped_ms.map_or(0, |ms| ms.sample_integer(rng)));
                let (note, throttle) = throttle::begin(self.testbed, targets, stopped);
                task = Some(throttle);
                note
            }
            // Changes the limits' amounts until the fault ends.
            FaultKind::PushRules => rules::push(self.testbed, &self.recorder, true, rng).await,
            FaultKind::Flood => {
                let (note, flood) =
                    flood::begin(self.testbed, &self.recorder, spec, planned.length, rng).await;
                task = Some(flood);
                note
            }
            FaultKind::GossipAttack => {
                let (note, attack) = gossip::begin(self.testbed, spec, planned.length, rng)?;
                task = Some(attack);
                note
            }
        };
        Ok((note, task))
    }

    async fn end(&mut self, spec: &FaultSpec, begun: &ActiveFault, rng: &mut SmallRng) -> io::Result<()> {
        let targets = &begun.targets;
        if let Some(task) = &begun.task {
            task.abort();
        }
        let note = match spec.kind {
            FaultKind::Kill | FaultKind::PowerLoss | FaultKind::TruncateLog => {
                processes::start(self.testbed, targets)
            }
            FaultKind::Stop => processes::resume(self.testbed, targets),
            FaultKind::Replace => processes::replace(self.testbed, targets),
            FaultKind::RemoveRegion | FaultKind::RetireRegion => {
                self.write_replaced(spec, targets);
                regions::add(self.testbed, &self.recorder, targets).await?
            }
            FaultKind::Cut => network::end_partitions(self.testbed),
            FaultKind::BadNetwork => network::end_degradation(self.testbed),
            FaultKind::ClockStep => clocks::step_back(self.testbed, targets),
            FaultKind::ClockDrift => clocks::stop_drift(self.testbed, targets),
            FaultKind::DiskFull => disks::free_space(self.testbed, targets),
            FaultKind::SyncFails => disks::recover(self.testbed, targets).await?,
            FaultKind::SlowDisk => disks::restore_syncs(self.testbed, targets)?,
            FaultKind::FlipByte => disks::rejoin(self.testbed, targets)?,
            FaultKind::PushRules => rules::push(self.testbed, &self.recorder, false, rng).await,
            FaultKind::Flood => flood::end(),
            FaultKind::GossipAttack => gossip::end(self.testbed).await,
            FaultKind::RestoreVolume => rollback::restore_volume(self.testbed, targets)?,
            FaultKind::SlowLink => network::limit_bandwidth(self.testbed, targets, 0),
            FaultKind::Throttle | FaultKind::RollingRestart => String::new(),
        };
        self.write(spec, targets, self.recorder.now_ns(), FaultPhase::End, None, &note);
        if spec.kind == FaultKind::FlipByte {
            self.write_replaced(spec, targets);
        }
        Ok(())
    }

    /// Tells the checks that these nodes have lost their state.
    fn write_replaced(&self, spec: &FaultSpec, targets: &[Host]) {
        let replaced = FaultSpec { kind: FaultKind::Replace, ..spec.clone() };
        self.write(&replaced, targets, self.recorder.now_ns(), FaultPhase::Once, None, "joins as a new node");
    }

    fn write(
        &self,
        spec: &FaultSpec,
        targets: &[Host],
        at: u64,
        phase: FaultPhase,
        leader: Option<usize>,
        note: &str,
    ) {
        let nodes = targets.iter().filter(|host| matches!(host, Host::Node(_))).count();
        let fault = |target: String, isolates: bool, targets_owner: bool| {
            Event::Fault(Fault {
                at,
                name: spec.kind.name().to_owned(),
                target,
                phase,
                isolates,
                targets_owner,
                note: note.to_owned(),
            })
        };
        if targets.is_empty() {
            self.recorder.write(&fault("all".to_owned(), false, false));
        }
        for host in targets {
            let is_isolated = nodes <= 1 && spec.kind == FaultKind::Cut && spec.one_way.is_none();
            let targets_owner = matches!(host, Host::Node(node) if Some(*node) == leader);
            self.recorder.write(&fault(name(*host), is_isolated, targets_owner));
        }
    }

    /// The node that leads the most shards which have not failed over yet, so that repeated faults reach every counter.
    async fn busiest(&mut self, is_target: bool) -> Option<usize> {
        let status = self.testbed.cluster.status().await?;
        if status.shards.iter().all(|shard| self.targeted_shards.contains(&shard.shard)) {
            self.targeted_shards.clear();
        }
        // `place` converts a node's id to its index.
        let led_by = |node: usize| {
            let leads =
                |shard: &&ShardStatus| shard.group.leader.and_then(|id| status.place(id)) == Some(node);
            let shards = status.shards.iter().filter(leads).map(|shard| shard.shard);
            (node, shards.filter(|shard| !self.targeted_shards.contains(shard)).collect::<Vec<_>>())
        };
        let (node, shards) =
            self.testbed.cluster.running().into_iter().map(led_by).max_by_key(|(_, shards)| shards.len())?;
        self.targeted_shards.extend(shards.into_iter().filter(|_| is_target));
        Some(node)
    }

    /// The node that the target `leader` means now, if the fault has a target.
    async fn leader(&mut self, spec: &FaultSpec) -> Option<usize> {
        let target = spec.target.as_ref()?;
        // That is the owner of the first counter that the scenario's loads charge. A user's traffic has no such counter.
        let Some(first_counter_shard) = self.testbed.first_counter_shard else {
            return self.busiest(*target == Target::Leader).await;
        };
        let deadline = Deadline::after(LEADER_TIMEOUT);
        // Without a majority there is no leader, and waiting would only delay the restarts.
        let can_lead = self.testbed.cluster.running().len() * 2 > self.testbed.scenario.topology.nodes;
        while can_lead && !deadline.passed() {
            let leader = self.testbed.cluster.leader_of(first_counter_shard).await;
            if let Some(leader) = leader.filter(|leader| self.testbed.cluster.running().contains(leader)) {
                return Some(leader);
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        None
    }

    /// Chooses a fault's targets among the running processes.
    fn targets(&self, spec: &FaultSpec, leader: Option<usize>, rng: &mut SmallRng) -> Vec<Host> {
        let Some(target) = &spec.target else { return Vec::new() };
        let nodes = self.testbed.cluster.running();
        let edges: Vec<usize> =
            (0..self.testbed.edges.len()).filter(|edge| self.testbed.edge(*edge).is_some()).collect();
        let one =
            |from: &[usize], rng: &mut SmallRng| from.choose(rng).copied().into_iter().collect::<Vec<_>>();
        let others: Vec<usize> = nodes.iter().copied().filter(|node| Some(*node) != leader).collect();
        let as_nodes = |nodes: Vec<usize>| nodes.into_iter().map(Host::Node).collect::<Vec<_>>();
        let as_edges = |edges: Vec<usize>| edges.into_iter().map(Host::Edge).collect::<Vec<_>>();
        match target {
            Target::Leader => as_nodes(leader.map_or_else(|| one(&nodes, rng), |leader| vec![leader])),
            Target::Follower => as_nodes(one(&others, rng)),
            Target::Node => as_nodes(one(&nodes, rng)),
            Target::ThisNode(node) => as_nodes(nodes.iter().copied().filter(|one| one == node).collect()),
            Target::AllNodes => as_nodes(nodes),
            Target::Edge => as_edges(one(&edges, rng)),
            Target::AllEdges => as_edges(edges),
            Target::Region(region) => {
                let hosts =
                    if spec.kind.applies_to_sidecars() { self.testbed.hosts() } else { as_nodes(nodes) };
                hosts.into_iter().filter(|host| self.testbed.region(*host) == Some(region)).collect()
            }
        }
    }
}

/// Whether a target's inbound and outbound traffic is cut.
fn directions(one_way: Option<OneWay>) -> (bool, bool) {
    (one_way != Some(OneWay::Out), one_way != Some(OneWay::In))
}

/// The nodes among targets.
fn node_indexes(targets: &[Host]) -> impl Iterator<Item = usize> {
    targets.iter().filter_map(|host| match host {
        Host::Node(node) => Some(*node),
        Host::Harness | Host::Edge(_) => None,
    })
}
