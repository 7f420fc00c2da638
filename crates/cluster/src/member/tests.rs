//! Whole nodes in one process: real sockets on loopback, real disks.

mod forming;
// A full disk.
mod full;
mod gauges;
// One DNS name for all seeds, as with a headless Kubernetes Service.
mod headless;
mod joining;
mod leaving;
mod regions;
// Nodes that come back after being declared dead, or without their disk.
mod returning;
mod stopping;
pub(crate) mod support;
// Lost or forged gossip, and a partitioned node.
mod trouble;
