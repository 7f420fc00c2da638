//! A toolkit that starts and observes real processes, shared with the workspace's integration tests.
//!
//! Every wait has a deadline, and a child process ends with its owner. Nothing here knows how a limit is decided.

// Checks that no interval admitted more than its limit allows.
pub mod bound;
pub mod clock;
pub mod cluster;
pub mod disk;
pub mod faketime;
pub mod http;
pub mod links;
pub mod ports;
pub mod process;
pub mod process_setup;
pub mod tools;

// A `Timeline` is a stopwatch that several tasks share.
pub use clock::{Deadline, Timeline};
pub use disk::SmallDisk;
pub use http::Http;
// TCP proxies between nodes, which stop forwarding to make a partition.
pub use links::Links;
pub use ports::own_port;
pub use process::Process;
pub use process_setup::ProcessSetup;

pub use crate::renamed::in_kit::*;
