//! Maps the fields of a log line to a request: its time, its cost and the attributes that the rules use.
//!
//! A field supplies an attribute if `--map` says so, if it has the attribute's name, or if it has a common
//! synonym. A *slot* is one value to fill in: the time, the cost, the date or an attribute.

use std::collections::{BTreeMap, BTreeSet};

use leasehold_limit::address::{host_name, network_of, network_text, parse_network};
use leasehold_limit::check::Attribute;
use leasehold_model::Stamp;
use leasehold_service::config::AddressConfig;

use super::forwarded::{Proxies, address};
use super::time::{TimeFormat, may_be_a_date};

/// Field names whose meaning is cached. Further ones are looked up on every line.
const NAMES_MAX: usize = 1_000;

/// Fields inside these come from the client, or describe the log's file. They yield to all others.
const PAYLOAD_PARENTS: [&str; 5] = ["query", "querystringparameters", "params", "body", "file"];
/// More than the ranks of all spellings of all synonyms.
const PAYLOAD_RANK: usize = 100;

/// Names that mean the same, as [`normalize_name`] spells them, the preferred one first.
const SYNONYMS: [&[&str]; 10] = [
    &[
        "time",
        "timestamp",
        "t",
        "ts",
        "starttime",
        "startutc",
        "datetime",
        "msec",
        "timeiso8601",
        "timelocal",
        "createdat",
        "eventtime",
        "epoch",
        "edgestarttimestamp",
        "startedat",
        "reqtimesec",
        "requesttimeepoch",
        "date",
    ],
    &["cost", "hits", "hitsaddend"],
    &[
        "ip",
        "clientip",
        "remoteaddr",
        "remoteaddress",
        "remoteip",
        "ipaddress",
        "sourceip",
        "clienthost",
        "downstreamremoteaddress",
        "clientaddr",
        "clientaddress",
        "cip",
        "cliip",
    ],
    &[
        "path",
        "uri",
        "requesturi",
        "requestpath",
        "url",
        "urlpath",
        "requesturl",
        "csuristem",
        "clientrequestpath",
        "clientrequesturi",
        "reqpath",
        "xenvoyoriginpath",
        "resourcepath",
    ],
    &["method", "requestmethod", "httpmethod", "csmethod", "clientrequestmethod", "reqmethod"],
    &[
        "host",
        "authority",
        "httphost",
        "requesthost",
        "xhostheader",
        "cshost",
        "clientrequesthost",
        "reqhost",
    ],
    &["user", "remoteuser", "csusername"],
    &["useragent", "httpuseragent", "csuseragent", "clientrequestuseragent"],
    &["apikey", "xapikey", "httpxapikey"],
    &["status", "statuscode", "responsecode", "scstatus", "edgeresponsestatus", "downstreamstatus"],
];

/// The synonyms of `ip`.
const ADDRESSES: &[&str] = SYNONYMS[2];

/// Names of `X-Forwarded-For`, which supplies an address if no other field does.
const FORWARDED: [&str; 5] = ["xforwardedfor", "httpxforwardedfor", "forwardedfor", "xff", "fwd"];

/// Endings of a time field's name, and their units as powers of ten nanoseconds.
const UNITS: [(&str, u32); 6] = [("ns", 0), ("us", 3), ("ms", 6), ("s", 9), ("sec", 9), ("seconds", 9)];

/// A smaller number in a field named `time` may be a duration. As Unix time, it would be before September 2001.
const UNIX_TIME_MIN: f64 = 1e9;

/// The slots before those of the attributes. `date` completes a `time` that is only a time of day.
const BUILT_IN_SLOTS: [&str; 3] = ["time", "cost", "date"];
const TIME: usize = 0;
const COST: usize = 1;
const DATE: usize = 2;

/// One request of a log.
#[derive(Debug)]
pub struct Record {
    /// When it was logged.
    pub at: Stamp,
    /// The tokens that it needs.
    pub cost: u64,
    /// The value of each attribute.
    values: Vec<Option<String>>,
}

