//! Reads the value of one condition: a text, a list of texts, or a map that names the comparison.
//!
//! Routes, regular expressions and inner stars need feature level 4. The `level_4` methods note their use in the report.

use std::sync::Arc;

use ipnet::IpNet;
use regex::bytes::{Regex, RegexBuilder};

use super::error::{Report, quoted};
use super::fields::{Fields, collect_all_or_none, expect_list, expect_text};
use super::pattern::{Matcher, Pattern};
use super::route::{Route, Wildcard, parameter};
use super::rule::FileContext;
use super::warnings;
use super::yaml::{Node, Value};
use crate::address::{canonical_network, parse_network};

/// Most alternatives of one condition: they are tried one after the other for every request.
const ALTERNATIVES_MAX: usize = 256;

/// Most distinct regular expressions of one domain, and the compiled size of each. They bound memory and matching time.
const REGEXES_MAX: usize = 256;
const REGEX_BYTES_MAX: usize = 32 << 10;

const COMPARISONS: [&str; 7] = ["exact", "prefix", "one_of", "cidr", "route", "regex", "not"];

pub(super) struct ComparisonReader<'a> {
    pub(super) attribute: &'a str,
    pub(super) context: &'a FileContext<'a>,
}

impl ComparisonReader<'_> {
    pub(super) fn read(&self, node: &Node, path: &str, report: &mut Report<'_>) -> Option<Matcher> {
        match &node.value {
            Value::Scalar(_) => self.read_text(node, path, report),
            Value::List(_) => {
                each(node, path, report, |item, path, report| self.read_text(item, path, report))
                    .map(Matcher::any_of)
            }
            Value::Map(_) => self.read_named(node, path, report),
            Value::Invalid => None,
            Value::Null => {
                let fix =
                    "write a text, text*, a list, or { cidr: [..] }; '' for an empty value, '*' for any";
                report.add(node.at, path, "there is no value to compare with", fix);
                None
            }
        }
    }

    /// A literal, a prefix, a wildcard or a route, by where its stars and braces are.
    fn read_text(&self, node: &Node, path: &str, report: &mut Report<'_>) -> Option<Matcher> {
        let given = expect_text(node, path, "a text or text*", report)?;
        let normalization = self.context.normalizers.steps(self.attribute);
        let suspect = warnings::suspect_literal(self.attribute, given, normalization).or_else(|| {
            warnings::capitalized_boolean(given).filter(|_| !node.quoted && !normalization.lowercase)
        });
        if let Some((reason, fix)) = suspect {
            report.warn(node.at, path, format!("{} probably never matches: {reason}", quoted(given)), fix);
        }
        let prefix = given.strip_suffix('*');
        let inner_star = prefix.unwrap_or(given).contains('*');
        if inner_star {
            report.needs_level_4(node.at, path, "a star inside a value");
        }
        // In other attributes, such as a framework's route template, braces are literal.
        let parameters = normalization.as_url_path
            && given.split('/').any(|segment| parameter(segment.as_bytes()).is_some());
        if parameters && !is_path(given) {
            let message = format!("{} probably never matches: its braces are literal", quoted(given));
            report.warn(node.at, path, message, "write a path without a query, or a regex".into());
        }
        Some(match prefix {
            _ if is_path(given) && (inner_star || parameters) => Matcher::Route(Route::new(given)),
            _ if inner_star => Matcher::Wildcard(Wildcard::new(given)),
            Some(prefix) => Matcher::Plain(Pattern::Prefix(prefix.as_bytes().into())),
            None => Matcher::Plain(Pattern::Exact(given.as_bytes().into())),
        })
    }

    fn read_named(&self, node: &Node, path: &str, report: &mut Report<'_>) -> Option<Matcher> {
        let fields = Fields::read(node, path, &COMPARISONS, report)?;
        let given: Vec<&str> = COMPARISONS.into_iter().filter(|name| fields.get(name).is_some()).collect();
        let [name] = given[..] else {
            // A map of unknown fields only has been reported as such.
            if fields.is_empty() || given.len() > 1 {
                let message = format!("{} comparisons, not one", given.len());
                report.add(node.at, path, message, format!("write one of {}", COMPARISONS.join(", ")));
            }
            return None;
        };
        let (node, path) = (fields.get(name)?, &fields.path(name));
        let pattern = match name {
            "exact" => read_exact(node, path, report)?,
            "prefix" => Pattern::Prefix(expect_text(node, path, "a text", report)?.as_bytes().into()),
            "one_of" => Pattern::OneOf(each(node, path, report, read_exact)?),
            "cidr" if matches!(node.value, Value::Scalar(_)) => {
                Pattern::Cidr(vec![read_network(node, path, report)?])
            }
            "cidr" => Pattern::Cidr(each(node, path, report, read_network)?),
            "route" => return read_route(fields.get_level_4_field(name, report)?, path, report),
            "regex" => {
                let regex = self.read_regex(fields.get_level_4_field(name, report)?, path, report)?;
                return Some(Matcher::Regex(self.ignoring_case_if_lowercased(regex)));
            }
            _ => {
                report.add(node.at, path, "a double negation", "write the condition under when, without not");
                return None;
            }
        };
        Some(Matcher::Plain(pattern))
    }

    fn ignoring_case_if_lowercased(&self, regex: Arc<Regex>) -> Arc<Regex> {
        let text = regex.as_str();
        if !self.context.normalizers.steps(self.attribute).lowercase || text == text.to_ascii_lowercase() {
            return regex;
        }
        let build = || RegexBuilder::new(text).unicode(false).case_insensitive(true).build();
        let mut compiled = self.context.case_insensitive_regexes.borrow_mut();
        let entry = compiled.entry(text.to_owned());
        Arc::clone(entry.or_insert_with(|| build().map_or_else(|_| Arc::clone(&regex), Arc::new)))
    }

    fn read_regex(&self, node: &Node, path: &str, report: &mut Report<'_>) -> Option<Arc<Regex>> {
        let given = expect_text(node, path, "a regular expression such as '^/users/[0-9]+$'", report)?;
        let mut compiled = self.context.regexes.borrow_mut();
        if let Some(regex) = compiled.get(given) {
            return Some(Arc::clone(regex));
        }
        if compiled.len() >= REGEXES_MAX {
            let message = format!("more than {REGEXES_MAX} regular expressions");
            report.add(node.at, path, message, "use routes such as /users/{id}/posts");
            return None;
        }
        let built = RegexBuilder::new(given).unicode(false).size_limit(REGEX_BYTES_MAX).build();
        let built = built.inspect_err(|error| {
            if matches!(error, regex::Error::CompiledTooBig(_)) {
                let message = format!(
                    "{} exceeds the limit of {} KiB for a compiled regular expression",
                    quoted(given),
                    REGEX_BYTES_MAX >> 10
                );
                let fix = "replace large counts such as {1,255} with + or *, or shorten the expression";
                report.add(node.at, path, message, fix);
                return;
            }
            // The earlier lines repeat the pattern.
            let error = error.to_string();
            let reason = error.lines().last().unwrap_or_default().trim_start_matches("error: ");
            let message = format!("{} is not a regular expression: {reason}", quoted(given));
            report.add(node.at, path, message, "use RE2 syntax, without look-around or backreferences");
        });
        let regex = Arc::new(built.ok()?);
        compiled.insert(given.to_owned(), Arc::clone(&regex));
        Some(regex)
    }
}

