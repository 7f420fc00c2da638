//! Exports the spans of traced requests to an OpenTelemetry collector over OTLP.
//!
//! Invariant: no decision waits for the collector. Spans go into a bounded queue that drops new ones when full, and separate
//! threads export them with a timeout.

mod bridge;
pub(crate) mod environment;
mod exporter;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use leasehold_observe::trace::{self, Ratio};
use opentelemetry::KeyValue;
use opentelemetry::trace::TracerProvider as _;
use opentelemetry_otlp::WithExportConfig as _;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::resource::EnvResourceDetector;
use opentelemetry_sdk::trace::{
    BatchConfigBuilder, BatchSpanProcessor, Sampler, SdkTracer, SdkTracerProvider, SpanLimits,
};
use tokio::runtime::Runtime;

use crate::config::TracesConfig;
use bridge::OpenTelemetry;
pub(crate) use exporter::SpanCounts;
use exporter::{CountingExporter, CountingProcessor};

/// Spans of one message to the collector.
const BATCH_MAX: usize = 512;
/// How long a batch collects spans.
const BATCH_EVERY: Duration = Duration::from_secs(1);
/// The timeout of one export. After it, the batch is lost.
const EXPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout of the final flush at exit.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);
/// Attributes of a span: more than any of ours has.
const ATTRIBUTES_MAX: u32 = 32;

/// Export statistics. Unset if tracing is off.
static COUNTS: OnceLock<Arc<SpanCounts>> = OnceLock::new();

/// Why tracing could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// The exporter can't be set up.
    #[error("traces.endpoint: {0}")]
    Exporter(String),
    /// The exporter's threads could not be started.
    #[error("threads for sending traces: {0}")]
    Threads(#[from] std::io::Error),
}

/// The process that the spans come from.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    /// What kind of process: `leasehold-node` or `leasehold-edge`.
    pub service: &'static str,
    /// The instance id. An empty one is omitted.
    pub instance: &'a str,
}

/// Sends spans until it is [finished](Self::finish).
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    runtime: Runtime,
}

impl Traces {
    /// Starts the exporter, or returns `None` without an endpoint. Spans are recorded once a subscriber has its tracer.
    ///
    /// # Errors
    /// [`TracesError`].
    pub fn start(config: &TracesConfig, origin: Origin<'_>) -> Result<Option<Self>, TracesError> {
        let Some(endpoint) = &config.endpoint else { return Ok(None) };
        // A separate runtime keeps exports off the request threads.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("traces")
            .enable_all()
            .build()?;
        let exporter = {
            let _inside = runtime.enter();
            opentelemetry_otlp::SpanExporter::builder()
                .with_tonic()
                .with_endpoint(endpoint)
                .with_timeout(EXPORT_TIMEOUT)
                .build()
                .map_err(|error| TracesError::Exporter(error.to_string()))?
        };
        let counts = Arc::clone(COUNTS.get_or_init(Arc::default));
        let batch = BatchConfigBuilder::default()
            .with_max_queue_size(usize::try_from(config.queue_max).unwrap_or(usize::MAX))
            .with_max_export_batch_size(BATCH_MAX.min(usize::try_from(config.queue_max).unwrap_or(BATCH_MAX)))
            .with_scheduled_delay(BATCH_EVERY)
            .build();
        let exporter = CountingExporter::new(exporter, Arc::clone(&counts));
        let queue = BatchSpanProcessor::builder(exporter).with_batch_config(batch).build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(CountingProcessor::new(queue, counts))
            // The sampling decision was made when the request arrived.
            .with_sampler(Sampler::AlwaysOn)
            .with_span_limits(limits())
            .with_resource(resource(origin))
            .build();
        Ok(Some(Self { provider, runtime }))
    }

    pub(crate) fn tracer(&self) -> SdkTracer {
        self.provider.tracer("leasehold")
    }

    /// Enables request tracing, at the configured sampling ratio.
    pub(crate) fn install(config: &TracesConfig) -> bool {
        let random = || rand::random_range(0..trace::RATIO_SCALE);
        trace::install(Box::new(OpenTelemetry), Ratio(config.sample.0), random)
    }

    /// Flushes the queued spans for up to two seconds, and stops.
    pub fn finish(self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FLUSH_TIMEOUT) {
            tracing::info!(%error, "the last spans were not sent");
        }
        self.runtime.shutdown_background();
    }
}

/// Export statistics, or `None` if tracing is off.
pub(crate) fn counts() -> Option<&'static SpanCounts> {
    COUNTS.get().map(|counts| &**counts)
}

fn limits() -> SpanLimits {
    SpanLimits { max_attributes_per_span: ATTRIBUTES_MAX, ..SpanLimits::default() }
}

fn resource(origin: Origin<'_>) -> Resource {
    let mut attributes = vec![
        KeyValue::new("service.name", origin.service),
        KeyValue::new("service.version", env!("CARGO_PKG_VERSION")),
    ];
    if !origin.instance.is_empty() {
        attributes.push(KeyValue::new("service.instance.id", origin.instance.to_owned()));
    }
    let name = std::env::var("OTEL_SERVICE_NAME").ok().filter(|name| !name.is_empty());
    Resource::builder_empty()
        .with_attributes(attributes)
        .with_detector(Box::new(EnvResourceDetector::new()))
        .with_attributes(name.map(|name| KeyValue::new("service.name", name)))
        .build()
}
