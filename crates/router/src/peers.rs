//! Which shards replicate each other's global counters, according to the control state.

use leasehold_control::{Control, FeatureLevels};
use leasehold_model::ShardId;
use leasehold_placement::ShareMap;
use leasehold_shard::{Frame, Topology};

/// The argument for [`Leader::set_topology`](crate::Leader::set_topology). `None` below the feature
/// level that replicates usage.
#[must_use]
pub fn topology(control: &Control, shard: ShardId) -> Option<Topology> {
    // At this level the version of the refill leases changes exactly when the shards' home regions do.
    let epoch =
        (control.feature_level() >= FeatureLevels::REPLICATED_USAGE).then(|| control.refills().version)?;
    // The map's `mark` is the bit pattern that identifies the keys of its copies.
    let with_peers = control
        .share_map()
        .filter(ShareMap::is_replicated)
        .and_then(|map| Some(Topology::new(epoch, (map.region_of(shard)?, map.regions()), map.mark())));
    Some(with_peers.unwrap_or(Topology::alone(epoch)))
}

/// Addresses a frame of `shard` to its peer in `region`, and returns that peer.
pub fn address(control: &Control, shard: ShardId, region: u8, frame: &mut Frame) -> Option<ShardId> {
    let map = control.share_map()?;
    let peer = map.peer(shard, region)?;
    frame.map_keys(|key| map.key(key, region));
    Some(peer)
}