fn is_path(text: &str) -> bool {
    text.starts_with('/') && !text.contains(['?', '#'])
}

fn read_exact(node: &Node, path: &str, report: &mut Report<'_>) -> Option<Pattern> {
    Some(Pattern::Exact(expect_text(node, path, "a text", report)?.as_bytes().into()))
}

fn read_route(node: &Node, path: &str, report: &mut Report<'_>) -> Option<Matcher> {
    let given = expect_text(node, path, "a route such as '/users/{id}/posts'", report)?;
    let stray_brace = given
        .split('/')
        .any(|segment| segment.contains(['{', '}']) && parameter(segment.as_bytes()).is_none());
    if !is_path(given) || stray_brace || warnings::with_braced_parameters(given) != given {
        let fix =
            "write a path without a query, each parameter a whole segment in braces: '/users/{id}/posts'";
        report.add(node.at, path, format!("{} is not a route", quoted(given)), fix);
        return None;
    }
    Some(Matcher::Route(Route::new(given)))
}

fn each<T>(
    node: &Node,
    path: &str,
    report: &mut Report<'_>,
    read: impl Fn(&Node, &str, &mut Report<'_>) -> Option<T>,
) -> Option<Vec<T>> {
    let items = alternatives(node, path, report)?.iter().enumerate();
    collect_all_or_none(items.map(|(index, item)| read(item, &format!("{path}[{index}]"), report)))
}

fn alternatives<'n>(node: &'n Node, path: &str, report: &mut Report<'_>) -> Option<&'n [Node]> {
    let items = expect_list(node, path, ALTERNATIVES_MAX, "[a, b]", report)?;
    if items.is_empty() {
        report.add(
            node.at,
            path,
            "an empty list matches nothing",
            "list at least one value, or leave the condition out",
        );
        return None;
    }
    Some(items)
}

fn read_network(node: &Node, path: &str, report: &mut Report<'_>) -> Option<IpNet> {
    let given = expect_text(node, path, "a network such as 10.0.0.0/8", report)?;
    let Some(network) = parse_network(given) else {
        let fix = "write an address and a length, such as 10.0.0.0/8 or 2001:db8::/32";
        report.add(node.at, path, format!("{} is not a network", quoted(given)), fix);
        return None;
    };
    if network.trunc() != network {
        let message = format!("{network} has bits set beyond its length");
        report.add(node.at, path, message, format!("did you mean {}?", network.trunc()));
        return None;
    }
    Some(canonical_network(network))
}
