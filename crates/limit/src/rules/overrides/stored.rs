//! Overrides that are set through the API. They are appended to their domain's text as comment lines, and so reach
//! replicas, sidecars, caches and backups as the rules do.
//!
//! After the [`MARKER`], each line is `# RULE LIMIT BURST EXPIRY NAME=VALUE...`. Text is percent-encoded, and an absent number
//! is `-`. Invariant: they never make a domain invalid. One that does not fit its rule is kept and has no effect.

use std::collections::BTreeMap;

use ipnet::IpNet;
use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

use crate::rules::error::{did_you_mean, quoted};
use crate::rules::limit_fields::is_blocked;
use crate::rules::normalize::Normalizers;
use crate::rules::pattern::value_as_network;
use crate::rules::warnings::malformed_network;
use crate::rules::{Dimension, Domain, FILE_BYTES_MAX, Rule};

const MARKER: &str = "\n#leasehold:overrides:1\n";
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'=');

/// One override.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoredOverride {
    /// The rule's name.
    pub rule: String,
    /// A value for each attribute in the rule's `per`.
    pub attributes: BTreeMap<String, String>,
    /// As in a rule file.
    pub limit: String,
    /// A bucket's capacity.
    pub burst: Option<u64>,
    /// The Unix time at which a node removes it.
    pub expires_at_ms: Option<u64>,
}

/// The overrides of one domain, oldest first. Of several for one counter, the newest applies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoredOverrides(Vec<StoredOverride>);

impl StoredOverride {
    /// Without a burst or an expiry.
    #[must_use]
    pub const fn new(rule: String, attributes: BTreeMap<String, String>, limit: String) -> Self {
        Self { rule, attributes, limit, burst: None, expires_at_ms: None }
    }

    /// Checks that it has an effect in `domain`.
    ///
    /// # Errors
    /// The field that is wrong, and a message with the fix.
    pub fn check(&self, domain: &Domain) -> Result<(), (&'static str, String)> {
        let Some(rule) = self.rule_in(domain) else {
            let hint = did_you_mean(&self.rule, domain.rules.iter().map(|rule| &*rule.name));
            return Err((
                "rule",
                format!("there is no rule {}; {hint}name one of the domain", quoted(&self.rule)),
            ));
        };
        rule.limit_with(&self.limit, None).map_err(|message| ("limit", message))?;
        rule.limit_with(&self.limit, self.burst).map_err(|message| ("burst", message))?;
        if rule.per.is_empty() {
            return Err((
                "rule",
                "it has no per, so all callers share one counter; change the rule itself".into(),
            ));
        }
        // In another attribute, `10.0.0.1/443` may be what callers send.
        let addresses = self.attributes.iter().filter(|(name, _)| rule.options.normalizers.is_address(name));
        for (name, value) in addresses {
            if let Some((reason, fix)) = malformed_network(value) {
                return Err(("attributes", format!("{name} is {}: {reason}; {fix}", quoted(value))));
            }
        }
        self.values(&rule.per, &rule.options.normalizers).map(drop).ok_or_else(|| {
            let names: Vec<_> = rule.per.iter().map(|dimension| &*dimension.attribute).collect();
            ("attributes", format!("send exactly those that the rule counts by: {}", names.join(", ")))
        })
    }

    /// Whether it is due for removal at this Unix time.
    #[must_use]
    pub fn has_expired(&self, now_ms: u64) -> bool {
        self.expires_at_ms.is_some_and(|expiry| expiry <= now_ms)
    }

