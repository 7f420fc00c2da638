//! Admin API types for the most requested keys.

use leasehold_model::{Key, Nanos};

/// The default number of keys in a response.
pub const TOP_KEYS_DEFAULT: u32 = 20;
/// The maximum number of keys in a response.
pub const TOP_KEYS_MAX: u32 = 1_000;

/// A query for the most requested keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TopKeysQuery<'a> {
    /// Only keys of this domain.
    pub domain: Option<&'a str>,
    /// The maximum number of keys to return.
    pub most: u32,
    /// Whether to include each key's attribute values.
    pub show_values: bool,
    /// Whether to count only this node's requests.
    pub this_node: bool,
}

/// The most requested keys in a recent window.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TopKeysStatus {
    /// In descending order of requests.
    pub keys: Vec<TopKey>,
    /// The length of the window, which ends now.
    pub window: Nanos,
    /// One in this many requests was sampled.
    pub sampled_one_in: u32,
    /// The number of nodes covered.
    pub nodes: u32,
    /// Names of those that didn't answer.
    pub nodes_unanswered: Vec<String>,
}

/// A key of a rule. Counts are of requests in the window, estimated from the sample.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopKey {
    /// The rule's domain.
    pub domain: String,
    /// The rule.
    pub rule: String,
    /// The counter.
    pub key: Key,
    /// The attribute names and values behind the key. Empty without `show_values`.
    pub values: Vec<(String, String)>,
    /// Requests.
    pub requests: u64,
    /// The margin of `requests`: the sampling error at 95 % confidence, plus requests of other keys that
    /// may have been counted for this one.
    pub error: u64,
    /// Of the requests, those that the rule refused.
    pub refused: u64,
    /// Requests that the rule applied to, all keys together.
    pub rule_requests: u64,
    /// An upper bound on the requests of any untracked key of the rule.
    pub unlisted_max: u64,
}
