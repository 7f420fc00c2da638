//! Whole nodes in one process: real sockets on loopback, real disks.

mod forming;
mod full;
mod gauges;
mod headless;
mod joining;
mod regions;
mod returning;
pub(crate) mod support;
mod trouble;
