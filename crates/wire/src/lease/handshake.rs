//! The stream's handshake, and the rule sets that a node sends to its sidecars.

use std::fmt;

use leasehold_lease::EdgeId;
use leasehold_limit::DomainSecret;
use leasehold_model::{Key, NodeId, RulesVersion, ShardId, Stamp};

use super::{DOMAINS_MAX, SHARDS_MAX, bounded_name, check_length, positive};
use crate::part::{PartError, Problem};
use crate::proto::leasehold::v1 as proto;

/// The length of a domain's key secret, and of [`RuleSet::origin`].
const SECRET_BYTES: usize = 16;

/// A sidecar's first message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The holder id, which is random for each process.
    pub edge: EdgeId,
    /// The highest feature level that it speaks.
    pub feature_level: u32,
    /// Its display name.
    pub name: String,
    /// Its software version.
    pub version: String,
}

/// A node's reply to [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Welcome {
    /// The highest feature level that both speak.
    pub feature_level: u32,
    /// The node.
    pub node: NodeId,
    /// Its display name.
    pub node_name: String,
    /// Its region, or empty if none is configured.
    pub region: String,
    /// The limit on the stream's in-flight requests.
    pub asks_max: u32,
}

/// A rule set, or a part of one. `Debug` omits the rules and secrets.
#[derive(Clone, PartialEq, Eq)]
pub struct RuleSet {
    /// Their version.
    pub version: RulesVersion,
    /// When the rules became active, on the shards' clock.
    pub since: Stamp,
    /// Identifies the root secret. If it changes, the same rules have different counter keys.
    pub origin: [u8; SECRET_BYTES],
    /// One for each domain.
    pub domains: Vec<DomainRules>,
    /// Whether the next message goes on with this set.
    pub more: bool,
    /// The total number of shards, or 0 if counters are not sharded.
    pub shards: u32,
    /// Those whose home is the node's region.
    pub home_shards: Vec<ShardId>,
}

/// One domain's rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DomainRules {
    /// The secret that the domain's counter keys are hashed with.
    pub secret: DomainSecret,
    /// The rule file.
    pub text: String,
}

impl fmt::Debug for RuleSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("RuleSet");
        debug.field("version", &self.version).field("domains", &self.domains.len());
        debug.field("more", &self.more).finish_non_exhaustive()
    }
}

impl From<Hello> for proto::Hello {
    fn from(hello: Hello) -> Self {
        let Hello { edge, feature_level, name, version } = hello;
        let Key { high, low } = Key::from_u128(edge.0);
        Self { edge_high: high, edge_low: low, feature_level, name, version }
    }
}

impl TryFrom<proto::Hello> for Hello {
    type Error = PartError;

    fn try_from(proto: proto::Hello) -> Result<Self, PartError> {
        Ok(Self {
            edge: EdgeId(Key { high: proto.edge_high, low: proto.edge_low }.to_u128()),
            feature_level: positive(proto.feature_level, "hello.feature_level")?,
            name: bounded_name(proto.name, "hello.name")?,
            version: bounded_name(proto.version, "hello.version")?,
        })
    }
}

impl From<Welcome> for proto::Welcome {
    fn from(welcome: Welcome) -> Self {
        let Welcome { feature_level, node, node_name, region, asks_max } = welcome;
        Self { feature_level, node: node.0, node_name, region, asks_max }
    }
}

impl TryFrom<proto::Welcome> for Welcome {
    type Error = PartError;

    fn try_from(proto: proto::Welcome) -> Result<Self, PartError> {
        Ok(Self {
            feature_level: positive(proto.feature_level, "welcome.feature_level")?,
            node: NodeId(proto.node),
            node_name: bounded_name(proto.node_name, "welcome.node_name")?,
            region: bounded_name(proto.region, "welcome.region")?,
            asks_max: positive(proto.asks_max, "welcome.asks_max")?,
        })
    }
}

impl From<RuleSet> for proto::RuleSet {
    fn from(rules: RuleSet) -> Self {
        Self {
            version: rules.version.0,
            since: rules.since.0,
            origin: rules.origin.to_vec().into(),
            domains: rules.domains.into_iter().map(Into::into).collect(),
            more: rules.more,
            shards: rules.shards,
            home_shards: rules.home_shards.into_iter().map(|shard| shard.0).collect(),
        }
    }
}

impl From<DomainRules> for proto::DomainRules {
    fn from(rules: DomainRules) -> Self {
        Self { secret: rules.secret.to_bytes().to_vec().into(), text: rules.text }
    }
}

impl TryFrom<proto::RuleSet> for RuleSet {
    type Error = PartError;

    fn try_from(proto: proto::RuleSet) -> Result<Self, PartError> {
        check_length(&proto.domains, DOMAINS_MAX, "rules.domains")?;
        check_length(&proto.home_shards, SHARDS_MAX, "rules.home_shards")?;
        let read = |(at, one): (usize, proto::DomainRules)| {
            let secret = secret(&one.secret, || format!("rules.domains[{at}].secret"))?;
            Ok(DomainRules { secret: DomainSecret::new(secret), text: one.text })
        };
        Ok(Self {
            version: RulesVersion(proto.version),
            since: Stamp(proto.since),
            origin: secret(&proto.origin, || "rules.origin".to_owned())?,
            domains: proto.domains.into_iter().enumerate().map(read).collect::<Result<_, PartError>>()?,
            more: proto.more,
            shards: proto.shards,
            home_shards: proto.home_shards.into_iter().map(ShardId).collect(),
        })
    }
}

fn secret(bytes: &[u8], path: impl FnOnce() -> String) -> Result<[u8; SECRET_BYTES], PartError> {
    bytes.try_into().map_err(|_| PartError {
        path: path(),
        problem: Problem::Length { found: bytes.len(), expected: SECRET_BYTES },
    })
}
