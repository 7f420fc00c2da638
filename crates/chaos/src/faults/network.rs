//! Network faults: partitions, and packet loss, duplication, delay and reordering.

use std::time::Duration;

use rand::rngs::SmallRng;

use super::directions;
use crate::net::Place;
use crate::scenario::{Drawn, FaultSpec, OneWay};
use crate::world::{World, pairs};

/// Partitions the targets from all other processes.
pub(super) fn cut(world: &World, targets: &[Place], one_way: Option<OneWay>) -> String {
    let (hears_none, heard_by_none) = directions(one_way);
    lost(world);
    for other in world.places() {
        for target in targets.iter().filter(|_| !targets.contains(&other)) {
            if hears_none {
                world.net.cut(world.peers(), other, *target);
            }
            if heard_by_none {
                world.net.cut(world.peers(), *target, other);
            }
        }
    }
    match one_way {
        None => "both directions",
        Some(OneWay::In) => "inbound",
        Some(OneWay::Out) => "outbound",
    }
    .to_owned()
}

pub(super) fn join(world: &World) -> String {
    let note = lost(world);
    world.net.join_all(world.peers());
    note
}

/// Applies the fault's loss and delay to every link.
pub(super) fn weather(world: &World, spec: &FaultSpec, chance: &mut SmallRng) -> String {
    let mut percent = |drawn: Option<Drawn>| {
        u8::try_from(drawn.map_or(0, |drawn| drawn.draw_whole(chance))).expect("scenarios say 50 at most")
    };
    let (loss, twice, late) =
        (percent(spec.loss_percent), percent(spec.duplicate_percent), percent(spec.reorder_percent));
    let mut ms =
        |drawn: Option<Drawn>| Duration::from_millis(drawn.map_or(0, |drawn| drawn.draw_whole(chance)));
    let (delay, jitter) = (ms(spec.delay_ms), ms(spec.jitter_ms));
    let Some(switch) = world.net.switch() else { return "no network of our own".to_owned() };
    switch.take_lost();
    for (from, to) in pairs(&world.places()) {
        switch.change(from, to, |way| {
            (way.loss_percent, way.duplicate_percent, way.reorder_percent) = (loss, twice, late);
            (way.delay, way.jitter) = (delay, jitter);
        });
    }
    format!("{loss} % lost, {twice} % duplicated, {late} % reordered; delay {delay:?}, jitter {jitter:?}")
}

pub(super) fn clear(world: &World) -> String {
    let note = lost(world);
    if let Some(switch) = world.net.switch() {
        switch.change_all(|way| *way = crate::net::Way { cut: way.cut, ..crate::net::Way::default() });
    }
    world.lengthen_ways();
    note
}

/// Reports the packets lost since the last call, which shows whether a fault had any effect.
fn lost(world: &World) -> String {
    world.net.switch().map_or_else(String::new, |switch| format!("{} packets were lost", switch.take_lost()))
}
