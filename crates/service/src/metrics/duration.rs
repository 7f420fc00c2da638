//! Exports lock-free duration histograms. The library's own histogram takes a lock for each observation.

use std::fmt;
use std::sync::Arc;

use leasehold_observe::{Durations, DurationsSnapshot};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Unit;

/// One histogram, read at scrape time.
#[derive(Debug)]
pub(super) struct DurationHistogram {
    /// Its name without the unit.
    pub(super) name: &'static str,
    pub(super) help: &'static str,
    pub(super) durations: Arc<Durations>,
}

impl Collector for DurationHistogram {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        encode_durations(&mut encoder, self.name, self.help, &self.durations.read())
    }
}

/// Writes a histogram of seconds. `name` is without the unit.
///
/// # Errors
/// The encoder failed.
pub fn encode_durations(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    times: &DurationsSnapshot,
) -> fmt::Result {
    let seconds = |nanos: u64| nanos as f64 / 1e9;
    let upper_bound =
        |bound: Option<leasehold_model::Nanos>| bound.map_or(f64::INFINITY, |bound| seconds(bound.0));
    let buckets: Vec<_> = times.buckets.iter().map(|&(bound, count)| (upper_bound(bound), count)).collect();
    let count = buckets.iter().map(|(_, count)| count).sum();
    encoder
        .encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Histogram)?
        .encode_histogram::<NoLabelSet>(seconds(times.sum.0), count, &buckets, None)
}
