//! The sampled keys that a sidecar reports to its node, for the list of hottest keys.

use leasehold_model::Key;

use crate::proto::leasehold::v1 as proto;

/// One key of the sample (`AskedKey` in protobuf). The node may not know its rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeySample {
    /// The rule's domain.
    pub domain: String,
    /// The rule.
    pub rule: String,
    /// The counter.
    pub key: Key,
    /// The number of sampled requests.
    pub drawn: u64,
    /// How many of those the rule denied.
    pub refused: u64,
}

impl From<KeySample> for proto::AskedKey {
    fn from(sample: KeySample) -> Self {
        let KeySample { domain, rule, key: Key { high, low }, drawn, refused } = sample;
        Self { domain, rule, key_high: high, key_low: low, drawn, refused }
    }
}

impl From<proto::AskedKey> for KeySample {
    fn from(proto: proto::AskedKey) -> Self {
        let proto::AskedKey { domain, rule, key_high: high, key_low: low, drawn, refused } = proto;
        Self { domain, rule, key: Key { high, low }, drawn, refused }
    }
}
