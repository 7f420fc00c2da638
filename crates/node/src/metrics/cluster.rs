//! Cluster metrics, collected at scrape time.

use std::fmt;

use leasehold_cluster::{Alarm, Cluster, Count, Counts, Disk, Gauges, GossipCounts, Phase, Reason, Warning};
use leasehold_service::metrics::encode_durations;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;

#[derive(Debug)]
pub(super) struct ClusterCollector(pub(super) Cluster);

impl Collector for ClusterCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let current_gauges = self.0.gauges();
        let help = "How fast this region's shares of global buckets refill; 1 is normal";
        let refill = ConstGauge::new(f64::from(self.0.refill_rate().percent()) / 100.0);
        refill.encode(encoder.encode_descriptor(
            "leasehold_cluster_refill_ratio",
            help,
            None,
            MetricType::Gauge,
        )?)?;
        encode_replication(&self.0, &mut encoder)?;
        let unreachable = (
            "leasehold_cluster_members_unreachable",
            "Members that are not declared dead, and whose gossip does not arrive here",
            self.0.unreachable_members(),
        );
        let misplaced = (
            "leasehold_cluster_shards_misplaced",
            "Shards with a replica on a dead node, or outside their home region",
            self.0.misplaced_shards(),
        );
        for (name, help, value) in gauges(current_gauges).into_iter().chain([unreachable, misplaced]) {
            let gauge = ConstGauge::new(value);
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let (gossip, traffic) = (self.0.gossip_counts(), self.0.traffic());
        let peers = [
            (
                "leasehold_cluster_leader_changes",
                "Leader changes of Raft groups with a replica on this node",
                current_gauges.leader_changes,
            ),
            ("leasehold_cluster_peer_messages", "Messages written to other nodes", traffic.frames),
            ("leasehold_cluster_peer_sent_bytes", "Bytes of messages written to other nodes", traffic.bytes),
        ];
        for (name, help, value) in
            counters(self.0.counts()).into_iter().chain(gossip_counters(&gossip)).chain(peers)
        {
            let counter = ConstCounter::new(value);
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        round_trips(&self.0, &mut encoder)?;
        encode_disk_space(&self.0, &mut encoder)?;
        if let Some(times) = self.0.commit_times() {
            let help = "Time from proposing a log entry until it is committed by a majority and applied";
            encode_durations(&mut encoder, "leasehold_commit_duration", help, &times)?;
        }
        encode_health(&self.0, &mut encoder)?;
        encode_gossip_drops(&gossip, encoder)
    }
}

type Row = (&'static str, &'static str, u64);

fn gauges(gauges: Gauges) -> [Row; 8] {
    let Gauges {
        member, replicas, leads, leaderless, leads_control, log_full, drained, feature_level, ..
    } = gauges;
    [
        ("leasehold_cluster_member", "Whether this node knows its cluster's state", member.into()),
        ("leasehold_cluster_replicas", "Replicas of shards on this node", replicas),
        ("leasehold_cluster_shards_led", "Shards that this node leads and serves", leads),
        (
            "leasehold_cluster_shards_leaderless",
            "Shards whose leader this node's replica has lost, or that have no replica here and no reachable majority",
            leaderless,
        ),
        ("leasehold_cluster_control_led", "Whether this node leads the control group", leads_control.into()),
        ("leasehold_cluster_log_full", "Whether the disk of this node's log is full", log_full.into()),
        ("leasehold_cluster_drained", "Whether this node is drained and takes no leadership", drained.into()),
        ("leasehold_cluster_feature_level", "The feature level that the cluster runs at", feature_level),
    ]
}

fn counters(counts: Counts) -> [Row; Count::VARIANT_COUNT] {
    [
        (
            Count::Entries,
            "leasehold_cluster_entries",
            "Log entries with requests committed by shards that this node leads",
        ),
        (Count::Commands, "leasehold_cluster_entry_commands", "Commands in committed log entries"),
        (Count::Unlogged, "leasehold_cluster_unlogged_commands", "Commands answered without a log entry"),
        (Count::Forwards, "leasehold_cluster_forwards", "Messages that forward requests to other nodes"),
        (Count::Forwarded, "leasehold_cluster_forwarded_commands", "Commands forwarded to other nodes"),
        (
            Count::Far,
            "leasehold_cluster_far_calls",
            "Messages with checks or peeks sent to leaders in other regions",
        ),
        (Count::Retries, "leasehold_cluster_retries", "Retries of requests to shard leaders"),
        (Count::Unknown, "leasehold_cluster_unknown", "Attempts with an unknown outcome"),
        (Count::Overloaded, "leasehold_cluster_overloaded", "Requests rejected because a queue was full"),
        (Count::Spread, "leasehold_cluster_spread_requests", "Requests whose counters are on several shards"),
        (
            Count::Returns,
            "leasehold_cluster_returns",
            "Refunds of what a denied request had charged on other shards",
        ),
        (
            Count::Stranded,
            "leasehold_cluster_stranded_returns",
            "Refunds that were abandoned, which wastes their tokens",
        ),
    ]
    .map(|(count, name, help)| (name, help, counts.of(count)))
}

