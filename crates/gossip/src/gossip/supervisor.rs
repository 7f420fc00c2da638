//! Keeps the task of chitchat, the gossip library, running, and copies node states between it and the member
//! table.
//!
//! An *incarnation*, or `boot`, is one start of a node. Its *profile* is the state that it advertises.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use chitchat::transport::Transport;
use chitchat::{Chitchat, ChitchatConfig, ChitchatHandle, ChitchatId, FailureDetectorConfig, NodeState};
use leasehold_model::NodeId;
use rand::seq::IteratorRandom;
use tokio::time::{Instant, MissedTickBehavior};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::Shared;
use crate::config::GossipConfig;
use crate::counters::{Counts, Reason};
use crate::members::{Change, NodeReport};
use crate::message::IDS_MAX;
use crate::seal::Incarnation;
use crate::seeds::Seeds;
use crate::state::{self, LEAVING_KEY_VALUE};

/// A node is dead when it has been silent for this many times its usual interval.
const SILENT_INTERVALS: f64 = 6.0;

/// The failure detector's sample window. It is so small that the initial estimate of two gossip intervals always has
/// half the weight, which keeps detection between 6 and 12 intervals at any heartbeat rate.
const HEARTBEAT_SAMPLES: usize = 5;

/// How long chitchat retains a dead incarnation. It gossips about it for the first half of that time.
const DEAD_INCARNATION_KEPT: Duration = Duration::from_secs(120);

/// How long tombstones are retained.
const DELETED_KEPT: Duration = Duration::from_secs(60);

/// Gossip restarts if it holds more values than this in total. Only a holder of the key can send so many.
const VALUES_MAX: usize = IDS_MAX * 80;

/// chitchat's task is considered stuck if its own heartbeat does not advance for this long.
const STUCK_AFTER: Duration = Duration::from_secs(5);

/// The initial restart backoff, which doubles with each consecutive failure.
const RESTART_WAIT: Duration = Duration::from_millis(100);

const RESTART_WAIT_MAX: Duration = Duration::from_secs(5);

/// The backoff resets after the task has run for this long.
const RECOVERED_AFTER: Duration = Duration::from_secs(30);

/// How often to contact a seed while peers are live, so that a partition heals.
const SEED_EVERY: Duration = Duration::from_secs(1);

/// The minimum interval between warnings about refused datagrams.
const REFUSAL_WARNING_INTERVAL: Duration = Duration::from_secs(60);

pub(super) struct Supervisor {
    id: NodeId,
    boot: Incarnation,
    cluster: String,
    own_address: SocketAddr,
    interval: Duration,
    seeds: Seeds,
    transport: Box<dyn Transport>,
    shared: Arc<Shared>,
    stop: CancellationToken,
}

enum Ended {
    Stopped,
    Failed(String),
}

/// The supervisor's state for one run of chitchat's task.
struct Progress {
    heartbeat: u64,
    heartbeat_at: Instant,
    seed_contacted_at: Option<Instant>,
    refused: Counts,
    refused_at: Instant,
    /// Incarnations that have been live. Others are not reported: chitchat considers a node dead until its second
    /// heartbeat, so every member would appear to fail after a restart of the task.
    confirmed: BTreeSet<ChitchatId>,
}

impl Supervisor {
    pub(super) fn new(
        config: &GossipConfig,
        listening: SocketAddr,
        seeds: Seeds,
        transport: Box<dyn Transport>,
        shared: Arc<Shared>,
        stop: CancellationToken,
    ) -> Self {
        Self {
            id: config.id,
            boot: config.boot,
            cluster: config.keys.cluster().to_owned(),
            own_address: config.advertise.unwrap_or(listening),
            interval: config.interval,
            seeds,
            transport,
            shared,
            stop,
        }
    }

    pub(super) async fn run(self) {
        let mut wait = RESTART_WAIT;
        for restarts in 0_u64.. {
            let started = Instant::now();
            let ended = self.run_once(restarts).await;
            self.shared.healthy.store(false, Ordering::Release);
            match ended {
                Ended::Stopped => return,
                Ended::Failed(reason) => error!(reason, restarts, "gossip ended, starting it again"),
            }
            self.shared.counters.restarted();
            if started.elapsed() > RECOVERED_AFTER {
                wait = RESTART_WAIT;
            }
            if self.stop.run_until_cancelled(tokio::time::sleep(wait)).await.is_none() {
                return;
            }
            wait = wait.saturating_mul(2).min(RESTART_WAIT_MAX);
        }
    }

