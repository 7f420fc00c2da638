//! Bootstrapping a cluster, joining one, and following what the control group assigns to this node.

pub(crate) mod follow;
pub(crate) mod form;
pub(crate) mod join;
pub(crate) mod misplaced;
