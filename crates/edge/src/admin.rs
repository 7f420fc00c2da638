//! The sidecar's side of the admin API. Changes to rules and membership must go to a node.

use leasehold_client::{Clock, SystemClock};
use leasehold_decide::Decider;
use leasehold_front::cluster::{AuditEntry, ClusterStatus, NodeState};
use leasehold_front::events::EventsStatus;
use leasehold_front::leases::LeasesStatus;
use leasehold_front::overview::{Overview, ProcessRole, RegionsStatus};
use leasehold_front::top_keys::{TopKeysQuery, TopKeysStatus};
use leasehold_front::traffic::TrafficStatus;
use leasehold_front::{Admin, AdminError, DomainStatus, RulesStatus, Status};
use leasehold_limit::KeySecret;
use leasehold_limit::rules::{RuleError, UPLOADED_FILE_NAME, parse};
use leasehold_model::{RulesVersion, ShardId};
use leasehold_platform::wall_time;
use leasehold_service::read_top_keys;
use tokio::sync::watch;

use crate::core::SharedState;

fn node_only() -> AdminError {
    AdminError::ReadOnly(
        "this is a sidecar: its rules come from its nodes; send this request to a node".to_owned(),
    )
}

impl Admin for SharedState {
    fn rules_get(&self, domain: &str) -> Option<(String, RulesVersion)> {
        let book = self.book()?;
        let without_overrides = book.domains.get(domain)?.written_source();
        Some((without_overrides.to_string(), book.version))
    }

    async fn rules_put<'a>(
        &'a self,
        _: &'a str,
        _: Option<RulesVersion>,
        _: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        Err(node_only())
    }

    async fn rules_remove<'a>(
        &'a self,
        _: &'a str,
        _: Option<RulesVersion>,
        _: &'a str,
    ) -> Result<RulesVersion, AdminError> {
        Err(node_only())
    }

    fn rules_validate(&self, text: &str) -> Result<String, Vec<RuleError>> {
        // The key secret does not affect validation.
        parse(UPLOADED_FILE_NAME, text, &KeySecret::new([0; 16])).map(|domain| domain.name.to_string())
    }

    fn rules_status(&self) -> RulesStatus {
        if let Some(own) = &self.own_rules {
            return (own.status)();
        }
        let book = self.book();
        let domains = book.iter().flat_map(|book| book.domains.values()).map(|domain| DomainStatus {
            name: domain.name.to_string(),
            rules: domain.rules.len(),
            overrides: domain.rules.iter().map(|rule| rule.overrides.len()).sum(),
        });
        let source = match self.stream.peer() {
            Some(peer) if peer.name.is_empty() => format!("the node at {}", peer.address),
            Some(peer) => format!("node {} at {}", peer.name, peer.address),
            None => "a node that can't be reached now".to_owned(),
        };
        RulesStatus {
            version: book.as_ref().map_or(RulesVersion(0), |book| book.version),
            source,
            domains: domains.collect(),
            errors: self.stream.rule_errors(),
            reloads_accepted: self.metrics.reloads_accepted(),
            reloads_refused: self.stream.counts().rules_refused,
        }
    }

    async fn status(&self) -> Status {
        let totals = self.metrics.totals();
        std::future::ready(Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            readiness: self.readiness(),
            uptime: SystemClock.boot().since(self.started),
            keys: self.authority.counts().keys,
            allowed: totals.allowed,
            over_limit: totals.over_limit,
            unavailable: totals.unavailable,
            state_hash: None,
            degraded: self.degraded(),
        })
        .await
    }

    async fn leases<'a>(&'a self, _: Option<&'a str>, _: u32) -> Result<LeasesStatus, AdminError> {
        Err(node_only())
    }

    async fn top_keys<'a>(&'a self, query: TopKeysQuery<'a>) -> Result<TopKeysStatus, AdminError> {
        read_top_keys(&self.top_keys, SystemClock.boot(), query).await
    }

    async fn overview(&self) -> Overview {
        Overview {
            name: self.name.clone(),
            role: ProcessRole::Edge,
            now: wall_time(),
            rules_version: self.book().map_or(RulesVersion(0), |book| book.version),
            status: self.status().await,
            nodes: Vec::new(),
            last_leader_change: None,
        }
    }

    async fn traffic(&self, count_max: u32, _: bool) -> TrafficStatus {
        let (rules, more) = self.traffic.read(usize::try_from(count_max).unwrap_or(usize::MAX));
        std::future::ready(TrafficStatus { rules, more, nodes: 1, nodes_unanswered: Vec::new() }).await
    }

    async fn regions(&self) -> Result<RegionsStatus, AdminError> {
        Err(node_only())
    }

    fn events(&self, after: u64, count_max: u32) -> EventsStatus {
        self.events.after(after, count_max)
    }

    /// Subscribes to the sequence number of the newest event.
    fn event_news(&self) -> watch::Receiver<u64> {
        self.events.subscribe()
    }

    fn metrics(&self) -> String {
        self.metrics.set_rules_status(&self.rules_status());
        let evicted_keys = 0;
        self.metrics.page(self.authority.counts().keys, evicted_keys)
    }

    async fn cluster(&self, _: bool) -> Result<ClusterStatus, AdminError> {
        Err(node_only())
    }

    fn audit(&self) -> Result<Vec<AuditEntry>, AdminError> {
        Err(node_only())
    }

    async fn move_leader<'a>(&'a self, _: ShardId, _: &'a str) -> Result<(), AdminError> {
        Err(node_only())
    }

    async fn set_standing<'a>(&'a self, _: &'a str, _: NodeState, _: &'a str) -> Result<(), AdminError> {
        Err(node_only())
    }

    /// Only a node can remove another from the member list.
    async fn forget<'a>(&'a self, _: &'a str, _: &'a str) -> Result<(), AdminError> {
        Err(node_only())
    }
}
