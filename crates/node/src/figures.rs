//! What the nodes of a cluster count, put together for an operator who looks at one of them.
//!
//! Invariant: other nodes are asked at most about once a second, however many look; who doesn't answer is told as such.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use leasehold_cluster::{Clocks, Phase, Question, Told};
use leasehold_control::NodeRecord;
use leasehold_decide::Decider as _;
use leasehold_front::events::EventKind;
use leasehold_front::overview::{
    ClockOffset, LeaseFlow, NodeGlance, Overview, ProcessRole, RegionStatus, RegionsStatus,
};
use leasehold_front::traffic::{RuleTraffic, TRAFFIC_MAX, TRAFFIC_STEPS, TrafficStatus};
use leasehold_front::{AdminError, Status};
use leasehold_model::{BootTime, Nanos, NodeId};
use leasehold_placement::Standing;
use leasehold_service::busiest_first;
use leasehold_wire::lease::Verdicts;
use leasehold_wire::peer::{FiguresReply, FiguresRequest};

use crate::authority::NodeAuthority;
use crate::clock;
use crate::core::Core;
use crate::metrics::Totals;
use crate::rules::Keeper;

/// What was answered is told again for so long.
const FRESH_FOR: Nanos = Nanos::from_millis(900);

/// What the other nodes said last.
#[derive(Debug, Default)]
pub(crate) struct Figures(tokio::sync::Mutex<Option<(BootTime, Vec<MemberFigures>)>>);

/// What another node said.
#[derive(Clone, Debug)]
struct MemberFigures {
    node: NodeId,
    name: String,
    /// `None`: nothing.
    said: Option<FiguresReply>,
}

impl<A: NodeAuthority> Core<A> {
    /// The answer to another node that asks what is counted here.
    pub(crate) fn tell_figures(&self, request: Bytes) -> Option<Bytes> {
        let FiguresRequest { rules_max } = FiguresRequest::decode(request).ok()?;
        let reply = self.own_figures(rules_max).encode();
        let Keeper::Cluster { rules, .. } = &self.keeper else { return Some(reply) };
        let digest = rules.follower.get().and_then(|follower| follower.digest());
        Some(digest.map(|digest| digest.append_to(&reply)).unwrap_or(reply))
    }

    fn own_figures(&self, rules_max: u32) -> FiguresReply {
        let (rules, more_rules) = self.traffic.read(usize::try_from(rules_max).unwrap_or(usize::MAX));
        let verdicts = self.verdicts();
        let far_checks = match &self.keeper {
            Keeper::Cluster { cluster, .. } => cluster.far_checks(),
            Keeper::Files(_) => 0,
        };
        FiguresReply {
            far_checks,
            verdicts,
            rules_version: self.rules.version(),
            flow: LeaseFlow { decisions: decisions(verdicts), ..self.authority.flow() },
            rules,
            more_rules,
        }
    }

    fn verdicts(&self) -> Verdicts {
        self.metrics.leases().decisions.lock().verdicts_with(self.metrics.totals())
    }

    /// What each reachable node and its sidecars have decided, by the node's name.
    pub(crate) async fn verdicts_by_node(&self) -> BTreeMap<String, Verdicts> {
        let others =
            self.others().await.into_iter().filter_map(|member| Some((member.name, member.said?.verdicts)));
        others.chain([(self.own_name().1, self.verdicts())]).collect()
    }

    /// The checks that each region's reachable nodes have sent to other regions, by the region's name.
    pub(crate) async fn far_checks_by_region(&self) -> BTreeMap<String, u64> {
        let others = self.others().await.into_iter().filter_map(|member| Some((member.node, member.said?)));
        let (records, mut sums) = (self.records(), BTreeMap::<String, u64>::new());
        for (node, said) in others.chain(self.own_name().0.map(|me| (me, self.own_figures(0)))) {
            if let Some(record) = records.get(&node) {
                let sum = sums.entry(record.region.to_string()).or_default();
                *sum = sum.saturating_add(said.far_checks);
            }
        }
        sums
    }

