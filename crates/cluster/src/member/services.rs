//! Starts the replicas, the router and the background tasks, once the node belongs to a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use leasehold_consensus::election::Timing;
use leasehold_consensus::runner::{CreateError, Runner, RunnerConfig};
use leasehold_consensus::types::GroupId;
use leasehold_control::{FeatureLevels, NodeRecord};
use leasehold_model::NodeId;
use leasehold_wire::peer::BootstrapRecord;
use parking_lot::Mutex;

use super::{
    Inner, Phase, catch_up, contact, data_check, drain, events, load, monitor, replicas, seeds, slow,
};
use crate::context::Context;
use crate::coordinator::Coordinator;
use crate::data::on_blocking_thread;
use crate::error::StartError;
use crate::machine::machines;
use crate::membership::join::{self, JoinHandler};
use crate::membership::reconcile::{self, Reconciler};
use crate::rehome::Rehomer;
use crate::router::{Router, RouterParts};

/// Caps the control group's initial voters, because more would slow it down. The planner adjusts the voters later.
const CONTROL_VOTERS_MAX: usize = 7;

/// How long a node whose disk is full tries to hand over what it leads.
pub(super) const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(2);

/// The components that exist only once the node belongs to a cluster.
#[derive(Debug)]
pub(super) struct Services {
    pub(super) runner: Runner,
    pub(super) router: Router,
    /// Runs rebalancing, status reports and backups.
    pub(super) coordinator: Coordinator,
    /// Adds and retires regions.
    pub(super) rehomer: Rehomer,
    /// Join requests are served only while this reference is alive.
    pub(super) join_handler: Arc<JoinHandler>,
}

/// Starts all services. `peers` are the addresses from the join reply, if there was one.
pub(super) async fn start(inner: &Arc<Inner>, peers: Vec<(NodeId, String)>) -> Result<(), StartError> {
    inner.phase.send_replace(Phase::Waiting(contact::NO_CONTROL_LEADER_MESSAGE.to_owned()));
    let bootstrap_record = inner.bootstrap_state.bootstrap_record_of_joined_cluster();
    set_initial_peers(inner, bootstrap_record.as_ref(), &peers)?;
    let runner = open_runner(inner).await?;
    join_control(&runner, bootstrap_record.as_ref(), inner.data.node()).await?;
    let (weak, control) = (Arc::downgrade(inner), inner.control.subscribe());
    let router = Router::new(RouterParts {
        node: inner.data.node(),
        runner: runner.clone(),
        transport: inner.transport.clone(),
        clock: Arc::clone(&inner.clock),
        control: control.clone(),
        // Gossip's guess at a group's leader.
        hint: Arc::new(move |group| weak.upgrade()?.gossip.hint(group)),
    });
    if inner.data.begin_serving()? {
        // Shard clocks must not jump to wall time, because a restore may have set them on purpose.
        router.clock_catch_up().disable();
    }
    router.serve();
    let context = context(inner, &runner, &router, bootstrap_record.clone());
    let coordinator = Coordinator::new(Arc::clone(&context));
    let join_handler = Arc::new(JoinHandler {
        name: inner.config.name.clone(),
        request: inner.bootstrap_state.discovery_request().clone(),
        runner: runner.clone(),
        transport: inner.transport.clone(),
        router: router.clone(),
        control,
        context,
        // How long a node may be unreachable before it is replaced.
        replace_after: inner.config.replace_after,
        // New nodes that wait to take over the name of an unreachable one.
        name_claims: Mutex::default(),
    });
    join::serve(&join_handler);
    coordinator.serve();
    let initial_map = bootstrap_record.as_ref().and_then(reconcile::first_map);
    let member = Arc::downgrade(inner);
    let reconciler = Reconciler {
        me: inner.data.node(),
        data: Arc::clone(&inner.data),
        clock: Arc::clone(&inner.clock),
        runner: runner.clone(),
        transport: inner.transport.clone(),
        control: inner.control.subscribe(),
        initial_map,
        disk_full: inner.log.full(),
        levels: inner.config.levels,
        stored_level: 0,
        decommissioned: inner.decommissioned.clone(),
        was_leaving: false,
        known_addresses: inner.data.peers()?.into_iter().collect(),
        registered_addresses: None,
        is_caught_up: Box::new(move || {
            member.upgrade().is_some_and(|inner| inner.readiness.is_control_caught_up())
        }),
        prefers_to_lead: BTreeMap::new(),
    };
    coordinator.run(&inner.stop);
    let rehomer = coordinator.rehomer(router.clone(), inner.config.bounds);
    leasehold_task::spawn(inner.stop.clone().run_until_cancelled_owned(rehomer.clone().run()));
    if inner.services.set(Services { runner, router, coordinator, rehomer, join_handler }).is_err() {
        return Ok(());
    }
    run(inner, reconciler);
    Ok(())
}

