//! Literal conditions that probably never match, and the form that would.
//!
//! These are warnings because a caller may really send such a value. `{ exact: .. }` says so and is never warned of.

use std::net::Ipv6Addr;

use super::error::quoted;
use super::normalize::NormalizeSteps;
use super::path;
use crate::address::parse_network;

const METHODS: [&str; 9] = ["GET", "HEAD", "POST", "PUT", "PATCH", "DELETE", "OPTIONS", "CONNECT", "TRACE"];

/// Why `attribute: given` is suspect, and the fix. `steps` says how the attribute is normalized.
pub(super) fn suspect_literal(
    attribute: &str,
    given: &str,
    steps: NormalizeSteps,
) -> Option<(&'static str, String)> {
    let write = |text: &str| format!("write {}", quoted(text));
    if let Some(network) = parse_network(given).filter(|_| given.contains(['/', ':'])) {
        return Some((
            "it is compared as text, not as a network",
            format!("write {{ cidr: '{}' }}", network.trunc()),
        ));
    }
    let regex_in_path =
        steps.as_url_path && ["/.*", ".+", "\\d", "\\w", "[", "|"].iter().any(|sign| given.contains(sign));
    if given.starts_with('^') || given.ends_with('$') || regex_in_path {
        return Some((
            "it is not read as a regular expression",
            format!("write {{ regex: {} }}", quoted(given)),
        ));
    }
    if path::ends_with_word(attribute, "method") {
        let upper = given.to_ascii_uppercase();
        let words: Vec<_> = upper.split([',', '|', ' ']).filter(|word| !word.is_empty()).collect();
        let known = words.iter().all(|word| METHODS.contains(word));
        if known && words.len() > 1 {
            return Some(("it is one value, not a list", format!("write [{}]", words.join(", "))));
        }
        return (known && upper != given && !steps.lowercase)
            .then(|| ("HTTP methods are upper case", write(&upper)));
    }
    if attribute == "host" && !steps.lowercase && given.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Some(("host names arrive in lower case", write(&given.to_ascii_lowercase())));
    }
    steps
        .as_url_path
        .then(|| of_path(attribute, given))
        .flatten()
        .map(|(reason, better)| (reason, write(&better)))
}

/// The same for a plain scalar that YAML reads as a boolean, but that is compared as written.
pub(super) fn capitalized_boolean(given: &str) -> Option<(&'static str, String)> {
    ["True", "TRUE", "False", "FALSE"].contains(&given).then(|| {
        (
            "booleans arrive in lower case",
            format!("write {}, or put it in quotes", given.to_ascii_lowercase()),
        )
    })
}

/// Why the value of an override that looks like addresses is compared as text, and the fix.
pub(super) fn malformed_network(given: &str) -> Option<(&'static str, &'static str)> {
    let parts: Vec<_> = given.split([',', ' ', ';', '-']).filter(|part| !part.is_empty()).collect();
    if parts.len() > 1 && parts.iter().all(|part| parse_network(part).is_some()) {
        return Some((
            "it is neither one address nor one network",
            "give each its own value, or write a network such as 192.0.2.0/24",
        ));
    }
    let (address, length) = given.split_once('/').filter(|_| parse_network(given.trim()).is_none())?;
    let is_dotted =
        address.split('.').count() > 2 && address.split('.').all(|part| part.parse::<u16>().is_ok());
    let is_ipv6 = address.parse::<Ipv6Addr>().is_ok();
    ((is_dotted || is_ipv6) && length.chars().all(|c| c.is_ascii_digit() || c == '.'))
        .then_some(("it is not a valid network", "write one such as 192.0.2.0/24 or 2001:db8::/48"))
}

fn of_path(attribute: &str, given: &str) -> Option<(&'static str, String)> {
    if path::ends_with_word(attribute, "path") && given.starts_with(char::is_alphabetic) {
        return Some(("a path starts with a slash", format!("/{given}")));
    }
    let braced = with_braced_parameters(given);
    if braced != given {
        return Some(("a route parameter is a whole segment in braces", braced));
    }
    let normal = path::normalize(given.as_bytes())?;
    Some(("only this spelling of the path matches", String::from_utf8_lossy(&normal).into_owned()))
}

/// The path with the parameters of other routers (`:id`, `<id>`, `{id:int}`) written as `{id}`.
pub(super) fn with_braced_parameters(given: &str) -> String {
    let segment = |part: &str| match part.strip_prefix([':', '<', '{']) {
        Some(rest) if rest.starts_with(char::is_alphabetic) => {
            let end = rest.find(|c: char| !c.is_alphanumeric() && !"_-".contains(c)).unwrap_or(rest.len());
            format!("{{{}}}", &rest[..end])
        }
        Some(_) | None => part.to_owned(),
    };
    given.split('/').map(segment).collect::<Vec<_>>().join("/")
}
