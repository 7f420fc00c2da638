//! The [`Admin`] trait, which a node or sidecar implements to serve the admin API. The submodules hold its result types.

pub mod cluster;
pub mod events;
pub mod leases;
pub mod overview;
pub mod request_status;
pub mod top_keys;
pub mod traffic;

use std::collections::BTreeMap;
use std::future::{self, Future};
use std::pin::Pin;

use bytes::Bytes;
use leasehold_decide::Readiness;
use leasehold_limit::rules::RuleError;
use leasehold_model::{Nanos, RequestId, RulesVersion, ShardId};
use leasehold_wire::lease::Verdicts;
use leasehold_wire::proto::leasehold::v1::{ListedOverride, RemoveOverrideRequest, SetOverrideRequest};
use tokio::sync::watch;
use tokio_stream::Stream;

use crate::cluster::{AuditEntry, ClusterStatus, NodeState, Retired};
use crate::events::EventsStatus;
use crate::leases::LeasesStatus;
use crate::overview::{Overview, RegionsStatus};
use crate::request_status::RequestStatus;
use crate::top_keys::{TopKeysQuery, TopKeysStatus};
use crate::traffic::TrafficStatus;

/// The operations of the admin API. An `actor` names the caller in the audit log, and a `member` is a node's name or id.
pub trait Admin: Send + Sync + 'static {
    /// Source text and version of one domain's rules.
    fn rules_get(&self, domain: &str) -> Option<(String, RulesVersion)>;

    /// Validates and applies one domain's rules. With `expected`, fails unless that is the current version.
    fn rules_put<'a>(
        &'a self,
        text: &'a str,
        expected: Option<RulesVersion>,
        actor: &'a str,
    ) -> impl Future<Output = Result<RulesVersion, AdminError>> + Send + 'a;

    /// Removes one domain's rules. With `expected`, fails unless that is the current version.
    fn rules_remove<'a>(
        &'a self,
        domain: &'a str,
        expected: Option<RulesVersion>,
        actor: &'a str,
    ) -> impl Future<Output = Result<RulesVersion, AdminError>> + Send + 'a;

    /// Adds or replaces an override. [`AdminError::Invalid`] names a field of the request.
    fn set_override<'a>(
        &'a self,
        request: SetOverrideRequest,
        actor: &'a str,
    ) -> impl Future<Output = Result<RulesVersion, AdminError>> + Send + 'a {
        let _ = (request, actor);
        future::ready(Err(AdminError::no_overrides()))
    }

    /// Removes an override.
    fn remove_override<'a>(
        &'a self,
        request: RemoveOverrideRequest,
        actor: &'a str,
    ) -> impl Future<Output = Result<RulesVersion, AdminError>> + Send + 'a {
        let _ = (request, actor);
        future::ready(Err(AdminError::no_overrides()))
    }

    /// The overrides of a domain that were set through the API.
    fn overrides<'a>(
        &'a self,
        domain: &'a str,
    ) -> impl Future<Output = Result<Vec<ListedOverride>, AdminError>> + Send + 'a {
        let _ = domain;
        future::ready(Err(AdminError::no_overrides()))
    }

    /// Validates rules without applying them, and returns the domain's name.
    ///
    /// # Errors
    /// Every error in the text.
    fn rules_validate(&self, text: &str) -> Result<String, Vec<RuleError>>;

    /// The active rules and the result of the last reload.
    fn rules_status(&self) -> RulesStatus;

    /// The process's statistics. Scans all counters, which takes about 40 ms per million.
    fn status(&self) -> impl Future<Output = Status> + Send;

    /// The `limit` leases with the most outstanding tokens, optionally of one domain, and the totals of all leases.
    fn leases<'a>(
        &'a self,
        domain: Option<&'a str>,
        limit: u32,
    ) -> impl Future<Output = Result<LeasesStatus, AdminError>> + Send + 'a;

    /// The most requested keys in the recent past.
    ///
    /// # Errors
    /// The query asks for attribute values, but the process does not record them.
    fn top_keys<'a>(
        &'a self,
        query: TopKeysQuery<'a>,
    ) -> impl Future<Output = Result<TopKeysStatus, AdminError>> + Send + 'a;

    /// A summary of the process and the cluster's nodes. Does not scan counters.
    fn overview(&self) -> impl Future<Output = Overview> + Send;

    /// The requests that each reachable node and its sidecars have decided, by the node's name. Empty on a sidecar.
    fn decisions(&self) -> impl Future<Output = BTreeMap<String, Verdicts>> + Send {
        future::ready(BTreeMap::new())
    }

    /// The checks that each region has sent to other regions, by the region's name. Empty on a sidecar.
    fn far_checks(&self) -> impl Future<Output = BTreeMap<String, u64>> + Send {
        future::ready(BTreeMap::new())
    }

    /// Recent decision counts of the `limit` busiest rules, for the whole cluster unless `this_node` is set.
    fn traffic(&self, limit: u32, this_node: bool) -> impl Future<Output = TrafficStatus> + Send;

    /// The cluster's regions, and the leases that flow between them.
    ///
    /// # Errors
    /// The process is not part of a cluster.
    fn regions(&self) -> impl Future<Output = Result<RegionsStatus, AdminError>> + Send;

    /// At most `limit` events with a sequence number above `after`, oldest first.
    fn events(&self, after: u64, limit: u32) -> EventsStatus;

    /// Subscribes to the newest event's sequence number. The channel closes when the process stops.
    fn event_news(&self) -> watch::Receiver<u64>;

    /// The metrics page, in OpenMetrics text.
    fn metrics(&self) -> String;

    /// The cluster's members and shards. `hashes`: with a hash of each replica's state, which reads all counters.
    fn cluster(&self, hashes: bool) -> impl Future<Output = Result<ClusterStatus, AdminError>> + Send;

    /// Looks a request up in the shards' reply caches. Charges and records nothing.
    ///
    /// # Errors
    /// The node is standalone, or has not joined its cluster yet.
    fn recall(&self, _id: RequestId) -> impl Future<Output = Result<RequestStatus, AdminError>> + Send {
        future::ready(Err(AdminError::Alone))
    }

    /// The audit log, oldest first.
    ///
    /// # Errors
    /// The node is standalone, or has not joined its cluster yet.
    fn audit(&self) -> Result<Vec<AuditEntry>, AdminError>;

    /// Transfers a shard's leadership to the node with the name or id `to`.
    fn move_leader<'a>(
        &'a self,
        shard: ShardId,
        to: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a;

    /// Sets a node's state: drains, reactivates or decommissions it, or declares it dead.
    fn set_standing<'a>(
        &'a self,
        member: &'a str,
        state: NodeState,
        actor: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a;

    /// Declares a node dead even if that leaves shards without a quorum, which [`Self::set_standing`] refuses.
    fn force_dead<'a>(
        &'a self,
        member: &'a str,
        actor: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a {
        self.set_standing(member, NodeState::Dead, actor)
    }

    /// Removes a node that holds no replicas from the member list.
    fn forget<'a>(
        &'a self,
        member: &'a str,
        actor: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a;

    /// Retires a permanently lost region, and returns what is lost with it. Without an `actor` this is a dry run.
    fn retire_region<'a>(
        &'a self,
        region: &'a str,
        actor: Option<&'a str>,
    ) -> impl Future<Output = Result<Retired, AdminError>> + Send + 'a {
        let _ = actor;
        std::future::ready(Err(AdminError::NotFound(format!(
            "there is no region {region:?}: this is not a node of a cluster"
        ))))
    }

    /// Raises the cluster's feature level to `level`, or to the highest that all nodes support. Returns the new level.
    fn raise_feature_level<'a>(
        &'a self,
        _level: Option<u32>,
        _actor: &'a str,
    ) -> impl Future<Output = Result<u32, AdminError>> + Send + 'a {
        future::ready(Err(AdminError::Alone))
    }

    /// Streams a backup archive of the whole cluster, at the reader's pace.
    ///
    /// # Errors
    /// The node is standalone, or the backup cannot start. A later error ends the stream.
    fn save_snapshot(&self) -> Result<SnapshotStream, AdminError> {
        Err(AdminError::Alone)
    }
}

