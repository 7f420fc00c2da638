//! Converts between the trace ids in our messages and OpenTelemetry's span context.

use leasehold_model::TraceContext;
use leasehold_observe::trace::Bridge;
use opentelemetry::Context;
use opentelemetry::trace::{SpanContext, SpanId, TraceContextExt as _, TraceFlags, TraceId, TraceState};
use tracing::Span;
use tracing_opentelemetry::OpenTelemetrySpanExt as _;

/// The bridge to the `tracing-opentelemetry` layer.
#[derive(Clone, Copy, Debug)]
pub(super) struct OpenTelemetry;

impl Bridge for OpenTelemetry {
    fn adopt(&self, span: &Span, parent: TraceContext) {
        let parent = SpanContext::new(
            TraceId::from(parent.trace.get()),
            SpanId::from(parent.span.get()),
            TraceFlags::SAMPLED,
            true,
            TraceState::default(),
        );
        // This fails only if the span is not recorded, and then it needs no parent.
        let _ = span.set_parent(Context::new().with_remote_span_context(parent));
    }

    fn context(&self, span: &Span) -> Option<TraceContext> {
        let context = span.context();
        let span = context.span();
        let ids = span.span_context();
        let trace = u128::from_be_bytes(ids.trace_id().to_bytes());
        TraceContext::new(trace, u64::from_be_bytes(ids.span_id().to_bytes()))
    }
}
