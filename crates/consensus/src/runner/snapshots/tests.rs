//! Snapshot files are written atomically and verified on read. A *draft* is a file that is still being written.

use std::collections::BTreeSet;

use openraft::{CommittedLeaderId, LogId, Membership, StoredMembership};

use super::*;

fn meta(index: u64) -> SnapshotMeta<u64, EmptyNode> {
    let log_id = LogId::new(CommittedLeaderId::new(3, 2), index);
    let membership = Membership::new(vec![BTreeSet::from([1, 2, 3])], BTreeSet::from([1, 2, 3, 4]));
    SnapshotMeta {
        last_log_id: Some(log_id),
        last_membership: StoredMembership::new(Some(log_id), membership),
        snapshot_id: format!("of {index}"),
    }
}

fn written(indexes: &[u64]) -> (tempfile::TempDir, SnapshotDir) {
    let dir = tempfile::tempdir().unwrap();
    let snapshots = SnapshotDir::new(dir.path().to_owned());
    for index in indexes {
        snapshots.write(&meta(*index), |out| out.write_all(&index.to_le_bytes())).unwrap();
    }
    (dir, snapshots)
}

#[test]
fn an_empty_directory_has_no_snapshot() {
    assert!(written(&[]).1.newest().unwrap().is_none());
}

#[test]
fn the_newest_is_read_back_as_it_was_written_and_older_ones_are_gone() {
    let (dir, snapshots) = written(&[5, 12]);
    let mut stored = snapshots.newest().unwrap().unwrap();
    let state = stored.next_chunk(100).unwrap();
    assert_eq!((stored.meta, state), (meta(12), 12_u64.to_le_bytes().to_vec()));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn what_a_crash_left_unfinished_is_ignored() {
    let (dir, snapshots) = written(&[5]);
    fs::write(dir.path().join(DRAFT_PREFIX), b"half of it").unwrap();
    assert_eq!(snapshots.newest().unwrap().unwrap().meta, meta(5));
    snapshots.write(&meta(6), |_| Ok(())).unwrap();
    assert_eq!(snapshots.newest().unwrap().unwrap().meta, meta(6));
    snapshots.remove_drafts().unwrap();
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}

#[test]
fn any_flipped_or_missing_byte_is_damage_and_not_an_absent_snapshot() {
    let (dir, snapshots) = written(&[5]);
    let path = dir.path().join(format!("{:020}{SUFFIX}", 5));
    let good = fs::read(&path).unwrap();
    let read = || snapshots.newest()?.expect("a file is there").next_chunk(100);
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        fs::write(&path, &bad).unwrap();
        assert!(read().is_err(), "flipped at {at}");
        fs::write(&path, &good[..at]).unwrap();
        assert!(read().is_err(), "cut at {at}");
    }
}

#[test]
fn a_streamed_file_has_the_documented_layout() {
    let (_dir, snapshots) = written(&[]);
    let state: Vec<u8> = (0..=250).cycle().take(3 * SYNC_EVERY_BYTES + 17).collect();
    for state in [&state[..], &[]] {
        let (path, _) = snapshots.write(&meta(5), |out| out.write_all(state)).unwrap();
        let meta = raft::encode(&messages::snapshot_meta(&meta(5)));
        let (meta_len, state_len) = (u32::try_from(meta.len()).unwrap(), state.len() as u64);
        let mut expected =
            [MAGIC, &meta_len.to_le_bytes()[..], &meta, &state_len.to_le_bytes(), state].concat();
        expected.extend(crc32c(&expected).to_le_bytes());
        assert!(fs::read(&path).unwrap() == expected);
        assert_eq!(SnapshotFile::open(path).unwrap().checksum, crc32c(state));
    }
}

#[test]
fn a_write_that_fails_leaves_the_older_snapshot_and_no_draft() {
    let (dir, snapshots) = written(&[5]);
    assert!(snapshots.write(&meta(6), |_| Err(io::ErrorKind::StorageFull.into())).is_err());
    assert_eq!(snapshots.newest().unwrap().unwrap().meta, meta(5));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
}
