//! The asks of an edge that belong to requests which are traced.
//!
//! Asks for tokens of one shard are carried out together: what their leader does is in the trace of the first of them, and in
//! the others' is how long it took.

use leasehold_model::TraceContext;
use leasehold_wire::lease::Asks;
use tracing::Span;

/// Where the traced asks of a message stand, by tag.
#[derive(Debug)]
pub(super) struct Traces(Vec<(u64, TraceContext)>);

/// Spans of asks that are carried out together.
#[derive(Debug)]
pub(super) struct Spans(Vec<Span>);

impl Traces {
    pub(super) fn of(asks: &Asks) -> Self {
        if !leasehold_observe::trace::is_on() {
            return Self(Vec::new());
        }
        Self(asks.asks.iter().filter_map(|ask| Some((ask.tag, ask.trace?))).collect())
    }

    /// Those of the asks with these tags.
    pub(super) fn spans(&self, tags: &[u64]) -> Spans {
        let asked = self.0.iter().filter(|(tag, _)| tags.contains(tag));
        Spans(
            asked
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
