//! Restoring archives, and the checks that run before anything is written.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};

use leasehold_control::{Cluster, Command, Control};
use leasehold_limit::{
    Algorithm, CommitMode, Consistency, Decision, Limit, Operation, RegionCopy, RetryAfter, TokenRequest,
    Window,
};
use leasehold_model::{Key, Nanos, RulesVersion, TenantId};
use leasehold_placement::{Placement, ShardMap};
use leasehold_shard::{Acquire, Batch, Demand, Entry, LimitSpec, Reply, Reset, Streams, Topology, hold_key};
use tempfile::TempDir;

use super::*;
use crate::archive::file::tests::archive_of;
use crate::data::DataDir;

const WALL: WallTime = WallTime(5_000_000_000);

/// The states of a cluster with one shard.
fn states() -> Vec<Vec<u8>> {
    let mut control = Control::new();
    let cluster = Cluster { id: ClusterId(7), secret: [1; 16], shards: 1, replicas: 3 };
    let map = ShardMap { shards: vec![Placement::default()], ..ShardMap::default() };
    control.apply(Command::Create { cluster, nodes: Vec::new(), map }, Stamp(1));
    let shard = snapshot::encode_snapshot(&Shard::new(Bounds::default()).snapshot());
    vec![shard, control::encode_snapshot(&control.snapshot())]
}

/// A folder with an archive in it, and where to restore it into.
fn archive_and_destination(file: &[u8]) -> (TempDir, PathBuf, RestoreInto) {
    let folder = tempfile::tempdir().unwrap();
    let archive = folder.path().join("archive");
    fs::write(&archive, file).unwrap();
    let into = RestoreInto {
        data: folder.path().join("data"),
        name: "main".to_owned(),
        node: "n1".to_owned(),
        zone: String::new(),
        region: String::new(),
        weight: 100,
        levels: FeatureLevels::SUPPORTED,
    };
    (folder, archive, into)
}

fn restored(archive: &Path, into: &RestoreInto) -> Result<Restored, RestoreError> {
    let refill_until_now = ElapsedTime::Passed(WALL);
    restore(archive, into, refill_until_now)
}

#[test]
fn a_restored_directory_has_a_new_cluster_id() {
    let (_folder, archive, into) = archive_and_destination(&archive_of(&states()));
    let restored = restored(&archive, &into).unwrap();
    assert_ne!(restored.cluster, restored.archive.head.cluster);
    let data = DataDir::open(&into.data, "main", FeatureLevels::SUPPORTED, WALL).unwrap();
    assert_eq!((data.cluster().unwrap(), data.node()), (Some(restored.cluster), restored.node));
    assert_eq!(data.bootstrap_record().unwrap(), None);
    assert!(into.data.join("groups/0").is_dir() && into.data.join("groups/1").is_dir());
}

#[test]
fn a_new_data_directory_is_private() {
    let (_folder, archive, into) = archive_and_destination(&archive_of(&states()));
    restored(&archive, &into).unwrap();
    assert_eq!(fs::metadata(&into.data).unwrap().mode() & 0o777, 0o700);
}

#[test]
fn restored_files_belong_to_the_owner_of_their_directory() {
    let (_folder, archive, into) = archive_and_destination(&archive_of(&states()));
    fs::create_dir(&into.data).unwrap();
    // Only root may give a directory away. Any other user is its owner already.
    let _ = chown(&into.data, Some(1), Some(2));
    restored(&archive, &into).unwrap();
    let owner = |path: &Path| fs::metadata(path).map(|found| (found.uid(), found.gid())).unwrap();
    let mut paths = vec![into.data.clone()];
    while let Some(path) = paths.pop() {
        assert_eq!(owner(&path), owner(&into.data), "{path:?}");
        paths.extend(fs::read_dir(path).into_iter().flatten().map(|entry| entry.unwrap().path()));
    }
}

fn daily_quota() -> Limit {
    Limit::new(Algorithm::FixedWindow(Window::Epoch), 3_000, Nanos::from_secs(86_400)).unwrap()
}

