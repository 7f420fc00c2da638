//! Overrides: other limits for particular values of a rule's attributes.

mod restriction;
mod stored;
mod table;

use std::collections::BTreeMap;
use std::sync::Arc;

use leasehold_model::Key;

pub use self::restriction::Restriction;
pub use self::stored::{StoredOverride, StoredOverrides};
use self::table::{ByNetwork, OverrideLimit};
pub(super) use self::table::{ExactOverrides, NetworkChanges, OverrideTable};
use super::error::{Report, did_you_mean, quoted};
use super::fields::{Fields, collect_all_or_none, expect_list, expect_text};
use super::limit_fields::read_unlimited_or_blocked;
use super::normalize::{Normalizers, V6_PREFIX_DEFAULT, counted_prefix};
use super::pattern::value_as_network;
use super::rule::ParsedRule;
use super::warnings::malformed_network;
use super::yaml::Node;
use super::{OVERRIDES_MAX, Override};
use crate::address::network_text;
use crate::{Limit, RuleKeys};

/// The most overrides that builds below feature level 4 accept.
const LEVEL_3_OVERRIDES_MAX: usize = 10_000;

/// The widest IPv6 network that is usually one client.
const V6_CLIENT_PREFIX_MIN: u8 = 48;

/// A parsed rule that is collecting its overrides.
pub(super) struct RuleWithOverrides {
    pub(super) parsed: ParsedRule,
    pub(super) keys: RuleKeys,
    /// Its overrides as written.
    pub(super) overrides: BTreeMap<Key, Override>,
    /// Those that name networks, for lookup.
    pub(super) networks: ByNetwork,
}

/// What an override sets.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Setting {
    /// A rate, burst or queue. It takes precedence over a limit that the caller sends with a request.
    RateOrCapacity(Limit),
    /// Only `billing_day`, on which a monthly window starts, or `block_for`. Both also apply to a caller's limit.
    Timing(Limit),
    Restriction(Restriction),
}

/// An override from the API wins over those in the file, and over older ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Origin {
    File,
    Api { position: usize },
}

/// The overrides of all rules, collected during parsing.
#[derive(Default)]
struct Collected {
    /// The overrides that name exact values, not networks.
    exact: ExactOverrides,
    /// Overrides with equal limits share them, which keeps a large table in the CPU's cache.
    interned: BTreeMap<(Setting, u32, u16), Arc<OverrideLimit>>,
}

/// Reads the overrides under `node` and those stored with `source`, and puts each with its rule.
/// `names` are all rules of the file, sorted, including invalid ones.
pub(super) fn read(
    node: Option<&Node>,
    source: &str,
    targets: &mut [RuleWithOverrides],
    names: &[&str],
    normalizers: &Normalizers,
    report: &mut Report<'_>,
) -> ExactOverrides {
    let example = "- { limit: login, values: [acme], set: { limit: 100/min } }";
    let items = node
        .and_then(|node| expect_list(node, "overrides", OVERRIDES_MAX, example, report))
        .unwrap_or_default();
    if let Some(node) = node
        && items.len() > LEVEL_3_OVERRIDES_MAX
    {
        report.needs_level_4(node.at, "overrides", "a list of this length");
    }
    let mut targets: BTreeMap<_, _> =
        targets.iter_mut().map(|target| (target.parsed.name.clone(), target)).collect();
    let (mut total, mut collected) = (0, Collected::default());
    for (index, item) in items.iter().enumerate() {
        let path = format!("overrides[{index}]");
        let Some(fields) = Fields::read(item, &path, &["limit", "values", "set"], report) else { continue };
        // An invalid rule has been reported already, so its overrides are skipped.
        let target = read_name(&fields, names, report).and_then(|name| targets.get_mut(name));
        let values = read_values(&fields, report);
        let setting = read_set(&fields, target.as_ref().map(|target| &target.parsed), report);
        if let (Some(target), Some(values)) = (target, values)
            && check_arity(&values, &target.parsed, &fields, report)
            && let Some(setting) = setting
        {
            total += values.len() / target.parsed.per.len();
            if !target.add(&values, setting, Origin::File, &mut collected, normalizers) {
                let message = format!("a second override of {} for these values", target.parsed.name);
                report.add(fields.position("values"), &fields.path("values"), message, "keep one of them");
            }
        }
        if total > OVERRIDES_MAX {
            let fix = "send the plan as an attribute, and write a rule for each plan";
            report.add(item.at, &path, format!("more than {OVERRIDES_MAX} overridden values"), fix);
        }
        if total > OVERRIDES_MAX || report.is_full() {
            break;
        }
    }
    add_stored(&StoredOverrides::of(source), &mut targets, &mut collected, normalizers);
    collected.exact
}

