//! What an attribute's value must look like, tested on the hot path.
//!
//! Invariant: values are bytes, and every test takes time linear in the value. Only a network condition reads its value
//! as an address.

use std::sync::Arc;

use ipnet::IpNet;
use regex::bytes::Regex;

use super::normalize::{NormalizeSteps, NormalizedAttributes, values_named};
use super::path;
use super::route::{Route, Wildcard};
use crate::address::parse_network;

/// What a value must look like.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pattern {
    /// These bytes.
    Exact(Box<[u8]>),
    /// Anything that starts so.
    Prefix(Box<[u8]>),
    /// Any of these patterns.
    OneOf(Vec<Pattern>),
    /// An address in any of these networks, or a network within one.
    Cidr(Vec<IpNet>),
}

impl Pattern {
    /// Whether `value` fulfils it.
    #[must_use]
    pub fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Exact(bytes) => **bytes == *value,
            Self::Prefix(bytes) => value.starts_with(bytes),
            Self::OneOf(patterns) => patterns.iter().any(|pattern| pattern.matches(value)),
            Self::Cidr(networks) => value_as_network(value)
                .is_some_and(|network| networks.iter().any(|within| within.contains(&network))),
        }
    }

    pub(super) fn comparison(&self) -> Comparison<'_> {
        match self {
            Self::Exact(text) => Comparison::Exact(text),
            Self::Prefix(text) => Comparison::Prefix(text),
            Self::OneOf(_) | Self::Cidr(_) => Comparison::Pattern(self),
        }
    }

    fn normalize(&mut self, steps: NormalizeSteps) {
        match self {
            // Without its query or port, the condition would match more than it says.
            Self::Exact(text) if !text.contains(&b'?') && !steps.drops_port(text) => {
                // An address in a rule names one host, so it is not widened to its network.
                *text = steps.keeping_full_address().apply(text).into()
            }
            Self::Exact(text) | Self::Prefix(text) if steps.lowercase => text.make_ascii_lowercase(),
            Self::OneOf(patterns) => patterns.iter_mut().for_each(|pattern| pattern.normalize(steps)),
            Self::Exact(_) | Self::Prefix(_) | Self::Cidr(_) => {}
        }
    }
}

/// A condition of any kind on one attribute. It holds if any attribute of that name matches.
#[derive(Clone, Debug)]
pub struct Predicate {
    pub(super) attribute: Box<str>,
    pub(super) matcher: Matcher,
    pub(super) written: Box<str>,
    /// Whether the attribute is normalized as a URL path.
    pub(super) is_path: bool,
}

impl Predicate {
    /// The attribute's name.
    #[must_use]
    pub fn attribute(&self) -> &str {
        &self.attribute
    }

    /// The comparison as the file has it.
    #[must_use]
    pub fn written(&self) -> &str {
        &self.written
    }

    /// A value that matches its route or wildcard, if it has one.
    #[must_use]
    pub fn example(&self) -> Option<Vec<u8>> {
        self.matcher.example()
    }

    /// Its regular expression, if it is one.
    #[must_use]
    pub fn regex(&self) -> Option<&str> {
        if let Matcher::Regex(regex) = &self.matcher { Some(regex.as_str()) } else { None }
    }

    /// Whether it holds for this value.
    #[must_use]
    pub fn matches(&self, value: &[u8]) -> bool {
        self.matcher.matches(value)
    }

    /// Whether its route or regular expression captures a part of this name.
    #[must_use]
    pub fn captures(&self, name: &str) -> bool {
        self.matcher.captures(name)
    }

    /// Whether it holds for the normalized value, and for all `destinations`: the paths to which different servers may
    /// route an ambiguous path such as `/a%2F../b`.
    pub(super) fn exempts(&self, values: NormalizedAttributes<'_>) -> bool {
        let exempts = |value: &[u8]| {
            if self.is_path { self.matcher.exempts_path(value) } else { self.matcher.matches(value) }
        };
        values_named(values.normal, &self.attribute).any(exempts)
            && values_named(values.destinations, &self.attribute).all(exempts)
    }
}

#[derive(Clone, Debug)]
pub(super) enum Matcher {
    Plain(Pattern),
    Wildcard(Wildcard),
    Route(Route),
    Regex(Arc<Regex>),
    AnyOf(Vec<Matcher>),
}

impl Matcher {
    pub(super) fn any_of(matchers: Vec<Self>) -> Self {
        let plain =
            |matcher: &Self| if let Self::Plain(pattern) = matcher { Some(pattern.clone()) } else { None };
        match matchers.iter().map(plain).collect() {
            Some(patterns) => Self::Plain(Pattern::OneOf(patterns)),
            None => Self::AnyOf(matchers),
        }
    }

