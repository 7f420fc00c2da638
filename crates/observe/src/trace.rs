//! Spans of sampled requests, from the listener to the log entry that decided them.
//!
//! Invariants: until an exporter installs a [`Bridge`], no span is created and a check costs one atomic load. The
//! listener or the caller makes the sampling decision once, and inner layers follow it. Spans contain no keys or
//! attribute values.

mod parent;

use std::sync::OnceLock;

use leasehold_model::TraceContext;
pub use parent::Parent;

// Former names.
pub use self::{RATIO_SCALE as WHOLE, current_span as here, server_span as door};
use tracing::Span;

/// The `tracing` target of these spans. Exporters select it and logs exclude it.
pub const TARGET: &str = "leasehold_trace";

/// Connects `tracing` spans to an exporter's trace and span ids.
pub trait Bridge: Send + Sync {
    /// Sets the remote parent of a new span.
    fn adopt(&self, span: &Span, parent: TraceContext);

    /// The span's trace and span ids, if it is recorded.
    fn context(&self, span: &Span) -> Option<TraceContext>;
}

/// The sampling ratio for requests without a `traceparent`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Ratio(
    /// In parts per million.
    pub u32,
);

/// The denominator of [`Ratio`].
pub const RATIO_SCALE: u32 = 1_000_000;

struct Installed {
    bridge: Box<dyn Bridge>,
    ratio: Ratio,
    random: fn() -> u32,
}

static INSTALLED: OnceLock<Installed> = OnceLock::new();

/// Enables tracing. `random` must return uniform values below [`RATIO_SCALE`]. Returns false and changes nothing if a
/// bridge is already installed.
pub fn install(bridge: Box<dyn Bridge>, ratio: Ratio, random: fn() -> u32) -> bool {
    INSTALLED.set(Installed { bridge, ratio, random }).is_ok()
}

/// Whether any request may be traced in this process.
#[inline]
pub fn is_on() -> bool {
    INSTALLED.get().is_some()
}

/// Whether the current span belongs to a sampled request.
#[inline]
pub fn is_traced() -> bool {
    is_on() && is_ours(&Span::current())
}

/// The root span of an incoming request, disabled unless it is sampled. A valid `traceparent` decides that, and
/// otherwise the sampling ratio.
pub fn server_span(name: &'static str, traceparent: Option<&[u8]>) -> Span {
    let Some(installed) = INSTALLED.get() else { return Span::none() };
    let parent = traceparent.and_then(Parent::read);
    let traced = match parent {
        Some(parent) => parent.sampled,
        None => (installed.random)() < installed.ratio.0,
    };
    if !traced {
        return Span::none();
    }
    // `tracing` needs a constant name. Exporters replace it with `otel.name`.
    let span = tracing::trace_span!(
        target: TARGET,
        parent: None,
        "door",
        otel.name = name,
        otel.kind = "server",
        http.response.status_code = tracing::field::Empty,
    );
    if let Some(Parent { context, .. }) = parent {
        installed.bridge.adopt(&span, context);
    }
    span
}

/// Sets the remote parent of a new span.
pub fn adopt(span: &Span, parent: TraceContext) {
    if let Some(installed) = INSTALLED.get() {
        installed.bridge.adopt(span, parent);
    }
}

/// The span's ids, for propagation to another task or process.
pub fn context(span: &Span) -> Option<TraceContext> {
    let installed = INSTALLED.get()?;
    if is_ours(span) { installed.bridge.context(span) } else { None }
}

/// The ids of the current span.
#[inline]
pub fn current() -> Option<TraceContext> {
    if is_on() { context(&Span::current()) } else { None }
}

/// The current span, to pass to another task. It is disabled unless the request is sampled.
#[inline]
pub fn current_span() -> Span {
    if !is_on() {
        return Span::none();
    }
    let span = Span::current();
    if is_ours(&span) { span } else { Span::none() }
}

fn is_ours(span: &Span) -> bool {
    span.metadata().is_some_and(|metadata| metadata.target() == TARGET)
}

/// A child of the current span, disabled unless the request is sampled.
#[macro_export]
macro_rules! child {
    ($name:literal $(, $($fields:tt)*)?) => {
        if $crate::trace::is_traced() {
            $crate::__tracing::trace_span!(target: $crate::trace::TARGET, $name $(, $($fields)*)?)
        } else {
            $crate::__tracing::Span::none()
        }
    };
}

/// A child of a remote span, disabled if there is no parent or tracing is off.
#[macro_export]
macro_rules! follow {
    ($parent:expr, $name:literal $(, $($fields:tt)*)?) => {
        match $parent {
            Some(parent) if $crate::trace::is_on() => {
                let span = $crate::__tracing::trace_span!(target: $crate::trace::TARGET, parent: None, $name $(, $($fields)*)?);
                $crate::trace::adopt(&span, parent);
                span
            }
            _ => $crate::__tracing::Span::none(),
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn where_nothing_is_installed_nothing_is_traced() {
        assert!(!is_on());
        let traceparent = b"00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
        assert!(server_span("check", Some(traceparent)).is_none());
        assert!(child!("wallet").is_none());
        assert!(follow!(TraceContext::new(1, 1), "commit", leasehold.shard = 3_u32).is_none());
        assert_eq!(current(), None);
    }
}
