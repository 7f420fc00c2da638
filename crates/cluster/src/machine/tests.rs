//! The state machines of shards and of the control group, through the interface that Raft uses.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use leasehold_control::{Command as ControlCommand, Reply as ControlReply};
use leasehold_limit::{Algorithm, Limit, TokenRequest};
use leasehold_model::{Key, Nanos, RequestId, RulesVersion, TenantId, WallTime};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply};

use super::*;

#[derive(Debug, Default)]
struct FixedClock(AtomicU64);

impl Clock for FixedClock {
    fn boot(&self) -> BootTime {
        BootTime(self.0.load(Ordering::Relaxed))
    }

    fn wall(&self) -> WallTime {
        WallTime(0)
    }
}

fn clock(boot: u64) -> Arc<dyn Clock> {
    Arc::new(FixedClock(AtomicU64::new(boot)))
}

fn entry_at(at: u64) -> Bytes {
    let limit = Limit::new(Algorithm::SlidingLog, 1, Nanos::from_secs(1)).unwrap();
    let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
    let demand = Demand { key: Key::MIN, limit: 0, ask: TokenRequest::exactly(1), shadow: false };
    let id = Some(RequestId { session: 1, seq: at });
    let acquire = Acquire { id, remember_denial: true, demands: vec![demand] };
    let commands = vec![Command::Acquire(acquire)];
    entry::encode_entry(Stamp(at), &Batch { limits: vec![spec], commands, ..Batch::default() })
}

/// The error for an unreadable entry.
fn check_unreadable_entry<M: Machine>(mut machine: M) {
    let before = machine.state_hash();
    let MachineError(message) = machine.apply(b"\xff no entry", Arrival::default()).unwrap_err();
    assert!(message.contains("run the version that the other nodes run"), "{message}");
    assert_eq!(machine.state_hash(), before);
}

#[test]
fn an_entry_that_cannot_be_read_is_an_error_that_asks_for_another_version_and_changes_nothing() {
    check_unreadable_entry(ShardMachine::new(Bounds::default(), &clock(5)));
    check_unreadable_entry(ControlMachine::new(
        FeatureLevels::SUPPORTED,
        &clock(5),
        watch::channel(Arc::default()).0,
    ));
}

/// Applies `(timestamp, age)` entries at boot time 50, and checks the anchor: the newest timestamp, with the
/// boot time of its arrival.
fn check_anchor(entries: &[(u64, u64)], boot: u64, stamp: u64) {
    let mut machine = ShardMachine::new(Bounds::default(), &clock(50));
    for (at, age) in entries {
        machine.apply(&entry_at(*at), Arrival { age: Nanos(*age) }).unwrap();
    }
    assert_eq!(machine.clock_origin().anchor, Some(Anchor { boot: BootTime(boot), stamp: Stamp(stamp) }));
}

#[test]
fn the_clock_anchor_uses_arrival_time_not_apply_time() {
    check_anchor(&[(100, 30)], 20, 100);
    check_anchor(&[(100, 30), (110, 15)], 35, 110);
}

#[test]
fn an_unknown_arrival_time_defaults_to_apply_time() {
    check_anchor(&[(100, 0)], 50, 100);
    check_anchor(&[(100, 30), (110, 0)], 50, 110);
}

#[test]
fn only_a_newer_timestamp_moves_the_clock_anchor() {
    check_anchor(&[(100, 30), (90, 10)], 20, 100);
    check_anchor(&[(100, 30), (100, 0)], 20, 100);
}

#[test]
fn a_shard_answers_each_command_of_an_entry() {
    let mut machine = ShardMachine::new(Bounds::default(), &clock(5));
    let replies = machine.apply(&entry_at(100), Arrival::default()).unwrap();
    assert_eq!(replies.downcast::<Vec<Reply>>().unwrap().len(), 1);
}

#[test]
fn the_clock_anchor_is_not_replicated_state() {
    let mut machine = ShardMachine::new(Bounds::default(), &clock(5));
    machine.apply(&entry_at(100), Arrival::default()).unwrap();
    let mut restored = ShardMachine::new(Bounds::default(), &clock(77));
    restored.restore(&machine.snapshot()).unwrap();
    assert_eq!(restored.state_hash(), machine.state_hash());
    assert_eq!(restored.clock_origin().anchor, Some(Anchor { boot: BootTime(77), stamp: Stamp(100) }));
    assert!(restored.shard.has_time_dependent_state());
    assert!(restored.restore(b"no snapshot").is_err());
}

