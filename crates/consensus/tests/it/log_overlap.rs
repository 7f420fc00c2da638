//! Writes that are synced while the segment is still syncing an earlier one.

#![expect(clippy::unwrap_used, reason = "a helper of a test fails as the test does")]

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use crate::common::{Rng, entry, process, with_requests, with_seeds};
use leasehold_consensus::disk::sim::SimDisk;
use leasehold_consensus::disk::{Disk, DiskFile};
use leasehold_consensus::log::{Change, Engine, Entry, GroupId, Log, LogConfig, OpenError, WriteError};

const CONFIG: LogConfig = LogConfig { segment_bytes: 1 << 20, reserve_bytes: 1024, tail_bytes_max: 2048 };
const GROUPS: [GroupId; 2] = [GroupId(0), GroupId(1)];
const FIRST_SEGMENT: &str = "0000000000000001.seg";

fn open(disk: &SimDisk) -> Result<Engine, OpenError> {
    Engine::open(Arc::new(disk.clone()), CONFIG, Arc::new(|_| {}))
}

/// Sixteen pairs of these fill a journal.
fn large_entry(group: GroupId, index: u64) -> Entry {
    let small = entry(group, 1, index);
    Entry { data: [&small.data[..], &[7; 8_000]].concat().into(), ..small }
}

/// Appends an entry to each group. The segment's sync covers only the first, and its end is seen last.
fn append_pair(engine: &mut Engine, index: u64) -> Vec<Result<(), WriteError>> {
    let changes = GROUPS.map(|group| (group, Change::Append(vec![large_entry(group, index)])));
    with_requests(changes, |requests| {
        let finished: Vec<_> =
            requests.into_iter().filter_map(|request| Some(engine.begin([request])?.run())).collect();
        finished.into_iter().rev().for_each(|sync| engine.finish(sync));
    })
}

fn assert_has_pairs(engine: &Engine, count: u64) {
    for group in GROUPS {
        let found = engine.reader().read(group, 0..u64::MAX, u64::MAX).unwrap();
        assert!(found.iter().cloned().eq((0..count).map(|index| large_entry(group, index))), "group {group}");
    }
}

fn journals(disk: &SimDisk) -> Vec<String> {
    disk.list().unwrap().into_iter().filter(|name| name.ends_with(".journal")).collect()
}

#[test]
fn a_write_that_only_a_journal_has_synced_survives_any_number_of_crashes() {
    let name = "a_write_that_only_a_journal_has_synced_survives_any_number_of_crashes";
    with_seeds(name, "log_overlap", 1..80, |pairs| {
        let (disk, mut rng) = (SimDisk::new(), Rng(pairs));
        let mut engine = open(&disk).unwrap();
        for index in 0..pairs {
            assert_eq!(append_pair(&mut engine, index), [Ok(()), Ok(())]);
        }
        assert_eq!(journals(&disk).len(), 1);
        for calls in [rng.below(10), u64::MAX] {
            disk.crash(rng.next());
            disk.cut_power_after(calls);
            drop(open(&disk));
        }
        assert_eq!(journals(&disk), [""; 0]);
        disk.crash(rng.next());
        assert_has_pairs(&open(&disk).unwrap(), pairs);
    });
}

#[test]
fn without_its_journal_such_a_write_can_be_lost() {
    let is_lost = |seed: &u64| {
        let disk = SimDisk::new();
        append_pair(&mut open(&disk).unwrap(), 0);
        disk.crash(*seed);
        journals(&disk).iter().for_each(|name| disk.remove(name).unwrap());
        open(&disk).unwrap().reader().state(GROUPS[1]).last.is_none()
    };
    assert!((0..10).filter(is_lost).count() >= 5);
}

#[test]
fn a_journal_of_any_number_is_restored() {
    for seed in 0..10 {
        let disk = SimDisk::new();
        append_pair(&mut open(&disk).unwrap(), 0);
        disk.crash(seed);
        disk.rename(&journals(&disk)[0], "17.journal").unwrap();
        assert_has_pairs(&open(&disk).unwrap(), 1);
    }
}

