//! A node's statistics (*figures* in the protocol), which any peer can gather for the status page.

use bytes::{Buf, Bytes};
use leasehold_model::RulesVersion;
use prost::Message as _;

use super::PeerError;
use crate::lease::Verdicts;
use crate::proto::leasehold::peer::v1 as proto;

/// Requests the receiver's statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StatsRequest {
    /// The most rules to return, busiest first.
    pub rules_max: u32,
}

/// A node's statistics.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StatsReply {
    /// The version of its active rules.
    pub rules_version: RulesVersion,
    /// Leases that it holds.
    pub flow: LeaseFlow,
    /// Up to as many rules as were asked for.
    pub rules: Vec<RuleTraffic>,
    /// Whether there are more.
    pub more_rules: bool,
    /// Requests decided by the node and by the sidecars connected to it, since it started.
    pub verdicts: Verdicts,
    /// Checks that it sent to leaders in other regions.
    pub far_checks: u64,
}

/// Statistics of one or more nodes as lease holders and brokers, since they started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LeaseFlow {
    /// Decisions taken.
    pub decisions: u64,
    /// Counters with a lease now.
    pub held_keys: u64,
    /// Tokens leased from owners.
    pub granted: u64,
    /// Tokens returned to owners.
    pub returned: u64,
    /// Tokens sub-leased to sidecars.
    pub lent: u64,
    /// Sub-leased tokens that expired unreported.
    pub stranded: u64,
    /// Requests sent to owners.
    pub asks: u64,
    /// Request messages sent to leaders in other regions.
    pub far_messages: u64,
}

/// A rule's verdicts, at one node or summed over several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RuleTraffic {
    /// Its domain.
    pub domain: String,
    /// Its name.
    pub rule: String,
    /// Whether its denials are only recorded, and not enforced.
    pub shadow: bool,
    /// Requests that it allowed since each node started, excluding peeks.
    pub allowed: u64,
    /// Requests that it denied.
    pub denied: u64,
    /// How many of both its failure mode decided.
    pub degraded: u64,
    /// The recent time series, oldest first.
    pub steps: Vec<Step>,
}

/// A rule's verdicts in one time step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Step {
    /// Requests that it allowed.
    pub allowed: u32,
    /// Requests that it denied.
    pub denied: u32,
}

impl LeaseFlow {
    /// The sum, field by field.
    #[must_use]
    pub const fn plus(self, other: Self) -> Self {
        Self {
            decisions: self.decisions.saturating_add(other.decisions),
            held_keys: self.held_keys.saturating_add(other.held_keys),
            granted: self.granted.saturating_add(other.granted),
            returned: self.returned.saturating_add(other.returned),
            lent: self.lent.saturating_add(other.lent),
            stranded: self.stranded.saturating_add(other.stranded),
            asks: self.asks.saturating_add(other.asks),
            far_messages: self.far_messages.saturating_add(other.far_messages),
        }
    }
}

impl RuleTraffic {
    /// Requests in all steps that are kept.
    #[must_use]
    pub fn recent(&self) -> u64 {
        self.steps.iter().map(|step| u64::from(step.allowed).saturating_add(u64::from(step.denied))).sum()
    }
}

impl StatsRequest {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        proto::FiguresRequest { rules_max: self.rules_max }.encode_to_vec().into()
    }

    /// Decodes the request.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto::FiguresRequest { rules_max } = proto::FiguresRequest::decode(from)?;
        Ok(Self { rules_max })
    }
}

impl StatsReply {
    /// Encodes the message.
    #[must_use]
    pub fn encode(self) -> Bytes {
        let reply = proto::FiguresReply {
            rules_version: self.rules_version.0,
            flow: Some(flow_to_proto(self.flow)),
            rules: self.rules.into_iter().map(rule_to_proto).collect(),
            more_rules: self.more_rules,
            allowed: self.verdicts.allowed,
            over_limit: self.verdicts.over_limit,
            unavailable: self.verdicts.unavailable,
            far_checks: self.far_checks,
        };
        reply.encode_to_vec().into()
    }

    /// Decodes the reply.
    ///
    /// # Errors
    /// [`PeerError`] if the bytes are malformed or a field is invalid.
    pub fn decode(from: impl Buf) -> Result<Self, PeerError> {
        let proto = proto::FiguresReply::decode(from)?;
        Ok(Self {
            rules_version: RulesVersion(proto.rules_version),
            flow: proto.flow.map(flow_from_proto).unwrap_or_default(),
            rules: proto.rules.into_iter().map(rule_from_proto).collect(),
            more_rules: proto.more_rules,
            far_checks: proto.far_checks,
            verdicts: Verdicts {
                allowed: proto.allowed,
                over_limit: proto.over_limit,
                unavailable: proto.unavailable,
            },
        })
    }
}

fn flow_to_proto(flow: LeaseFlow) -> proto::LeaseFlow {
    let LeaseFlow { decisions, held_keys, granted, returned, lent, stranded, asks, far_messages } = flow;
    proto::LeaseFlow { decisions, held_keys, granted, returned, lent, stranded, asks, far_messages }
}

fn flow_from_proto(flow: proto::LeaseFlow) -> LeaseFlow {
    let proto::LeaseFlow { decisions, held_keys, granted, returned, lent, stranded, asks, far_messages } =
        flow;
    LeaseFlow { decisions, held_keys, granted, returned, lent, stranded, asks, far_messages }
}

fn rule_to_proto(rule: RuleTraffic) -> proto::RuleFigures {
    let RuleTraffic { domain, rule, shadow, allowed, denied, degraded, steps } = rule;
    let (allowed_steps, denied_steps) = steps.into_iter().map(|step| (step.allowed, step.denied)).unzip();
    proto::RuleFigures { domain, rule, shadow, allowed, denied, degraded, allowed_steps, denied_steps }
}

fn rule_from_proto(rule_stats: proto::RuleFigures) -> RuleTraffic {
    let proto::RuleFigures { domain, rule, shadow, allowed, denied, degraded, allowed_steps, denied_steps } =
        rule_stats;
    let steps = allowed_steps.into_iter().zip(denied_steps);
    let steps = steps.map(|(allowed, denied)| Step { allowed, denied }).collect();
    RuleTraffic { domain, rule, shadow, allowed, denied, degraded, steps }
}
