//! Bootstrapping a cluster, joining one, and following what the control group assigns to this node.

pub(crate) mod bootstrap;
pub(crate) mod join;
// Detects a data directory that belongs to another cluster.
pub(crate) mod misplaced;
pub(crate) mod reconcile;
