//! Network faults: partitions, and packet loss, duplication, delay and reordering.

use std::num::NonZeroU64;
use std::time::Duration;

use rand::rngs::SmallRng;

use super::directions;
use crate::net::Host;
use crate::scenario::{FaultSpec, OneWay, Parameter};
use crate::world::{World, pairs};

/// Partitions the targets from all other processes.
pub(super) fn cut(world: &World, targets: &[Host], one_way: Option<OneWay>) -> String {
    let (inbound, outbound) = directions(one_way);
    lost_packets_note(world);
    for other in world.hosts() {
        for target in targets.iter().filter(|_| !targets.contains(&other)) {
            if inbound {
                world.net.cut(world.peer_proxies(), other, *target);
            }
            if outbound {
                world.net.cut(world.peer_proxies(), *target, other);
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

/// Ends all partitions.
pub(super) fn end_partitions(world: &World) -> String {
    let note = lost_packets_note(world);
    world.net.end_partitions(world.peer_proxies());
    note
}

/// Applies the fault's loss and delay to every link.
pub(super) fn degrade(world: &World, spec: &FaultSpec, rng: &mut SmallRng) -> String {
    let mut percent = |parameter: Option<Parameter>| {
        u8::try_from(parameter.map_or(0, |parameter| parameter.sample_integer(rng)))
            .expect("scenarios say 50 at most")
    };
    let (loss, twice, late) =
        (percent(spec.loss_percent), percent(spec.duplicate_percent), percent(spec.reorder_percent));
    let mut ms = |parameter: Option<Parameter>| {
        Duration::from_millis(parameter.map_or(0, |parameter| parameter.sample_integer(rng)))
    };
    let (delay, jitter) = (ms(spec.delay_ms), ms(spec.jitter_ms));
    let Some(switch) = world.net.switch() else { return "the run has no network namespaces".to_owned() };
    switch.take_lost();
    for (from, to) in pairs(&world.hosts()) {
        switch.change(from, to, |link| {
            (link.loss_percent, link.duplicate_percent, link.reorder_percent) = (loss, twice, late);
            (link.delay, link.jitter) = (delay, jitter);
        });
    }
    format!("{loss} % lost, {twice} % duplicated, {late} % reordered; delay {delay:?}, jitter {jitter:?}")
}

pub(super) fn end_degradation(world: &World) -> String {
    let note = lost_packets_note(world);
    if let Some(switch) = world.net.switch() {
        switch.change_all(|link| {
            *link = crate::net::LinkFaults {
                cut: link.cut,
                kbit_per_s: link.kbit_per_s,
                ..crate::net::LinkFaults::default()
            }
        });
    }
    world.apply_region_delays();
    note
}

/// Reports the packets lost since the last call, which shows whether a fault had any effect.
fn lost_packets_note(world: &World) -> String {
    world.net.switch().map_or_else(String::new, |switch| format!("{} packets were lost", switch.take_lost()))
}

/// Limits each direction of each link of the targets. 0 lifts the limit.
pub(super) fn limit_bandwidth(world: &World, targets: &[Host], kbit_per_s: u64) -> String {
    let dropped = lost_packets_note(world);
    for (from, to) in pairs(&world.hosts()) {
        if let Some(switch) = world.net.switch()
            && (targets.contains(&from) || targets.contains(&to))
        {
            switch.change(from, to, |link| link.kbit_per_s = NonZeroU64::new(kbit_per_s));
        }
    }
    if kbit_per_s == 0 { dropped } else { format!("{kbit_per_s} kbit/s on each of its links") }
}