fn check(limit: &Limit, cost: u64) -> Batch {
    let limit = limit.clone().with_commit_mode(CommitMode::WriteBehind);
    let spec = LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit };
    let demand = Demand { key: Key::MIN, limit: 0, ask: TokenRequest::exactly(cost), shadow: false };
    let acquire = Acquire { demands: vec![demand], ..Acquire::default() };
    Batch {
        limits: vec![spec],
        commands: vec![leasehold_shard::Command::Acquire(acquire)],
        ..Batch::default()
    }
}

fn reset() -> Batch {
    Batch {
        commands: vec![leasehold_shard::Command::Reset(Reset { keys: vec![Key::MIN] })],
        ..Batch::default()
    }
}

fn second(second: u64) -> Stamp {
    Stamp(WALL.0).after(Nanos::from_secs(second))
}

fn decide(shard: &mut Shard, batch: &Batch, at: Stamp) -> Decision {
    match &shard.apply(batch, at)[..] {
        [Reply::Acquired(acquired)] => acquired.decisions[0],
        replies => panic!("{replies:?}"),
    }
}

/// The epochs of a restored cluster begin again at 0.
fn join_regions(shard: &mut Shard, regions: u8, epoch: u64, at: Stamp) {
    let exchange =
        Streams::default().start_entry(shard, Some(Topology::new(epoch, (0, regions), (0, 0))), at);
    shard.apply_entry_with(&Entry { at, ..Entry::default() }, &exchange);
}

fn saved_and_restored(shard: &Shard, at: Stamp) -> Shard {
    let mut saved = Vec::new();
    snapshot::write_shard(&shard.view(), &mut saved).unwrap();
    let state = initial_shard_state(&saved, at).unwrap();
    snapshot::read_shard(&mut &*state, state.len() as u64, Bounds::default()).unwrap()
}

#[test]
fn a_crashs_charge_starts_no_lockout_after_a_restore() {
    let (day, at) = (Nanos::from_secs(86_400), Stamp(WALL.0));
    let check = |cost| check(&daily_quota().with_block_for(day), cost);
    let mut shard = Shard::standalone(Bounds::default());
    shard.apply_entry(&Entry { at, batch: check(1), holder: Some(1), renew: true, ..Entry::default() });
    // The takeover charges 3 tokens.
    shard.apply_entry(&Entry { at, batch: check(2_996), ..Entry::default() });

    let mut shard = saved_and_restored(&shard, at);

    let is_locked_out = |_| decide(&mut shard, &check(1), at).retry_after == Some(RetryAfter::In(day));
    assert_eq!((0..10).position(is_locked_out), Some(3));
}

#[test]
fn a_reservation_from_before_a_reset_credits_nothing_after_a_restore() {
    use leasehold_shard::Command;
    let (hold, copy) = (1 << 16, RegionCopy::new(0, 2, Consistency::Eventual).unwrap());
    for (regions, limit) in [(1, daily_quota()), (2, daily_quota().with_region_copy(copy))] {
        let mut reserve = check(&limit, 700);
        reserve.limits.push(reserve.limits[0].hold(Nanos::from_secs(3_600)));
        let Command::Acquire(Acquire { demands, .. }) = &mut reserve.commands[0] else { panic!("a check") };
        demands.push(Demand {
            key: hold_key(Key::MIN, hold),
            limit: 1,
            ask: TokenRequest::exactly(1),
            shadow: false,
        });
        let mut shard = Shard::new(Bounds::default());
        join_regions(&mut shard, regions, 3, second(0));
        for (time, batch) in (0..).zip([reserve, reset(), check(&limit, 900)]) {
            shard.apply(&batch, second(time));
        }

        let mut shard = saved_and_restored(&shard, second(3));
        join_regions(&mut shard, regions, 0, second(3));

        let settle = check(&limit.clone().with_operation(Operation::Settle { hold, cost: 0 }), 700);
        assert!(decide(&mut shard, &settle, second(4)).allowed);
        assert_eq!(decide(&mut shard, &check(&limit, 0), second(4)).remaining, 2_100, "{regions} regions");
    }
}

