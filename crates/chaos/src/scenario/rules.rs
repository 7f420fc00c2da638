//! The limits of a scenario, as a rule file for nodes and as histories describe them.

use std::fmt::Write as _;

use leasehold_limit::rules::{EDGES_DEFAULT, LOCAL_SHARE_PPM_DEFAULT};
use serde::Deserialize;

use crate::history::{Algorithm, Limit, OnUnavailable};

/// All limits of scenarios are in this domain.
pub(crate) const DOMAIN: &str = "shop";

/// One limit. Its counters are keyed by the attribute of the same name.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct LimitSpec {
    pub(crate) name: String,
    pub(crate) amount: u64,
    pub(crate) period_s: u64,
    /// Defaults to the amount.
    pub(crate) burst: Option<u64>,
    #[serde(default)]
    pub(crate) algorithm: Algorithm,
    #[serde(default = "deny")]
    pub(crate) on_unavailable: OnUnavailable,
    #[serde(default)]
    pub(crate) max_overshoot: f64,
    pub(crate) local_share: Option<f64>,
    /// The number of shares into which the fallback reserve is divided.
    pub(crate) edges: Option<u64>,
    /// False: `lease: never`.
    #[serde(default = "yes")]
    pub(crate) leased: bool,
    /// The amount during `push-rules`. `None`: unchanged.
    pub(crate) other_amount: Option<u64>,
}

const fn deny() -> OnUnavailable {
    OnUnavailable::Deny
}

const fn yes() -> bool {
    true
}

impl LimitSpec {
    /// Whether it is a bucket, which has a burst.
    pub(crate) const fn has_burst(&self) -> bool {
        matches!(self.algorithm, Algorithm::TokenBucket | Algorithm::LeakyBucket)
    }

    /// This limit with the amount that the `push-rules` fault gives it.
    pub(crate) fn with_changed_amount(&self) -> Self {
        Self { amount: self.other_amount.unwrap_or(self.amount), ..self.clone() }
    }

    /// Its description in the history, with the defaults that nodes apply.
    pub(crate) fn history_limit(&self) -> Limit {
        let default_share_ppm =
            if self.on_unavailable == OnUnavailable::Local { LOCAL_SHARE_PPM_DEFAULT } else { 0 };
        let has_reserve = default_share_ppm > 0 || self.max_overshoot > 0.0;
        Limit {
            domain: DOMAIN.to_owned(),
            name: self.name.clone(),
            algorithm: self.algorithm,
            amount: self.amount,
            period_ns: self.period_s.saturating_mul(1_000_000_000),
            burst: self.burst.unwrap_or(self.amount),
            max_overshoot: self.max_overshoot,
            on_unavailable: self.on_unavailable,
            local_share: self.local_share.unwrap_or(f64::from(default_share_ppm) / 1e6),
            edges: self.edges.or(has_reserve.then_some(u64::from(EDGES_DEFAULT))),
            leased: self.leased,
            text: format!("{}/{}s", self.amount, self.period_s),
            ..Limit::default()
        }
    }

    /// The history's name for one of its counters.
    pub(crate) fn key(&self, value: &str) -> String {
        format!("{DOMAIN}/{}={value}", self.name)
    }
}

/// The rule file of these limits.
pub(crate) fn rules_yaml(limits: &[LimitSpec]) -> String {
    let mut text = format!("domain: {DOMAIN}\nlimits:\n");
    for limit in limits {
        let LimitSpec { name, amount, period_s, algorithm, on_unavailable, .. } = limit;
        let (algorithm, on_unavailable) = (word(algorithm), word(on_unavailable));
        let mut more = String::new();
        let mut add = |field: &str, value: Option<String>| {
            if let Some(value) = value {
                more.push_str(&format!(", {field}: {value}"));
            }
        };
        add("burst", limit.burst.filter(|_| limit.has_burst()).map(|burst| burst.to_string()));
        add("max_overshoot", (limit.max_overshoot > 0.0).then(|| limit.max_overshoot.to_string()));
        add("local_share", limit.local_share.map(|share| share.to_string()));
        add("edges", limit.edges.map(|edges| edges.to_string()));
        add("lease", (!limit.leased).then(|| "never".to_owned()));
        let _ = writeln!(
            text,
            "  - {{ name: {name}, per: [{name}], limit: {amount}/{period_s}s, algorithm: {algorithm}, \
             on_unavailable: {on_unavailable}{more} }}"
        );
    }
    text
}

/// Serializes a value as rule files spell it.
fn word(value: &impl serde::Serialize) -> String {
    let value = serde_json::to_value(value).expect("an enum of words is JSON");
    value.as_str().expect("it is a word").to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_omitted_reserve_is_recorded_with_the_defaults_of_rule_files() {
        for (mode, expected) in [("local", (0.1, Some(32))), ("deny", (0.0, None))] {
            let text = format!("name = 'a'\namount = 1000\nperiod_s = 1\non_unavailable = '{mode}'");
            let limit = toml::from_str::<LimitSpec>(&text).unwrap().history_limit();
            assert_eq!((limit.local_share, limit.edges), expected);
        }
    }
}
