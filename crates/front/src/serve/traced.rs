//! Starts the tracing span of a request. Span names come from a table, because a path may contain attribute values.

use http::HeaderMap;
use leasehold_observe::trace::server_span;
use tracing::Span;

/// W3C Trace Context, in HTTP headers and gRPC metadata alike.
const TRACEPARENT: &str = "traceparent";

/// The traced paths and their span names.
const NAMES: [(&str, &str); 24] = [
    ("/envoy.service.ratelimit.v3.RateLimitService/ShouldRateLimit", "rls ShouldRateLimit"),
    ("/leasehold.v1.Limiter/Check", "grpc Check"),
    ("/leasehold.v1.Limiter/CheckBatch", "grpc CheckBatch"),
    ("/leasehold.v1.Limiter/Peek", "grpc Peek"),
    ("/leasehold.v1.Limiter/Reset", "grpc Reset"),
    ("/leasehold.v1.Limiter/Report", "grpc Report"),
    ("/leasehold.v1.Limiter/Refund", "grpc Refund"),
    ("/leasehold.v1.Quotas/Reserve", "grpc Reserve"),
    ("/leasehold.v1.Quotas/Settle", "grpc Settle"),
    ("/leasehold.v1.Quotas/Renew", "grpc Renew"),
    ("/leasehold.v1.Quotas/GetUsage", "grpc GetUsage"),
    ("/leasehold.v1.Quotas/Check", "grpc Check"),
    ("/leasehold.v1.Quotas/Report", "grpc Report"),
    ("/leasehold.v1.Quotas/Refund", "grpc Refund"),
    ("/json", "http json"),
    ("/v1/report", "http report"),
    ("/v1/refund", "http refund"),
    ("/v1/check", "http check"),
    ("/v1/peek", "http peek"),
    ("/v1/reset", "http reset"),
    ("/v1/reserve", "http reserve"),
    ("/v1/settle", "http settle"),
    ("/v1/renew", "http renew"),
    ("/v1/usage", "http usage"),
];
/// Matched as a prefix.
const AUTHORIZE: (&str, &str) = ("/v1/authorize", "http authorize");

/// The request's span: none, unless it is traced.
pub(super) fn span(path: &str, headers: &HeaderMap) -> Span {
    if !leasehold_observe::trace::is_on() {
        return Span::none();
    }
    let Some(name) = name(path) else { return Span::none() };
    server_span(name, headers.get(TRACEPARENT).map(http::HeaderValue::as_bytes))
}

fn name(path: &str) -> Option<&'static str> {
    let listed = NAMES.iter().find(|(listed, _)| *listed == path);
    let (_, name) = listed.or_else(|| path.starts_with(AUTHORIZE.0).then_some(&AUTHORIZE))?;
    Some(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_span_is_named_after_its_route_and_contains_no_input() {
        assert_eq!(name("/v1/check"), Some("http check"));
        assert_eq!(name("/v1/authorize/secret/of/alice"), Some("http authorize"));
        for path in ["/", "/livez", "/metrics", "/v1/checks", "/leasehold.v1.LeaseService/Lease", "/alice"] {
            assert_eq!(name(path), None, "{path}");
        }
    }
}