    pub(super) fn comparison(&self) -> Comparison<'_> {
        match self {
            Self::Plain(pattern) => pattern.comparison(),
            Self::Wildcard(Wildcard(text)) => Comparison::Wildcard(Wildcard(text)),
            Self::Route(Route(text)) => Comparison::Route(Route(text)),
            Self::Regex(_) | Self::AnyOf(_) => Comparison::Matcher(self),
        }
    }

    pub(super) fn matches(&self, value: &[u8]) -> bool {
        match self {
            Self::Plain(pattern) => pattern.matches(value),
            Self::Wildcard(wildcard) => wildcard.matches(value),
            Self::Route(route) => route.matches(value),
            Self::Regex(regex) => regex.is_match(value),
            Self::AnyOf(matchers) => matchers.iter().any(|matcher| matcher.matches(value)),
        }
    }

    /// As [`Self::matches`], but browsers' escapes do not matter, and a query cannot stand in for the path.
    fn exempts_path(&self, target: &[u8]) -> bool {
        if let Self::AnyOf(matchers) = self {
            return matchers.iter().any(|matcher| matcher.exempts_path(target));
        }
        let matches = |value: &[u8]| {
            self.matches(value) || (value.contains(&b'%') && self.matches(&path::decode_text(value)))
        };
        matches(target) && {
            let (path, query) = path::split_query(target);
            query.is_empty() || matches(path) || !self.is_about_path()
        }
    }

    /// Whether it could match a query, but has a slash or a fixed end and none of a query's signs.
    fn is_about_path(&self) -> bool {
        let (text, has_fixed_end, has_question_mark) = match self {
            Self::Wildcard(Wildcard(text)) => (&**text, !text.ends_with(b"*"), text.contains(&b'?')),
            Self::Regex(regex) => {
                let text = regex.as_str();
                (text.as_bytes(), text.contains('$'), text.contains("\\?") || text.contains("[?"))
            }
            Self::Plain(_) | Self::Route(_) | Self::AnyOf(_) => return false,
        };
        (has_fixed_end || text.contains(&b'/'))
            && !has_question_mark
            && !text.iter().any(|byte| b"=&".contains(byte))
    }

    /// Whether it has a route parameter or a group of this name.
    pub(super) fn captures(&self, name: &str) -> bool {
        match self {
            Self::Plain(_) | Self::Wildcard(_) => false,
            Self::Route(route) => route.has_parameter(name),
            Self::Regex(regex) => regex.capture_names().any(|group| group == Some(name)),
            Self::AnyOf(matchers) => matchers.iter().any(|matcher| matcher.captures(name)),
        }
    }

    pub(super) fn has_route(&self) -> bool {
        match self {
            Self::Plain(_) | Self::Wildcard(_) | Self::Regex(_) => false,
            Self::Route(_) => true,
            Self::AnyOf(matchers) => matchers.iter().any(Self::has_route),
        }
    }

    pub(super) fn capture<'v>(&self, value: &'v [u8], name: &str) -> Option<&'v [u8]> {
        match self {
            Self::Plain(_) | Self::Wildcard(_) => None,
            Self::Route(route) => route.capture(value, name),
            Self::Regex(regex) => Some(regex.captures(value)?.name(name)?.as_bytes()),
            Self::AnyOf(matchers) => matchers.iter().find_map(|matcher| matcher.capture(value, name)),
        }
    }

    /// Gives its literals the form that normalized values have.
    pub(super) fn normalize(&mut self, steps: NormalizeSteps) {
        match self {
            Self::Plain(pattern) => pattern.normalize(steps),
            Self::Wildcard(wildcard) if steps.lowercase => wildcard.0.make_ascii_lowercase(),
            Self::Route(route) => route.normalize(steps),
            Self::AnyOf(matchers) => matchers.iter_mut().for_each(|matcher| matcher.normalize(steps)),
            Self::Wildcard(_) | Self::Regex(_) => {}
        }
    }

    fn example(&self) -> Option<Vec<u8>> {
        match self {
            Self::Plain(_) | Self::Regex(_) => None,
            Self::Wildcard(wildcard) => Some(wildcard.example()),
            Self::Route(route) => Some(route.example()),
            Self::AnyOf(matchers) => matchers.iter().find_map(Self::example),
        }
    }
}

/// A borrowed [`Pattern`] or [`Matcher`]. The common kinds are only a text, which may be stored anywhere.
#[derive(Clone, Copy)]
pub(super) enum Comparison<'r> {
    Exact(&'r [u8]),
    Prefix(&'r [u8]),
    Wildcard(Wildcard<&'r [u8]>),
    Route(Route<&'r [u8]>),
    Pattern(&'r Pattern),
    Matcher(&'r Matcher),
}

impl<'r> Comparison<'r> {
    /// Its exact values and prefixes.
    pub(super) fn literals(self) -> Vec<&'r [u8]> {
        match self {
            Self::Exact(text) | Self::Prefix(text) => vec![text],
            Self::Pattern(Pattern::OneOf(all)) => {
                all.iter().flat_map(|one| one.comparison().literals()).collect()
            }
            Self::Wildcard(_) | Self::Route(_) | Self::Pattern(_) | Self::Matcher(_) => Vec::new(),
        }
    }

    pub(super) fn matches(self, value: &[u8]) -> bool {
        match self {
            Self::Exact(text) => value == text,
            Self::Prefix(text) => value.starts_with(text),
            Self::Wildcard(wildcard) => wildcard.matches(value),
            Self::Route(route) => route.matches(value),
            Self::Pattern(pattern) => pattern.matches(value),
            Self::Matcher(matcher) => matcher.matches(value),
        }
    }

    /// The part named `name` of the first of `values` that has one.
    pub(super) fn capture<'v>(
        self,
        mut values: impl Iterator<Item = &'v [u8]>,
        name: &str,
    ) -> Option<&'v [u8]> {
        match self {
            Self::Route(route) if route.has_parameter(name) => {
                values.find_map(|value| route.capture(value, name))
            }
            Self::Matcher(matcher) if matcher.captures(name) => {
                values.find_map(|value| matcher.capture(value, name))
            }
            Self::Exact(_)
            | Self::Prefix(_)
            | Self::Wildcard(_)
            | Self::Route(_)
            | Self::Pattern(_)
            | Self::Matcher(_) => None,
        }
    }
}

/// A value as an address or a network.
pub(super) fn value_as_network(value: &[u8]) -> Option<IpNet> {
    std::str::from_utf8(value).ok().and_then(parse_network)
}

/// The network of `length` bits around `inner`. `None` if `inner` is larger.
pub(super) fn supernet(inner: IpNet, length: u8) -> Option<IpNet> {
    IpNet::new(inner.addr(), length).ok().filter(|_| length <= inner.prefix_len()).map(|outer| outer.trunc())
}
