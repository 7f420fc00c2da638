//! Three nodes in one process: real log, real connections over loopback, default timings.

mod basics;
mod cluster;
mod corruption;
mod early;
mod failover;
mod handover;
mod members;
mod rollback;
mod slow_link;
mod snapshot;

pub(super) use cluster::Recorder;
