//! Network faults: partitions, and packet loss, duplication, delay and reordering.
//!
//! In network namespaces, every packet passes through the *packet switch* of the harness. On loopback, nodes
//! connect through *peer proxies*, which can only cut or delay a connection.

use std::num::NonZeroU64;
use std::time::Duration;

use rand::rngs::SmallRng;

use super::{ReportNote, directions};
use crate::net::Host;
use crate::scenario::{FaultSpec, NumberOrRange, OneWay};
use crate::testbed::{Testbed, pairs};

/// Partitions the targets from all other processes.
pub(super) fn cut(testbed: &Testbed, targets: &[Host], one_way: Option<OneWay>) -> ReportNote {
    let (inbound, outbound) = directions(one_way);
    lost_packets_note(testbed);
    for other in testbed.hosts() {
        for target in targets.iter().filter(|_| !targets.contains(&other)) {
            if inbound {
                testbed.net.cut(testbed.peer_proxies(), other, *target);
            }
            if outbound {
                testbed.net.cut(testbed.peer_proxies(), *target, other);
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
pub(super) fn end_partitions(testbed: &Testbed) -> ReportNote {
    let note = lost_packets_note(testbed);
    testbed.net.end_partitions(testbed.peer_proxies());
    note
}

/// Applies the fault's loss and delay to every link.
pub(super) fn degrade(testbed: &Testbed, spec: &FaultSpec, rng: &mut SmallRng) -> ReportNote {
    let mut percent = |parameter: Option<NumberOrRange>| {
        u8::try_from(parameter.map_or(0, |parameter| parameter.sample_integer(rng)))
            .expect("scenarios say 50 at most")
    };
    let (loss, twice, late) =
        (percent(spec.loss_percent), percent(spec.duplicate_percent), percent(spec.reorder_percent));
    let mut ms = |parameter: Option<NumberOrRange>| {
        Duration::from_millis(parameter.map_or(0, |parameter| parameter.sample_integer(rng)))
    };
    let (delay, jitter) = (ms(spec.delay_ms), ms(spec.jitter_ms));
    let Some(switch) = testbed.net.packet_switch() else {
        return "the run has no network namespaces".to_owned();
    };
    switch.take_lost();
    for (from, to) in pairs(&testbed.hosts()) {
        switch.change(from, to, |link| {
            (link.loss_percent, link.duplicate_percent, link.reorder_percent) = (loss, twice, late);
            (link.delay, link.jitter) = (delay, jitter);
        });
    }
    format!("{loss} % lost, {twice} % duplicated, {late} % reordered; delay {delay:?}, jitter {jitter:?}")
}

pub(super) fn end_degradation(testbed: &Testbed) -> ReportNote {
    let note = lost_packets_note(testbed);
    if let Some(switch) = testbed.net.packet_switch() {
        switch.change_all(|link| {
            *link = crate::net::LinkFaults {
                cut: link.cut,
                kbit_per_s: link.kbit_per_s,
                ..crate::net::LinkFaults::default()
            }
        });
    }
    testbed.apply_region_delays();
    note
}

/// Reports the packets lost since the last call, which shows whether a fault had any effect.
fn lost_packets_note(testbed: &Testbed) -> ReportNote {
    testbed
        .net
        .packet_switch()
        .map_or_else(String::new, |switch| format!("{} packets were lost", switch.take_lost()))
}

/// Limits each direction of each link of the targets. 0 lifts the limit.
pub(super) fn limit_bandwidth(testbed: &Testbed, targets: &[Host], kbit_per_s: u64) -> ReportNote {
    let dropped = lost_packets_note(testbed);
    for (from, to) in pairs(&testbed.hosts()) {
        if let Some(switch) = testbed.net.packet_switch()
            && (targets.contains(&from) || targets.contains(&to))
        {
            switch.change(from, to, |link| link.kbit_per_s = NonZeroU64::new(kbit_per_s));
        }
    }
    if kbit_per_s == 0 { dropped } else { format!("{kbit_per_s} kbit/s on each of its links") }
}
