//! Computes the actions of one planner pass. Pure.

use std::sync::Arc;

use leasehold_consensus::types::GroupId;
use leasehold_control::{Command, RulesChange};
use leasehold_limit::rules::unsupported_at;
use leasehold_model::RulesVersion;
use leasehold_wire::peer::{BootstrapRecord, Change};

use crate::membership::reconcile::first_map;

use super::target::Target;
use super::view::{Action, PlannerInput};
use super::{members, moves};

/// The planner's name in the audit log.
pub(super) const PLANNER_AUTHOR: &str = "the planner";

/// Returns no action if the cluster has converged or the planner has to wait.
pub(crate) fn decide(view: &PlannerInput<'_>, target: &mut Target) -> Vec<Action> {
    if view.control.cluster().is_none() {
        return view.bootstrap_record.and_then(create).map(Action::Propose).into_iter().collect();
    }
    let mut actions: Vec<Action> = initial_rules(view).into_iter().map(Action::Propose).collect();
    actions.extend(members::declare_unreachable_dead(view).map(Action::Propose));
    actions.extend(members::finish_decommissions(view).into_iter().map(Action::Propose));
    actions.extend(members::control_group_changes(view));
    actions.extend(moves::shard_actions(view, target));
    actions
}

fn create(bootstrap_record: &BootstrapRecord) -> Option<Command> {
    let map = first_map(bootstrap_record)?;
    Some(Command::Create {
        cluster: bootstrap_record.cluster.clone(),
        nodes: bootstrap_record.founders.clone(),
        map,
    })
}

/// Installs the configured initial rules that are still missing, unless the rules have been changed in any other way.
fn initial_rules(view: &PlannerInput<'_>) -> Vec<Command> {
    let RulesVersion(version) = view.control.rules_version();
    let known = view.control.rules();
    let configured_text =
        |domain: &str| view.rules.iter().find(|(name, _)| **name == *domain).map(|(_, text)| text);
    let only_initial_rules = known.iter().all(|(domain, rules)| configured_text(domain) == Some(&rules.text));
    if !only_initial_rules || usize::try_from(version).ok() != Some(known.len()) {
        return Vec::new();
    }
    if known.len() < view.rules.len() && unsupported_at(view.control.feature_level(), view.rules).is_some() {
        return Vec::new();
    }
    let missing = view.rules.iter().filter(|(domain, _)| !known.contains_key(domain));
    let change = |(expected, (domain, text)): (u64, &(Arc<str>, Arc<str>))| {
        Command::Rules(RulesChange {
            domain: domain.clone(),
            text: Some(text.clone()),
            expected: Some(RulesVersion(expected)),
            by: "the configuration".into(),
        })
    };
    (version..).zip(missing).map(change).collect()
}

pub(super) fn request_to_leader(view: &PlannerInput<'_>, group: GroupId, change: Change) -> Option<Action> {
    Some(Action::RequestChange { group, leader: view.groups.get(&group)?.leader, change })
}
