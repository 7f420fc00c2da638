//! Runs one node of a cluster. The node discovers its peers, replicates the control group, serves the shards that it leads
//! and forwards other requests. While it leads the control group, it also rebalances shards.
//!
//! Invariant: only Raft decides who may grant tokens. Gossip and hints choose which node to try first, and a node that is
//! not the leader refuses. A request that may have been charged is retried under the same id or reported as unknown, but
//! not refunded.
//!
//! A module uses only those in the rows above it; a test checks this.
//!
//! | modules | responsibility |
//! |---|---|
//! | `clock`, `config`, `error`, `warnings`, `machine`, `data` | settings, the replicated machines, the data directory |
//! | `peers` | calls between nodes, TLS, gossip |
//! | `router` | the request path |
//! | `context` | what background work shares |
//! | `inspect` | status and reports |
//! | `membership` | bootstrap, joining, following the shard map |
//! | `rebalance`, `archive` | moving replicas and leaders; backup and restore |
//! | `rehome` | adding and retiring regions, and carrying used quota over |
//! | `coordinator`, `member` | start all of these, and present them as a [`Cluster`] |
//! | `renamed` | deprecated aliases |

pub mod archive;
mod clock;
mod config;
mod context;
mod coordinator;
mod data;
mod error;
mod inspect;
mod machine;
mod member;
mod membership;
mod peers;
mod rebalance;
mod rehome;
mod renamed;
mod router;
mod warnings;

pub use clock::{Clock, SystemClock};
pub use config::{ClusterConfig, FatalHandler};
pub use error::StartError;
pub use inspect::leases::LeaseReport;
pub use inspect::queries::{MemberQuery, MemberReply};
pub use inspect::removal::{QuorumLoss, was_removed_on_purpose};
pub use inspect::report::{GroupReport, MemberReport, ReplicaReport, Report};
pub use inspect::request_status::RequestOutcome;
// `Load` is a node's gossiped utilization, and `Reason` says why a datagram was dropped.
pub use leasehold_gossip::{Counts as GossipCounts, Key as GossipKey, Load, Reason};
// The router's event metrics, and its error.
pub use leasehold_router::{Count, Counts, RequestError};
pub use leasehold_wire::peer::{CachedPart, Role, StateHash};
pub use machine::machines;
pub use member::{Addresses, Cluster, ClusterEvent, CounterStats, Gauges, LeaderChange, Phase};
pub use rehome::{RehomeError, RetireError, Retirement};
// A `Hint` looks up a group's leader in gossip.
pub use router::{Hint, Router, RouterParts, await_recall};
// An `Alarm` is a fault that a node has detected. A `Warning` is low disk space or clock skew.
pub use warnings::alarms::Alarm;
pub use warnings::{ClockOffset, Clocks, Disk, Warning};

// Former names. Re-exports, unlike type aliases, keep imports of their variants working.
pub use {ClusterEvent as Happening, MemberQuery as Question};

pub use renamed::*;

/// The former name of [`CounterStats`].
#[deprecated(note = "use `CounterStats`")]
pub type Holdings = CounterStats;

/// The former name of [`LeaseReport`].
#[deprecated(note = "use `LeaseReport`")]
pub type Lent = LeaseReport;

/// The former name of [`RequestOutcome`].
#[deprecated(note = "use `RequestOutcome`")]
pub type Recalled = RequestOutcome;

/// The former name of [`MemberReply`].
#[deprecated(note = "use `MemberReply`")]
pub type Told = MemberReply;
