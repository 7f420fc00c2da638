//! The standard `OTEL_*` variables that say where spans go, and how many.
//!
//! Invariant: a variable never prevents startup, because platforms set them for every pod. A configured
//! `traces.endpoint` takes precedence over all but the two that switch tracing off.

use serde::Deserialize as _;
use serde::de::value::{Error, F64Deserializer};

use crate::config::{Share as SamplingRatio, TracesConfig};

/// The configuration with the variables applied, and why any were ignored.
pub(crate) fn apply(
    config: &TracesConfig,
    lookup: impl Fn(&str) -> Option<String>,
) -> (TracesConfig, Option<&'static str>) {
    let get = |name: &str| lookup(&format!("OTEL_{name}")).filter(|value| !value.is_empty());
    let word = |name: &str| get(name).unwrap_or_default().to_ascii_lowercase();
    let otlp =
        |name| get(&format!("EXPORTER_OTLP_TRACES_{name}")).or_else(|| get(&format!("EXPORTER_OTLP_{name}")));
    let off = TracesConfig { endpoint: None, ..config.clone() };
    if word("SDK_DISABLED") == "true" || word("TRACES_EXPORTER") == "none" {
        return (off, None);
    }
    let Some(endpoint) = otlp("ENDPOINT").filter(|_| config.endpoint.is_none()) else {
        return (config.clone(), None);
    };
    let endpoint = if endpoint.contains("://") { endpoint } else { format!("http://{endpoint}") };
    if !endpoint.parse::<http::Uri>().is_ok_and(|uri| uri.scheme_str() == Some("http")) {
        return (
            off,
            Some("OTEL_EXPORTER_OTLP_ENDPOINT; write http://HOST:4317, as spans are sent without TLS"),
        );
    }
    if otlp("PROTOCOL").is_some_and(|protocol| !protocol.eq_ignore_ascii_case("grpc")) {
        return (
            off,
            Some("OTEL_EXPORTER_OTLP_PROTOCOL; set it to grpc, and name the collector's gRPC port"),
        );
    }
    let sampling_ratio = |ratio| SamplingRatio::deserialize(F64Deserializer::<Error>::new(ratio)).ok();
    let sample = match &*word("TRACES_SAMPLER") {
        "" => Some(config.sample),
        "always_off" => return (off, None),
        "parentbased_always_off" => sampling_ratio(0.0),
        "always_on" | "parentbased_always_on" => sampling_ratio(1.0),
        "traceidratio" | "parentbased_traceidratio" => {
            get("TRACES_SAMPLER_ARG").map_or(Some(1.0), |ratio| ratio.parse().ok()).and_then(sampling_ratio)
        }
        _ => None,
    };
    let fix = "OTEL_TRACES_SAMPLER; use always_on, always_off, or traceidratio with OTEL_TRACES_SAMPLER_ARG from 0 to 1";
    (
        TracesConfig { endpoint: Some(endpoint), sample: sample.unwrap_or(config.sample), ..off },
        sample.is_none().then_some(fix),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_set_the_endpoint_and_the_ratio_and_bad_ones_are_reported() {
        for (variables, endpoint, millionths, warns) in [
            ("", Some("http://a:1"), 10_000, false),
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT=b:2", Some("http://b:2"), 10_000, false),
            (
                "OTEL_TRACES_SAMPLER=traceidratio OTEL_TRACES_SAMPLER_ARG=0.5",
                Some("http://a:1"),
                500_000,
                false,
            ),
            ("OTEL_TRACES_SAMPLER=traceidratio OTEL_TRACES_SAMPLER_ARG=5", Some("http://a:1"), 10_000, true),
            ("OTEL_SDK_DISABLED=TRUE", None, 10_000, false),
            ("OTEL_EXPORTER_OTLP_PROTOCOL=http/protobuf", None, 10_000, true),
            ("OTEL_EXPORTER_OTLP_ENDPOINT=https://a", None, 10_000, true),
        ] {
            let all = format!("{variables} OTEL_EXPORTER_OTLP_ENDPOINT=http://a:1");
            let lookup = |name: &str| {
                all.split(' ').find_map(|one| one.strip_prefix(name)?.strip_prefix('=').map(str::to_owned))
            };
            let (config, ignored) = apply(&TracesConfig::default(), lookup);
            assert_eq!(
                (config.endpoint.as_deref(), config.sample.0, ignored.is_some()),
                (endpoint, millionths, warns),
                "{all}"
            );
        }
    }
}
