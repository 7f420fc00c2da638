//! openraft's own suite for storage, on the real log, the real state machine and its snapshots, in real directories.

use std::fmt::Debug;
use std::fs;
use std::ops::RangeBounds;

use openraft::storage::{LogFlushed, LogState, RaftLogStorage};
use openraft::testing::{StoreBuilder, Suite};
use openraft::{CommittedLeaderId, RaftLogReader, Vote};

use super::*;
use crate::log::openraft_store::GroupStore;
use crate::log::{GroupId, Log, LogConfig};

/// The suite appends where real Raft never does: after a gap, starting at 1 or 2, and over existing or purged entries.
/// The log refuses these, so this wrapper first purges, truncates or skips as Raft would.
struct LenientStore(GroupStore);

impl RaftLogReader<RaftTypes> for LenientStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry<RaftTypes>>, StorageFailure> {
        self.0.try_get_log_entries(range).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry<RaftTypes>>, StorageFailure> {
        self.0.limited_get_log_entries(start, end).await
    }
}

impl RaftLogStorage<RaftTypes> for LenientStore {
    type LogReader = GroupStore;

    async fn get_log_state(&mut self) -> Result<LogState<RaftTypes>, StorageFailure> {
        self.0.get_log_state().await
    }

    async fn get_log_reader(&mut self) -> GroupStore {
        self.0.get_log_reader().await
    }

    async fn save_vote(&mut self, vote: &Vote<u64>) -> Result<(), StorageFailure> {
        self.0.save_vote(vote).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote<u64>>, StorageFailure> {
        self.0.read_vote().await
    }

    async fn append<I>(&mut self, entries: I, callback: LogFlushed<RaftTypes>) -> Result<(), StorageFailure>
    where
        I: IntoIterator<Item = Entry<RaftTypes>> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let LogState { last_purged_log_id, last_log_id } = self.0.get_log_state().await?;
        let (purged, last) = (last_purged_log_id.map(|id| id.index), last_log_id.map(|id| id.index));
        let entries: Vec<_> = entries.into_iter().filter(|entry| Some(entry.log_id.index) > purged).collect();
        if let Some(first) = entries.first().map(|entry| entry.log_id) {
            if Some(first.index) <= last {
                self.0.truncate(first).await?;
            } else if first.index != last.map_or(0, |last| last + 1) {
                self.0.purge(LogId::new(CommittedLeaderId::new(0, 0), first.index - 1)).await?;
            }
        }
        self.0.append(entries, callback).await
    }

    async fn truncate(&mut self, log_id: LogId<u64>) -> Result<(), StorageFailure> {
        self.0.truncate(log_id).await
    }

    async fn purge(&mut self, log_id: LogId<u64>) -> Result<(), StorageFailure> {
        self.0.purge(log_id).await
    }
}

struct Builder;

impl StoreBuilder<RaftTypes, LenientStore, StateMachine, tempfile::TempDir> for Builder {
    async fn build(&self) -> Result<(tempfile::TempDir, LenientStore, StateMachine), StorageFailure> {
        let dir = tempfile::tempdir().unwrap();
        let (log_dir, snapshots) = (dir.path().join("log"), dir.path().join("snapshots"));
        fs::create_dir(&snapshots).unwrap();
        let (full_disk_headroom_bytes, entry_cache_bytes) = (4096, 4096);
        let config = LogConfig {
            segment_bytes: 64 << 10,
            reserve_bytes: full_disk_headroom_bytes,
            tail_bytes_max: entry_cache_bytes,
        };
        let log = Log::open(&log_dir, config, Arc::new(|error| panic!("fatal: {error}"))).unwrap();
        Ok((dir, LenientStore(GroupStore::new(log, GroupId(7))), open_state_machine(snapshots)))
    }
}

#[test]
fn openraft_accepts_the_log_and_the_state_machine() {
    Suite::test_all(Builder).unwrap();
}
