//! The shard map that the planner moves replicas towards.
//!
//! Invariant: a target is kept until it is reached or its inputs change. Many maps are equally balanced, and one that is
//! computed halfway can reverse the moves made so far. Losing the target costs only a few extra moves.

use std::collections::BTreeSet;
use std::sync::Arc;

use leasehold_model::NodeId;
use leasehold_placement::{Member, NodeState, ShardMap, assign, implicit_home, with_next_homes};

use super::view::PlannerInput;

/// The target of earlier passes, and what it was computed from.
#[derive(Debug, Default)]
pub(crate) struct Target(Option<(Inputs, ShardMap)>);

/// What decides whether a map is a valid target.
#[derive(Debug, PartialEq, Eq)]
struct Inputs {
    /// Draining members count as active, because they keep their replicas.
    eligible: Vec<Member>,
    overdue: BTreeSet<NodeId>,
    homes: Vec<Option<Arc<str>>>,
    implicit_home: Option<Arc<str>>,
}

impl Target {
    /// The map to move towards from `current`. Only its replicas are meaningful.
    pub(super) fn update(&mut self, view: &PlannerInput<'_>, current: &ShardMap) -> Option<ShardMap> {
        let inputs = Inputs::of(view, current);
        let is_reached = |target: &ShardMap| {
            target.shards.iter().zip(&current.shards).all(|(target, now)| target.replicas == now.replicas)
        };
        if self.0.as_ref().is_none_or(|(known, target)| *known != inputs || is_reached(target)) {
            self.0 = target_map(view, current).map(|target| (inputs, target));
        }
        self.0.as_ref().map(|(_, target)| target.clone())
    }
}

impl Inputs {
    fn of(view: &PlannerInput<'_>, current: &ShardMap) -> Self {
        let members = view.control.members();
        let eligible = || members.iter().filter(|member| member.eligible());
        Self {
            eligible: eligible()
                .map(|member| Member { standing: NodeState::Active, ..member.clone() })
                .collect(),
            overdue: eligible().map(|member| member.id).filter(|node| view.is_overdue(*node)).collect(),
            homes: current.shards.iter().map(|placement| placement.home.clone()).collect(),
            implicit_home: implicit_home(current, &members),
        }
    }
}

/// An overdue node that could not be replaced keeps the replicas of shards whose home is its region, and no others.
/// In an implicit home, it gives them up only to other nodes of that region.
fn target_map(view: &PlannerInput<'_>, current: &ShardMap) -> Option<ShardMap> {
    let (layout, members) = (view.control.layout()?, view.control.members());
    let homes = with_next_homes(current, &members, layout.replicas);
    let mut target = assign(&layout, &members, &homes).ok()?;
    let overdue = members.iter().filter(|member| member.eligible() && view.is_overdue(member.id));
    let short_regions: BTreeSet<_> = overdue.map(|member| &member.region).collect();
    if !short_regions.is_empty() {
        let mut substitutes = view.members_without_overdue();
        if let Some(home) = implicit_home(current, &members).filter(|home| short_regions.contains(home)) {
            substitutes.retain(|member| member.region == home);
        }
        let without_overdue = assign(&layout, &substitutes, &homes).ok()?;
        for (placement, other) in target.shards.iter_mut().zip(without_overdue.shards) {
            if placement.home.as_ref().is_none_or(|home| !short_regions.contains(home)) {
                *placement = other;
            }
        }
    }
    Some(target)
}
