//! Prints live sidecar statistics for a development cluster: one line per region per second.

use std::time::Duration;

use leasehold_client::Counts;
use leasehold_node::Node;
use tokio::time::{MissedTickBehavior, interval};

use super::cluster::NodeSpec;
use super::load::Latencies;
use super::sidecars::Sidecar;
use crate::output;

/// Lines between two headings.
const HEADING_EVERY: u64 = 24;
/// Characters of a region's name; more are cut off.
const REGION_WIDTH: usize = 10;

const LEGEND: &str = "\
Sidecar decisions per second, by source: the counter's owner, a lease, the
deny cache (deny), the fallback reserve (fallb); late: undecided.
hops/k: requests to nodes of the sidecar's region per 1000 decisions;
far/k: requests from those nodes to other regions.

";

/// The counts of a region at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sample {
    edge: Counts,
    /// Calls from the region's nodes to other regions.
    cross_region_calls: u64,
}

/// The growth of a region's counts in one second.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Delta {
    owner: u64,
    lease: u64,
    deny_cache: u64,
    fallback: u64,
    /// Checks answered by their failure mode, because the owner did not respond in time.
    undecided: u64,
    /// Lease requests and exact checks that the sidecar sent.
    hops: u64,
    cross_region_calls: u64,
}

impl Delta {
    fn between(before: &Sample, after: &Sample) -> Self {
        let since = |read: fn(&Counts) -> u64| read(&after.edge).saturating_sub(read(&before.edge));
        Self {
            owner: since(|counts| counts.by_owner),
            lease: since(|counts| counts.by_lease),
            deny_cache: since(|counts| counts.by_deny_cache),
            fallback: since(|counts| counts.by_fallback),
            undecided: since(|counts| counts.undecided),
            hops: since(|counts| counts.hops),
            cross_region_calls: after.cross_region_calls.saturating_sub(before.cross_region_calls),
        }
    }

    const fn decisions(&self) -> u64 {
        self.owner + self.lease + self.deny_cache + self.fallback
    }

    fn per_thousand(&self, of: u64) -> String {
        match self.decisions() {
            0 => "-".to_owned(),
            decisions => format!("{:.1}", of as f64 * 1_000.0 / decisions as f64),
        }
    }

    fn line(&self, second: u64, region: &str, p50_us: Option<u64>) -> String {
        let region: String = output::visible(region).chars().take(REGION_WIDTH).collect();
        format!(
            "{second:>4}  {region:<REGION_WIDTH$}{:>8}{:>7}{:>7}{:>6}{:>6}{:>6}{:>8}{:>7}{:>8}",
            self.decisions(),
            self.owner,
            self.lease,
            self.deny_cache,
            self.fallback,
            self.undecided,
            self.per_thousand(self.hops),
            self.per_thousand(self.cross_region_calls),
            p50_us.map_or_else(|| "-".to_owned(), millis),
        )
    }
}

/// Milliseconds, with two decimals below 100.
fn millis(micros: u64) -> String {
    match micros {
        0..100_000 => format!("{:.2}ms", micros as f64 / 1_000.0),
        100_000.. => format!("{}ms", micros / 1_000),
    }
}

fn heading() -> String {
    format!(
        "{:>4}  {:<REGION_WIDTH$}{:>8}{:>7}{:>7}{:>6}{:>6}{:>6}{:>8}{:>7}{:>8}",
        "SEC", "REGION", "DECIDED", "OWNER", "LEASE", "DENY", "FALLB", "LATE", "HOPS/K", "FAR/K", "P50"
    )
}

/// Prints until stdout is closed.
pub(super) async fn watch(
    node_configs: &[NodeSpec],
    nodes: &[Node],
    sidecars: &[Sidecar],
    latencies: &[Latencies],
) {
    output::raw(LEGEND);
    let sample = |sidecar: &Sidecar| Sample {
        edge: sidecar.edge.counts(),
        cross_region_calls: cross_region_calls(sidecar, node_configs, nodes),
    };
    let mut before: Vec<Sample> = sidecars.iter().map(sample).collect();
    let mut tick = interval(Duration::from_secs(1));
    tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
    tick.tick().await;
    for second in 1.. {
        tick.tick().await;
        if second % HEADING_EVERY == 1 {
            output::line(heading());
        }
        for ((sidecar, before), latencies) in sidecars.iter().zip(&mut before).zip(latencies) {
            let after = sample(sidecar);
            let delta = Delta::between(before, &after);
            output::line(delta.line(second, &sidecar.region, latencies.take_p50_us()));
            *before = after;
        }
        if output::stdout_is_broken() {
            return;
        }
    }
}

/// The calls that the nodes in a sidecar's region have made to other regions.
fn cross_region_calls(sidecar: &Sidecar, node_configs: &[NodeSpec], nodes: &[Node]) -> u64 {
    let of_region = |config: &NodeSpec| config.region.as_ref() == Some(&sidecar.region);
    node_configs
        .iter()
        .zip(nodes)
        .filter(|(config, _)| of_region(config))
        .map(|(_, node)| node.cross_region_calls())
        .sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_shows_what_decided_in_a_second_and_stands_under_its_heading() {
        let counts = |by_owner, by_lease, hops| Counts { by_owner, by_lease, hops, ..Counts::default() };
        let before = Sample { edge: counts(10, 100, 20), cross_region_calls: 5 };
        let after = Sample { edge: counts(12, 298, 30), cross_region_calls: 6 };
        let line = Delta::between(&before, &after).line(3, "eu-west-1-long", Some(1_234));
        let expected = [
            " SEC  REGION     DECIDED  OWNER  LEASE  DENY FALLB  LATE  HOPS/K  FAR/K     P50",
            "   3  eu-west-1-     200      2    198     0     0     0    50.0    5.0  1.23ms",
        ];
        assert_eq!([heading(), line], expected);
        assert!(expected.iter().all(|line| line.len() <= 80));
    }

    #[test]
    fn where_nothing_was_decided_there_is_no_ratio() {
        let line = Delta::default().line(1, "us", None);
        assert!(line.ends_with("       -      -       -"), "{line:?}");
    }
}
