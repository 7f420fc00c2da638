//! The node's side of the admin API. The submodules gather the data and run the commands.

pub(crate) mod commands;
pub(crate) mod events;
pub(crate) mod stats;
pub(crate) mod usage;

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_cluster::Cluster;
use leasehold_front::cluster::{AuditEntry, ClusterStatus, NodeState};
use leasehold_front::events::EventsStatus;
use leasehold_front::leases::LeasesStatus;
use leasehold_front::overview::{Overview, RegionsStatus};
use leasehold_front::request_status::RequestStatus;
use leasehold_front::top_keys::{TopKeysQuery, TopKeysStatus};
use leasehold_front::traffic::TrafficStatus;
use leasehold_front::{Admin, AdminError, RulesStatus, SnapshotStream, Status};
use leasehold_limit::rules::RuleError;
use leasehold_model::{RequestId, RulesVersion, ShardId};
use leasehold_wire::lease::Verdicts;
use leasehold_wire::proto::leasehold::v1::{ListedOverride, RemoveOverrideRequest, SetOverrideRequest};
use tokio::sync::watch;

use crate::authority::NodeAuthority;
use crate::core::Core;
use crate::rules::RuleStore;

impl<A: NodeAuthority> Core<A> {
    /// Fails on a standalone node.
    fn require_cluster(&self) -> Result<&Cluster, AdminError> {
        match &self.rule_store {
            RuleStore::Files(_) => Err(AdminError::Alone),
            RuleStore::Cluster { cluster, .. } => Ok(cluster),
        }
    }
}

impl<A: NodeAuthority> Admin for Core<A> {
    fn rules_get(&self, domain: &str) -> Option<(String, RulesVersion)> {
        let active = self.rules.active()?;
        let without_overrides = active.book.domains.get(domain)?.written_source();
        Some((without_overrides.to_string(), active.book.version))
    }

    async fn rules_put<'a>(
        &'a self,
        text: &'a str,
        expected: Option<RulesVersion>,
        actor: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        self.rule_store.put(text, expected, actor).await
    }

    async fn rules_remove<'a>(
        &'a self,
        domain: &'a str,
        expected: Option<RulesVersion>,
        actor: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        self.rule_store.remove(domain, expected, actor).await
    }

    async fn set_override<'a>(
        &'a self,
        request: SetOverrideRequest,
        actor: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        self.rule_store.set_override(request, actor).await
    }

    async fn remove_override<'a>(
        &'a self,
        request: RemoveOverrideRequest,
        actor: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        self.rule_store.remove_override(request, actor).await
    }

    async fn overrides<'a>(&'a self, domain: &'a str) -> Result<Vec<ListedOverride>, AdminError> {
        self.rule_store.overrides(domain).await
    }

    fn rules_validate(&self, text: &str) -> Result<String, Vec<RuleError>> {
        self.rules.parse(text).map(|domain| domain.name.to_string())
    }

    fn rules_status(&self) -> RulesStatus {
        self.rules.status()
    }

    async fn status(&self) -> Status {
        let authority = Arc::clone(&self.authority);
        let scan = leasehold_task::spawn_blocking(move || (authority.key_counts(), authority.state_hash()));
        // The task fails only if it panicked, which is logged, or the runtime is shutting down.
        let (key_counts, state_hash) = scan.await.unwrap_or_default();
        Status { keys: key_counts.keys, state_hash, ..self.own_status() }
    }

    async fn leases<'a>(
        &'a self,
        domain: Option<&'a str>,
        count_max: u32,
    ) -> Result<LeasesStatus, AdminError> {
        self.leases_status(domain, count_max).await
    }

    async fn top_keys<'a>(&'a self, query: TopKeysQuery<'a>) -> Result<TopKeysStatus, AdminError> {
        self.hottest_keys(query).await
    }

    async fn overview(&self) -> Overview {
        self.build_overview().await
    }

    async fn decisions(&self) -> BTreeMap<String, Verdicts> {
        self.verdicts_by_node().await
    }

    async fn far_checks(&self) -> BTreeMap<String, u64> {
        self.cross_region_checks_by_region().await
    }

    async fn traffic(&self, count_max: u32, this_node_only: bool) -> TrafficStatus {
        self.traffic_status(count_max, this_node_only).await
    }

    async fn regions(&self) -> Result<RegionsStatus, AdminError> {
        self.regions_status().await
    }

    fn events(&self, after: u64, count_max: u32) -> EventsStatus {
        self.events.after(after, count_max)
    }

    /// Subscribes to the sequence number of the newest event.
    fn event_news(&self) -> watch::Receiver<u64> {
        self.events.subscribe()
    }

    fn metrics(&self) -> String {
        let key_counts = self.authority.key_counts();
        self.metrics.set_lease_stats(self.authority.lease_stats());
        self.metrics.set_rules_status(&self.rules_status());
        self.metrics.page(key_counts.keys, key_counts.evicted)
    }

    async fn cluster(&self, with_state_hashes: bool) -> Result<ClusterStatus, AdminError> {
        commands::status(self.require_cluster()?, with_state_hashes).await
    }

    /// Looks up a request id in the reply caches. Unrelated to the recall of leases.
    async fn recall(&self, id: RequestId) -> Result<RequestStatus, AdminError> {
        commands::request_status(self.require_cluster()?, id).await
    }

    fn audit(&self) -> Result<Vec<AuditEntry>, AdminError> {
        commands::audit(self.require_cluster()?)
    }

    async fn move_leader<'a>(&'a self, shard: ShardId, to: &'a str) -> Result<(), AdminError> {
        commands::move_leader(self.require_cluster()?, shard, to).await
    }

    async fn set_standing<'a>(
        &'a self,
        member: &'a str,
        standing: NodeState,
        actor: &'a str,
    ) -> Result<(), AdminError> {
        commands::set_standing(self.require_cluster()?, member, standing, actor).await
    }

    /// Declares a node dead even if that leaves shards without a quorum.
    async fn force_dead<'a>(&'a self, member: &'a str, actor: &'a str) -> Result<(), AdminError> {
        commands::force_dead(self.require_cluster()?, member, actor).await
    }

    /// Removes a node without replicas from the member list.
    async fn forget<'a>(&'a self, member: &'a str, actor: &'a str) -> Result<(), AdminError> {
        commands::forget(self.require_cluster()?, member, actor).await
    }

    /// Gives up a permanently lost region and its shards. Without an `actor` this is a dry run.
    async fn retire_region<'a>(
        &'a self,
        region: &'a str,
        actor: Option<&'a str>,
    ) -> Result<leasehold_front::cluster::Retired, AdminError> {
        commands::retire_region(self.require_cluster()?, region, actor).await
    }

    async fn raise_feature_level<'a>(
        &'a self,
        level: Option<u32>,
        actor: &'a str,
    ) -> Result<u32, AdminError> {
        commands::raise_feature_level(self.require_cluster()?, level, actor).await
    }

    fn save_snapshot(&self) -> Result<SnapshotStream, AdminError> {
        commands::save_snapshot(self.require_cluster()?)
    }
}