    async fn run_once(&self, restarts: u64) -> Ended {
        let values = self.own_values().into_iter().collect();
        let handle =
            match chitchat::spawn_chitchat(self.chitchat_config(restarts), values, &*self.transport).await {
                Ok(handle) => handle,
                Err(error) => return Ended::Failed(error.to_string()),
            };
        self.shared.healthy.store(true, Ordering::Release);
        let ended = self.supervise(&handle).await;
        match &ended {
            Ended::Stopped => self.leave(handle).await,
            Ended::Failed(_) => handle.abort(),
        }
        ended
    }

    fn chitchat_config(&self, restarts: u64) -> ChitchatConfig {
        let generation = self.boot.0.saturating_add(restarts);
        ChitchatConfig {
            chitchat_id: ChitchatId::new(format!("{:x}", self.id.0), generation, self.own_address),
            cluster_id: self.cluster.clone(),
            gossip_interval: self.interval,
            listen_addr: self.own_address,
            // The supervisor contacts the seeds, because chitchat resolves names only once a minute and blocks on them
            // at startup.
            seed_nodes: Vec::new(),
            failure_detector_config: FailureDetectorConfig {
                phi_threshold: SILENT_INTERVALS,
                sampling_window_size: HEARTBEAT_SAMPLES,
                max_interval: self.interval.saturating_mul(10),
                initial_interval: self.interval.saturating_mul(2),
                dead_node_grace_period: DEAD_INCARNATION_KEPT,
            },
            marked_for_deletion_grace_period: DELETED_KEPT,
            catchup_callback: None,
            extra_liveness_predicate: None,
        }
    }

    async fn supervise(&self, handle: &ChitchatHandle) -> Ended {
        let now = Instant::now();
        let refused = self.shared.counters.read();
        let mut progress = Progress {
            heartbeat: 0,
            heartbeat_at: now,
            seed_contacted_at: None,
            refused,
            refused_at: now,
            confirmed: BTreeSet::new(),
        };
        let ended = handle.termination_watcher();
        tokio::pin!(ended);
        let mut tick = tokio::time::interval(self.interval);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                () = self.stop.cancelled() => return Ended::Stopped,
                result = &mut ended => {
                    return Ended::Failed(result.err().map_or("it returned".to_owned(), |error| error.to_string()));
                }
                () = self.shared.profile_changed.notified() => {
                    let values = self.own_values();
                    handle.with_chitchat(|chitchat| set_own_state(chitchat.self_node_state(), &values)).await;
                }
                _ = tick.tick() => {
                    if let Err(reason) = self.round(handle, &mut progress).await {
                        return Ended::Failed(reason.to_owned());
                    }
                }
            }
        }
    }

    async fn round(&self, handle: &ChitchatHandle, progress: &mut Progress) -> Result<(), &'static str> {
        let values = self.own_values();
        let confirmed = &mut progress.confirmed;
        let report = handle.with_chitchat(|chitchat| Report::take(chitchat, &values, confirmed)).await;
        let now = Instant::now();
        if report.heartbeat != progress.heartbeat {
            (progress.heartbeat, progress.heartbeat_at) = (report.heartbeat, now);
        }
        if now.duration_since(progress.heartbeat_at) > STUCK_AFTER {
            return Err("it is stuck");
        }
        if report.ids > IDS_MAX || report.values > VALUES_MAX {
            return Err("it received more nodes or values than it can keep");
        }
        self.contact_seeds(
            handle,
            report.node_reports.iter().filter(|node| node.live).count() > 1,
            now,
            progress,
        );
        self.apply_report(report, now);
        self.log_refused(now, progress);
        Ok(())
    }

    fn apply_report(&self, report: Report, now: Instant) {
        let counters = &self.shared.counters;
        counters.dropped_many(Reason::Value, report.bad_values);
        let mut table = self.shared.table.lock();
        let before = table.members().clone();
        let members_over_capacity = table.report(now.into_std(), report.node_reports);
        counters.dropped_many(Reason::Members, members_over_capacity);
        for change in table.members().changes_since(&before) {
            match change {
                Change::Joined(id) => info!(node = %id, "node discovered"),
                Change::Died(id) => info!(node = %id, "node unreachable"),
                Change::Returned(id) => info!(node = %id, "node reachable again"),
                Change::Gone(id) => info!(node = %id, "node evicted from the member table"),
                Change::Changed(id) => debug!(node = %id, "node state changed"),
            }
        }
        self.shared.publish(&table);
    }

    /// Contacts all seeds if no peer is live, and otherwise one per second.
    fn contact_seeds(
        &self,
        handle: &ChitchatHandle,
        has_live_peers: bool,
        now: Instant,
        progress: &mut Progress,
    ) {
        let due = progress.seed_contacted_at.is_none_or(|at| now.duration_since(at) >= SEED_EVERY);
        if has_live_peers && !due {
            return;
        }
        progress.seed_contacted_at = Some(now);
        let seeds = self.seeds.addresses(self.own_address);
        let count = if has_live_peers { 1 } else { seeds.len() };
        for seed in seeds.into_iter().choose_multiple(&mut rand::rng(), count) {
            // Fails only if the task has ended, which is noticed next.
            let _ = handle.gossip(seed);
        }
    }

    fn log_refused(&self, now: Instant, progress: &mut Progress) {
        if now.duration_since(progress.refused_at) < REFUSAL_WARNING_INTERVAL {
            return;
        }
        let counts = self.shared.counters.read();
        let since = |reason| counts.dropped_for(reason) - progress.refused.dropped_for(reason);
        let (forged, replayed, malformed) = (
            since(Reason::Forged),
            since(Reason::Replayed) + since(Reason::OldBoot),
            since(Reason::Malformed),
        );
        if forged + replayed + malformed > 0 {
            warn!(forged, replayed, malformed, "gossip datagrams refused in the last minute");
        }
        (progress.refused, progress.refused_at) = (counts, now);
    }

    /// Announces that this node is leaving, waits two rounds for that to spread, and stops.
    async fn leave(&self, handle: ChitchatHandle) {
        handle
            .with_chitchat(|chitchat| {
                chitchat.self_node_state().set(LEAVING_KEY_VALUE.0, LEAVING_KEY_VALUE.1)
            })
            .await;
        tokio::time::sleep(self.interval.saturating_mul(2)).await;
        if let Err(error) = handle.shutdown().await {
            debug!(%error, "gossip shutdown failed");
        }
    }

    fn own_values(&self) -> BTreeMap<String, String> {
        self.shared.profile.lock().encode(self.id)
    }
}