/// The chunks of a backup archive. An error ends the stream.
pub type SnapshotStream = Pin<Box<dyn Stream<Item = Result<Bytes, AdminError>> + Send>>;

/// Why an admin operation failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The rules are invalid. The previous ones stay active.
    #[error("{} mistakes in the rules", .0.len())]
    Invalid(Vec<RuleError>),
    /// The current rules version is not the expected one.
    #[error("rules version {expected} was expected, {current} is in force: read them again")]
    Conflict {
        /// The version that the caller expected.
        expected: RulesVersion,
        /// The active version.
        current: RulesVersion,
    },
    /// The rules come from files that this process may not write.
    #[error("{0}")]
    ReadOnly(String),
    /// Writing the rules failed; the old ones stay.
    #[error("{0}")]
    Failed(String),
    /// The operation needs a cluster, but the node is standalone.
    #[error("this node is standalone: it is not part of a cluster")]
    Alone,
    /// There is no such node or shard.
    #[error("{0}")]
    NotFound(String),
    /// The cluster refuses, and nothing changed.
    #[error("{0}")]
    Refused(String),
    /// The responsible node did not respond. The operation may have taken effect, so check before retrying.
    #[error("{0}")]
    Unavailable(String),
}

impl AdminError {
    fn no_overrides() -> Self {
        Self::ReadOnly("only nodes keep overrides; send this request to a node".into())
    }

    /// The error about a request's field, if it is not about a file.
    pub(crate) fn invalid_field(&self) -> Option<crate::CheckError> {
        let Self::Invalid(errors) = self else { return None };
        errors
            .first()
            .filter(|error| error.file.is_empty())
            .map(|error| crate::bounds::invalid(&error.field, &error.message))
    }
}

/// The active rules and the result of the last reload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesStatus {
    /// The active version.
    pub version: RulesVersion,
    /// Where they come from: a path, or "built in".
    pub source: String,
    /// One for each domain.
    pub domains: Vec<DomainStatus>,
    /// The errors of the last reload. If there are any, the previous rules are still active.
    pub errors: Vec<RuleError>,
    /// Reloads accepted since start.
    pub reloads_accepted: u64,
    /// Reloads rejected since start.
    pub reloads_refused: u64,
}

/// The size of one domain's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainStatus {
    /// Its name.
    pub name: String,
    /// How many rules.
    pub rules: usize,
    /// How many overrides.
    pub overrides: usize,
}

/// A process's statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Version of the program.
    pub version: String,
    /// Whether the process is ready for traffic.
    pub readiness: Readiness,
    /// Time since start.
    pub uptime: Nanos,
    /// Counters held.
    pub keys: u64,
    /// Requests allowed since start.
    pub allowed: u64,
    /// Requests refused since start because a limit was exceeded.
    pub over_limit: u64,
    /// Requests refused since start because a counter's owner was unavailable and the rule fails closed.
    pub unavailable: u64,
    /// Hash of the state, for comparing replicas. `None` in a cluster: there each replica has its own.
    pub state_hash: Option<u128>,
    /// Why some checks are being answered by their failure mode, if any are. The process may still be ready.
    pub degraded: Option<String>,
}