#[test]
fn a_failed_sync_of_a_journal_stops_the_log() {
    let disk = SimDisk::new();
    let mut engine = open(&disk).unwrap();
    append_pair(&mut engine, 0);
    // The segment's sync comes first.
    disk.fail_sync_after(1);
    assert_eq!(append_pair(&mut engine, 1), [Err(WriteError::Stopped), Err(WriteError::Stopped)]);
    assert!(engine.is_stopped());
}

#[test]
fn a_write_is_not_acknowledged_behind_a_failed_sync() {
    let disk = SimDisk::new();
    let mut engine = open(&disk).unwrap();
    let changes =
        [0, 1, 2, 3, 4].map(|group| (GroupId(group), Change::Append(vec![entry(GroupId(group), 1, 0)])));
    let results = with_requests(changes, |requests| {
        let mut syncs: Vec<_> = requests.into_iter().filter_map(|request| engine.begin([request])).collect();
        disk.fail_sync_after(0);
        let failed = syncs.remove(0).run();
        // Three go to the journals, and the last to the segment.
        disk.fail_sync_after(u64::MAX);
        syncs.into_iter().for_each(|sync| engine.finish(sync.run()));
        engine.finish(failed);
    });
    assert_eq!(results, vec![Err(WriteError::Stopped); 5]);
}

#[test]
fn a_disk_without_room_for_a_journal_syncs_the_segment() {
    let disk = SimDisk::new();
    let mut engine = open(&disk).unwrap();
    disk.set_capacity(Some(disk.used_bytes()));
    assert_eq!(append_pair(&mut engine, 0), [Ok(()), Ok(())]);
    disk.set_capacity(None);
    disk.crash(1);
    assert_has_pairs(&open(&disk).unwrap(), 1);
}

#[test]
fn damage_before_overlapping_writes_is_not_taken_for_a_torn_write() {
    let disk = SimDisk::new();
    let mut engine = open(&disk).unwrap();
    append_pair(&mut engine, 0);
    process(&mut engine, [(GROUPS[0], Change::Append(vec![large_entry(GROUPS[0], 1)]))]);
    assert!(disk.flip_bit(FIRST_SEGMENT, 4_000, 0));
    assert!(matches!(open(&disk), Err(OpenError::Damaged { .. })));
}

/// A disk, or one of its files, whose syncs take 3 ms. It counts how many are in progress, now and at most.
#[derive(Debug)]
struct Slow<T>(T, Arc<[AtomicUsize; 2]>);

impl Disk for Slow<SimDisk> {
    fn create(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(Arc::new(Slow(self.0.create(name)?, Arc::clone(&self.1))))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        self.0.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }
}

impl DiskFile for Slow<Arc<dyn DiskFile>> {
    fn len(&self) -> io::Result<u64> {
        self.0.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.0.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        let [in_progress, most] = &*self.1;
        most.fetch_max(in_progress.fetch_add(1, SeqCst) + 1, SeqCst);
        let result = self.0.sync_data();
        std::thread::sleep(Duration::from_millis(3));
        in_progress.fetch_sub(1, SeqCst);
        result
    }

    fn preallocate(&self, len: u64) -> io::Result<()> {
        self.0.preallocate(len)
    }
}

#[tokio::test]
async fn the_syncs_of_a_slow_disk_overlap_once_that_is_enabled() {
    const ENTRIES: u64 = 40;
    for is_enabled in [false, true] {
        let (disk, syncs) = (SimDisk::new(), Arc::default());
        let log =
            Log::open_on(Arc::new(Slow(disk.clone(), Arc::clone(&syncs))), CONFIG, Arc::new(|_| {})).unwrap();
        if is_enabled {
            log.enable_overlapping_syncs();
        }
        let append = async |group: GroupId| {
            for index in 0..ENTRIES {
                log.write(group, Change::Append(vec![entry(group, 1, index)])).await.unwrap();
                tokio::time::sleep(Duration::from_millis(group.0.into())).await;
            }
        };
        tokio::join!(append(GroupId(0)), append(GroupId(1)), append(GroupId(2)), append(GroupId(3)));
        assert_eq!((syncs[1].load(SeqCst) > 1, !journals(&disk).is_empty()), (is_enabled, is_enabled));

        disk.cut_power_after(0);
        drop(log);
        disk.crash(1);
        let reader = open(&disk).unwrap().reader();
        assert!((0..4).all(|group| reader.state(GroupId(group)).last.unwrap().index == ENTRIES - 1));
    }
}