/// Puts the overrides from the API over those of the file. Each keeps the file's `billing_day` and `block_for`.
fn add_stored(
    stored: &StoredOverrides,
    targets: &mut BTreeMap<Arc<str>, &mut RuleWithOverrides>,
    collected: &mut Collected,
    normalizers: &Normalizers,
) {
    let valid = stored.iter().enumerate().filter_map(|(position, stored)| {
        let target = targets.get(&*stored.rule)?;
        let values = stored.values(&target.parsed.per, normalizers)?;
        let limit = target.parsed.limit_fields.limit_with(&stored.limit, stored.burst).ok()?;
        let in_file = target.override_so_far(&values, collected, normalizers);
        Some((
            position,
            stored,
            in_file.into_iter().fold(limit, |limit, other| limit.with_timing_of(other)),
            values,
        ))
    });
    let mut valid: Vec<_> = valid.collect();
    // Wider networks come first, because they apply when a narrower override ends.
    valid.sort_by_cached_key(|(_, stored, _, values)| {
        targets[&*stored.rule].prefix_lengths(values, normalizers)
    });
    for (position, stored, limit, values) in valid {
        let Some(target) = targets.get_mut(&*stored.rule) else { continue };
        let beneath = target.override_so_far(&values, collected, normalizers);
        let next = beneath.map_or(&target.parsed.limit, Arc::as_ref);
        let restriction = Restriction::new(&limit, next, stored.expires_at_ms)
            .or_else(|| collected.exact.restriction(beneath?)?.under(&limit, stored.expires_at_ms));
        let setting = restriction.map_or(Setting::RateOrCapacity(limit), Setting::Restriction);
        target.add(&values, setting, Origin::Api { position }, collected, normalizers);
    }
}

impl RuleWithOverrides {
    pub(super) fn new(keys: RuleKeys, parsed: ParsedRule) -> Self {
        let keys = if parsed.limit_fields.is_concurrency() { keys.for_slots() } else { keys };
        Self { parsed, keys, overrides: BTreeMap::new(), networks: ByNetwork::default() }
    }

    /// The prefix length of a counter's first address or network, and the sum of the others'. An IPv6 client's overrides rank by
    /// age within its /64.
    fn prefix_lengths(&self, values: &[Box<[u8]>], normalizers: &Normalizers) -> Option<(u8, u32)> {
        let counted = normalizers.counted_as(&self.parsed.when.predicates, &self.parsed.per, values);
        let mut lengths = counted
            .iter()
            .filter_map(|value| Some(counted_prefix(value_as_network(value)?, V6_PREFIX_DEFAULT)));
        Some((lengths.next()?, lengths.map(u32::from).sum()))
    }

    /// The limit that the overrides added so far give these values.
    fn override_so_far<'a>(
        &'a self,
        values: &[Box<[u8]>],
        collected: &'a Collected,
        normalizers: &Normalizers,
    ) -> Option<&'a Arc<Limit>> {
        let counted = normalizers.counted_as(&self.parsed.when.predicates, &self.parsed.per, values);
        let counted: Vec<_> = counted.iter().map(|value| Some(&**value)).collect();
        let exact = collected.exact.by_key.get(&self.keys.key(counted.iter().copied())).map(Arc::as_ref);
        Some(&self.networks.find(&self.keys, &counted, exact, V6_CLIENT_PREFIX_MIN)?.limit)
    }

    /// Returns `false` if it replaces an earlier override.
    fn add(
        &mut self,
        values: &[Box<[u8]>],
        setting: Setting,
        origin: Origin,
        Collected { exact, interned }: &mut Collected,
        normalizers: &Normalizers,
    ) -> bool {
        let mut is_new = true;
        let fallback = self.parsed.fallback;
        let shared = interned.entry((setting, fallback.local_share_ppm, fallback.edges)).or_insert_with_key(
            |(setting, ..)| {
                let limit = match setting {
                    Setting::RateOrCapacity(limit) => exact.intern(limit),
                    Setting::Timing(limit) => Arc::new(limit.clone()),
                    Setting::Restriction(restriction) => exact.restrict(restriction),
                };
                Arc::new(OverrideLimit { escrow: fallback.escrow(&limit), limit })
            },
        );
        let (per, predicates) = (&self.parsed.per, &self.parsed.when.predicates[..]);
        let has_captures =
            per.iter().any(|one| predicates.iter().any(|predicate| predicate.captures(&one.attribute)));
        for values in values.chunks(per.len()) {
            let key = self.keys.key(values.iter().map(|value| Some(&**value)));
            let written = Override {
                values: values.to_vec(),
                limit: shared.limit.clone(),
                escrow: shared.escrow.clone(),
            };
            is_new &= self.overrides.insert(key, written).is_none();
            // A part that a condition can capture may also be sent as an attribute.
            let form = |predicates| normalizers.counted_as(predicates, per, values);
            let mut forms = vec![form(&[])];
            let as_sent =
                per.iter().zip(&forms[0]).map(|(one, value)| normalizers.as_sent(&one.attribute, value));
            forms.push(as_sent.collect());
            forms.extend(has_captures.then(|| form(predicates)));
            if origin != Origin::File {
                // It replaces an override that spells the address as clients do.
                let text = |value: &[u8]| Some(network_text(value_as_network(value)?.trunc()).into_bytes());
                forms.push(
                    forms[0].iter().map(|value| text(value).unwrap_or_else(|| value.clone())).collect(),
                );
            }
            forms.dedup();
            for normal in &forms {
                let normal: Vec<_> = normal.iter().map(|value| Some(&**value)).collect();
                // Of two spellings of one value, the normal one wins, or else the first.
                let normal_key = self.keys.key(normal.iter().copied());
                if normal_key == key || origin != Origin::File || !exact.by_key.contains_key(&normal_key) {
                    exact.by_key.insert(normal_key, Arc::clone(shared));
                }
                self.networks.insert(&self.keys, &normal, shared, origin);
            }
        }
        is_new
    }
}

