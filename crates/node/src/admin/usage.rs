//! Usage reports of the admin API: outstanding leases and the hottest keys.

mod merge;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use leasehold_cluster::{Cluster, LeaseReport, MemberQuery};
use leasehold_front::AdminError;
use leasehold_front::leases::{LeaseStatus, LeasesStatus};
use leasehold_front::top_keys::{TOP_KEYS_MAX, TopKeysQuery, TopKeysStatus};
use leasehold_lease::EdgeId;
use leasehold_model::{ShardId, TenantId};
use leasehold_service::{read_top_keys, top_keys};
use leasehold_shard::ListedLease;
use leasehold_wire::Message as _;
use leasehold_wire::peer::{EdgeNamesReply, EdgeNamesRequest};
use leasehold_wire::proto::leasehold::v1 as pb;

use crate::authority::NodeAuthority;
use crate::clock;
use crate::core::Core;
use crate::lease_service::printable_name;
use crate::rules::ActiveRules;
use merge::merge_top_keys;

impl<A: NodeAuthority> Core<A> {
    /// Lists the outstanding leases, with the names of their domains and holders.
    pub(crate) async fn leases_status(
        &self,
        domain: Option<&str>,
        leases_max: u32,
    ) -> Result<LeasesStatus, AdminError> {
        let tenant = domain.map(|domain| self.rules.secret().tenant(domain));
        let listed = self.authority.list_leases(tenant, leases_max).await?;
        let names = self.rules.active().map(|active| domain_names(&active)).unwrap_or_default();
        let edges =
            self.look_up_edge_names(listed.leases.iter().map(|(_, lease)| lease.edge).collect()).await;
        Ok(leases(listed, &names, &edges))
    }

    /// Looks up sidecar names locally, then at the other nodes.
    async fn look_up_edge_names(&self, edges: BTreeSet<EdgeId>) -> BTreeMap<EdgeId, String> {
        let mut known = self.names_of(edges.iter().copied());
        let unknown: Vec<_> = edges.into_iter().filter(|edge| !known.contains_key(edge)).collect();
        if unknown.is_empty() {
            return known;
        }
        let request = EdgeNamesRequest(unknown).encode();
        for response in self.authority.query_members(MemberQuery::EdgeNames, request).await {
            let reply =
                response.answer.and_then(|answer| EdgeNamesReply::decode(answer).ok()).unwrap_or_default();
            for (edge, name) in reply.0 {
                known.entry(edge).or_insert_with(|| printable_name(&name));
            }
        }
        known
    }

    fn names_of(&self, edges: impl Iterator<Item = EdgeId>) -> BTreeMap<EdgeId, String> {
        edges.filter_map(|edge| Some((edge, self.edge_names.of(edge)?))).collect()
    }

    /// The most requested keys of the recent window, in the cluster or only on this node.
    pub(crate) async fn hottest_keys(&self, query: TopKeysQuery<'_>) -> Result<TopKeysStatus, AdminError> {
        if query.this_node {
            return read_top_keys(&self.top_keys, clock::boot(), query).await;
        }
        let all = TopKeysQuery { most: TOP_KEYS_MAX, ..query };
        let here = read_top_keys(&self.top_keys, clock::boot(), all).await?;
        let request = pb::TopKeysRequest {
            domain: query.domain.unwrap_or_default().to_owned(),
            limit: TOP_KEYS_MAX,
            show_values: query.show_values,
            this_node: true,
        };
        let responses =
            self.authority.query_members(MemberQuery::TopKeys, request.encode_to_vec().into()).await;
        Ok(merge_top_keys(here, responses, query.most))
    }

    /// Handles a peer's request for the hottest keys. Includes attribute values only if this node keeps them.
    fn handle_top_keys_request(&self, request: Bytes) -> Option<Bytes> {
        let pb::TopKeysRequest { domain, show_values, .. } = pb::TopKeysRequest::decode(request).ok()?;
        let query = TopKeysQuery {
            domain: Some(&*domain).filter(|domain| !domain.is_empty()),
            most: TOP_KEYS_MAX,
            show_values: show_values && self.top_keys.keeps_values(),
            this_node: true,
        };
        let response = top_keys(&self.top_keys, clock::boot(), query).ok()?;
        Some(pb::TopKeysResponse::from(response).encode_to_vec().into())
    }

    fn handle_names_request(&self, request: Bytes) -> Option<Bytes> {
        let EdgeNamesRequest(edges) = EdgeNamesRequest::decode(request).ok()?;
        Some(EdgeNamesReply(self.names_of(edges.into_iter()).into_iter().collect()).encode())
    }
}

/// Registers the handlers for peers' admin queries.
pub(crate) fn register_query_handler<A: NodeAuthority>(cluster: &Cluster, core: &Arc<Core<A>>) {
    // The references are weak, because the core owns the cluster.
    let (names, keys, stats) = (Arc::downgrade(core), Arc::downgrade(core), Arc::downgrade(core));
    cluster.register_query_handler(MemberQuery::EdgeNames, move |request| {
        names.upgrade()?.handle_names_request(request)
    });
    cluster.register_query_handler(MemberQuery::TopKeys, move |request| {
        keys.upgrade()?.handle_top_keys_request(request)
    });
    // `Figures` is the query for a node's statistics.
    cluster.register_query_handler(MemberQuery::Figures, move |request| {
        stats.upgrade()?.handle_stats_request(request)
    });
}

fn domain_names(active: &ActiveRules) -> BTreeMap<TenantId, String> {
    let domains = active.book.domains.values();
    domains.map(|domain| (domain.secret.tenant(), domain.name.to_string())).collect()
}

fn leases(
    listed: LeaseReport,
    names: &BTreeMap<TenantId, String>,
    edges: &BTreeMap<EdgeId, String>,
) -> LeasesStatus {
    let LeaseReport { leases, more, numbers: totals, unanswered } = listed;
    LeasesStatus {
        leases: leases.into_iter().map(|(shard, listed)| lease(shard, listed, names, edges)).collect(),
        more,
        totals,
        shards_unanswered: unanswered,
    }
}

fn lease(
    shard: ShardId,
    listed: ListedLease,
    names: &BTreeMap<TenantId, String>,
    edges: &BTreeMap<EdgeId, String>,
) -> LeaseStatus {
    let ListedLease { key, tenant, edge, granted, spent, returned, expires_in } = listed;
    let domain = names.get(&tenant).cloned();
    let (edge, edge_name) = (edge.0, edges.get(&edge).cloned());
    LeaseStatus { key, domain, shard, edge, edge_name, granted, spent, returned, expires_in }
}

#[cfg(test)]
mod tests;
