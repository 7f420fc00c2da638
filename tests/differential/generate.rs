//! Random rule files, from every field of the rule language.
//!
//! Slow limits gain tokens and end their windows at multiples of [`GRID_SECONDS`], so that a history can avoid those moments.

use leasehold_limit::KeySecret;
use leasehold_limit::rules::{field_names, parse};

use crate::Rng;

pub(crate) const GRID_SECONDS: u64 = 600;

/// Fields that any rule may have, with their values.
const OPTIONS: &[(&str, &[&str])] = &[
    ("when", &["{ path: /a }", "{ path: { not: /a } }"]),
    ("unless", &["{ path: /b }"]),
    ("absent", &["skip", "share", "deny"]),
    ("lease", &["auto", "never"]),
    ("max_overshoot", &["0.5"]),
    (
        "on_unavailable",
        &["allow", "deny", "deny", "best_effort", "local", "local, local_share: 0.5, edges: 2"],
    ),
    ("shadow", &["true", "false"]),
    ("post_paid", &["true"]),
    ("block_for", &["10m", "2h"]),
    ("reservation_ttl", &["20m"]),
    ("caller_limit", &["true"]),
];

const DOMAIN_OPTIONS: &[&str] = &[
    "attributes: [user, path]",
    "on_unavailable: deny",
    "normalize: { user: lowercase }",
    "unless: { path: /c }",
    "overrides: [{ limit: r0, values: [b], set: { limit: 12/day } }]",
];

/// The shape of a history's rule files, which a change of rules keeps.
#[derive(Clone, Debug)]
pub(crate) struct Shape {
    pub(crate) is_ratelimit: bool,
    /// The first rule has `scope: region`, so the history stays in one region.
    pub(crate) is_regional: bool,
    /// Each rule's algorithm, and the seconds in which it gains a token.
    rules: Vec<(u64, u64)>,
    /// The numbers of tokens that its limits may have.
    sizes: &'static [u64],
}

impl Shape {
    pub(crate) fn new(rng: &mut Rng) -> Self {
        let rules =
            (0..rng.pick(&[1, 1, 2, 3])).map(|_| (rng.below(11), GRID_SECONDS * rng.pick(&[1, 6]))).collect();
        Self {
            is_ratelimit: rng.one_in(10),
            is_regional: rng.one_in(10),
            rules,
            sizes: &[1, 2, 3, 5, 20, 100, 2_000],
        }
    }

    /// Limits that gain no token within minutes, and are large enough to be leased.
    pub(crate) fn slow(rng: &mut Rng) -> Self {
        let mut shape = Self { sizes: &[20, 50, 100, 100, 2_000], ..Self::new(rng) };
        shape.rules.iter_mut().for_each(|(algorithm, _)| *algorithm %= 10);
        shape
    }

    /// Gives one rule another algorithm and period.
    pub(crate) fn change_algorithm(&mut self, rng: &mut Rng) {
        let index = rng.index(self.rules.len());
        self.rules[index] = (rng.below(10), GRID_SECONDS * rng.pick(&[1, 6]));
    }

    /// Other numbers for the first rule, from a caller or an override.
    pub(crate) fn limit(&self, rng: &mut Rng) -> String {
        let (algorithm, seconds) = self.rules[0];
        numbers(algorithm, seconds, rng.pick(self.sizes), rng)
            .split([' ', ','])
            .nth(1)
            .expect("a value")
            .to_owned()
    }

    /// A valid rule file.
    pub(crate) fn file(&self, rng: &mut Rng) -> String {
        let mut files = std::iter::repeat_with(|| self.draft(rng)).take(10_000);
        files.find(|text| parse("rules", text, &KeySecret::new([0; 16])).is_ok()).expect("some are valid")
    }

    fn draft(&self, rng: &mut Rng) -> String {
        if self.is_ratelimit {
            let limit = |rng: &mut Rng| {
                format!(
                    "rate_limit: {{ unit: {}, requests_per_unit: {} }}",
                    rng.pick(&["hour", "day"]),
                    rng.pick(&[0, 1, 5, 100])
                )
            };
            let (outer, inner, shadow) = (limit(rng), limit(rng), rng.one_in(4));
            return format!(
                "domain: api\ndescriptors:\n  - {{ key: user, {outer}, descriptors: [{{ key: path, {inner}, shadow_mode: {shadow} }}] }}\n"
            );
        }
        let mut lines = vec!["domain: api".to_owned()];
        lines.extend(DOMAIN_OPTIONS.iter().filter(|_| rng.one_in(5)).map(ToString::to_string));
        lines.push("limits:".into());
        for (index, &(algorithm, seconds)) in self.rules.iter().enumerate() {
            let mut fields =
                vec![format!("name: r{index}"), numbers(algorithm, seconds, rng.pick(self.sizes), rng)];
            fields.extend((index < 2).then(|| "per: [user]".into()));
            fields.extend((index == 0 && self.is_regional).then(|| "scope: region".into()));
            fields.extend(
                (index == 1 && algorithm % 2 == 0 && !self.is_regional).then(|| "shard_with: r0".into()),
            );
            for &(field, values) in OPTIONS {
                if rng.one_in(if field == "on_unavailable" { 2 } else { 6 }) {
                    fields.push(format!("{field}: {}", rng.pick(values)));
                }
            }
            lines.push(format!("  - {{ {} }}", fields.join(", ")));
        }
        lines.join("\n")
    }
}

fn numbers(algorithm: u64, seconds: u64, n: u64, rng: &mut Rng) -> String {
    let rate = format!("limit: {n}/{}s", n * seconds);
    match algorithm {
        0 => rate,
        1 => format!("{rate}, algorithm: leaky_bucket, burst: {}", rng.pick(&[1, 10, 200])),
        2 => format!("{rate}, algorithm: shaper, queue: {n}"),
        3 => format!("limit: {n}/{seconds}s, algorithm: fixed_window"),
        4 => format!("limit: {n}/day, algorithm: fixed_window, zone: Asia/Kolkata"),
        5 => format!("limit: {n}/month, algorithm: fixed_window, billing_day: 2"),
        6 | 7 => format!("limit: {n}/{seconds}s, algorithm: sliding_log"),
        8 => format!("limit: {n}/day, algorithm: sliding_counter"),
        9 => format!("concurrency: {}", n % 3 + 1),
        _ => format!("limit: 1000/s, burst: {n}"),
    }
}

#[test]
fn every_field_of_the_rule_language_is_generated() {
    let mut rng = Rng(oorandom::Rand64::new(0));
    let files: String =
        (0..300).map(|_| format!(" {}", Shape::new(&mut rng).file(&mut rng).replace('\n', " "))).collect();
    let missing: Vec<_> = field_names().filter(|field| !files.contains(&format!(" {field}:"))).collect();
    assert!(missing.is_empty(), "{missing:?}");
}
