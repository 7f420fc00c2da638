//! Merging the leaders' lease reports.

use leasehold_model::Key;

use super::*;

/// A lease with the given outstanding tokens and a distinguishing key.
fn lease(key: u64, out: u64) -> ListedLease {
    // Decodes a protobuf reply with one empty lease, to get a lease whose fields are all 0.
    let nothing = LeasesReply::decode(&[0x12, 0][..]).expect("a lease").leases[0].1;
    ListedLease { key: Key { high: key, low: 0 }, granted: out, ..nothing }
}

fn stats(out: u64) -> LeaseStats {
    LeaseStats { leases: 1, out, ..LeaseStats::default() }
}

fn reply(shards: &[(u32, u64)], leases: &[(u32, ListedLease)]) -> LeasesReply {
    LeasesReply {
        shards: shards.iter().map(|&(shard, out)| (ShardId(shard), stats(out))).collect(),
        leases: leases.iter().map(|&(shard, lease)| (ShardId(shard), lease)).collect(),
        more: false,
    }
}

#[test]
fn a_shard_reported_by_two_nodes_counts_once() {
    let replies = BTreeMap::from([
        (NodeId(1), reply(&[(0, 7)], &[(0, lease(1, 7))])),
        (NodeId(2), reply(&[(0, 9), (1, 4)], &[(0, lease(2, 9)), (1, lease(3, 4))])),
    ]);
    let (shard_count, leases_max) = (3, 10);
    let report = merge(replies, shard_count, leases_max);
    assert_eq!(report.leases, [(ShardId(0), lease(1, 7)), (ShardId(1), lease(3, 4))]);
    let LeaseReport { numbers: totals, unanswered: unanswered_shards, more: is_truncated, .. } = report;
    assert_eq!((totals.out, totals.leases, unanswered_shards, is_truncated), (11, 2, 1, false));
}

#[test]
fn truncation_keeps_the_largest_leases_and_is_flagged() {
    let leases = [(0, lease(1, 3)), (0, lease(2, 8)), (0, lease(3, 5))];
    let report = merge(BTreeMap::from([(NodeId(1), reply(&[(0, 16)], &leases))]), 1, 2);
    let out: Vec<_> = report.leases.iter().map(|(_, lease)| lease.outstanding()).collect();
    assert_eq!((out, report.more), (vec![8, 5], true));
}
