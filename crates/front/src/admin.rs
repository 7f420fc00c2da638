//! What a door for operators needs of the process behind it.

use std::collections::BTreeMap;
use std::future::{self, Future};
use std::pin::Pin;

use bytes::Bytes;
use leasehold_decide::Readiness;
use leasehold_limit::rules::RuleError;
use leasehold_model::{Nanos, RequestId, RulesVersion, ShardId};
use leasehold_wire::lease::Verdicts;
use tokio::sync::watch;
use tokio_stream::Stream;

use crate::cluster::{AuditEntry, ClusterStatus, Retired, Standing};
use crate::events::EventsStatus;
use crate::leases::LeasesStatus;
use crate::overview::{Overview, RegionsStatus};
use crate::recall::RecallStatus;
use crate::top_keys::{TopKeysQuery, TopKeysStatus};
use crate::traffic::TrafficStatus;

/// What an operator can do.
pub trait Admin: Send + Sync + 'static {
    /// Source text and version of one domain's rules.
    fn rules_get(&self, domain: &str) -> Option<(String, RulesVersion)>;

    /// Validates one domain's rules and puts them in force. `expected`: only if that version is in force now; `by`: who
    /// asks, for the audit.
    fn rules_put<'a>(
        &'a self,
        text: &'a str,
        expected: Option<RulesVersion>,
        by: &'a str,
    ) -> impl Future<Output = Result<RulesVersion, AdminError>> + Send + 'a;

    /// Takes one domain's rules out of force. `expected`: only if that version is in force now; `by`: who asks, for the
    /// audit.
    fn rules_remove<'a>(
        &'a self,
        domain: &'a str,
        expected: Option<RulesVersion>,
        by: &'a str,
    ) -> impl Future<Output = Result<RulesVersion, AdminError>> + Send + 'a;

    /// Validates without putting in force; returns the domain's name.
    ///
    /// # Errors
    /// Every mistake found.
    fn rules_validate(&self, text: &str) -> Result<String, Vec<RuleError>>;

    /// What is in force and how the last reload went.
    fn rules_status(&self) -> RulesStatus;

    /// The process as a whole. It walks all counters: some 40 ms at a million.
    fn status(&self) -> impl Future<Output = Status> + Send;

    /// The `most` leases with the most units out, and all in numbers. `domain`: only leases of its counters.
    fn leases<'a>(
        &'a self,
        domain: Option<&'a str>,
        most: u32,
    ) -> impl Future<Output = Result<LeasesStatus, AdminError>> + Send + 'a;

    /// The keys that this process was asked for most often of late.
    ///
    /// # Errors
    /// Values are wanted and not kept.
    fn top_keys<'a>(
        &'a self,
        query: TopKeysQuery<'a>,
    ) -> impl Future<Output = Result<TopKeysStatus, AdminError>> + Send + 'a;

    /// The process and its nodes at a glance. Walks over no counters.
    fn overview(&self) -> impl Future<Output = Overview> + Send;

    /// The requests that each reachable node and its sidecars have decided, by the node's name. Empty on a sidecar.
    fn decisions(&self) -> impl Future<Output = BTreeMap<String, Verdicts>> + Send {
        future::ready(BTreeMap::new())
    }

    /// The checks that each region has sent to other regions, by the region's name. Empty on a sidecar.
    fn far_checks(&self) -> impl Future<Output = BTreeMap<String, u64>> + Send {
        future::ready(BTreeMap::new())
    }

    /// What the rules said over the last minutes, the `most` with the most requests of late. `this_node`: of this process
    /// alone.
    fn traffic(&self, most: u32, this_node: bool) -> impl Future<Output = TrafficStatus> + Send;

    /// The cluster's regions, and the leases that flow between them.
    ///
    /// # Errors
    /// It is part of no cluster.
    fn regions(&self) -> impl Future<Output = Result<RegionsStatus, AdminError>> + Send;

    /// What happened here of late: at most `most` events after number `after`, oldest first.
    fn events(&self, after: u64, most: u32) -> EventsStatus;

    /// Tells the number of the newest event whenever there is one. It ends when the process stops.
    fn event_news(&self) -> watch::Receiver<u64>;

    /// The metrics page, in OpenMetrics text.
    fn metrics(&self) -> String;

    /// The cluster's members and shards. `hashes`: with a hash of each replica's state, which reads all counters.
    fn cluster(&self, hashes: bool) -> impl Future<Output = Result<ClusterStatus, AdminError>> + Send;

    /// What is remembered of a request that was asked under an id. Charges and records nothing.
    ///
    /// # Errors
    /// The node runs alone, or doesn't know its cluster yet.
    fn recall(&self, _id: RequestId) -> impl Future<Output = Result<RecallStatus, AdminError>> + Send {
        future::ready(Err(AdminError::Alone))
    }

    /// Who changed what and when, oldest first.
    ///
    /// # Errors
    /// The node runs alone, or doesn't know its cluster yet.
    fn audit(&self) -> Result<Vec<AuditEntry>, AdminError>;

    /// Has another replica lead a shard. `to`: the name or id of its node.
    fn move_leader<'a>(
        &'a self,
        shard: ShardId,
        to: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a;

    /// Drains a node, brings it back, decommissions it, or declares it dead. `member`: its name or id; `by`: who asks, for the audit.
    fn set_standing<'a>(
        &'a self,
        member: &'a str,
        standing: Standing,
        by: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a;

    /// Declares a node dead even if that leaves shards without a quorum, which [`Self::set_standing`] refuses.
    fn force_dead<'a>(
        &'a self,
        member: &'a str,
        by: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a {
        self.set_standing(member, Standing::Dead, by)
    }

    /// Forgets a node that holds nothing any more. `member`: its name or id; `by`: who asks, for the audit.
    fn forget<'a>(
        &'a self,
        member: &'a str,
        by: &'a str,
    ) -> impl Future<Output = Result<(), AdminError>> + Send + 'a;

    /// What retiring a region that will not return gives up. With `by`, who asks, it is carried out.
    fn retire_region<'a>(
        &'a self,
        region: &'a str,
        by: Option<&'a str>,
    ) -> impl Future<Output = Result<Retired, AdminError>> + Send + 'a {
        let _ = by;
        std::future::ready(Err(AdminError::NotFound(format!(
            "there is no region {region:?}: this is not a node of a cluster"
        ))))
    }

    /// Has the cluster run at a higher feature level: at `level`, or at the highest that all its nodes support. `by`: who
    /// asks, for the audit. The level that it runs at then.
    fn raise_feature_level<'a>(
        &'a self,
        _level: Option<u32>,
        _by: &'a str,
    ) -> impl Future<Output = Result<u32, AdminError>> + Send + 'a {
        future::ready(Err(AdminError::Alone))
    }

    /// The whole cluster as the bytes of one file, as fast as they are read.
    ///
    /// # Errors
    /// The node runs alone, or can't begin; what goes wrong later ends the stream.
    fn save_snapshot(&self) -> Result<SnapshotStream, AdminError> {
        Err(AdminError::Alone)
    }
}

