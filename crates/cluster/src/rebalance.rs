//! Moving replicas and leaders to where the shard map wants them.

pub(crate) mod balance;
pub(crate) mod change;
pub(crate) mod plan;
pub(crate) mod quorum_loss;
