//! Derives operator events from two successive states of the control group.

use leasehold_control::Control;
use leasehold_front::events::EventKind;
use leasehold_model::{NodeId, ShardId};
use leasehold_placement::{Move, NodeState};
use leasehold_service::NewEvent;

/// The node's display name.
pub(super) fn name(control: Option<&Control>, node: NodeId) -> String {
    let record = control.and_then(|control| control.nodes().get(&node));
    record.map_or_else(|| format!("node {node}"), |record| record.name.to_string())
}

/// Membership changes, followed by replica moves.
pub(super) fn between(before: &Control, after: &Control) -> Vec<NewEvent> {
    let mut events = nodes(before, after);
    events.extend(moves(before, after));
    events
}

fn nodes(before: &Control, after: &Control) -> Vec<NewEvent> {
    let mut events = Vec::new();
    for (id, record) in after.nodes() {
        let what = match before.nodes().get(id) {
            None => (EventKind::NodeJoined, format!("{} joined the cluster", record.name)),
            Some(known) if known.standing != record.standing => {
                (EventKind::NodeStanding, format!("{} {}", record.name, standing(record.standing)))
            }
            Some(_) => continue,
        };
        events.push(NewEvent::new(what.0, what.1).node(&*record.name));
    }
    for (id, record) in before.nodes() {
        if !after.nodes().contains_key(id) {
            let text = format!("{} was forgotten", record.name);
            events.push(NewEvent::new(EventKind::NodeLeft, text).node(&*record.name));
        }
    }
    events
}

const fn standing(standing: NodeState) -> &'static str {
    match standing {
        NodeState::Active => "is active again",
        NodeState::Draining => "is draining: its leadership moves to other nodes",
        NodeState::Leaving => "is being decommissioned: its replicas move to other nodes",
        NodeState::Dead => "is dead: its replicas were moved or are being replaced",
    }
}

fn moves(before: &Control, after: &Control) -> Vec<NewEvent> {
    let mut events = Vec::new();
    for (shard, moving) in after.moves() {
        let same = |known: &Move| (known.to, known.from) == (moving.to, moving.from);
        if !before.moves().get(shard).is_some_and(same) {
            let text = format!("shard {}: a replica moves {}", shard.0, describe_move(after, moving));
            events.push(moved(EventKind::ShardMoving, *shard, moving, text, after));
        }
    }
    for (shard, moving) in before.moves() {
        if !after.moves().contains_key(shard) {
            let outcome = if is_complete(after, *shard, moving) { "is done" } else { "was given up" };
            let text = format!("shard {}: the move {} {outcome}", shard.0, describe_move(before, moving));
            events.push(moved(EventKind::ShardMoved, *shard, moving, text, after));
        }
    }
    events
}

fn moved(kind: EventKind, shard: ShardId, moving: &Move, text: String, control: &Control) -> NewEvent {
    let event = NewEvent::new(kind, text).shard(Some(shard.0));
    match moving.to.or(moving.from) {
        Some(node) => event.node(name(Some(control), node)),
        None => event,
    }
}

fn describe_move(control: &Control, moving: &Move) -> String {
    let name = |node| name(Some(control), node);
    match (moving.from, moving.to) {
        (Some(from), Some(to)) => format!("from {} to {}", name(from), name(to)),
        (None, Some(to)) => format!("to {}", name(to)),
        (Some(from), None) => format!("away from {}", name(from)),
        (None, None) => "of a replica".to_owned(),
    }
}

/// Whether the shard map reflects the move.
fn is_complete(control: &Control, shard: ShardId, moving: &Move) -> bool {
    let index = usize::try_from(shard.0).unwrap_or(usize::MAX);
    let Some(placement) = control.map().shards.get(index) else { return false };
    let came = moving.to.is_none_or(|to| placement.replicas.contains(&to));
    let left = moving.from.is_none_or(|from| !placement.replicas.contains(&from));
    came && left
}