/// Converts log fields to requests.
#[derive(Debug)]
pub struct Fields {
    slots: Vec<Slot>,
    time: TimeFormat,
    v6_prefix: u8,
    proxies: Proxies,
    /// The last time read. Once there is one, a number that could be a date is a count of seconds like the others.
    last_time: Option<Stamp>,
    /// Requests whose client was chosen from a list with several public addresses.
    ambiguous_clients: u64,
    /// Requests that were counted by a private peer although `X-Forwarded-For` names another client.
    proxied_clients: u64,
    /// Whether any request's path began with a slash.
    has_absolute_path: bool,
    /// The slots that each field name supplies.
    slot_matches: BTreeMap<String, Vec<SlotMatch>>,
}

#[derive(Debug)]
struct Slot {
    name: String,
    /// From `--map`.
    field: Option<String>,
    /// From `--set`.
    default: Option<String>,
    /// Whether any request had a value for this slot.
    seen: bool,
    /// The number of requests without a value.
    missing: u64,
    /// Whether its name is a synonym of `ip`.
    is_address: bool,
}

#[derive(Clone, Copy, Debug)]
struct SlotMatch {
    slot: usize,
    /// Of several fields for a slot, the lowest rank wins.
    rank: usize,
    unit_exponent: Option<u32>,
    /// Whether the value may be a list of addresses.
    is_address: bool,
    /// Whether the field is `X-Forwarded-For`.
    is_forwarded: bool,
}

/// A field that supplies a slot, with its name and value.
type MatchedField<'a> = (SlotMatch, &'a str, &'a str);

impl Fields {
    /// # Errors
    /// `map` or `set` names something that is not used.
    pub fn new(
        attributes: &BTreeSet<&str>,
        map: &[(String, String)],
        set: &[(String, String)],
        time: TimeFormat,
    ) -> Result<Self, String> {
        let names: Vec<&str> = BUILT_IN_SLOTS.iter().chain(attributes).copied().collect();
        if let Some((name, _)) = map.iter().chain(set).find(|(name, _)| !names.contains(&&**name)) {
            return Err(format!(
                "--map, --set: the rules do not use {name:?}; name one of {}",
                names.join(", ")
            ));
        }
        let slot = |name: &str| {
            let given = |pairs: &[(String, String)]| {
                pairs.iter().rfind(|pair| pair.0 == name).map(|pair| pair.1.clone())
            };
            Slot {
                name: name.to_owned(),
                field: given(map),
                default: given(set),
                seen: false,
                missing: 0,
                is_address: ADDRESSES.contains(&&*normalize_name(name)),
            }
        };
        let slots = names.into_iter().map(slot).collect();
        Ok(Self {
            slots,
            time,
            v6_prefix: AddressConfig::default().v6_prefix,
            proxies: Proxies::new(&[]),
            last_time: None,
            ambiguous_clients: 0,
            proxied_clients: 0,
            has_absolute_path: false,
            slot_matches: BTreeMap::new(),
        })
    }

    /// Counts the `ip` of IPv6 clients by networks of this length.
    #[must_use]
    pub fn with_v6_prefix(self, v6_prefix: u8) -> Self {
        Self { v6_prefix, ..self }
    }

    /// Skips these networks at the end of an address list, instead of the private ones.
    /// If the peer is in one of them, a logged `X-Forwarded-For` supplies the client.
    ///
    /// # Errors
    /// One of them is not an address or a network.
    pub fn with_trusted_proxies(self, networks: &[String]) -> Result<Self, String> {
        let parse = |text: &String| {
            parse_network(text.trim()).ok_or_else(|| {
                format!("--trusted-proxies: cannot read {text:?}; write a network such as 10.0.0.0/8")
            })
        };
        let networks = networks.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        Ok(Self { proxies: Proxies::new(&networks), ..self })
    }

    /// Whether a column of this name holds the time.
    pub(super) fn is_time(&self, field: &str) -> bool {
        self.slot_matches_of(field).iter().any(|found| found.slot == TIME)
    }

