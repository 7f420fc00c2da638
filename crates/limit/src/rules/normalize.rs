//! Attribute values in normal form: paths by default, and what a file's `normalize` section adds.
//!
//! Invariant: an unusual spelling can only add limits. A condition holds for the value as sent or as normalized, while
//! exemptions and counter keys use the normal form. A request that is normal already allocates nothing.

use std::borrow::Cow;
use std::sync::Arc;

use ipnet::IpNet;

use super::Dimension;
use super::error::{Report, did_you_mean, quoted};
use super::fields::{expect_map, expect_text, field_path, one_or_many};
use super::path;
use super::pattern::{Predicate, value_as_network};
use super::rule::DeclaredAttributes;
use super::yaml::Node;
use crate::address::{client_prefix, network_text, parse_entry};
use crate::check::Attribute;

const STEPS: [&str; 7] = ["path", "raw", "lowercase", "trim", "strip_query", "strip_trailing_slash", "ip"];

/// The IPv6 network that one subscriber usually has.
pub(super) const V6_PREFIX_DEFAULT: u8 = 64;
/// The network that a whole provider usually has. A shorter length was probably meant for IPv4.
const PROVIDER_V6_PREFIX: u8 = 32;

/// What is done to the values of one attribute.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct NormalizeSteps {
    pub(super) as_url_path: bool,
    pub(super) lowercase: bool,
    pub(super) strip_trailing_slash: bool,
    trim: bool,
    strip_query: bool,
    /// The value is an address, and IPv6 counts by a network of this length.
    ip: Option<u8>,
}

/// A file's `normalize` section.
#[derive(Clone, Debug, Default)]
pub(super) struct Normalizers(Option<Arc<[Normalizer]>>);

#[derive(Debug)]
struct Normalizer {
    attribute: Box<str>,
    steps: NormalizeSteps,
    written: String,
}

/// A descriptor's attributes, ready for matching.
#[derive(Clone, Copy)]
pub(super) struct NormalizedAttributes<'a> {
    /// Normalized values, then addresses as sent and in full, which are more precise than their networks.
    pub(super) normal: &'a [Attribute<'a>],
    /// The other values that changed, as sent.
    pub(super) originals: &'a [Attribute<'a>],
    /// `normal`, `originals`, normal forms that keep a trailing slash, and `readings`.
    pub(super) all_spellings: &'a [Attribute<'a>],
    /// The other ways in which servers may interpret ambiguous paths.
    pub(super) readings: &'a [Attribute<'a>],
    /// The paths that a server may route to: some of the readings, and paths whose `..` is not resolved.
    pub(super) destinations: &'a [Attribute<'a>],
}

/// The values of all attributes with this name, in order.
pub(super) fn values_named<'a>(attributes: &[Attribute<'a>], name: &str) -> impl Iterator<Item = &'a [u8]> {
    attributes.iter().filter(move |attribute| attribute.name == name).map(|attribute| attribute.value)
}

impl Normalizers {
    pub(super) fn read(node: &Node, declared: &DeclaredAttributes<'_>, report: &mut Report<'_>) -> Self {
        let fix = "write attribute: [steps], such as { path: [lowercase, strip_query] }";
        let entries = expect_map(node, "normalize", fix, report).unwrap_or_default();
        let normalizers = entries.iter().map(|entry| {
            let path = field_path("normalize", &entry.key);
            declared.check(&entry.key, entry.at, &path, report);
            let mut steps = NormalizeSteps::default_for(&entry.key);
            let items = one_or_many(&entry.node).iter();
            let words: Vec<_> = items.filter_map(|item| steps.add(item, &path, report)).collect();
            Normalizer { attribute: entry.key.as_str().into(), steps, written: words.join(", ") }
        });
        Self(Some(normalizers.collect()))
    }

    /// The steps that the file lists for an attribute.
    pub(super) fn configured_steps(&self, name: &str) -> Option<NormalizeSteps> {
        self.0.as_deref()?.iter().find(|one| *one.attribute == *name).map(|one| one.steps)
    }

    /// Whether an attribute holds addresses, by its steps or its name.
    pub(super) fn is_address(&self, name: &str) -> bool {
        self.has_ip_step(name)
            || ["ip", "addr", "address"].into_iter().any(|word| path::ends_with_word(name, word))
    }

    pub(super) fn has_ip_step(&self, name: &str) -> bool {
        self.steps(name).ip.is_some()
    }

    pub(super) fn steps(&self, name: &str) -> NormalizeSteps {
        self.configured_steps(name).unwrap_or_else(|| NormalizeSteps::default_for(name))
    }

    /// What one of `predicates` captures as `name` where a request has `value`. `None` if none captures that name.
    pub(super) fn as_captured(&self, predicates: &[Predicate], name: &str, value: &[u8]) -> Option<Vec<u8>> {
        let predicate = predicates.iter().find(|predicate| predicate.captures(name))?;
        let is_segment = predicate.matcher.has_route()
            && self.steps(predicate.attribute()).as_url_path
            && value_as_network(value).is_none();
        let part = if is_segment { &path::encode_segment(value) } else { value };
        Some(self.normalize_captured(predicate.attribute(), name, part).into_owned())
    }

