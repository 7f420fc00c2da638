//! Continues the traces of a sidecar's requests on this node.
//!
//! The lease requests of one shard run as one batch. The leader's spans appear in the first request's trace, and the other
//! traces get only the duration.

use leasehold_model::TraceContext;
use leasehold_wire::lease::RequestBatch;
use tracing::Span;

/// The trace contexts of one message, by *tag*, the number that matches a response to its request.
#[derive(Debug)]
pub(super) struct Traces(Vec<(u64, TraceContext)>);

/// The spans of the requests in one work item.
#[derive(Debug)]
pub(super) struct Spans(Vec<Span>);

impl Traces {
    pub(super) fn of(asks: &RequestBatch) -> Self {
        if !leasehold_observe::trace::is_on() {
            return Self(Vec::new());
        }
        Self(asks.asks.iter().filter_map(|ask| Some((ask.tag, ask.trace?))).collect())
    }

    /// Starts a span for each traced request in `tags`. Its name, `lend`, stands for serving a sidecar.
    pub(super) fn spans(&self, tags: &[u64]) -> Spans {
        let traced = self.0.iter().filter(|(tag, _)| tags.contains(tag));
        Spans(
            traced
                .map(|(_, trace)| leasehold_observe::follow!(Some(*trace), "lend", otel.kind = "server"))
                .collect(),
        )
    }
}

impl Spans {
    /// The span that the work runs in. The others end when `self` is dropped.
    pub(super) fn take_first(&mut self) -> Span {
        if self.0.is_empty() { Span::none() } else { self.0.swap_remove(0) }
    }
}
