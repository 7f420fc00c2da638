//! Read-only views of the cluster, gathered from its nodes for operators and for the planner.

pub(crate) mod group_view;
pub(crate) mod leases;
pub(crate) mod queries;
pub(crate) mod removal;
pub(crate) mod report;
pub(crate) mod request_status;
pub(crate) mod status;