fn read_set(fields: &Fields<'_>, rule: Option<&ParsedRule>, report: &mut Report<'_>) -> Option<Setting> {
    let (node, path) = (fields.require("set", "write set: { limit: 100/min }", report)?, fields.path("set"));
    if let Some(limit) = read_unlimited_or_blocked(node, &path, report) {
        return Some(Setting::RateOrCapacity(limit));
    }
    let set = Fields::read(
        node,
        &path,
        &["limit", "burst", "queue", "block_for", "billing_day", "concurrency"],
        report,
    )?;
    if set.is_empty() {
        report.add(set.at, &path, "nothing is set", "write limit, burst or queue");
    }
    if set.get("block_for").is_some() {
        rule?.reject_conflicts_with("block_for", &set, report);
    }
    let limit = rule?.limit_fields.with_override(&set, report)?.limit(&set, report)?;
    let has_numbers =
        ["limit", "burst", "queue", "concurrency"].into_iter().any(|field| set.get(field).is_some());
    Some(if has_numbers { Setting::RateOrCapacity(limit) } else { Setting::Timing(limit) })
}

fn read_name<'n>(fields: &Fields<'n>, names: &[&str], report: &mut Report<'_>) -> Option<&'n str> {
    let node = fields.require("limit", "name the rule, such as limit: login", report)?;
    let path = fields.path("limit");
    let name = expect_text(node, &path, "the name of a rule", report)?;
    if names.binary_search(&name).is_err() {
        let fix =
            format!("{}write the name of a rule of this file", did_you_mean(name, names.iter().copied()));
        report.add(node.at, &path, format!("there is no rule {}", quoted(name)), fix);
        return None;
    }
    Some(name)
}

fn read_values(fields: &Fields<'_>, report: &mut Report<'_>) -> Option<Vec<Box<[u8]>>> {
    let node = fields.require("values", "write values: one for each attribute in the rule's per", report)?;
    let path = fields.path("values");
    let items = expect_list(node, &path, OVERRIDES_MAX, "values: [acme]", report)?;
    collect_all_or_none(items.iter().enumerate().map(|(index, item)| {
        let path = format!("{path}[{index}]");
        let value = expect_text(item, &path, "the attribute's value", report)?;
        let star =
            ("a star is literal in an override", "write a network, or a rule with the pattern under when");
        if let Some((reason, fix)) = value.contains('*').then_some(star).or_else(|| malformed_network(value))
        {
            let message = format!("{} probably never matches: {reason}", quoted(value));
            report.warn(item.at, &path, message, fix.to_owned());
        }
        Some(value.as_bytes().into())
    }))
}

fn check_arity(
    values: &[Box<[u8]>],
    parsed: &ParsedRule,
    fields: &Fields<'_>,
    report: &mut Report<'_>,
) -> bool {
    let (at, path) = (fields.position("values"), fields.path("values"));
    if parsed.per.is_empty() {
        let message = format!("{} has no per: it has one counter and nothing to tell apart", parsed.name);
        report.add(at, &path, message, "change the rule's own numbers, or give it a per");
        return false;
    }
    if parsed.per.len() == 1 && values.len() > 1 {
        report.needs_level_4(at, &path, "an override of several values");
    } else if values.len() != parsed.per.len() {
        let names: Vec<&str> = parsed.per.iter().map(|dimension| &*dimension.attribute).collect();
        let message = format!("{} values, the rule has {} in per", values.len(), parsed.per.len());
        report.add(
            at,
            &path,
            message,
            format!("write a value for each of [{}], in this order", names.join(", ")),
        );
        return false;
    }
    true
}