    /// Builds a request from names and values. An empty value and `-` are absent.
    pub(super) fn record<'a>(
        &mut self,
        fields: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<Record, String> {
        let mut best: Vec<Option<MatchedField<'_>>> = vec![None; self.slots.len()];
        let mut forwarded: Vec<Option<&str>> = vec![None; self.slots.len()];
        let mut timestamp: Option<MatchedField<'_>> = None;
        for (name, value) in fields {
            let value = value.trim();
            let mut offer = |slot_matches: &[SlotMatch]| {
                for found in slot_matches.iter().filter(|_| !matches!(value, "" | "-")) {
                    if found.is_forwarded {
                        forwarded[found.slot] = Some(value);
                    }
                    if best[found.slot].is_none_or(|(known, ..)| found.rank < known.rank) {
                        best[found.slot] = Some((*found, name, value));
                    }
                    if found.slot == TIME
                        && timestamp.is_none_or(|(known, ..)| found.rank < known.rank)
                        && is_timestamp(value)
                    {
                        timestamp = Some((*found, name, value));
                    }
                }
            };
            if let Some(slot_matches) = self.slot_matches.get(name) {
                offer(slot_matches);
                continue;
            }
            let slot_matches = self.slot_matches_of(name);
            offer(&slot_matches);
            if self.slot_matches.len() < NAMES_MAX {
                self.slot_matches.insert(name.to_owned(), slot_matches);
            }
        }
        if best[TIME].is_some_and(|(_, name, value)| self.may_be_a_duration(name, value)) {
            best[TIME] = timestamp.or(best[TIME]);
        }
        let at = self.time_of(best[TIME], best[DATE])?;
        self.last_time = Some(at);
        for ((slot, found), header) in self.slots.iter_mut().zip(&mut best).zip(&mut forwarded) {
            let has_value = found.is_some() || slot.default.is_some();
            slot.seen |= has_value;
            slot.missing += u64::from(!has_value);
            if let Some((SlotMatch { is_address: true, .. }, _, list)) = found
                && list.contains(',')
            {
                self.ambiguous_clients += u64::from(self.proxies.is_ambiguous(list));
                *list = self.proxies.client(list);
                *header = None;
            }
        }
        let given_cost = best[COST].map(|(.., value)| value).or(self.slots[COST].default.as_deref());
        let cost = given_cost.map_or(Ok(1), cost)?;
        let values = (BUILT_IN_SLOTS.len()..self.slots.len())
            .map(|slot| self.attribute_value(slot, best[slot], forwarded[slot]));
        Ok(Record { at, cost, values: values.collect() })
    }

    /// `header` is the line's `X-Forwarded-For`, if it can supply this slot.
    fn attribute_value(
        &mut self,
        slot: usize,
        found: Option<MatchedField<'_>>,
        header: Option<&str>,
    ) -> Option<String> {
        let Slot { name, default, .. } = &self.slots[slot];
        let text = found.map(|(.., value)| value).or(default.as_deref())?;
        if let Some(client) = header.and_then(|header| self.proxies.client_behind(text, header)) {
            if !self.proxies.uses_default_networks {
                return Some(self.canonical(slot, &client.to_string()));
            }
            self.proxied_clients += 1;
        }
        let mut value = self.canonical(slot, text);
        if name == "path" {
            // Akamai omits the slash. In other logs, such a value may not be a URL's path.
            if !value.starts_with('/') && matches!(found, Some((_, "reqPath", _))) {
                value = self.canonical(slot, &format!("/{text}"));
            }
            self.has_absolute_path |= value.starts_with('/');
        }
        Some(value)
    }

    /// Whether a field that would supply the time yields to another that has a timestamp.
    fn may_be_a_duration(&self, name: &str, value: &str) -> bool {
        let without_unit = value.trim_end_matches(char::is_alphabetic).trim_end();
        self.slots[TIME].field.is_none()
            && self.time.layout.is_none()
            && ["time", "msec"].iter().any(|ambiguous| name.eq_ignore_ascii_case(ambiguous))
            && without_unit.parse::<f64>().is_ok_and(|number| number < UNIX_TIME_MIN)
    }

