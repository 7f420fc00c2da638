//! The segment log under crashes, damage and full disks.

mod common;
mod log_crash;
mod log_full;
mod log_moves;
mod log_overlap;
mod log_sim;
