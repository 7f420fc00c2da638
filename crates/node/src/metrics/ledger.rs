//! Metrics of the leases granted by the shards that this node leads.
//!
//! Gauges are per node. Counters are a shard's totals, exported by its leader, so a sum over nodes counts each shard once.

use std::collections::BTreeMap;
use std::fmt;

use leasehold_model::ShardId;
use leasehold_service::metrics::RecentRatio;
use leasehold_shard::LeaseStats;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::clock;

/// The statistics read for the current scrape.
#[derive(Debug, Default)]
pub(super) struct LedgerCollector {
    scraped: Mutex<Option<Scraped>>,
    expired: RecentRatio,
}

#[derive(Clone, Debug, Default)]
struct Scraped {
    shards: Vec<(ShardId, LeaseStats)>,
    /// The tokens that expired unreported, and all that were leased, while this node led their shards.
    lapsed: u64,
    granted: u64,
}

impl LedgerCollector {
    pub(super) fn set(&self, shards: Vec<(ShardId, LeaseStats)>) {
        let mut scraped = self.scraped.lock();
        let before = scraped.take().unwrap_or_else(|| Scraped {
            shards: shards.iter().map(|&(shard, _)| (shard, LeaseStats::default())).collect(),
            ..Scraped::default()
        });
        let (mut lapsed, mut granted) = (before.lapsed, before.granted);
        let before = BTreeMap::from_iter(before.shards);
        // A shard that has just come here brings the totals of its earlier leaders.
        for (then, now) in shards.iter().filter_map(|(shard, now)| Some((before.get(shard)?, now))) {
            lapsed = lapsed.saturating_add(now.lapsed.saturating_sub(then.lapsed));
            granted = granted.saturating_add(now.granted.saturating_sub(then.granted));
        }
        *scraped = Some(Scraped { shards, lapsed, granted });
    }

    /// The fraction of leased tokens that expired unreported. It bounds how many denied requests an exact limit would have
    /// allowed. It omits the refill that unreported usage holds back, which is brief: holders report sooner when tokens are
    /// scarce.
    fn undershoot(&self, scraped: &Scraped) -> f64 {
        self.expired.ratio(clock::boot(), scraped.lapsed, scraped.granted)
    }
}

/// Selects one statistic of a shard.
type Read = fn(&LeaseStats) -> u64;

/// A metric's name, help text and value.
type Row = (&'static str, &'static str, Read);

const GAUGES: [Row; 4] = [
    ("leasehold_leases", "Live leases on counters that this node owns", |shard| shard.leases),
    ("leasehold_lease_out_units", "Outstanding leased tokens", |shard| shard.out),
    (
        "leasehold_lease_entries",
        "Lease table entries: leases and demand records, bounded per shard",
        |shard| shard.entries,
    ),
    (
        "leasehold_lease_excess_units",
        "Largest excess of a counter's remaining and outstanding tokens over its capacity; anything but 0 is a bug",
        |shard| shard.excess_max,
    ),
];

const COUNTERS: [Row; 4] = [
    ("leasehold_lease_grants", "Leases granted", |shard| shard.grants),
    ("leasehold_lease_granted_units", "Tokens leased", |shard| shard.granted),
    ("leasehold_lease_gates", "Instructions to sidecars to deny locally", |shard| shard.gates),
    (
        "leasehold_lease_violations",
        "Times that leased tokens were unaccounted for; anything but 0 is a bug",
        |shard| shard.violations,
    ),
];

/// How leased tokens ended, by the value of the `state` label.
const STATES: [(&str, Read); 3] =
    [("spent", |shard| shard.spent), ("returned", |shard| shard.returned), ("lapsed", |shard| shard.lapsed)];

impl Collector for LedgerCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let scraped = self.scraped.lock().clone().unwrap_or_default();
        let shards = &scraped.shards;
        let sum = shards.iter().fold(LeaseStats::default(), |sum, (_, stats)| sum.plus(*stats));
        for (name, help, read) in GAUGES {
            let gauge = ConstGauge::new(read(&sum));
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let help = "Share of the tokens leased by this node's shards that expired unreported; over the last minute, or since the previous scrape if that is longer";
        let undershoot = ConstGauge::new(self.undershoot(&scraped));
        let name = "leasehold_undershoot_ratio";
        undershoot.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        for (name, help, read) in COUNTERS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (shard, stats) in shards {
                ConstCounter::new(read(stats)).encode(family.encode_family(&[("shard", shard.0)])?)?;
            }
        }
        let help = "Leased tokens that were spent, returned, or expired unreported (lapsed)";
        let mut family =
            encoder.encode_descriptor("leasehold_lease_ended_units", help, None, MetricType::Counter)?;
        for (shard, stats) in shards {
            for (state, read) in STATES {
                let labels = [("shard", shard.0.to_string()), ("state", state.to_owned())];
                ConstCounter::new(read(stats)).encode(family.encode_family(&labels)?)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use prometheus_client::encoding::text;
    use prometheus_client::registry::Registry;

    use super::*;

    #[test]
    fn a_shard_that_comes_to_this_node_brings_no_undershoot() {
        let collector = LedgerCollector::default();
        let stats = |lapsed, granted| LeaseStats { lapsed, granted, ..LeaseStats::default() };

        collector.set(vec![(ShardId(0), stats(0, 10))]);
        collector.set(vec![(ShardId(0), stats(0, 15)), (ShardId(1), stats(90, 100))]);
        collector.set(vec![(ShardId(1), stats(91, 105))]);

        let scraped = collector.scraped.lock().clone().unwrap();
        assert_eq!((scraped.lapsed, scraped.granted), (1, 20));
    }

    #[test]
    fn gauges_are_summed_and_counters_are_per_shard() {
        let collector = Arc::new(LedgerCollector::default());
        let stats = |out, grants| LeaseStats {
            leases: 1,
            entries: 2,
            out,
            grants,
            granted: 10 * grants,
            lapsed: 3,
            excess_max: out,
            ..LeaseStats::default()
        };
        collector.set(vec![(ShardId(0), stats(5, 1)), (ShardId(7), stats(6, 2))]);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Arc::clone(&collector)));
        let mut page = String::new();
        text::encode(&mut page, &registry).expect("it is written");
        for line in [
            "leasehold_leases 2",
            "leasehold_lease_out_units 11",
            "leasehold_lease_entries 4",
            "leasehold_lease_excess_units 6",
            "leasehold_undershoot_ratio 0.2",
            r#"leasehold_lease_grants_total{shard="7"} 2"#,
            r#"leasehold_lease_violations_total{shard="0"} 0"#,
            r#"leasehold_lease_granted_units_total{shard="7"} 20"#,
            r#"leasehold_lease_ended_units_total{shard="0",state="lapsed"} 3"#,
        ] {
            assert!(page.lines().any(|found| found == line), "{line} is not on\n{page}");
        }
    }
}
