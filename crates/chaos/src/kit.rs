//! A toolkit that starts and observes real processes, shared with the workspace's integration tests.
//!
//! Every wait has a deadline, and a child process ends with its owner. Nothing here knows how a limit is decided.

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

pub use clock::{Deadline, Timeline};
pub use disk::SmallDisk;
pub use http::Http;
pub use links::Links;
pub use ports::own_port;
pub use process::Process;
pub use process_setup::ProcessSetup;

pub use crate::renamed::in_kit::*;