    fn rule_in<'d>(&self, domain: &'d Domain) -> Option<&'d Rule> {
        domain.rule(&self.rule).map(|rule| &**rule)
    }

    /// Whether it may apply to more than its own counter. A network or IPv6 address does to those inside or around it, and an
    /// IPv4 address to its other spellings, unless they are normalized.
    pub(in crate::rules) fn reaches_other_counters(&self, domain: &Domain) -> bool {
        let Some(rule) = self.rule_in(domain) else { return false };
        let normalizers = &rule.options.normalizers;
        let Some(values) = self.values(&rule.per, normalizers) else { return false };
        let counted = normalizers.counted_as(rule.predicates(), &rule.per, &values);
        rule.per.iter().zip(&counted).any(|(Dimension { attribute, .. }, value)| {
            let is_one_counter = |network: IpNet| {
                matches!(network, IpNet::V4(v4) if v4.prefix_len() == 32)
                    && normalizers.has_ip_step(attribute)
            };
            value_as_network(value).is_some_and(|network| !is_one_counter(network))
        })
    }

    /// A test of whether another override is for its counter, in any spelling.
    fn has_same_counter(&self, domain: &Domain) -> impl Fn(&Self) -> bool {
        let rule = self.rule_in(domain);
        let values = move |one: &Self| {
            let (per, normalizers) = (&rule?.per, &rule?.options.normalizers);
            let counted = normalizers.counted_as(rule?.predicates(), per, &one.values(per, normalizers)?);
            // A network is the same whichever of its addresses is written.
            let network_or_text =
                |value: Vec<u8>| value_as_network(&value).map(|net| net.trunc()).ok_or(value);
            Some(counted.into_iter().map(network_or_text).collect::<Vec<_>>())
        };
        let own = values(self);
        move |one| {
            one.rule == self.rule
                && (one.attributes == self.attributes || (own.is_some() && values(one) == own))
        }
    }

    /// Its normalized values in the order of `per`, if it has exactly those attributes.
    pub(super) fn values(&self, per: &[Dimension], normalizers: &Normalizers) -> Option<Vec<Box<[u8]>>> {
        let value = |Dimension { attribute, .. }: &Dimension| {
            Some(normalizers.steps(attribute).apply(self.attributes.get(&**attribute)?.as_bytes()).into())
        };
        (!per.is_empty() && per.len() == self.attributes.len()).then(|| per.iter().map(value).collect())?
    }

    fn parse(line: &str) -> Option<Self> {
        let decode = |word: &str| Some(percent_decode_str(word).decode_utf8().ok()?.into_owned());
        let mut words = line.strip_prefix("# ")?.split(' ');
        let (rule, limit) = (decode(words.next()?)?, decode(words.next()?)?);
        let (burst, expires_at_ms) = (words.next()?.parse().ok(), words.next()?.parse().ok());
        let pairs =
            words.map(|pair| pair.split_once('=').and_then(|(name, value)| decode(name).zip(decode(value))));
        Some(Self { rule, attributes: pairs.collect::<Option<_>>()?, limit, burst, expires_at_ms })
    }

    fn line(&self) -> String {
        let encode = |text: &str| utf8_percent_encode(text, ESCAPED).to_string();
        let number = |number: Option<u64>| number.map_or_else(|| "-".to_owned(), |number| number.to_string());
        let mut words =
            vec![encode(&self.rule), encode(&self.limit), number(self.burst), number(self.expires_at_ms)];
        words.extend(
            self.attributes.iter().map(|(name, value)| format!("{}={}", encode(name), encode(value))),
        );
        format!("# {}\n", words.join(" "))
    }
}

impl StoredOverrides {
    /// The most overrides per domain. Every change sends and parses them all.
    pub const MAX: usize = 10_000;

    /// Splits a domain's text into the rules as their author wrote them, and what is appended to those.
    #[must_use]
    pub fn split(source: &str) -> (&str, &str) {
        let is_tail = |&start: &usize| source[start + 1..].lines().all(|line| line.starts_with('#'));
        source.split_at(source.rfind(MARKER).filter(is_tail).unwrap_or(source.len()))
    }

    /// Parses the overrides that are appended to a domain's text.
    #[must_use]
    pub fn of(source: &str) -> Self {
        Self(Self::split(source).1.lines().filter_map(StoredOverride::parse).collect())
    }

