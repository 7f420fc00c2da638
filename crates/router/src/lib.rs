//! A node's request path without I/O. A [`Router`] takes commands to the leaders of their shards, and a [`Leader`] answers
//! them for one shard.
//!
//! Invariant: nothing here reads a clock, opens a socket or needs a runtime. A [`Host`] supplies time, randomness and
//! delivery, so the simulator runs the code that is shipped. A command whose outcome is unknown is repeated under the same
//! id or reported as unknown, and never undone on a guess.

pub mod await_recall;
mod calls;
mod counts;
mod error;
mod host;
mod late;
mod leader;
mod local;
mod merge;
mod message;
pub mod peers;
mod pending;
mod permits;
mod preview;
mod renamed;
mod route;
mod router;
mod sessions;
mod shard_call;
mod shares;
mod spread; // Splits commands that span several shards.
mod time;
mod uncancellable;

pub use counts::{Count, Counts, Meters, ReplicationCounts};
pub use error::{AttemptError, RequestError};
pub use host::{Host, Leaders, Span, Task};
pub use late::mark as mark_when_late;
// A leader says whether a `Submitted` batch is answered or queued, and what its host does `Next`.
pub use leader::{Leader, Next, Replica, Submitted};
// Whether a batch fits into one message.
pub use merge::fits;
pub use message::{Group, Message, MessageId, Request, Response};
pub use pending::Pending;
pub use preview::is_query;
pub use router::{ControlReply, Router};
pub use sessions::{OpenIds, Session};
pub use time::{Time, Timer};

pub use renamed::*;
