//! Validating deserializers for single fields. Each error message has its fix after a semicolon.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use ipnet::IpNet;
use leasehold_limit::rules::rate::{RateError, parse_duration};
use leasehold_limit::rules::{is_attribute_name, is_domain_name};
use leasehold_model::Nanos;
use serde::de::{Deserialize, Deserializer, Error};
use serde::ser::Serializer;

/// Longer than any usual termination grace period.
const DRAIN_SECONDS_MAX: u64 = 3_600;

/// Longer than any caller would wait.
const REQUEST_TIMEOUT_MS_MAX: u64 = 600_000;

/// The minimum fits ordinary clients. The maximum bounds the memory of a connection.
const HEADER_BYTES: (u32, u32) = (4_096, 1 << 20);

/// The built-in attributes of an authorize request. They would hide a header attribute of the same name.
const BUILT_IN_ATTRIBUTES: [&str; 4] = ["path", "method", "host", "ip"];

/// With more mapped headers, a request that has them all would exceed the limit on attributes.
const AUTHORIZE_HEADERS_MAX: usize = leasehold_front::bounds::ATTRIBUTES_MAX - BUILT_IN_ATTRIBUTES.len();

/// An address with a port.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn socket_addr<'de, D: Deserializer<'de>>(deserializer: D) -> Result<SocketAddr, D::Error> {
    parse_listen(&String::deserialize(deserializer)?).map_err(D::Error::custom)
}

/// An address to listen on. `localhost` is 127.0.0.1; other names are not resolved.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn parse_listen(text: &str) -> Result<SocketAddr, String> {
    let (host, port) = text.rsplit_once(':').unwrap_or(("", text));
    match port.parse::<u16>() {
        Ok(port) if host.eq_ignore_ascii_case("localhost") => Ok((Ipv4Addr::LOCALHOST, port).into()),
        Ok(port) if host.is_empty() => Err(format!(
            "{text:?} names no address; write 127.0.0.1:{port} for this machine only, or 0.0.0.0:{port} for all"
        )),
        Ok(_) | Err(_) => text.parse().map_err(|_| {
            format!("{text:?} is not an address with a port; write for example 127.0.0.1:7600 or [::1]:7600")
        }),
    }
}

/// The path of a file.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn file<'de, D: Deserializer<'de>>(deserializer: D) -> Result<PathBuf, D::Error> {
    let path = PathBuf::deserialize(deserializer)?;
    if path.as_os_str().is_empty() {
        return Err(D::Error::custom("it is empty; name a PEM file"));
    }
    Ok(path)
}

/// Networks, or single addresses.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn networks<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<IpNet>, D::Error> {
    /// Validated one by one, so that an error points at the network's own line.
    struct Network(IpNet);
    impl<'de> Deserialize<'de> for Network {
        fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
            let text = String::deserialize(deserializer)?;
            let bare = || text.parse::<std::net::IpAddr>().map(IpNet::from);
            text.parse::<IpNet>().or_else(|_| bare()).map(Self).map_err(|_| {
                D::Error::custom(format!(
                    "{text:?} is not a network; write for example 10.0.0.0/8, 2001:db8::/32 or one address"
                ))
            })
        }
    }
    let networks = Vec::<Network>::deserialize(deserializer)?;
    Ok(networks.into_iter().map(|network| network.0).collect())
}

/// Serializes each value as its `Display` text.
///
/// # Errors
/// The serializer's.
pub fn texts<T: std::fmt::Display, S: Serializer>(values: &[T], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(values.iter().map(ToString::to_string))
}

/// An IPv6 prefix length.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn v6_prefix<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u8, D::Error> {
    within(deserializer, 1, 128)
}

/// How long a drain may take.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn drain_seconds<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    seconds(deserializer, 0, DRAIN_SECONDS_MAX)
}

/// How long a request may take.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn request_timeout_ms<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u64, D::Error> {
    millis(deserializer, 1, REQUEST_TIMEOUT_MS_MAX)
}

/// Bytes of a request's headers.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn header_bytes_max<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    within(deserializer, HEADER_BYTES.0, HEADER_BYTES.1)
}

/// A valid domain name. An invalid default domain could have no rules, so its requests would not be limited.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn domain<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let Some(name) = Option::<String>::deserialize(deserializer)? else { return Ok(None) };
    if !is_domain_name(&name) {
        return Err(D::Error::custom(format!(
            "{name:?} is not a domain name; use a letter or digit, then up to 127 letters, digits, _ . : / or -"
        )));
    }
    Ok(Some(name))
}