    fn time_of(
        &self,
        time: Option<MatchedField<'_>>,
        date: Option<MatchedField<'_>>,
    ) -> Result<Stamp, String> {
        let (SlotMatch { unit_exponent, .. }, name, time) =
            time.ok_or("it has no time; name the field with --map time=FIELD")?;
        let date =
            date.map(|(.., date)| date).or(self.slots[DATE].default.as_deref()).filter(|date| *date != time);
        // A spreadsheet's time of day is a fraction, which would pass for seconds.
        let day =
            date.filter(|date| may_be_a_date(date) && matches!(time.split(['.', ',']).next(), Some("0")));
        let joined = day.map(|day| format!("{day}{}", &time[1..]));
        let time = joined.as_deref().unwrap_or(time);
        if self.last_time.is_none()
            && self.time.layout.is_none()
            && unit_exponent.is_none()
            && may_be_a_date(time)
        {
            return Err(format!(
                "{time:.30} in the column {name:?} could be a date or a count of seconds; give --time-format \
                 spreadsheet, unix, or a layout such as %Y%m%d%H%M"
            ));
        }
        self.time.parse_after(self.last_time, time, unit_exponent).or_else(|error| match date {
            Some(date) => self.time.parse_after(self.last_time, &format!("{date} {time}"), None),
            None => Err(error),
        })
    }

    /// The attributes of a request.
    pub fn attributes<'a>(&'a self, record: &'a Record) -> Vec<Attribute<'a>> {
        let values = self.slots[BUILT_IN_SLOTS.len()..].iter().zip(&record.values);
        values
            .filter_map(|(slot, value)| {
                Some(Attribute { name: &slot.name, value: value.as_ref()?.as_bytes() })
            })
            .collect()
    }

    /// Whether any request had this attribute.
    pub(super) fn has_seen(&self, attribute: &str) -> bool {
        self.slots[BUILT_IN_SLOTS.len()..].iter().any(|slot| slot.name == attribute && slot.seen)
    }

    /// A field that `--map` names and no line has.
    pub(super) fn unknown_mapping(&self) -> Option<&str> {
        self.slots.iter().filter(|slot| !slot.seen).find_map(|slot| slot.field.as_deref())
    }

    /// Where the client's address was missing or uncertain, or the paths are unlikely to match.
    pub(super) fn warnings(&self) -> Vec<String> {
        let partial = self.slots.iter().filter(|slot| slot.is_address && slot.seen && slot.missing > 0);
        let partial = partial.map(|Slot { name, missing, .. }| {
            format!("requests without {name}: {missing}; log the client's address, or use --map {name}=FIELD")
        });
        let ambiguous = (self.ambiguous_clients > 0).then(|| {
            format!(
                "address lists in which the last public address was taken for the client: {}; if it is a CDN or \
                 another proxy, name all proxies with --trusted-proxies",
                self.ambiguous_clients
            )
        });
        let proxied = (self.proxied_clients > 0).then(|| {
            format!(
                "requests counted by a private address although X-Forwarded-For names another client: {}; if it \
                 is a proxy, name all proxies with --trusted-proxies",
                self.proxied_clients
            )
        });
        let relative = (self.has_seen("path") && !self.has_absolute_path).then(|| {
            "no path in the log begins with a slash, so conditions such as /login match nothing; log the \
             whole path, or use --map path=FIELD"
                .to_owned()
        });
        partial.chain(ambiguous).chain(proxied).chain(relative).collect()
    }

    /// The field names that the logs have.
    pub(super) fn names(&self) -> Vec<String> {
        self.slot_matches.keys().filter(|name| !name.is_empty()).cloned().collect()
    }