    /// A domain's text with these overrides in place of any that it has.
    ///
    /// # Errors
    /// There are too many, or the text would be too long.
    pub fn append_to(&self, source: &str) -> Result<String, String> {
        let mut text = Self::split(source).0.to_owned();
        text.push_str(if self.0.is_empty() { "" } else { MARKER });
        text.extend(self.iter().map(StoredOverride::line));
        if self.0.len() > Self::MAX || text.len() > FILE_BYTES_MAX {
            return Err(format!(
                "a domain holds at most {} overrides, and {FILE_BYTES_MAX} bytes with its rules; remove some, or use caller_limit",
                Self::MAX
            ));
        }
        Ok(text)
    }

    /// Each override.
    pub fn iter(&self) -> impl Iterator<Item = &StoredOverride> {
        self.0.iter()
    }

    /// Adds an override, in place of any other for its counter. But one with other numbers that lasts longer stays, and applies
    /// again after it, unless it is a block.
    pub fn set(&mut self, domain: &Domain, new: StoredOverride) {
        if self.newest(domain, &new) == Some(&new) {
            return;
        }
        let (rule, is_same) = (new.rule_in(domain), new.has_same_counter(domain));
        let limit = |one: &StoredOverride| rule?.limit_with(&one.limit, one.burst).ok();
        let end = |one: &StoredOverride| one.expires_at_ms.unwrap_or(u64::MAX);
        let stays = |one: &StoredOverride| {
            end(one) > end(&new)
                && limit(one).is_some_and(|own| !is_blocked(&own) && Some(own) != limit(&new))
        };
        self.0.retain(|one| !is_same(one) || stays(one));
        self.0.push(new.clone());
    }

    /// Removes exactly this override, if it is there.
    pub fn remove(&mut self, target: &StoredOverride) {
        self.0.retain(|one| one != target);
    }

    /// The newest override for the counter that `target` names.
    #[must_use]
    pub fn newest(&self, domain: &Domain, target: &StoredOverride) -> Option<&StoredOverride> {
        let is_same = target.has_same_counter(domain);
        self.0.iter().rfind(|one| is_same(one))
    }

    /// Removes those that have expired at this Unix time.
    pub fn expire(&mut self, now_ms: u64) {
        self.0.retain(|one| !one.has_expired(now_ms));
    }
}

impl FromIterator<StoredOverride> for StoredOverrides {
    fn from_iter<I: IntoIterator<Item = StoredOverride>>(overrides: I) -> Self {
        Self(overrides.into_iter().collect())
    }
}

impl Domain {
    /// [`Self::source`] without the overrides that were set through the API.
    #[must_use]
    pub fn written_source(&self) -> &str {
        StoredOverrides::split(&self.source).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::KeySecret;
    use crate::check::Attribute;
    use crate::rules::parse;

    const RULES: &str =
        "{ domain: api, normalize: { user: lowercase }, limits: [{ name: r, per: [user], limit: 1/s }],
        overrides: [{ limit: r, values: [a, 10.0.0.0/8], set: { limit: 2/s } }] }";

    fn domain(text: &str) -> Domain {
        parse("rules", text, &KeySecret::new([0; 16])).unwrap()
    }

    fn nine_per_second(user: &str) -> StoredOverride {
        StoredOverride::new("r".into(), [("user".into(), user.into())].into(), "9 per second".into())
    }

    #[test]
    fn any_value_survives_the_text_and_takes_precedence_over_the_file() {
        for (set, sent) in
            [("A", "a"), ("10.0.0.0/8", "10.1.2.3"), ("", ""), ("é =%\n---\n#", "é =%\n---\n#")]
        {
            let stored = StoredOverrides(vec![nine_per_second(set)]);
            let domain = domain(&stored.append_to(RULES).unwrap());
            assert_eq!((domain.written_source(), StoredOverrides::of(&domain.source)), (RULES, stored));
            let matched =
                Rule::matched(&domain.rules[0], &[Attribute { name: "user", value: sent.as_bytes() }]);
            assert_eq!(matched.unwrap().limit.n(), 9, "{set}");
        }
    }

