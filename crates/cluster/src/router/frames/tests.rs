//! What is sent to which node while a link between regions is too slow.

use std::cell::RefCell;
use std::future::ready;

use leasehold_limit::{Algorithm, Consistency, Limit, RegionCopy, TokenRequest};
use leasehold_model::{Key, Nanos, RulesVersion, Stamp, TenantId};
use leasehold_shard::{Acquire, Batch, Bounds, Command, Demand, Entry, LimitSpec, Shard, Streams, Topology};

use super::*;

const AT: Stamp = Stamp(1_000_000_000);

/// The first frame of a shard that has charged this many keys.
fn frame_of(keys: u64) -> Frame {
    let limit = Limit::new(Algorithm::SlidingLog, 10, Nanos::from_secs(60)).unwrap();
    let limit = limit.with_region_copy(RegionCopy::new(0, 2, Consistency::Eventual).unwrap());
    let limits = vec![LimitSpec { tenant: TenantId(1), version: RulesVersion(1), since: Stamp::ZERO, limit }];
    let charge = |key| {
        let key = Key { high: u64::MAX - key, low: u64::MAX };
        let demands = vec![Demand { key, limit: 0, ask: TokenRequest::exactly(1), shadow: false }];
        Command::Acquire(Acquire { demands, ..Acquire::default() })
    };
    let batch = Batch { limits, commands: (0..keys).map(charge).collect(), ..Batch::default() };
    let (mut shard, mut streams) = (Shard::new(Bounds::default()), Streams::default());
    let exchange = streams.start_entry(&shard, Some(Topology::new(1, (0, 2), (0, 0))), AT);
    shard.apply_entry_with(&Entry { at: AT, batch, ..Entry::default() }, &exchange);
    streams.send(&shard, AT);
    streams.take_frames().remove(0).1
}

/// The result, and for each node that was tried, whether it got the whole frame. Node 1 is slow, and `leader` accepts.
async fn deliver_to(leader: u64, last: Delivery, frame: Frame) -> (Delivery, Vec<bool>) {
    let (whole, sent) = (encode_frame(&frame), RefCell::new(Vec::new()));
    let send = |node: NodeId, payload| {
        sent.borrow_mut().push(payload == whole);
        ready(match node.0 {
            node if node == leader => Ok(()),
            1 => Err(CallError::Deadline),
            _ => Err(CallError::Unreachable),
        })
    };
    let delivery = try_in_turn(NodeId(9), last, (1..=3).map(NodeId), frame, send).await;
    (delivery, sent.into_inner())
}

#[tokio::test]
async fn after_a_timeout_large_frames_go_without_events_until_one_is_accepted() {
    let (accepted, timed_out) = (Delivery::Accepted(NodeId(1)), Delivery::TimedOut(NodeId(1)));
    assert_eq!(deliver_to(0, accepted, frame_of(1_000)).await, (timed_out, vec![true, false, false]));
    assert_eq!(deliver_to(0, timed_out, frame_of(1_000)).await, (timed_out, vec![false; 3]));
    assert_eq!(deliver_to(1, timed_out, frame_of(1_000)).await, (accepted, vec![false]));
    assert_eq!(deliver_to(1, accepted, frame_of(1_000)).await, (accepted, vec![true]));
}

#[tokio::test]
async fn the_successor_of_a_frozen_leader_gets_a_small_frame_whole() {
    let delivered = deliver_to(2, Delivery::Accepted(NodeId(1)), frame_of(10)).await;
    assert_eq!(delivered, (Delivery::Accepted(NodeId(2)), vec![true, true]));
}