    /// The values of a counter, in the order of `per`. Those that `predicates` can capture are taken as captured.
    pub(super) fn counted_as(
        &self,
        predicates: &[Predicate],
        per: &[Dimension],
        values: &[Box<[u8]>],
    ) -> Vec<Vec<u8>> {
        let normalize = |Dimension { attribute, .. }: &Dimension, value: &[u8]| {
            let captured = self.as_captured(predicates, attribute, value);
            captured.unwrap_or_else(|| self.steps(attribute).apply(value).into_owned())
        };
        per.iter().zip(values).map(|(dimension, value)| normalize(dimension, value)).collect()
    }

    /// The normal form of `value` as browsers and proxies send it: a path escaped, and a host in lower case.
    pub(super) fn as_sent(&self, name: &str, value: &[u8]) -> Vec<u8> {
        let steps = self.steps(name);
        if steps.as_url_path && path::split_origin(value).is_some() {
            return steps.apply(&path::encode(value)).into_owned();
        }
        if name == "host" { value.to_ascii_lowercase() } else { value.to_vec() }
    }

    /// The normal form of the part `name` of the attribute `source`. A regular expression may match that only as it was sent.
    pub(super) fn normalize_captured<'v>(&self, source: &str, name: &str, part: &'v [u8]) -> Cow<'v, [u8]> {
        let is_in_path = part.iter().any(|byte| b"%\\".contains(byte)) && self.steps(source).as_url_path;
        let [source, own] = [source, name].map(|name| self.configured_steps(name).unwrap_or_default());
        let (lowercase, trim) = (own.lowercase || source.lowercase, own.trim || source.trim);
        let steps = NormalizeSteps { lowercase, trim, ..own };
        if is_in_path {
            // The readings of a path are decoded already, but its query is not.
            steps.apply(&path::decode_part(part)).into_owned().into()
        } else {
            steps.apply(part)
        }
    }

    /// Calls `then` with the attributes normalized.
    pub(super) fn with_normalized<T>(
        &self,
        sent: &[Attribute<'_>],
        then: impl FnOnce(NormalizedAttributes<'_>) -> T,
    ) -> T {
        let (mut changed, mut spellings, mut destinations) = (Vec::new(), Vec::new(), Vec::new());
        let (mut full_addresses, mut with_slash, mut unresolved) = (Vec::new(), Vec::new(), Vec::new());
        for (index, attribute) in sent.iter().enumerate() {
            if self.0.is_none() && path::split_origin(attribute.value).is_none() {
                continue;
            }
            let steps = self.steps(attribute.name);
            let readings = steps.as_url_path.then(|| path::readings(attribute.value)).flatten();
            let value = steps.apply(attribute.value);
            let has_changed = *value != *attribute.value;
            if steps.strip_trailing_slash && (has_changed || readings.is_some()) {
                let paths = readings.iter().flat_map(|all| all.spellings.iter().chain(&all.destinations));
                let as_read = paths.map(|path| (NormalizeSteps { as_url_path: false, ..steps }, &path[..]));
                let forms = as_read.chain([(steps, attribute.value)]);
                let kept = forms.filter_map(|(steps, value)| steps.keeping_trailing_slash(value));
                with_slash.extend(kept.map(|value| (attribute.name, value)));
            }
            if let Some(readings) = readings {
                let finish = |path: &Vec<u8>| {
                    (attribute.name, NormalizeSteps { as_url_path: false, ..steps }.apply(path).into_owned())
                };
                spellings.extend(readings.spellings.iter().map(finish));
                destinations.extend(readings.destinations.iter().map(finish));
                unresolved.extend(readings.unresolved.iter().map(finish));
            }
            if has_changed {
                let full = steps.ip.map(|_| steps.keeping_full_address().apply(attribute.value));
                let is_new = |full: &Cow<'_, [u8]>| *full != value && **full != *attribute.value;
                full_addresses.extend(full.filter(is_new).map(|full| (attribute.name, full)));
                changed.push((index, value, steps.ip.is_some()));
            }
        }
        if changed.is_empty() && spellings.is_empty() {
            return then(NormalizedAttributes {
                normal: sent,
                originals: &[],
                all_spellings: sent,
                readings: &[],
                destinations: &[],
            });
        }
        let mut all = Vec::with_capacity(sent.len() + changed.len());
        all.extend_from_slice(sent);
        for (index, value, _) in &changed {
            all[*index].value = value;
        }
        let originals = |addresses| {
            changed
                .iter()
                .filter(move |(.., is_address)| *is_address == addresses)
                .map(|(index, ..)| sent[*index])
        };
        all.extend(originals(true));
        all.extend(full_addresses.iter().map(|(name, value)| Attribute { name, value }));
        let normal = all.len();
        all.extend(originals(false));
        let originals = normal..all.len();
        all.extend(with_slash.iter().map(|(name, value)| Attribute { name, value }));
        let first_reading = all.len();
        all.extend(spellings.iter().chain(&destinations).map(|(name, value)| Attribute { name, value }));
        let readings = first_reading..all.len();
        all.extend(unresolved.iter().map(|(name, value)| Attribute { name, value }));
        then(NormalizedAttributes {
            normal: &all[..normal],
            originals: &all[originals],
            all_spellings: &all[..readings.end],
            readings: &all[readings],
            destinations: &all[first_reading + spellings.len()..],
        })
    }

    pub(super) fn describe(&self) -> String {
        let listed = self.0.as_deref().unwrap_or_default().iter();
        listed.map(|one| format!("{}: [{}]", one.attribute, one.written)).collect::<Vec<_>>().join(", ")
    }
}

impl NormalizeSteps {
    fn default_for(name: &str) -> Self {
        Self { as_url_path: path::is_path_name(name), ..Self::default() }
    }

    /// Adds the step that `node` names, and returns the name.
    fn add<'n>(&mut self, node: &'n Node, path: &str, report: &mut Report<'_>) -> Option<&'n str> {
        let word = expect_text(node, path, "a step such as lowercase", report)?;
        let v6_prefix = word.strip_prefix("ip/").and_then(|length| length.parse().ok());
        match (word, v6_prefix) {
            ("path", _) => self.as_url_path = true,
            ("raw", _) => self.as_url_path = false,
            ("lowercase", _) => self.lowercase = true,
            ("trim", _) => self.trim = true,
            ("strip_query", _) => self.strip_query = true,
            ("strip_trailing_slash", _) => self.strip_trailing_slash = true,
            ("ip", _) => self.ip = Some(V6_PREFIX_DEFAULT),
            (_, Some(length @ 1..=128)) => {
                self.ip = v6_prefix;
                if length < PROVIDER_V6_PREFIX {
                    let message =
                        format!("{word} makes the IPv6 clients of several providers share a counter");
                    let fix = "the length is for IPv6 only, and IPv4 counts by address; write ip, or ip/48 to ip/64";
                    report.warn(node.at, path, message, fix.into());
                }
            }
            _ => {
                let fix = format!("{}use {}, or ip/1 to ip/128", did_you_mean(word, STEPS), STEPS.join(", "));
                report.add(node.at, path, format!("unknown step {}", quoted(word)), fix);
            }
        }
        Some(word)
    }

    /// The same steps for a literal in a rule, which names one address and not its network.
    pub(super) fn keeping_full_address(self) -> Self {
        Self { ip: self.ip.map(|_| 128), ..self }
    }

    /// The normal form of `value` with its trailing slash, if it has one. A prefix, wildcard or regular expression may require it.
    fn keeping_trailing_slash(self, value: &[u8]) -> Option<Vec<u8>> {
        let kept = Self { strip_trailing_slash: false, ..self }.apply(value);
        matches!(path::split_query(&kept).0, [_, .., b'/']).then(|| kept.into_owned())
    }

    /// Whether `value` is an address with a port, brackets or a zone, which its normal form lacks.
    pub(super) fn drops_port(self, value: &[u8]) -> bool {
        self.ip.is_some() && value_as_network(value.trim_ascii()).is_none() && parse_entry(value).is_some()
    }

    /// The normal form of a value. Steps run in a fixed order, whatever the order in the file.
    pub(super) fn apply(self, mut value: &[u8]) -> Cow<'_, [u8]> {
        if self.trim {
            value = value.trim_ascii();
        }
        if let Some(address) = self.ip.and_then(|v6_prefix| widen(value, v6_prefix)) {
            return Cow::Owned(network_text(address).into_bytes());
        }
        if self.strip_query {
            value = path::split_query(value).0;
        }
        let mut value = self
            .as_url_path
            .then(|| path::normalize(value))
            .flatten()
            .map_or(Cow::Borrowed(value), Cow::Owned);
        if self.strip_trailing_slash
            && let (whole @ [_, .., b'/'], _) = path::split_query(&value)
        {
            let last = whole.len() - 1;
            value.to_mut().remove(last);
        }
        if self.lowercase && value.iter().any(u8::is_ascii_uppercase) {
            value.to_mut().make_ascii_lowercase();
        }
        value
    }
}

fn widen(value: &[u8], v6_prefix: u8) -> Option<IpNet> {
    match value_as_network(value).or_else(|| parse_entry(value).map(IpNet::from))? {
        v4 @ IpNet::V4(_) => Some(v4),
        v6 @ IpNet::V6(_) => Some(IpNet::new(v6.addr(), counted_prefix(v6, v6_prefix)).ok()?.trunc()),
    }
}

/// The prefix length of a network, or of the client that it is a part of.
pub(super) fn counted_prefix(network: IpNet, v6_prefix: u8) -> u8 {
    network.prefix_len().min(client_prefix(network.addr(), v6_prefix))
}
