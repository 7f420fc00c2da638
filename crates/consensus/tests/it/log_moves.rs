//! Live entries are moved out of the oldest segment in short steps, each with a regular write.

use std::sync::Arc;

use leasehold_consensus::disk::sim::SimDisk;
use leasehold_consensus::log::{Change, Engine, Entry, GroupId, LogConfig, Vote};

use crate::common::{entry, no_fatal, process};

#[test]
fn many_small_records_are_moved_a_few_hundred_at_a_time() {
    const IDLE: [GroupId; 2] = [GroupId(1), GroupId(3)];
    const BUSY: GroupId = GroupId(2);
    const RECORDS_EACH: u64 = 1_000;
    let disk = SimDisk::new();
    let config = LogConfig { segment_bytes: 512 << 10, reserve_bytes: 2048, tail_bytes_max: 1024 };
    let open = || Engine::open(Arc::new(disk.clone()), config, no_fatal()).unwrap();
    let mut engine = open();
    let mut write = |group, change| assert_eq!(process(&mut engine, [(group, change)]), [Ok(())]);
    for index in 0..RECORDS_EACH {
        for group in IDLE {
            write(group, Change::Append(vec![entry(group, 1, index)]));
        }
    }
    for index in 0..16 {
        write(BUSY, Change::Append(vec![Entry { data: vec![0; 400 << 10].into(), ..entry(BUSY, 1, index) }]));
    }
    let grown = disk.used_bytes();
    write(BUSY, Change::Purge(entry(BUSY, 1, 15).id));
    let (mut steps, mut with_more_syncs) = (0, 0);
    while disk.used_bytes() >= grown && steps < 100 {
        let syncs = disk.syncs();
        steps += 1;
        write(BUSY, Change::Vote(Vote { term: steps, node: 1, committed: false }));
        with_more_syncs += u64::from(disk.syncs() > syncs + 1);
    }
    // One starts a segment.
    assert_eq!(with_more_syncs, 1);
    assert_eq!(steps, (2 * RECORDS_EACH).div_ceil(256));

    let check = |engine: &Engine| {
        for group in IDLE {
            let found = engine.reader().read(group, 0..u64::MAX, u64::MAX).unwrap();
            assert_eq!(found, (0..RECORDS_EACH).map(|index| entry(group, 1, index)).collect::<Vec<_>>());
        }
    };
    check(&engine);
    drop(engine);
    check(&open());
}
