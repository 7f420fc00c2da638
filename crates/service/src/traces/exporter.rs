//! Counts spans as they are queued and exported, and logs when exports start to fail or recover.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use opentelemetry::Context;
use opentelemetry_sdk::Resource;
use opentelemetry_sdk::error::OTelSdkResult;
use opentelemetry_sdk::trace::{Span, SpanData, SpanExporter, SpanProcessor};

/// Spans since startup. One that has ended but is neither sent nor failed is queued, or was dropped from a full queue.
#[derive(Debug, Default)]
pub(crate) struct SpanCounts {
    pub(crate) ended: AtomicU64,
    pub(crate) sent: AtomicU64,
    pub(crate) failed: AtomicU64,
}

/// Counts the spans offered to the queue.
#[derive(Debug)]
pub(super) struct CountingProcessor<Q> {
    queue: Q,
    counts: Arc<SpanCounts>,
}

impl<Q> CountingProcessor<Q> {
    pub(super) const fn new(queue: Q, counts: Arc<SpanCounts>) -> Self {
        Self { queue, counts }
    }
}

impl<Q: SpanProcessor> SpanProcessor for CountingProcessor<Q> {
    fn on_start(&self, span: &mut Span, context: &Context) {
        self.queue.on_start(span, context);
    }

    fn on_end(&self, span: SpanData) {
        self.counts.ended.fetch_add(1, Relaxed);
        self.queue.on_end(span);
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.queue.force_flush()
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.queue.shutdown_with_timeout(timeout)
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.queue.set_resource(resource);
    }
}

/// Counts exported spans, and logs the first failure and the recovery.
#[derive(Debug)]
pub(super) struct CountingExporter<E> {
    collector: E,
    counts: Arc<SpanCounts>,
    failing: AtomicBool,
}

impl<E> CountingExporter<E> {
    pub(super) const fn new(collector: E, counts: Arc<SpanCounts>) -> Self {
        Self { collector, counts, failing: AtomicBool::new(false) }
    }

    fn record(&self, spans: usize, sent: &OTelSdkResult) {
        let spans = u64::try_from(spans).unwrap_or(u64::MAX);
        match sent {
            Ok(()) => {
                self.counts.sent.fetch_add(spans, Relaxed);
                if self.failing.swap(false, Relaxed) {
                    tracing::info!("the collector takes traces again");
                }
            }
            Err(error) => {
                self.counts.failed.fetch_add(spans, Relaxed);
                if !self.failing.swap(true, Relaxed) {
                    tracing::warn!(%error, "traces can't be sent; they are dropped until the collector takes them");
                }
            }
        }
    }
}

impl<E: SpanExporter> SpanExporter for CountingExporter<E> {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        let spans = batch.len();
        let sent = self.collector.export(batch).await;
        self.record(spans, &sent);
        sent
    }

    fn shutdown_with_timeout(&self, timeout: Duration) -> OTelSdkResult {
        self.collector.shutdown_with_timeout(timeout)
    }

    fn force_flush(&self) -> OTelSdkResult {
        self.collector.force_flush()
    }

    fn set_resource(&mut self, resource: &Resource) {
        self.collector.set_resource(resource);
    }
}
