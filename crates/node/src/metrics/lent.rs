//! What is out on leases of the shards that a node answers for, on the metrics page.
//!
//! What is now is a gauge of the node. What ever was is counted by shard, by whoever answers for it: a shard's counters move
//! with its leader, and taken by shard they only rise. Sums over nodes count each shard once.

use std::fmt;

use leasehold_model::ShardId;
use leasehold_service::metrics::Recent;
use leasehold_shard::LeaseNumbers;
use parking_lot::Mutex;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;

use crate::clock;

/// As they were read for the page.
#[derive(Debug, Default)]
pub(super) struct LeaseFigures {
    shards: Mutex<Vec<(ShardId, LeaseNumbers)>>,
    lapsed: Recent,
}

impl LeaseFigures {
    pub(super) fn set(&self, numbers: Vec<(ShardId, LeaseNumbers)>) {
        *self.shards.lock() = numbers;
    }

    /// Units that lapsed, for each one lent: of callers that were refused meanwhile, the exact limit would have let so
    /// many pass at most. Where nobody is refused it costs nobody anything. The refill that is held back while spent units
    /// aren't told of isn't in it: it is short, and where it matters edges tell sooner.
    fn undershoot(&self, sum: &LeaseNumbers) -> f64 {
        self.lapsed.ratio(clock::boot(), sum.lapsed, sum.granted)
    }
}

/// Reads one number of a shard.
type Read = fn(&LeaseNumbers) -> u64;

/// A name, its help, and what is counted under it.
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

/// What became of units that aren't out any more, by the value of the label `state`.
const STATES: [(&str, Read); 3] =
    [("spent", |shard| shard.spent), ("returned", |shard| shard.returned), ("lapsed", |shard| shard.lapsed)];

impl Collector for LeaseFigures {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let shards = self.shards.lock();
        let sum = shards.iter().fold(LeaseNumbers::default(), |sum, (_, numbers)| sum.plus(*numbers));
        for (name, help, read) in GAUGES {
            let gauge = ConstGauge::new(read(&sum));
            gauge.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }
        let help = "Share of the tokens leased by this node's shards that expired unreported; over the last minute, or since the previous scrape if that is longer";
        let undershoot = ConstGauge::new(self.undershoot(&sum));
        let name = "leasehold_undershoot_ratio";
        undershoot.encode(encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        for (name, help, read) in COUNTERS {
            let mut family = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            for (shard, numbers) in &*shards {
                ConstCounter::new(read(numbers)).encode(family.encode_family(&[("shard", shard.0)])?)?;
            }
        }
        let help = "Leased tokens that were spent, returned, or expired unreported (lapsed)";
        let mut family =
            encoder.encode_descriptor("leasehold_lease_ended_units", help, None, MetricType::Counter)?;
        for (shard, numbers) in &*shards {
            for (state, read) in STATES {
                let labels = [("shard", shard.0.to_string()), ("state", state.to_owned())];
                ConstCounter::new(read(numbers)).encode(family.encode_family(&labels)?)?;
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
    fn what_is_out_now_is_summed_and_what_ever_was_is_told_by_shard() {
        let figures = Arc::new(LeaseFigures::default());
        let numbers = |out, grants| LeaseNumbers {
            leases: 1,
            entries: 2,
            out,
            grants,
            granted: 10 * grants,
            lapsed: 3,
            excess_max: out,
            ..LeaseNumbers::default()
        };
        figures.set(vec![(ShardId(0), numbers(5, 1)), (ShardId(7), numbers(6, 2))]);
        let mut registry = Registry::default();
        registry.register_collector(Box::new(Arc::clone(&figures)));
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