/// A 4xx or 5xx status. A proxy would let a denied request pass on 2xx, and redirect it on 3xx.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn deny_status<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<u16>, D::Error> {
    // Parse a wider type, so that a huge number gets the same message.
    let Some(number) = Option::<i128>::deserialize(deserializer)? else { return Ok(None) };
    match u16::try_from(number) {
        Ok(status) if (400..=599).contains(&status) => Ok(Some(status)),
        Ok(_) | Err(_) => Err(D::Error::custom(format!("{number} refuses nothing; use 400 to 599"))),
    }
}

/// A number that isn't 0.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn positive_u32<'de, D: Deserializer<'de>>(deserializer: D) -> Result<u32, D::Error> {
    within(deserializer, 1, u32::MAX)
}

/// A number from `min` to `max`.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn within<'de, D, T>(deserializer: D, min: T, max: T) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: TryFrom<i128> + Into<i128> + Copy + std::fmt::Display,
{
    in_range(i128::deserialize(deserializer)?, min, max).map_err(D::Error::custom)
}

fn in_range<T>(number: i128, min: T, max: T) -> Result<T, String>
where
    T: TryFrom<i128> + Into<i128> + Copy + std::fmt::Display,
{
    let value = T::try_from(number).ok().filter(|_| (min.into()..=max.into()).contains(&number));
    value.ok_or_else(|| format!("{number} is out of range; use {min} to {max}"))
}

/// Seconds from `min` to `max`: a number, or a duration such as `90s` or `5m`.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn seconds<'de, D: Deserializer<'de>>(deserializer: D, min: u64, max: u64) -> Result<u64, D::Error> {
    let number = duration(&String::deserialize(deserializer)?, Nanos::from_secs(1), "seconds");
    number.and_then(|number| in_range(number, min, max)).map_err(D::Error::custom)
}

/// Milliseconds from `min` to `max`: a number, or a duration such as `250ms` or `2s`.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn millis<'de, D: Deserializer<'de>>(deserializer: D, min: u64, max: u64) -> Result<u64, D::Error> {
    let number = duration(&String::deserialize(deserializer)?, Nanos::from_millis(1), "milliseconds");
    number.and_then(|number| in_range(number, min, max)).map_err(D::Error::custom)
}

fn duration(text: &str, unit: Nanos, units: &str) -> Result<i128, String> {
    // YAML has more spellings of an integer than `str::parse`.
    serde_saphyr::from_str(text).or_else(|_| match parse_duration(&text.replace(' ', "")) {
        Ok(length) if length.0 % unit.0 == 0 => Ok((length.0 / unit.0).into()),
        Err(RateError::ZeroDuration) => Ok(0),
        Ok(_) | Err(_) => {
            Err(format!("not a whole number of {units}; write a number, or a duration such as 30s or 2m"))
        }
    })
}

/// Headers and the attributes they become.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn header_names<'de, D>(deserializer: D) -> Result<BTreeMap<String, String>, D::Error>
where
    D: Deserializer<'de>,
{
    let headers = BTreeMap::<String, String>::deserialize(deserializer)?;
    if headers.len() > AUTHORIZE_HEADERS_MAX {
        return Err(D::Error::custom(format!(
            "{} headers; use at most {AUTHORIZE_HEADERS_MAX}",
            headers.len()
        )));
    }
    let is_token = |c: char| c.is_ascii_alphanumeric() || "!#$%&'*+-.^_`|~".contains(c);
    for (header, attribute) in &headers {
        if header.is_empty() || !header.chars().all(is_token) {
            return Err(D::Error::custom(format!(
                "{header:?} is not a header name; use letters, digits and hyphens"
            )));
        }
        if attribute.is_empty() {
            return Err(D::Error::custom(format!(
                "header {header:?} names no attribute; write for example x-api-key: api_key"
            )));
        }
        if !is_attribute_name(attribute) {
            return Err(D::Error::custom(format!(
                "{attribute:?} is not an attribute name; use 1 to 128 bytes without blanks"
            )));
        }
        if BUILT_IN_ATTRIBUTES.contains(&attribute.as_str()) {
            return Err(D::Error::custom(format!(
                "every request has an attribute {attribute} of its own; name that of header {header:?} differently"
            )));
        }
    }
    Ok(headers.into_iter().map(|(header, attribute)| (header.to_ascii_lowercase(), attribute)).collect())
}

/// A level, or a list of targets with levels.
///
/// # Errors
/// What is wrong and what to write instead.
pub fn log_level<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
    let level = String::deserialize(deserializer)?;
    match crate::logging::check_level(&level) {
        Ok(()) => Ok(level),
        Err(error) => Err(D::Error::custom(error)),
    }
}
