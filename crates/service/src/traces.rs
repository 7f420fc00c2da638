//! Spans of traced requests, sent to an OpenTelemetry collector over OTLP.
//!
//! Invariant: nobody who decides waits for a collector. Spans go into a queue that is bounded and drops the newcomer; sending
//! has threads of its own, and each attempt a deadline. What became of spans is counted.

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
pub(crate) use exporter::Counts;
use exporter::{Counting, Exporter};

/// Spans of one message to the collector.
const BATCH_MAX: usize = 512;
/// How long spans wait for others to be sent with.
const BATCH_EVERY: Duration = Duration::from_secs(1);
/// How long the collector may take to accept a message. Beyond, its spans are lost.
const SEND_WITHIN: Duration = Duration::from_secs(3);
/// How long the last spans may take at the end of the process.
const FINISH_WITHIN: Duration = Duration::from_secs(2);
/// Attributes of a span: more than any of ours has.
const ATTRIBUTES_MAX: u32 = 32;

/// What the process did with spans; none, where nothing is traced.
static COUNTS: OnceLock<Arc<Counts>> = OnceLock::new();

/// Why nothing can be traced.
#[derive(Debug, thiserror::Error)]
pub enum TracesError {
    /// The exporter can't be set up.
    #[error("traces.endpoint: {0}")]
    Exporter(String),
    /// No threads for it.
    #[error("threads for sending traces: {0}")]
    Threads(#[from] std::io::Error),
}

/// Who the spans are of.
#[derive(Clone, Copy, Debug)]
pub struct Origin<'a> {
    /// What kind of process: `leasehold-node` or `leasehold-edge`.
    pub service: &'static str,
    /// Which one of them; empty: it isn't told.
    pub instance: &'a str,
}

/// Sends spans until it is [finished](Self::finish).
#[derive(Debug)]
pub struct Traces {
    provider: SdkTracerProvider,
    runtime: Runtime,
}

impl Traces {
    /// Sends where the configuration says; `None`: nowhere. Spans are made once a subscriber has its tracer.
    ///
    /// # Errors
    /// [`TracesError`].
    pub fn start(config: &TracesConfig, origin: Origin<'_>) -> Result<Option<Self>, TracesError> {
        let Some(endpoint) = &config.endpoint else { return Ok(None) };
        // Threads apart from those that decide.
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
                .with_timeout(SEND_WITHIN)
                .build()
                .map_err(|error| TracesError::Exporter(error.to_string()))?
        };
        let counts = Arc::clone(COUNTS.get_or_init(Arc::default));
        let batch = BatchConfigBuilder::default()
            .with_max_queue_size(usize::try_from(config.queue_max).unwrap_or(usize::MAX))
            .with_max_export_batch_size(BATCH_MAX.min(usize::try_from(config.queue_max).unwrap_or(BATCH_MAX)))
            .with_scheduled_delay(BATCH_EVERY)
            .build();
        let exporter = Exporter::new(exporter, Arc::clone(&counts));
        let queue = BatchSpanProcessor::builder(exporter).with_batch_config(batch).build();
        let provider = SdkTracerProvider::builder()
            .with_span_processor(Counting::new(queue, counts))
            // Whether a request is traced was settled at its front door.
            .with_sampler(Sampler::AlwaysOn)
            .with_span_limits(limits())
            .with_resource(resource(origin))
            .build();
        Ok(Some(Self { provider, runtime }))
    }

    /// Makes the spans.
    pub(crate) fn tracer(&self) -> SdkTracer {
        self.provider.tracer("leasehold")
    }

    /// Has requests traced from here on, of those that come without a caller's word so many.
    pub(crate) fn install(config: &TracesConfig) -> bool {
        let draw = || rand::random_range(0..trace::WHOLE);
        trace::install(Box::new(OpenTelemetry), Ratio(config.sample.0), draw)
    }

    /// Sends what waits, within two seconds, and ends.
    pub fn finish(self) {
        if let Err(error) = self.provider.shutdown_with_timeout(FINISH_WITHIN) {
            tracing::info!(%error, "the last spans were not sent");
        }
        self.runtime.shutdown_background();
    }
}

/// What the process did with spans so far; `None`: nothing is traced.
pub(crate) fn counts() -> Option<&'static Counts> {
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
