//! The HTTP/2 errors that the process's listeners have sent, and the connections that they have refused.

use std::fmt;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;

#[derive(Debug)]
pub(super) struct Errors;

impl Collector for Errors {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let (name, help) =
            ("leasehold_rejected_connections", "Connections closed at once because of a bound");
        let refused = ConstCounter::new(leasehold_front::refused_connections());
        refused.encode(encoder.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        let help = "HTTP/2 streams and connections reset with an error";
        let mut family =
            encoder.encode_descriptor("leasehold_http2_errors", help, None, MetricType::Counter)?;
        for (reason, count) in leasehold_front::http2_errors() {
            ConstCounter::new(count).encode(family.encode_family(&[("reason", reason)])?)?;
        }
        Ok(())
    }
}