fn gossip_counters(counts: &GossipCounts) -> [Row; 2] {
    [
        ("leasehold_cluster_gossip_heard", "Valid gossip datagrams received", counts.heard),
        ("leasehold_cluster_gossip_sent", "Gossip datagrams sent", counts.sent),
    ]
}

fn encode_gossip_drops(counts: &GossipCounts, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
    let help = "Gossip datagrams, or values in them, that were dropped";
    let name = "leasehold_cluster_gossip_dropped";
    let mut encoder = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for reason in Reason::ALL {
        let labels = [("reason", reason.name())];
        ConstCounter::new(counts.dropped_for(reason)).encode(encoder.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Uses the last measurement, so that a scrape never waits for the disk.
fn encode_disk_space(cluster: &Cluster, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let Some(Disk { free_bytes, size_bytes }) = cluster.disk() else { return Ok(()) };
    for (name, help, bytes) in [
        ("leasehold_data_free", "Available space on the file system of the data directory", free_bytes),
        ("leasehold_data_size", "Size of the file system of the data directory", size_bytes),
    ] {
        let gauge = ConstGauge::new(bytes);
        gauge.encode(encoder.encode_descriptor(name, help, Some(&Unit::Bytes), MetricType::Gauge)?)?;
    }
    Ok(())
}

fn round_trips(cluster: &Cluster, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let phase = cluster.phase().borrow().clone();
    let Phase::Member(control) = phase else { return Ok(()) };
    let help = "Smoothed round-trip time to a peer";
    let unit = Unit::Seconds;
    let name = "leasehold_peer_round_trip";
    let mut encoder = encoder.encode_descriptor(name, help, Some(&unit), MetricType::Gauge)?;
    for (node, took) in cluster.round_trips() {
        let Some(record) = control.nodes().get(&node) else { continue };
        let labels = [("peer", &*record.name)];
        ConstGauge::new(took.as_secs_f64()).encode(encoder.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Encodes warnings, alarms and clock offsets.
fn encode_health(cluster: &Cluster, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let warnings = cluster.warnings();
    let (low, apart) = warnings.iter().fold((0_u64, 0_u64), |(low, apart), warning| match warning {
        Warning::DiskLow { .. } => (low + 1, apart),
        Warning::ClockApart { .. } => (low, apart + 1),
    });
    let counts = [
        ("leasehold_disk_low", "Whether free disk space is below cluster.disk_free_min_mib", low),
        ("leasehold_clocks_apart", "Peers whose clock offset exceeds cluster.clock_offset_max_ms", apart),
    ];
    for (name, help, value) in counts {
        let gauge = ConstGauge::new(value);
        gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
    }
    let help = "Whether this node has raised an alarm, which leasehold health explains";
    let mut alarms = encoder.encode_descriptor("leasehold_cluster_alarm", help, None, MetricType::Gauge)?;
    for &alarm in Alarm::ALL {
        let labels = [("kind", alarm.name())];
        ConstGauge::new(u64::from(cluster.has_alarm(alarm))).encode(alarms.encode_family(&labels)?)?;
    }
    let help = "How far a peer's clock is ahead of this node's, estimated from round trips";
    let name = "leasehold_clock_offset";
    let mut encoder = encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?;
    for (peer, offset) in cluster.clocks().into_values() {
        let labels = [("peer", &*peer)];
        ConstGauge::new(offset.seconds()).encode(encoder.encode_family(&labels)?)?;
    }
    Ok(())
}

fn encode_replication(cluster: &Cluster, encoder: &mut DescriptorEncoder<'_>) -> fmt::Result {
    let (counts, backlog) = cluster.replication();
    for (name, help, value) in [
        (
            "leasehold_replication_frames",
            "Messages with usage or acknowledgements sent to other regions",
            counts.frames,
        ),
        ("leasehold_replication_sent_bytes", "Their payload", counts.bytes),
        (
            "leasehold_replication_overshoot_tokens",
            "Tokens that other regions admitted and that no longer fitted when they arrived, including retries that are undone later",
            counts.overshoot,
        ),
    ] {
        ConstCounter::new(value).encode(encoder.encode_descriptor(
            name,
            help,
            None,
            MetricType::Counter,
        )?)?;
    }
    let help = "Events of the shards led here that another region has not acknowledged";
    ConstGauge::new(backlog as u64).encode(encoder.encode_descriptor(
        "leasehold_replication_backlog",
        help,
        None,
        MetricType::Gauge,
    )?)
}
