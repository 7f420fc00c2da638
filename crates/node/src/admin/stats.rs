//! Aggregates the statistics of all cluster nodes for the admin API.
//!
//! Invariant: peers are queried at most about once a second, however many operators are watching. A node that does not
//! respond is reported as such.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use leasehold_cluster::{Clocks, MemberQuery, MemberReply, Phase};
use leasehold_control::NodeRecord;
use leasehold_decide::Decider as _;
use leasehold_front::events::EventKind;
use leasehold_front::overview::{
    ClockOffset, LeaseFlow, NodeSummary, Overview, ProcessRole, RegionStatus, RegionsStatus,
};
use leasehold_front::traffic::{RuleTraffic, TRAFFIC_MAX, TRAFFIC_STEPS, TrafficStatus};
use leasehold_front::{AdminError, Status};
use leasehold_model::{BootTime, Nanos, NodeId};
use leasehold_placement::NodeState;
use leasehold_service::busiest_first;
use leasehold_wire::lease::Verdicts;
use leasehold_wire::peer::{StatsReply, StatsRequest};

use crate::authority::NodeAuthority;
use crate::clock;
use crate::core::Core;
use crate::metrics::Totals;
use crate::rules::RuleStore;

/// How long the peers' responses are cached.
const CACHE_TTL: Nanos = Nanos::from_millis(900);

/// The peers' latest responses.
#[derive(Debug, Default)]
pub(crate) struct StatsCache(tokio::sync::Mutex<Option<(BootTime, Vec<MemberStats>)>>);

/// One member's response.
#[derive(Clone, Debug)]
struct MemberStats {
    node: NodeId,
    name: String,
    /// `None`: the member did not respond.
    stats: Option<StatsReply>,
}

impl<A: NodeAuthority> Core<A> {
    /// Handles a peer's request for this node's statistics.
    pub(crate) fn handle_stats_request(&self, request: Bytes) -> Option<Bytes> {
        let StatsRequest { rules_max } = StatsRequest::decode(request).ok()?;
        let reply = self.own_stats(rules_max).encode();
        let RuleStore::Cluster { rules, .. } = &self.rule_store else { return Some(reply) };
        // With `--follow-rules`, nodes compare digests of their rule files.
        let digest = rules.rule_file_sync.get().and_then(|sync| sync.digest());
        Some(digest.map(|digest| digest.append_to(&reply)).unwrap_or(reply))
    }

    fn own_stats(&self, rules_max: u32) -> StatsReply {
        let (rules, more_rules) = self.traffic.read(usize::try_from(rules_max).unwrap_or(usize::MAX));
        let verdicts = self.verdicts();
        let far_checks = match &self.rule_store {
            RuleStore::Cluster { cluster, .. } => cluster.cross_region_checks(),
            RuleStore::Files(_) => 0,
        };
        StatsReply {
            far_checks,
            verdicts,
            rules_version: self.rules.version(),
            // The tokens that this node has leased, sub-leased and returned since it started.
            flow: LeaseFlow { decisions: decisions(verdicts), ..self.authority.lease_flow() },
            rules,
            more_rules,
        }
    }

    fn verdicts(&self) -> Verdicts {
        self.metrics.sidecar_streams().reported_decisions.lock().verdicts_with(self.metrics.totals())
    }

    /// What each reachable node and its sidecars have decided, by the node's name.
    pub(crate) async fn verdicts_by_node(&self) -> BTreeMap<String, Verdicts> {
        let others = self
            .other_members_stats()
            .await
            .into_iter()
            .filter_map(|member| Some((member.name, member.stats?.verdicts)));
        others.chain([(self.own_id_and_name().1, self.verdicts())]).collect()
    }

    /// The checks that each region's reachable nodes have sent to other regions, by the region's name.
    pub(crate) async fn cross_region_checks_by_region(&self) -> BTreeMap<String, u64> {
        let others = self
            .other_members_stats()
            .await
            .into_iter()
            .filter_map(|member| Some((member.node, member.stats?)));
        let (records, mut sums) = (self.node_records(), BTreeMap::<String, u64>::new());
        for (node, stats) in others.chain(self.own_id_and_name().0.map(|me| (me, self.own_stats(0)))) {
            if let Some(record) = records.get(&node) {
                let sum = sums.entry(record.region.to_string()).or_default();
                *sum = sum.saturating_add(stats.far_checks);
            }
        }
        sums
    }

