//! A node's part in a cluster: it finds the others, follows the control group, answers for the shards that it leads, asks
//! the leaders of the others, and, while it leads the control group, moves shards to where they should be.
//!
//! Invariant: a grant rests on Raft alone. Gossip and hints only say whom to ask first; a node that asks the wrong one is
//! told so. What may have been charged is asked again under the same id or reported as unknown, never taken back.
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
mod router;
mod warnings;

pub use clock::{Clock, SystemClock};
pub use config::{ClusterConfig, Fatal};
pub use error::StartError;
pub use inspect::lent::Lent;
pub use inspect::questions::{Question, Told};
pub use inspect::recall::Recalled;
pub use inspect::removal::QuorumLoss;
pub use inspect::report::{GroupReport, MemberReport, ReplicaReport, Report};
pub use leasehold_gossip::{Counts as GossipCounts, Key as GossipKey, Load, Reason};
pub use leasehold_router::{Count, Counts, Unanswered};
pub use leasehold_wire::peer::{RecalledPart, Role, StateHash};
pub use machine::machines;
pub use member::{Addresses, Cluster, Gauges, Happening, Holdings, LeaderChange, Phase};
pub use rehome::{RehomeError, RetireError, Retirement};
pub use router::{Hint, Router, RouterParts, await_recall};
pub use warnings::alarms::Alarm;
pub use warnings::{ClockOffset, Clocks, Disk, Warning};
