//! The load generator behind `leasehold bench`.
//!
//! In an open loop, each request is due at a fixed time and its latency counts from then, which avoids coordinated omission.
//! In a closed loop, each stream sends its next request after the last response. To keep the generator cheap, a request is a
//! copy of an encoded template with its key patched in, and each worker thread has its own connections.

pub mod clock;
mod cpu;
mod grpc;
mod http;
pub mod keys;
mod pace;
pub mod plan;
pub mod report;
mod run;
mod tally;
mod template;
mod worker;

pub use run::run;

#[cfg(test)]
mod tests;
