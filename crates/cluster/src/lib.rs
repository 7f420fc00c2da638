//! A node's part in a cluster: it finds the others, follows the control group, answers for the shards that it leads, asks
//! the leaders of the others, and, while it leads the control group, moves shards to where they should be.
//!
//! Invariant: a grant rests on Raft alone. Gossip and hints only say whom to ask first; a node that asks the wrong one is
//! told so. What may have been charged is asked again under the same id or reported as unknown, never taken back.

pub mod archive;
pub mod await_recall;
mod balance;
mod calls;
mod change;
mod clock;
mod config;
mod coordinator;
mod data;
mod error;
mod follow;
mod form;
mod join;
mod lent;
mod lines;
mod local_groups;
mod machine;
mod member;
mod misplaced;
mod own;
mod plan;
mod questions;
mod recall;
mod removal;
mod report;
mod router;
mod secure;
mod status;
mod survey;
mod timer;
mod warnings;
mod whereabouts;

pub use clock::{Clock, SystemClock};
pub use config::{ClusterConfig, Fatal};
pub use error::StartError;
pub use leasehold_gossip::{Counts as GossipCounts, Key as GossipKey, Load, Reason};
pub use leasehold_router::{Count, Counts, Unanswered};
pub use leasehold_wire::peer::{RecalledPart, Role, StateHash};
pub use lent::Lent;
pub use machine::machines;
pub use member::{Addresses, Cluster, Gauges, Happening, Holdings, LeaderChange, Phase};
pub use questions::{Question, Told};
pub use recall::Recalled;
pub use removal::QuorumLoss;
pub use report::{GroupReport, MemberReport, ReplicaReport, Report};
pub use router::{Hint, Router, RouterParts};
pub use warnings::{ClockOffset, Clocks, Disk, Warning};
