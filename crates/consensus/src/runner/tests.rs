//! Three nodes in one process: real log, real connections over loopback, default timings.

mod append_before_leader_sync;
mod basics;
mod cluster;
mod corruption;
mod failover;
mod handover;
mod lost_writes;
mod members;
mod slow_link;
mod snapshot;

pub(super) use cluster::EntryListMachine;