/// The bytes of a file; none follow an error.
pub type SnapshotStream = Pin<Box<dyn Stream<Item = Result<Bytes, AdminError>> + Send>>;

/// An operator's request that was not carried out.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AdminError {
    /// The rules are wrong; the old ones stay.
    #[error("{} mistakes in the rules", .0.len())]
    Invalid(Vec<RuleError>),
    /// Another version is in force.
    #[error("rules version {expected} was expected, {current} is in force: read them again")]
    Conflict {
        /// What the caller expected.
        expected: RulesVersion,
        /// What is in force.
        current: RulesVersion,
    },
    /// The rules come from files that this process may not write.
    #[error("{0}")]
    ReadOnly(String),
    /// Writing the rules failed; the old ones stay.
    #[error("{0}")]
    Failed(String),
    /// Only a cluster can be asked this.
    #[error("this node is standalone: it is not part of a cluster")]
    Alone,
    /// There is no such node or shard.
    #[error("{0}")]
    NotFound(String),
    /// The cluster refuses, and nothing changed.
    #[error("{0}")]
    Refused(String),
    /// Nobody who could carry it out answered. Look whether it was carried out before asking again.
    #[error("{0}")]
    Unavailable(String),
}

/// What rules are in force and how the last reload went.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RulesStatus {
    /// In force.
    pub version: RulesVersion,
    /// Where they come from: a path, or "built in".
    pub source: String,
    /// One for each domain.
    pub domains: Vec<DomainStatus>,
    /// Mistakes of the last reload; empty when it was accepted. While there are any, older rules stay in force.
    pub errors: Vec<RuleError>,
    /// Reloads accepted and refused since start.
    pub reloads_accepted: u64,
    /// See `reloads_accepted`.
    pub reloads_refused: u64,
}

/// One domain's rules, counted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainStatus {
    /// Its name.
    pub name: String,
    /// How many rules.
    pub rules: usize,
    /// How many overrides.
    pub overrides: usize,
}

/// A process in numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// Version of the program.
    pub version: String,
    /// Whether traffic should come here.
    pub readiness: Readiness,
    /// Time since start.
    pub uptime: Nanos,
    /// Counters held.
    pub keys: u64,
    /// Requests let pass since start.
    pub allowed: u64,
    /// Requests refused since start because a limit was exceeded.
    pub over_limit: u64,
    /// Requests refused since start because a limit could not be asked and declares that to be a refusal.
    pub unavailable: u64,
    /// Hash of the state, for comparing replicas. `None` in a cluster: there each replica has its own.
    pub state_hash: Option<u128>,
    /// Why some answers are what stands in for counters, although traffic may come. `None`: none is.
    pub degraded: Option<String>,
}