    fn slot_matches_of(&self, field: &str) -> Vec<SlotMatch> {
        let (whole, leaf) =
            (normalize_name(field), normalize_name(field.rsplit('.').next().unwrap_or(field)));
        let with_unit = UNITS.iter().find_map(|(ending, unit_exponent)| {
            let stem = whole.strip_suffix(ending)?;
            let is_unit = (SYNONYMS[TIME].contains(&stem) && !field.eq_ignore_ascii_case("ts"))
                || field.ends_with(&format!("_{ending}"));
            is_unit.then_some((stem, *unit_exponent))
        });
        let is_forwarded = is_forwarded_for(field);
        let is_payload =
            field.rsplit('.').skip(1).any(|parent| PAYLOAD_PARENTS.contains(&&*normalize_name(parent)));
        let first_rank = if is_payload { PAYLOAD_RANK } else { 2 };
        let rank = |index: usize, slot: &Slot| {
            let wanted = slot.field.as_ref().unwrap_or(&slot.name);
            let normalized = normalize_name(wanted);
            let takes_synonyms = slot.field.is_none() && index != DATE;
            let group = SYNONYMS.iter().find(|group| takes_synonyms && group.contains(&&*normalized));
            let names = || {
                [&*normalized].into_iter().chain(group.into_iter().flat_map(|group| group.iter().copied()))
            };
            let stem = with_unit.filter(|_| index == TIME).map(|(stem, _)| stem);
            // A nested `cost` is more likely a price in the payload.
            let leaf = Some(&*leaf).filter(|_| index != COST);
            let spellings = [Some(&*whole), stem, leaf].into_iter();
            let mut matches = spellings.flat_map(|spelling| names().map(move |name| Some(name) == spelling));
            let last_resort = (is_forwarded && group == Some(&ADDRESSES)).then_some(usize::MAX);
            // Traefik's `time` is when the line was written.
            if index == TIME && takes_synonyms && field == "StartUTC" {
                return Some(0);
            }
            let by_name = || matches.position(|found| found).map(|rank| rank + first_rank);
            (field == wanted).then_some(1).or_else(by_name).or(last_resort)
        };
        let unit_exponent = with_unit.map(|(_, unit_exponent)| unit_exponent);
        let slots = self.slots.iter().enumerate();
        let is_address = |slot: &Slot| is_forwarded || ADDRESSES.contains(&&*leaf) || slot.is_address;
        slots
            .filter_map(|(index, slot)| {
                Some(SlotMatch {
                    slot: index,
                    rank: rank(index, slot)?,
                    unit_exponent,
                    is_address: is_address(slot),
                    is_forwarded,
                })
            })
            .collect()
    }

    /// The value that `/v1/authorize` would pass to the rules.
    fn canonical(&self, slot: usize, text: &str) -> String {
        let Slot { name, is_address, .. } = &self.slots[slot];
        let changed = match name.as_str() {
            "ip" => address(text).map(|ip| network_text(network_of(ip, self.v6_prefix))),
            _ if *is_address => address(text).map(|ip| ip.to_string()),
            "path" if text.starts_with('/') => text.split(['?', '#']).next().map(str::to_owned),
            "path" => text
                .split(['?', '#'])
                .next()
                .and_then(|url| url.split_once("://"))
                .map(|(_, rest)| rest.find('/').map_or("/", |start| &rest[start..]).to_owned()),
            "host" => host_name(text.as_bytes()).and_then(|host| String::from_utf8(host).ok()),
            _ => None,
        };
        changed.unwrap_or_else(|| text.to_owned())
    }
}

/// A name without case and punctuation.
fn normalize_name(name: &str) -> String {
    name.chars().filter(|c| c.is_alphanumeric()).flat_map(char::to_lowercase).collect()
}

pub(crate) fn is_forwarded_for(field: &str) -> bool {
    FORWARDED.contains(&&*normalize_name(field.rsplit('.').next().unwrap_or(field)))
}

/// Whether a time field's value has a time of day, unlike a duration or a bare date.
fn is_timestamp(value: &str) -> bool {
    value.contains(':') || value.parse::<f64>().is_ok_and(|number| number >= UNIX_TIME_MIN)
}

/// Whether a field says when its line was logged, unlike a duration or the dates in an application's payload.
pub(crate) fn is_log_time(name: &str, value: &str) -> bool {
    is_timestamp(value) && {
        let name = normalize_name(name);
        SYNONYMS[TIME].contains(&&*name) && !matches!(&*name, "createdat" | "startedat" | "date")
    }
}

fn cost(text: &str) -> Result<u64, String> {
    // `1.000` could be a thousand.
    let whole = [".0", ".00", ",0", ",00"].iter().find_map(|zeros| text.strip_suffix(zeros)).unwrap_or(text);
    whole
        .parse()
        .map_err(|_| format!("cannot read the cost \"{text:.60}\"; write a whole number without separators"))
}

#[cfg(test)]
mod tests;
