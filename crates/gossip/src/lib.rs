//! Gossip between nodes, as a source of liveness and leader hints.
//!
//! Nodes exchange their addresses, zone, load, rules version and known leaders. This information can be stale, wrong or
//! manipulated, so it only selects which node to try first. No grant, vote or placement may depend on it.
//!
//! Invariant: a datagram is authenticated with the cluster key, then validated, before chitchat decodes it. Anything
//! else is dropped and counted, so no input can crash the process. No other crate depends on chitchat.
//!
//! The tests print these times, measured at the default 200 ms interval on two busy cores:
//!
//! | nodes | convergence | first node detects a failure | all nodes detect it |
//! |---|---|---|---|
//! | 3 | 0.6 to 0.8 s | 1.4 to 1.7 s | 1.5 to 1.9 s |
//! | 20, the most tested | 1.0 to 1.9 s | 1.4 to 1.9 s | 2.0 to 2.5 s |
//!
//! A node that is starved of CPU for a second appears dead, so liveness flaps on an overloaded machine.
//!
//! Encryption, rate limiting, validation, state encoding and the member table are pure. [`Gossip`] does the I/O.

// Rate-limits incoming datagrams by source address.
mod budget;
mod config;
mod counters;
mod gossip;
mod members;
mod message;
mod probe;
mod renamed;
mod seal;
mod seeds;
mod state;
mod transport;

pub use config::{GossipConfig, StartError};
// Datagram statistics, with the `Reason` for each drop.
pub use counters::{Counters, Counts, Reason};
pub use gossip::Gossip;
pub use members::{Change, Liveness, MEMBERS_MAX, Member, Members};
// Bounds on one message: the decompressed bytes of its updates, and the node incarnations that it names.
pub use message::{DELTA_INFLATED_MAX, IDS_MAX};
pub use probe::{ProbeResult, probe};
// A `Sealer` encrypts up to `PLAIN_MAX` bytes and adds `OVERHEAD`. An `Opener` decrypts, and rejects replays.
pub use seal::{
    Incarnation, KEY_LEN, Key, KeyRing, NONCE_LEN, OVERHEAD, Opened, Opener, PLAIN_MAX, SENDERS_MAX,
};
pub use seal::{SealError, Sealer};
pub use state::{FieldError, GROUPS_MAX, HINTS_MAX, LeaderHint, Load, Profile};
// Validates a decrypted message, for fuzzing.
pub use transport::inspect;

pub use renamed::*;