fn context(
    inner: &Arc<Inner>,
    runner: &Runner,
    router: &Router,
    bootstrap_record: Option<BootstrapRecord>,
) -> Arc<Context> {
    let (weak, router) = (Arc::downgrade(inner), router.clone());
    Arc::new(Context {
        node: inner.data.node(),
        name: inner.config.name.clone(),
        runner: runner.clone(),
        leaders: Arc::clone(router.leaders()),
        transport: inner.transport.clone(),
        control: inner.control.subscribe(),
        gossip_members: Arc::new(move || {
            weak.upgrade().map_or_else(Arc::default, |inner| inner.gossip.members())
        }),
        submit_command: Arc::new(move |command, deadline| {
            let router = router.clone();
            Box::pin(async move { router.command(command, deadline).await })
        }),
        bootstrap_record,
        rules: inner.config.rules.clone(),
        replace_after: inner.config.replace_after,
        disk_full: inner.log.full(),
        stopping: false.into(),
        warnings: Arc::clone(&inner.warnings),
        alarms: Arc::clone(&inner.alarms),
        credentials: inner.config.credentials.clone(),
    })
}

/// Gives the transport the peer addresses that are known before the control state is.
fn set_initial_peers(
    inner: &Inner,
    bootstrap_record: Option<&BootstrapRecord>,
    peers: &[(NodeId, String)],
) -> Result<(), StartError> {
    for initial_member in bootstrap_record.iter().flat_map(|bootstrap_record| &bootstrap_record.founders) {
        inner.transport.set_peer(initial_member.id, &initial_member.peer_address);
    }
    for (node, address) in inner.data.peers()? {
        inner.transport.set_peer(node, &address);
    }
    for (node, address) in peers {
        inner.transport.set_peer(*node, address);
    }
    Ok(())
}

async fn open_runner(inner: &Arc<Inner>) -> Result<Runner, StartError> {
    let log = inner.log.clone();
    let cleared = on_blocking_thread(&inner.data, move |data| Ok(data.remove_empty_replicas(&log)?)).await;
    cleared.map_err(|error| StartError::System {
        what: "scanning the replicas",
        source: io::Error::other(error),
    })?;
    let reporter = inner.fatal.clone();
    let config = RunnerConfig {
        control_timing: Timing::cross_region(),
        snapshot_every: inner.config.snapshot_every,
        keep_entries: inner.config.keep_entries,
        ..RunnerConfig::new(
            inner.data.node(),
            inner.data.replicas_dir(),
            // The boot counter seeds the election timeouts.
            inner.data.boot_counter(),
            Arc::new(move |group: GroupId, reason: &str| {
                reporter.report(&format!("the replica of group {group} failed: {reason}"));
            }),
        )
    };
    let clock = Arc::clone(&inner.clock);
    let machines = machines(inner.config.bounds, inner.config.levels, clock, inner.control.clone());
    Ok(Runner::open(config, inner.log.clone(), inner.transport.clone(), machines).await?)
}