    /// The statistics of the other members, from the cache if it is fresh.
    async fn other_members_stats(&self) -> Vec<MemberStats> {
        let mut cache = self.peer_stats.0.lock().await;
        if let Some((at, members)) = &*cache
            && clock::boot().since(*at) < CACHE_TTL
        {
            return members.clone();
        }
        let request = StatsRequest { rules_max: TRAFFIC_MAX }.encode();
        // `Figures` is the query for a node's statistics.
        let responses = self.authority.query_members(MemberQuery::Figures, request).await;
        let members: Vec<_> = responses.into_iter().map(member).collect();
        *cache = Some((clock::boot(), members.clone()));
        members
    }

    /// A summary of this process and its peers, for the status page.
    pub(crate) async fn build_overview(&self) -> Overview {
        let others = self.other_members_stats().await;
        let (me, name) = self.own_id_and_name();
        let own = NodeSummary {
            id: me.unwrap_or(NodeId(0)),
            name: name.clone(),
            answers: true,
            rules_version: Some(self.rules.version()),
            clock: Some(ClockOffset { micros: 0, error_micros: 0 }),
        };
        let clocks = self.clock_offsets();
        let others = others.into_iter().map(|member| node_summary(member, &clocks));
        let mut nodes: Vec<_> = me.map(|_| own).into_iter().chain(others).collect();
        nodes.sort_by(|a, b| (&a.name, a.id).cmp(&(&b.name, b.id)));
        Overview {
            name,
            role: if me.is_some() { ProcessRole::Node } else { ProcessRole::Alone },
            now: clock::wall(),
            rules_version: self.rules.version(),
            status: self.own_status(),
            nodes,
            last_leader_change: self.events.last(|event| event.kind == EventKind::LeaderChanged),
        }
    }

    /// This node's status without the state hash, which needs a scan of all counters.
    pub(crate) fn own_status(&self) -> Status {
        let Totals { allowed, over_limit, unavailable } = self.metrics.totals();
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            readiness: self.readiness(),
            uptime: clock::boot().since(self.started),
            keys: self.authority.key_counts().keys,
            allowed,
            over_limit,
            unavailable,
            state_hash: None,
            degraded: self.key_bound_alarm.degraded(clock::boot()),
        }
    }

    fn own_id_and_name(&self) -> (Option<NodeId>, String) {
        let RuleStore::Cluster { cluster, .. } = &self.rule_store else { return (None, String::new()) };
        let me = cluster.node();
        let name = self.record_of(me).map(|record| record.name.to_string());
        (Some(me), name.unwrap_or_else(|| format!("node {me}")))
    }

    /// The peers' last measured clock offsets.
    fn clock_offsets(&self) -> Clocks {
        match &self.rule_store {
            RuleStore::Cluster { cluster, .. } => cluster.clocks(),
            RuleStore::Files(_) => Clocks::new(),
        }
    }

    fn node_records(&self) -> BTreeMap<NodeId, NodeRecord> {
        let RuleStore::Cluster { cluster, .. } = &self.rule_store else { return BTreeMap::new() };
        match &*cluster.phase().borrow() {
            Phase::Member(control) => control.nodes().clone(),
            Phase::Waiting(_) => BTreeMap::new(),
        }
    }

    fn record_of(&self, node: NodeId) -> Option<NodeRecord> {
        self.node_records().remove(&node)
    }

    /// Recent verdicts per rule, for the cluster or only for this node.
    pub(crate) async fn traffic_status(&self, rules_max: u32, this_node_only: bool) -> TrafficStatus {
        let others = if this_node_only { Vec::new() } else { self.other_members_stats().await };
        let own = self.own_stats(TRAFFIC_MAX);
        let rules_max = usize::try_from(rules_max).unwrap_or(usize::MAX);
        merge_traffic(own, others, rules_max)
    }

    /// The nodes, round-trip time and lease statistics of each region.
    pub(crate) async fn regions_status(&self) -> Result<RegionsStatus, AdminError> {
        let RuleStore::Cluster { cluster, .. } = &self.rule_store else { return Err(AdminError::Alone) };
        let (me, records) = (cluster.node(), self.node_records());
        let own = MemberStats { node: me, name: String::new(), stats: Some(self.own_stats(0)) };
        let all: Vec<_> = self.other_members_stats().await.into_iter().chain([own]).collect();
        let round_trips = cluster.round_trips().into_iter().collect();
        Ok(by_region(me, &records, &all, &round_trips))
    }
}

fn decisions(Verdicts { allowed, over_limit, unavailable }: Verdicts) -> u64 {
    allowed.saturating_add(over_limit).saturating_add(unavailable)
}

fn member(response: MemberReply) -> MemberStats {
    let stats = response.answer.and_then(|answer| StatsReply::decode(answer).ok());
    MemberStats { node: response.node, name: response.name.to_string(), stats }
}

