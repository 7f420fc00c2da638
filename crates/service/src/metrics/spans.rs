//! Metrics of the span exporter.

use std::fmt;
use std::sync::atomic::Ordering::Relaxed;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

use crate::traces;

/// Writes nothing if tracing is off.
#[derive(Debug)]
pub(super) struct SpanCollector;

impl Collector for SpanCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Some(counts) = traces::counts() else { return Ok(()) };
        let ended = "Spans ended; those neither sent nor failed are queued or were dropped from a full queue";
        for (name, help, count) in [
            ("leasehold_trace_spans", ended, &counts.ended),
            ("leasehold_trace_sent_spans", "Spans exported", &counts.sent),
            ("leasehold_trace_failed_spans", "Spans lost because the export failed", &counts.failed),
        ] {
            let counter = ConstCounter::new(count.load(Relaxed));
            counter.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        Ok(())
    }
}
