//! The standard Prometheus `process_*` metrics. Absent on systems that do not report them.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Unit;
use rustix::process::{Resource, getrlimit};

/// Reads the usage at each scrape.
#[derive(Debug)]
pub(super) struct Process;

impl Collector for Process {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let Ok(usage) = leasehold_platform::process::usage(None) else { return Ok(()) };
        for (name, help, unit, value) in [
            ("process_resident_memory", "Resident memory", Some(Unit::Bytes), Some(usage.resident_bytes)),
            ("process_open_fds", "Open file descriptors", None, usage.open_fds),
            (
                "process_max_fds",
                "Maximum number of open file descriptors",
                None,
                getrlimit(Resource::Nofile).current,
            ),
        ] {
            let Some(gauge) = value.map(ConstGauge::new) else { continue };
            gauge.encode(encoder.encode_descriptor(name, help, unit.as_ref(), MetricType::Gauge)?)?;
        }
        let start = ConstGauge::new(usage.started.as_secs_f64());
        let (name, help) = ("process_start_time", "When the process started, in Unix time");
        start.encode(encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?)?;
        let cpu = ConstCounter::new(usage.cpu.as_secs_f64());
        let (name, help) = ("process_cpu", "User and system CPU time");
        cpu.encode(encoder.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Counter)?)
    }
}