#[test]
fn a_crashs_charge_that_was_reset_does_not_return_after_a_restore_with_regions() {
    let (at, check) = (second(0), |cost| check(&daily_quota(), cost));
    let mut shard = Shard::new(Bounds::default());
    join_regions(&mut shard, 2, 3, at);
    shard.apply_entry(&Entry { at, batch: check(1), holder: Some(1), renew: true, ..Entry::default() });
    // The takeover charges 3 tokens.
    shard.apply_entry(&Entry { at, ..Entry::default() });
    assert_eq!(decide(&mut shard, &check(0), at).remaining, 2_996);
    shard.apply(&reset(), second(10));

    let mut shard = saved_and_restored(&shard, second(11));
    join_regions(&mut shard, 2, 0, second(11));

    assert_eq!(decide(&mut shard, &check(0), second(11)).remaining, 3_000);
}

#[test]
fn a_shard_that_has_had_a_crash_replicates_to_other_regions_after_a_restore() {
    let at = Stamp(WALL.0);
    let mut shard = Shard::new(Bounds::default());
    join_regions(&mut shard, 2, 3, at);
    shard.apply_entry(&Entry { at, holder: Some(1), renew: true, ..Entry::default() });
    shard.apply_entry(&Entry { at, ..Entry::default() });

    let mut shard = saved_and_restored(&shard, at);
    join_regions(&mut shard, 2, 0, at);

    let copy = RegionCopy::new(0, 2, Consistency::Eventual).unwrap();
    shard.apply(&check(&daily_quota().with_region_copy(copy), 1), at);
    assert_eq!(shard.replication().backlog(), 1);
}

#[test]
fn a_non_empty_directory_is_left_untouched() {
    let (_folder, archive, into) = archive_and_destination(&archive_of(&states()));
    fs::create_dir(&into.data).unwrap();
    fs::write(into.data.join("precious"), b"").unwrap();
    assert!(matches!(restored(&archive, &into), Err(RestoreError::NotEmpty { .. })));
    assert_eq!(fs::read_dir(&into.data).unwrap().count(), 1);
    fs::remove_file(into.data.join("precious")).unwrap();
    restored(&archive, &into).unwrap();
    assert!(matches!(restored(&archive, &into), Err(RestoreError::NotEmpty { .. })), "it is used now");
}

#[test]
fn a_damaged_archive_writes_nothing() {
    let good = archive_of(&states());
    for at in [9, good.len() / 2, good.len() - 1] {
        let mut bad = good.clone();
        bad[at] ^= 1;
        let (_folder, archive, into) = archive_and_destination(&bad);
        assert!(matches!(restored(&archive, &into), Err(RestoreError::Archive(_))), "flipped at {at}");
        assert!(!into.data.exists());
    }
}

#[test]
fn an_invalid_state_is_refused_despite_a_correct_hash() {
    let (_folder, archive, into) =
        archive_and_destination(&archive_of(&[b"no state".to_vec(), states()[1].clone()]));
    let refused = restored(&archive, &into).unwrap_err().to_string();
    assert!(refused.contains("the part of shard 0 is damaged"), "{refused}");
}

#[test]
fn an_archive_of_a_level_that_the_program_does_not_support_is_refused() {
    let (_folder, archive, into) = archive_and_destination(&archive_of(&states()));
    let newer = RestoreInto { levels: FeatureLevels { min: 2, max: 3 }, ..into };
    assert!(matches!(restored(&archive, &newer), Err(RestoreError::Level { level: 1, .. })));
}

#[test]
fn a_node_refuses_a_partly_restored_directory() {
    let (_folder, _, into) = archive_and_destination(b"");
    drop(RestoreDir::begin(&into.data).unwrap());
    let refused = DataDir::open(&into.data, "main", FeatureLevels::SUPPORTED, WALL).unwrap_err();
    assert!(matches!(refused, StartError::Unfinished { .. }), "{refused}");
}
