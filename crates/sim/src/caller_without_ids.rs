//! A caller without request ids, whose checks leaders may answer from memory.
//!
//! It checks one counter for a while, and sometimes requests nearly the whole capacity. That request
//! over-admits if a crash has lost usage.

use crate::clocks::MILLI;
use crate::ctx::{Ctx, Event, Message};
use crate::net::Endpoint;
use crate::plan::WRITE_BEHIND_KEY_COUNT;

/// Sends one check of the counter with index `key`, and schedules the next, until all traffic stops. The plan's first
/// [`WRITE_BEHIND_KEY_COUNT`] counters are meant for this caller.
pub(crate) fn send(key: usize, ctx: &mut Ctx) {
    if ctx.now >= ctx.plan.traffic_ends_at {
        return;
    }
    let next = if ctx.rng.chance_per_mille(300) { ctx.rng.index(WRITE_BEHIND_KEY_COUNT) } else { key };
    let pause = ctx.rng.below(40 * MILLI);
    ctx.schedule(ctx.now + pause, Event::CheckWithoutId { key: next });
    let planned = &ctx.plan.keys[key];
    let is_large = ctx.rng.chance_per_mille(150);
    let cap = planned.limit_by_rule_set[0].cap();
    let cost = if is_large { cap - ctx.rng.below(cap.min(8)) } else { ctx.rng.between(1, 3) };
    let mut costs = vec![(key, cost)];
    if next != key && ctx.rng.chance_per_mille(200) {
        costs.push((next, 1));
    }
    let node = Endpoint::Node(ctx.rng.index(ctx.plan.nodes));
    let region = Some(ctx.net.region(node));
    let costs =
        costs.into_iter().map(|(index, cost)| (ctx.plan.key_in_region(index, region), cost)).collect();
    ctx.send(Endpoint::Client(0), node, Message::Check { id: None, costs });
}
