//! Placement: maps keys to shards, shards to nodes, and plans the moves from one map to the next.
//!
//! Invariant: a shard's replicas are distinct nodes, spread over as many zones as there are up to their number; a map
//! follows from (members, previous map) alone, so that every planner comes to the same one. Nothing here knows who is
//! alive, moves data, or measures anything: node states and progress are arguments.

mod assign;
// Matches shards to nodes that have room.
mod flow;
mod homes;
mod leaders;
mod map;
mod member;
mod moves;
// Divides a total among nodes by weight.
mod quota;
mod renamed;
// Rendezvous hashing.
mod score;
mod share_map;

// A `Layout` is the number of shards, and of replicas for each.
pub use assign::{Layout, LayoutError, assign};
// `rehome` reassigns shards' home regions when a region comes or goes.
pub use homes::{first_map, implicit_home, rehome, with_next_homes};
pub use leaders::{prefer_leader, prefer_leaders};
pub use map::{Placement, ShardMap, Shards, ShardsError};
pub use member::{Member, NodeState};
pub use moves::{Move, MoveBounds, Phase, Progress, Step, next_steps};
pub use share_map::ShareMap;

pub use renamed::*;
