//! Converts trace contexts. An invalid one is treated as absent, so that tracing never fails a request.

use leasehold_model::{Key, TraceContext};

use crate::proto::leasehold::v1 as proto;

/// The most trace contexts in one message. Further requests are still served, but their traces end here.
pub const TRACES_MAX: usize = 16;

pub(crate) fn to_proto(context: TraceContext) -> proto::TraceContext {
    let Key { high, low } = Key::from_u128(context.trace.get());
    proto::TraceContext { trace_high: high, trace_low: low, span: context.span.get() }
}

pub(crate) fn from_proto(proto: &proto::TraceContext) -> Option<TraceContext> {
    TraceContext::new(Key { high: proto.trace_high, low: proto.trace_low }.to_u128(), proto.span)
}