    #[test]
    fn the_newest_override_of_an_ipv6_address_applies_to_its_network() {
        for in_file in ["2001:db8::7", "2001:db8::/64", "2001:db8::/48"] {
            let mut stored = StoredOverrides::default();
            for (n, set) in (3..).zip(["2001:db8::9", "2001:db8::a", "2001:db8::/64", "2001:db8::8"]) {
                stored.0.push(StoredOverride { limit: format!("{n}/s"), ..nine_per_second(set) });
                let rules = RULES.replace("10.0.0.0/8", &format!("'{in_file}'"));
                let client = [Attribute { name: "user", value: b"2001:db8::/64" }];
                let matched = Rule::matched(&domain(&stored.append_to(&rules).unwrap()).rules[0], &client);
                assert_eq!(matched.unwrap().limit.n(), n, "{set} after {in_file}");
            }
        }
    }

    #[test]
    fn the_newest_override_of_a_second_ipv6_address_applies_to_its_network() {
        let rules = "{ domain: api, limits: [{ name: r, per: [src, dst], limit: 1/s }],
            overrides: [{ limit: r, values: [10.0.0.1, '2001:db8::/64'], set: { limit: 2/s } }] }";
        let client = [("src", "10.0.0.1"), ("dst", "2001:db8::/64")]
            .map(|(name, value)| Attribute { name, value: value.as_bytes() });
        let mut stored = StoredOverrides::default();
        for (n, dst) in (3..).zip(["2001:db8::9", "2001:db8::a", "2001:db8::/64", "2001:db8::8"]) {
            let values = [("src".into(), "10.0.0.1".into()), ("dst".into(), dst.into())];
            stored.0.push(StoredOverride::new("r".into(), values.into(), format!("{n}/s")));
            let matched = Rule::matched(&domain(&stored.append_to(rules).unwrap()).rules[0], &client);
            assert_eq!(matched.unwrap().limit.n(), n, "{dst}");
        }
    }

    #[test]
    fn it_keeps_the_billing_day_and_lockout_of_a_network_in_the_file() {
        let rules = "{ domain: api, limits: [{ name: r, per: [user], limit: 5/month, algorithm: fixed_window, block_for: 1h }],
            overrides: [{ limit: r, values: [10.0.0.0/8], set: { billing_day: 20, block_for: 3s } }] }";
        for (set, billing_day, block_for) in
            [("10.0.0.1", Some(20), 3), ("10.0.0.0/24", Some(20), 3), ("11.0.0.1", None, 3_600)]
        {
            let stored =
                StoredOverrides(vec![StoredOverride { limit: "9/month".into(), ..nine_per_second(set) }]);
            let domain = domain(&stored.append_to(rules).unwrap());
            let limit = Rule::matched(&domain.rules[0], &[Attribute { name: "user", value: set.as_bytes() }])
                .unwrap()
                .limit;
            let secs = limit.block_for().unwrap().secs_ceil();
            assert_eq!((limit.n(), limit.billing_day(), secs), (9, billing_day, block_for), "{set}");
        }
    }

    #[test]
    fn two_spellings_of_a_value_are_one_override() {
        for (first, second, are_one) in [
            ("A", "a", true),
            ("12.0.0.1/8", "12.0.0.0/8", true),
            ("12.0.0.1", "12.0.0.1/32", true),
            ("2001:db8::1/48", "2001:db8:0::/48", true),
            ("12.0.0.0/9", "12.0.0.0/8", false),
        ] {
            let mut stored = StoredOverrides(vec![nine_per_second(first)]);
            stored.set(&domain(RULES), nine_per_second(second));
            assert_eq!(stored.0 == [nine_per_second(second)], are_one, "{first}, {second}");
        }
    }

    #[test]
    fn a_temporary_override_keeps_the_plan_beneath_it() {
        let with = |limit: &str, expires_at_ms| StoredOverride {
            limit: limit.into(),
            expires_at_ms,
            ..nine_per_second("a")
        };
        let in_force = |stored: &StoredOverrides| {
            let domain = domain(&stored.append_to(RULES).unwrap());
            Rule::matched(&domain.rules[0], &[Attribute { name: "user", value: b"a" }]).unwrap().limit.n()
        };
        for (first, second, during, after) in [
            (with("9/s", None), with("blocked", Some(5)), 0, 9),
            (with("9/s", Some(9)), with("50/s", Some(5)), 50, 9),
            (with("9/s", None), with("9 per second", Some(5)), 9, 2),
            (with("blocked", None), with("50/s", Some(5)), 50, 2),
            (with("blocked", Some(9)), with("50/s", None), 50, 2),
        ] {
            let mut stored = StoredOverrides::default();
            [&first, &second, &second].into_iter().for_each(|one| stored.set(&domain(RULES), one.clone()));
            let (mut expired, mut removed) = (stored.clone(), stored.clone());
            expired.expire(5);
            removed.remove(stored.newest(&domain(RULES), &second).unwrap());
            assert_eq!([&stored, &removed].map(in_force), [during, after], "{first:?}, {second:?}");
            assert!(expired == removed || second.expires_at_ms.is_none());
        }
    }

    #[test]
    fn a_block_inside_a_blocked_network_ends_with_the_later_of_the_two() {
        for (of_network, own, end) in
            [(Some(9), Some(5), Some(9)), (Some(5), Some(9), Some(9)), (None, Some(5), None)]
        {
            let block = |value, expires_at_ms| StoredOverride {
                limit: "blocked".into(),
                expires_at_ms,
                ..nine_per_second(value)
            };
            for (inner, is_inner_older) in
                [("10.1.2.3", false), ("10.1.2.3", true), ("10.1.0.0/16", false), ("10.1.0.0/16", true)]
            {
                let mut stored = vec![block("10.0.0.0/8", of_network), block(inner, own)];
                stored.rotate_left(is_inner_older.into());
                let domain = domain(&StoredOverrides(stored).append_to(RULES).unwrap());
                let attributes = [Attribute { name: "user", value: b"10.1.2.3" }];
                let matched = Rule::matched(&domain.rules[0], &attributes).unwrap();
                let restriction = matched.rule.restriction(&matched.limit).unwrap();
                assert_eq!(
                    (restriction.end_ms(), restriction.next.n()),
                    (end, 2),
                    "{inner} {is_inner_older}"
                );
            }
        }
    }

    #[test]
    fn a_lower_limit_inside_a_restricted_network_ends_with_the_later_of_the_two() {
        let rules = "{ domain: api, limits: [{ name: r, per: [user], limit: 10/day }] }";
        let with = |value, limit: &str, expires_at_ms| StoredOverride {
            limit: limit.into(),
            expires_at_ms,
            ..nine_per_second(value)
        };
        for (network_limit, network_end, limit, end, expected) in [
            ("blocked", Some(9), "5/day", Some(5), Some((Some(9), 10))),
            ("blocked", Some(5), "5/day", Some(9), Some((Some(9), 10))),
            ("4/day", Some(9), "5/day", Some(5), Some((Some(9), 10))),
            ("blocked", None, "5/day", Some(5), None),
            ("blocked", Some(9), "5/day", None, None),
            ("blocked", Some(9), "20/day", Some(5), None),
        ] {
            let stored =
                vec![with("192.0.2.0/24", network_limit, network_end), with("192.0.2.1", limit, end)];
            let domain = domain(&StoredOverrides(stored).append_to(rules).unwrap());
            let attributes = [Attribute { name: "user", value: b"192.0.2.1" }];
            let matched = Rule::matched(&domain.rules[0], &attributes).unwrap();
            let found = matched.rule.restriction(&matched.limit).map(|one| (one.end_ms(), one.next.n()));
            assert_eq!(found, expected, "{limit} until {end:?} in {network_limit} until {network_end:?}");
        }
    }

    #[test]
    fn a_block_of_an_ipv6_network_lasts_as_long_as_an_older_one_of_its_address() {
        let block = |value, expires_at_ms| StoredOverride {
            limit: "blocked".into(),
            expires_at_ms,
            ..nine_per_second(value)
        };
        let stored = StoredOverrides(vec![block("2001:db8::1", Some(9)), block("2001:db8::/64", Some(5))]);
        let domain = domain(&stored.append_to(RULES).unwrap());
        let matched =
            Rule::matched(&domain.rules[0], &[Attribute { name: "user", value: b"2001:db8::/64" }]).unwrap();
        assert_eq!(matched.rule.restriction(&matched.limit).unwrap().end_ms(), Some(9));
    }

    fn limit_of(client: &str, rules: &str, stored: &str) -> crate::Limit {
        let domain = domain(&StoredOverrides(vec![nine_per_second(stored)]).append_to(rules).unwrap());
        let attributes = [Attribute { name: "user", value: client.as_bytes() }];
        crate::Limit::clone(&Rule::matched(&domain.rules[0], &attributes).unwrap().limit)
    }

    fn with_override_in_file(value: &str, set: &str) -> String {
        let overrides = format!("overrides: [{{ limit: r, values: ['{value}'], set: {set} }}]");
        format!("{{ domain: api, limits: [{{ name: r, per: [user], limit: 1/s }}], {overrides} }}")
    }

    #[test]
    fn it_wins_over_the_file_in_any_spelling_of_the_address() {
        for (in_file, stored) in [
            ("192.0.2.4", "192.0.2.4/32"),
            ("192.0.2.4", "::ffff:192.0.2.4"),
            ("2001:db8::/64", "2001:db8:0:0::/64"),
        ] {
            let rules = with_override_in_file(in_file, "{ limit: 2/s }");
            assert_eq!(limit_of(in_file, &rules, stored).n(), 9, "{stored}");
        }
    }

    #[test]
    fn a_wide_ipv6_network_takes_no_settings_from_an_address_inside_it() {
        let rules = with_override_in_file("2001:db8::7", "{ block_for: 3s }");
        assert_eq!(limit_of("2001:db8:5::/64", &rules, "2001:db8::/32").block_for(), None);
        for client in ["2001:db8::/64", "2001:db8::/56"] {
            assert!(limit_of(client, &rules, client).block_for().is_some(), "{client}");
        }
    }

    #[test]
    fn an_override_that_no_longer_fits_has_no_effect() {
        let text = StoredOverrides(vec![nine_per_second("a")])
            .append_to("{ domain: api, limits: [{ name: r, per: [ip], limit: 1/s }] }");
        let domain = domain(&text.unwrap());
        assert!(domain.rules[0].overrides.is_empty());
        assert_eq!(nine_per_second("a").check(&domain).unwrap_err().0, "attributes");
    }

    #[test]
    fn a_malformed_network_is_refused_here_and_warned_of_in_a_file() {
        let malformed = [
            "12.0.0.0/33",
            "12.0.0/24",
            "12.0.0.256/24",
            "12.0.0.0/",
            "12.0.0.0/255.255.255.0",
            "2001:db8::/129",
            "12.0.0.1,12.0.0.2",
            "12.0.0.1-12.0.0.9",
            "12.0.0.0/8 13.0.0.0/8",
        ];
        let sound = [
            "12.0.0.0/8",
            "::1",
            "12.0.0.1:80",
            "12.0.0.1-42",
            "1.2.3",
            "2027/01",
            "a/b",
            "12.0.0.1/login",
            "ab-cd",
        ];
        for value in malformed.into_iter().chain(sound) {
            assert_eq!(nine_per_second(value).check(&domain(RULES)), Ok(()), "{value}");
            let refused = ["ip", "client_ip", "remote_address"].map(|name| {
                let new = StoredOverride::new("r".into(), [(name.into(), value.into())].into(), "9/s".into());
                new.check(&domain(&RULES.replace("[user]", &format!("[{name}]")))).is_err()
            });
            let warnings = domain(&RULES.replace("10.0.0.0/8", &format!("'{value}'"))).warnings().len();
            let is_malformed = malformed.contains(&value);
            assert_eq!((refused, warnings), ([is_malformed; 3], is_malformed.into()), "{value}");
        }
    }

    #[test]
    fn one_more_than_the_bound_is_refused() {
        assert!(StoredOverrides(vec![nine_per_second("a"); StoredOverrides::MAX]).append_to(RULES).is_ok());
        assert!(
            StoredOverrides(vec![nine_per_second("a"); StoredOverrides::MAX + 1])
                .append_to(RULES)
                .unwrap_err()
                .contains("10000")
        );
    }
}
