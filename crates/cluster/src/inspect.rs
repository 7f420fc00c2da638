//! Read-only views of the cluster, gathered from its nodes for operators and for the planner.

pub(crate) mod group_view;
pub(crate) mod lent;
pub(crate) mod questions;
pub(crate) mod recall;
pub(crate) mod removal;
pub(crate) mod report;
pub(crate) mod status;