fn node_summary(member: MemberStats, clocks: &Clocks) -> NodeSummary {
    NodeSummary {
        id: member.node,
        name: member.name,
        answers: member.stats.is_some(),
        rules_version: member.stats.map(|stats| stats.rules_version),
        clock: clocks.get(&member.node).map(|(_, offset)| in_micros(*offset)),
    }
}

fn in_micros(leasehold_cluster::ClockOffset { nanos, error }: leasehold_cluster::ClockOffset) -> ClockOffset {
    ClockOffset { micros: nanos / 1_000, error_micros: u64::try_from(error.as_micros()).unwrap_or(u64::MAX) }
}

/// Drops all but the latest [`TRAFFIC_STEPS`] time steps.
fn truncate_steps(mut rule: RuleTraffic) -> RuleTraffic {
    let skipped = rule.steps.len().saturating_sub(TRAFFIC_STEPS);
    rule.steps.drain(..skipped);
    rule
}

/// Sums the nodes' traffic per rule. Time series are aligned at their newest step, because nodes start at different times.
fn merge_traffic(own: StatsReply, others: Vec<MemberStats>, rules_max: usize) -> TrafficStatus {
    let mut nodes_unanswered = Vec::new();
    let mut replies = vec![own];
    for other in others {
        match other.stats {
            Some(stats) => replies.push(stats),
            None => nodes_unanswered.push(other.name),
        }
    }
    let (nodes, mut more) =
        (u32::try_from(replies.len()).unwrap_or(u32::MAX), replies.iter().any(|one| one.more_rules));
    let mut rules: BTreeMap<(String, String), RuleTraffic> = BTreeMap::new();
    for rule in replies.into_iter().flat_map(|stats| stats.rules).map(truncate_steps) {
        let sum = rules.entry((rule.domain.clone(), rule.rule.clone())).or_insert_with(|| RuleTraffic {
            domain: rule.domain.clone(),
            rule: rule.rule.clone(),
            ..RuleTraffic::default()
        });
        add(sum, rule);
    }
    let mut rules: Vec<_> = rules.into_values().collect();
    busiest_first(&mut rules);
    more |= rules.len() > rules_max;
    rules.truncate(rules_max);
    TrafficStatus { rules, more, nodes, nodes_unanswered }
}

fn add(sum: &mut RuleTraffic, rule: RuleTraffic) {
    sum.shadow |= rule.shadow;
    sum.allowed = sum.allowed.saturating_add(rule.allowed);
    sum.denied = sum.denied.saturating_add(rule.denied);
    sum.degraded = sum.degraded.saturating_add(rule.degraded);
    let (mut longer, mut shorter) = (std::mem::take(&mut sum.steps), rule.steps);
    if longer.len() < shorter.len() {
        std::mem::swap(&mut longer, &mut shorter);
    }
    for (step, more) in longer.iter_mut().rev().zip(shorter.iter().rev()) {
        step.allowed = step.allowed.saturating_add(more.allowed);
        step.denied = step.denied.saturating_add(more.denied);
    }
    sum.steps = longer;
}

/// Sums the nodes' statistics per region, without dead nodes.
fn by_region(
    me: NodeId,
    records: &BTreeMap<NodeId, NodeRecord>,
    members: &[MemberStats],
    round_trips: &BTreeMap<NodeId, Duration>,
) -> RegionsStatus {
    let mut regions: BTreeMap<&str, RegionStatus> = BTreeMap::new();
    let mut answered: BTreeSet<NodeId> = BTreeSet::new();
    let living = || records.values().filter(|record| record.standing != NodeState::Dead);
    for record in living() {
        let region = regions.entry(&*record.region).or_default();
        region.nodes += 1;
        // A node's round trip to itself is meaningless.
        let took = round_trips.get(&record.id).filter(|_| record.id != me).copied();
        region.round_trip = region.round_trip.into_iter().chain(took).min();
        let stats =
            members.iter().find(|member| member.node == record.id).and_then(|member| member.stats.as_ref());
        if let Some(stats) = stats {
            answered.insert(record.id);
            region.answered += 1;
            region.flow = region.flow.plus(stats.flow);
        }
    }
    let here = records.get(&me).map(|record| record.region.to_string()).unwrap_or_default();
    let unresponsive = living().filter(|record| !answered.contains(&record.id));
    let nodes_unanswered = unresponsive.map(|record| record.name.to_string()).collect();
    let regions = regions.into_iter().map(|(name, region)| RegionStatus { name: name.to_owned(), ..region });
    RegionsStatus { here, regions: regions.collect(), nodes_unanswered }
}

#[cfg(test)]
mod tests;