#[test]
fn a_restored_machine_that_was_never_applied_to_has_no_anchor() {
    let mut machine = ShardMachine::new(Bounds::default(), &clock(5));
    machine.restore(&ShardMachine::new(Bounds::default(), &clock(5)).snapshot()).unwrap();
    assert_eq!((machine.clock_origin().anchor, machine.shard.has_time_dependent_state()), (None, false));
}

#[test]
fn the_control_state_is_published_on_every_change() {
    let (updates, state) = watch::channel(Arc::default());
    let mut machine = ControlMachine::new(FeatureLevels::SUPPORTED, &clock(5), updates);
    let cluster = leasehold_control::Cluster {
        id: leasehold_control::ClusterId(1),
        secret: [0; 16],
        shards: 1,
        replicas: 1,
    };
    let map = leasehold_placement::ShardMap { shards: vec![Default::default()], ..Default::default() };
    let create = ControlCommand::Create { cluster, nodes: Vec::new(), map };
    let answer = machine.apply(&control::encode_command(Stamp(9), &create), Arrival::default()).unwrap();
    assert_eq!(*answer.downcast::<ControlReply>().unwrap(), ControlReply::Done);
    assert_eq!(**state.borrow(), machine.control);
    let (updates, state) = watch::channel(Arc::default());
    let mut restored = ControlMachine::new(FeatureLevels::SUPPORTED, &clock(6), updates);
    restored.restore(&machine.snapshot()).unwrap();
    assert_eq!(**state.borrow(), machine.control);
    assert_eq!(restored.state_hash(), machine.state_hash());
    assert_eq!(restored.clock_origin().anchor, Some(Anchor { boot: BootTime(6), stamp: Stamp(9) }));
}

#[test]
fn a_command_above_the_supported_level_is_unreadable() {
    let levels = FeatureLevels { min: 1, max: 1 };
    let mut machine = ControlMachine::new(levels, &clock(5), watch::channel(Arc::default()).0);
    let (node, standing) = (leasehold_model::NodeId(1), leasehold_placement::NodeState::Leaving);
    let leaving = ControlCommand::SetStanding { node, standing, by: "x".into() };
    let entry = control::encode_command(Stamp(9), &leaving);
    let MachineError(message) = machine.apply(&entry, Arrival::default()).unwrap_err();
    assert!(message.contains("feature level 2"), "{message}");
}

#[test]
fn a_standing_lease_its_usage_and_takeovers_survive_the_log_and_a_snapshot() {
    use leasehold_limit::{Algorithm, CommitMode, Limit};
    use leasehold_model::{Key, RulesVersion, TenantId};
    use leasehold_shard::{Charge, Entry, LimitSpec, Usage};

    let clock: Arc<dyn Clock> = Arc::new(crate::SystemClock);
    let limit = Limit::new(Algorithm::SlidingLog, 100, Nanos::from_secs(60)).unwrap();
    let limits = [CommitMode::WriteBehind, CommitMode::WriteThrough].map(|mode| LimitSpec {
        tenant: TenantId(1),
        version: RulesVersion(1),
        since: Stamp::ZERO,
        limit: limit.clone().with_commit_mode(mode),
    });
    let (mut machine, mut direct) =
        (ShardMachine::new(Bounds::default(), &clock), Shard::new(Bounds::default()));
    // Two leaders hold the standing lease in turn. The first never closes it, which causes a takeover.
    for holder in [1, 2] {
        let at = Stamp(Nanos::from_secs(holder).0);
        let charge = |limit| Charge {
            key: Key { high: u64::from(limit), low: 0 },
            limit,
            units: 2,
            at: at.before(Nanos(7)),
        };
        let usage = Usage { limits: limits.to_vec(), charges: vec![charge(0), charge(1)] };
        let entry = Entry { at, usage, holder: Some(holder), renew: true, ..Entry::default() };
        machine.apply(&entry::encode_log_entry(&entry), Arrival::default()).unwrap();
        direct.apply_entry(&entry);
    }
    assert!(direct.standing().lease.is_some() && direct.standing().takeovers.len() == 1);
    let mut restored = ShardMachine::new(Bounds::default(), &clock);
    restored.restore(&machine.snapshot()).unwrap();
    assert_eq!(restored.shard.standing(), direct.standing());
    assert_eq!(restored.shard.state_hash(), direct.state_hash());
}

#[test]
fn the_control_state_has_a_view_with_its_bytes_and_hash() {
    let machine = ControlMachine::new(FeatureLevels::SUPPORTED, &clock(5), watch::channel(Arc::default()).0);
    let (view, mut bytes) = (machine.view().expect("it is encoded outside the lock"), Vec::new());
    view.write(&mut bytes).unwrap();
    assert_eq!((bytes, view.state_hash()), (machine.snapshot(), machine.state_hash()));
}
