//! Three nodes in one process: real logs, real connections over loopback, groups formed by hand.

mod basics;
mod clocks;
mod failover;
// Wrong or missing guesses at a group's leader.
mod hints;
mod net;
mod nodes;
mod request_ids;
// Requests over several shards.
mod spread;
mod usage;
mod write_behind;