/// Initial voters create the control group. Other nodes start an empty replica of it.
async fn join_control(
    runner: &Runner,
    bootstrap_record: Option<&BootstrapRecord>,
    me: NodeId,
) -> Result<(), CreateError> {
    let initial_voters = bootstrap_record.map(voters).filter(|initial_voters| initial_voters.contains(&me));
    let started = match initial_voters {
        Some(initial_voters) => runner.create_group(GroupId::CONTROL, &initial_voters).await,
        None => runner.join_group(GroupId::CONTROL).await,
    };
    match started {
        Err(CreateError::Exists) => Ok(()),
        started => started,
    }
}

fn voters(bootstrap_record: &BootstrapRecord) -> BTreeSet<NodeId> {
    bootstrap_record
        .founders
        .iter()
        .map(|initial_member: &NodeRecord| initial_member.id)
        .take(CONTROL_VOTERS_MAX)
        .collect()
}

/// Spawns the background tasks.
fn run(inner: &Arc<Inner>, reconciler: Reconciler) {
    inner.spawn_until_stopped(follow_control(Arc::clone(inner), reconciler));
    inner.spawn_until_stopped(publish_control(Arc::clone(inner)));
    inner.spawn_until_stopped(watch_disk_full(Arc::clone(inner)));
    inner.spawn_until_stopped(load::publish_each_second(Arc::clone(inner)));
    // Polls the control leader, and keeps this node registered.
    inner.spawn_until_stopped(contact::run(Arc::clone(inner)));
    // Delays readiness until the replicas have caught up.
    inner.spawn_until_stopped(catch_up::watch(Arc::clone(inner)));
    // Detects a data directory of another cluster.
    inner.spawn_until_stopped(data_check::watch(Arc::clone(inner)));
    // Finds peers that have moved, and prevents or reports a second cluster at the seeds.
    inner.spawn_until_stopped(seeds::watch(Arc::clone(inner)));
    inner.spawn_until_stopped(drain::watch(Arc::clone(inner)));
    inner.spawn_until_stopped(monitor::clock_offsets(Arc::clone(inner)));
    inner.spawn_until_stopped(monitor::relays(Arc::clone(inner)));
    inner.spawn_until_stopped(replicas::compare_states(Arc::clone(inner)));
    inner.spawn_until_stopped(replicas::watch_follower_lag(Arc::clone(inner)));
    // Gives up leadership while this node is much slower than its peers.
    inner.spawn_until_stopped(slow::watch(Arc::clone(inner)));
    if let Some(leaders) = inner.services.get().map(|services| services.runner.events()) {
        let (watching, peers) = (Arc::clone(inner), inner.transport.events());
        inner.spawn_until_stopped(async move { events::watch(&watching, leaders, peers).await });
    }
}

async fn follow_control(inner: Arc<Inner>, reconciler: Reconciler) {
    if let Err(error) = reconciler.run().await {
        inner.fatal.report(&error.to_string());
    }
}

/// A node with a full disk cannot lead, so it transfers its leaderships to followers that are caught up.
async fn watch_disk_full(inner: Arc<Inner>) {
    let mut full = inner.log.full();
    while full.changed().await.is_ok() {
        if *full.borrow_and_update() {
            tracing::error!("the disk is full: the node leaves service until there is room for the log");
            if let Some(services) = inner.services.get() {
                services.coordinator.step_down(HAND_OVER_TIMEOUT).await;
            }
        } else {
            tracing::info!("there is room for the log again: the node is back in service");
            // A start on a full disk has released the reserve.
            let data = Arc::clone(&inner.data);
            let _ = leasehold_task::spawn_blocking(move || data.reserve_for_next_start()).await;
        }
    }
}

/// Forwards each new control state to the log, gossip, the readiness state and the node's phase.
async fn publish_control(inner: Arc<Inner>) {
    let mut control = inner.control.subscribe();
    control.mark_changed();
    while control.changed().await.is_ok() {
        let control = Arc::clone(&control.borrow_and_update());
        if control.feature_level() >= FeatureLevels::OVERLAPPING_SYNCS {
            inner.log.enable_overlapping_syncs();
        }
        if control.cluster().is_some() {
            inner.gossip.update_contacts(&control);
            inner.readiness.record_rules_version(control.rules_version(), inner.clock.boot());
            inner.phase.send_replace(Phase::Member(control));
        }
    }
}