/// Sets this node's state in chitchat to `values`, which also reverts values that others forged for it.
fn set_own_state(state: &mut NodeState, values: &BTreeMap<String, String>) {
    let superfluous: Vec<String> = state
        .key_values()
        .map(|(key, _)| key)
        .filter(|key| !values.contains_key(*key))
        .map(str::to_owned)
        .collect();
    for key in superfluous {
        state.delete(&key);
    }
    for (key, value) in values {
        state.set(key, value);
    }
}

/// Everything that is read from chitchat in one round.
struct Report {
    node_reports: Vec<NodeReport>,
    heartbeat: u64,
    ids: usize,
    values: usize,
    bad_values: u64,
}

impl Report {
    fn take(
        chitchat: &mut Chitchat,
        own_values: &BTreeMap<String, String>,
        confirmed: &mut BTreeSet<ChitchatId>,
    ) -> Self {
        set_own_state(chitchat.self_node_state(), own_values);
        confirmed.retain(|id| chitchat.node_state(id).is_some());
        let live: BTreeSet<&ChitchatId> = chitchat.live_nodes().collect();
        let mut report = Self {
            heartbeat: chitchat
                .node_state(chitchat.self_chitchat_id())
                .map_or(0, |state| state.heartbeat().into()),
            ids: chitchat.node_states().len(),
            node_reports: Vec::new(),
            values: 0,
            bad_values: 0,
        };
        let mut latest: BTreeMap<NodeId, NodeReport> = BTreeMap::new();
        for (id, node_state) in chitchat.node_states() {
            report.values += node_state.key_values_including_deleted().count();
            let (node_report, bad_values) = read_node(id, node_state, live.contains(id));
            report.bad_values += bad_values;
            if live.contains(id) {
                confirmed.insert(id.clone());
            }
            if let Some(node_report) = node_report.filter(|_| confirmed.contains(id)) {
                // Ordered by generation: the latest incarnation of a node comes last.
                latest.insert(node_report.id, node_report);
            }
        }
        report.node_reports = latest.into_values().collect();
        report
    }
}

fn read_node(id: &ChitchatId, node_state: &NodeState, live: bool) -> (Option<NodeReport>, u64) {
    let Some(node) = u64::from_str_radix(&id.node_id, 16).ok().map(NodeId) else { return (None, 1) };
    let decoded = state::decode(node, node_state.key_values());
    let node_report = decoded.profile.map(|profile| NodeReport {
        id: node,
        boot: Incarnation(id.generation_id),
        gossip_address: id.gossip_advertise_addr,
        profile,
        live: live && !decoded.is_leaving,
    });
    (node_report, decoded.invalid_values)
}