    /// What the other nodes count.
    async fn others(&self) -> Vec<MemberFigures> {
        let mut known = self.figures.0.lock().await;
        if let Some((at, said)) = &*known
            && clock::boot().since(*at) < FRESH_FOR
        {
            return said.clone();
        }
        let request = FiguresRequest { rules_max: TRAFFIC_MAX }.encode();
        let told = self.authority.ask_members(Question::Figures, request).await;
        let said: Vec<_> = told.into_iter().map(member).collect();
        *known = Some((clock::boot(), said.clone()));
        said
    }

    /// This process at a glance.
    pub(crate) async fn glance(&self) -> Overview {
        let others = self.others().await;
        let (me, name) = self.own_name();
        let own = NodeGlance {
            id: me.unwrap_or(NodeId(0)),
            name: name.clone(),
            answers: true,
            rules_version: Some(self.rules.version()),
            clock: Some(ClockOffset { micros: 0, error_micros: 0 }),
        };
        let clocks = self.clocks();
        let others = others.into_iter().map(|member| glance(member, &clocks));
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

    /// In numbers, without what takes a walk over all counters.
    pub(crate) fn own_status(&self) -> Status {
        let Totals { allowed, over_limit, unavailable } = self.metrics.totals();
        Status {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            readiness: self.readiness(),
            uptime: clock::boot().since(self.started),
            keys: self.authority.holdings().keys,
            allowed,
            over_limit,
            unavailable,
            state_hash: None,
            degraded: self.key_bound.degraded(clock::boot()),
        }
    }

    fn own_name(&self) -> (Option<NodeId>, String) {
        let Keeper::Cluster { cluster, .. } = &self.keeper else { return (None, String::new()) };
        let me = cluster.node();
        let name = self.record_of(me).map(|record| record.name.to_string());
        (Some(me), name.unwrap_or_else(|| format!("node {me}")))
    }

    /// The other nodes' clocks, as they were last compared with this one's.
    fn clocks(&self) -> Clocks {
        match &self.keeper {
            Keeper::Cluster { cluster, .. } => cluster.clocks(),
            Keeper::Files(_) => Clocks::new(),
        }
    }

    fn records(&self) -> BTreeMap<NodeId, NodeRecord> {
        let Keeper::Cluster { cluster, .. } = &self.keeper else { return BTreeMap::new() };
        match &*cluster.phase().borrow() {
            Phase::Member(control) => control.nodes().clone(),
            Phase::Waiting(_) => BTreeMap::new(),
        }
    }

    fn record_of(&self, node: NodeId) -> Option<NodeRecord> {
        self.records().remove(&node)
    }

    /// What the rules said of late, at all nodes or at this one.
    pub(crate) async fn rules_over_time(&self, most: u32, this_node: bool) -> TrafficStatus {
        let others = if this_node { Vec::new() } else { self.others().await };
        let own = self.own_figures(TRAFFIC_MAX);
        let most = usize::try_from(most).unwrap_or(usize::MAX);
        together(own, others, most)
    }

    /// Regions, and what leases flow between them.
    pub(crate) async fn regions_now(&self) -> Result<RegionsStatus, AdminError> {
        let Keeper::Cluster { cluster, .. } = &self.keeper else { return Err(AdminError::Alone) };
        let (me, records) = (cluster.node(), self.records());
        let own = MemberFigures { node: me, name: String::new(), said: Some(self.own_figures(0)) };
        let all: Vec<_> = self.others().await.into_iter().chain([own]).collect();
        let round_trips = cluster.round_trips().into_iter().collect();
        Ok(by_region(me, &records, &all, &round_trips))
    }
}

fn decisions(Verdicts { allowed, over_limit, unavailable }: Verdicts) -> u64 {
    allowed.saturating_add(over_limit).saturating_add(unavailable)
}

fn member(told: Told) -> MemberFigures {
    let said = told.answer.and_then(|answer| FiguresReply::decode(answer).ok());
    MemberFigures { node: told.node, name: told.name.to_string(), said }
}

fn glance(member: MemberFigures, clocks: &Clocks) -> NodeGlance {
    NodeGlance {
        id: member.node,
        name: member.name,
        answers: member.said.is_some(),
        rules_version: member.said.map(|said| said.rules_version),
        clock: clocks.get(&member.node).map(|(_, offset)| in_micros(*offset)),
    }
}

fn in_micros(leasehold_cluster::ClockOffset { nanos, error }: leasehold_cluster::ClockOffset) -> ClockOffset {
    ClockOffset { micros: nanos / 1_000, error_micros: u64::try_from(error.as_micros()).unwrap_or(u64::MAX) }
}

/// What a node says of a rule, without more steps than are shown.
fn in_bounds(mut rule: RuleTraffic) -> RuleTraffic {
    let skipped = rule.steps.len().saturating_sub(TRAFFIC_STEPS);
    rule.steps.drain(..skipped);
    rule
}

/// What all nodes count, rule by rule. Steps are laid upon each other from the newest back: nodes begin theirs at moments of
/// their own.
fn together(own: FiguresReply, others: Vec<MemberFigures>, most: usize) -> TrafficStatus {
    let mut nodes_unanswered = Vec::new();
    let mut said = vec![own];
    for other in others {
        match other.said {
            Some(figures) => said.push(figures),
            None => nodes_unanswered.push(other.name),
        }
    }
    let (nodes, mut more) =
        (u32::try_from(said.len()).unwrap_or(u32::MAX), said.iter().any(|one| one.more_rules));
    let mut rules: BTreeMap<(String, String), RuleTraffic> = BTreeMap::new();
    for rule in said.into_iter().flat_map(|figures| figures.rules).map(in_bounds) {
        let sum = rules.entry((rule.domain.clone(), rule.rule.clone())).or_insert_with(|| RuleTraffic {
            domain: rule.domain.clone(),
            rule: rule.rule.clone(),
            ..RuleTraffic::default()
        });
        add(sum, rule);
    }
    let mut rules: Vec<_> = rules.into_values().collect();
    busiest_first(&mut rules);
    more |= rules.len() > most;
    rules.truncate(most);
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

/// Sums what nodes said by their regions. Dead ones are in none.
fn by_region(
    me: NodeId,
    records: &BTreeMap<NodeId, NodeRecord>,
    said: &[MemberFigures],
    round_trips: &BTreeMap<NodeId, Duration>,
) -> RegionsStatus {
    let mut regions: BTreeMap<&str, RegionStatus> = BTreeMap::new();
    let mut answered: BTreeSet<NodeId> = BTreeSet::new();
    let living = || records.values().filter(|record| record.standing != Standing::Dead);
    for record in living() {
        let region = regions.entry(&*record.region).or_default();
        region.nodes += 1;
        // From this node to itself it takes no time that would say anything.
        let took = round_trips.get(&record.id).filter(|_| record.id != me).copied();
        region.round_trip = region.round_trip.into_iter().chain(took).min();
        let figures = said.iter().find(|said| said.node == record.id).and_then(|said| said.said.as_ref());
        if let Some(figures) = figures {
            answered.insert(record.id);
            region.answered += 1;
            region.flow = region.flow.plus(figures.flow);
        }
    }
    let here = records.get(&me).map(|record| record.region.to_string()).unwrap_or_default();
    let silent = living().filter(|record| !answered.contains(&record.id));
    let nodes_unanswered = silent.map(|record| record.name.to_string()).collect();
    let regions = regions.into_iter().map(|(name, region)| RegionStatus { name: name.to_owned(), ..region });
    RegionsStatus { here, regions: regions.collect(), nodes_unanswered }
}

#[cfg(test)]
mod tests;
