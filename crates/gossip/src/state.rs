//! Encodes a node's advertised state as short key/value strings.
//!
//! Invariant: a valid [`Profile`] round-trips. Invalid values are counted and skipped. Unknown keys are ignored, so
//! later versions can add some.

mod digits;
mod hints;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use leasehold_model::{NodeId, RulesVersion};

/// Hints are sent and accepted only for group ids below this.
pub const GROUPS_MAX: u32 = 1_024;

/// The maximum number of hints per node. The lowest group ids are sent.
pub const HINTS_MAX: usize = 256;

/// The longest name, zone or region, in bytes.
const NAME_MAX: usize = 64;

/// The longest address, in bytes: a full host name and a port.
const ADDRESS_MAX: usize = 260;

const NAME: &str = "n";
const PEER: &str = "p";
const CLIENT: &str = "c";
const ZONE: &str = "z";
const REGION: &str = "r";
const LEVEL: &str = "v";
const RULES: &str = "u";
const LOAD: &str = "l";
const LEFT: &str = "x";

/// A group's leader, as last known to some node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderHint {
    /// The leader.
    pub leader: NodeId,
    /// In which term. Of two hints the one with the later term is the better guess.
    pub term: u64,
}

/// How busy a node is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Load {
    /// Processor use in thousandths of one core.
    pub cpu_millicores: u64,
    /// Counters it holds.
    pub keys: u64,
    /// Decisions in the last second.
    pub decisions_per_second: u64,
    /// Groups it leads.
    pub leading: u64,
}

/// The state that a node advertises.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Profile {
    /// Its display name, 1 to 64 bytes.
    pub name: Arc<str>,
    /// Where peers reach it: `host:port`.
    pub peer_address: Arc<str>,
    /// Where clients reach it: `host:port`.
    pub client_address: Arc<str>,
    /// Its failure domain; may be empty.
    pub zone: Arc<str>,
    /// Its region; may be empty.
    pub region: Arc<str>,
    /// The version of the transport protocol between nodes that it speaks.
    pub level: u32,
    /// The rules version in use.
    pub rules: RulesVersion,
    /// How busy it is.
    pub load: Load,
    /// The leaders that it knows, by group.
    pub hints: BTreeMap<u32, LeaderHint>,
}

/// An invalid field of a [`Profile`] or configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {fix}")]
pub struct FieldError {
    /// The field's name.
    pub field: &'static str,
    /// What it must be.
    pub fix: &'static str,
}

/// A node's decoded state.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Decoded {
    /// None until its name and addresses are known.
    pub(crate) profile: Option<Profile>,
    pub(crate) is_leaving: bool,
    pub(crate) invalid_values: u64,
}

impl Profile {
    /// Validates the profile.
    ///
    /// # Errors
    /// The first field that peers would reject.
    pub fn check(&self) -> Result<(), FieldError> {
        let fail = |field, fix| Err(FieldError { field, fix });
        if !is_name(&self.name) || self.name.is_empty() {
            return fail("name", "use 1 to 64 bytes without control characters");
        }
        if !is_address(&self.peer_address) {
            return fail("peer_address", "use host:port with a port above 0");
        }
        if !is_address(&self.client_address) {
            return fail("client_address", "use host:port with a port above 0");
        }
        if !is_name(&self.zone) {
            return fail("zone", "use at most 64 bytes without control characters");
        }
        if !is_name(&self.region) {
            return fail("region", "use at most 64 bytes without control characters");
        }
        Ok(())
    }

    /// Encodes the profile of node `own`.
    pub(crate) fn encode(&self, own: NodeId) -> BTreeMap<String, String> {
        let load = self.load;
        let numbers = [load.cpu_millicores, load.keys, load.decisions_per_second, load.leading];
        let mut values: BTreeMap<String, String> = [
            (NAME, self.name.to_string()),
            (PEER, self.peer_address.to_string()),
            (CLIENT, self.client_address.to_string()),
            (ZONE, self.zone.to_string()),
            (REGION, self.region.to_string()),
            (LEVEL, digits::write(u64::from(self.level))),
            (RULES, digits::write(self.rules.0)),
            (LOAD, numbers.map(digits::write).join(".")),
        ]
        .map(|(key, text)| (key.to_owned(), text))
        .into();
        values.extend(hints::encode(&self.hints, own));
        values
    }
}

pub(crate) const LEAVING_KEY_VALUE: (&str, &str) = (LEFT, "1");

/// Decodes the values of `node`, skipping invalid ones.
pub(crate) fn decode<'a>(node: NodeId, values: impl Iterator<Item = (&'a str, &'a str)>) -> Decoded {
    let mut profile = Profile::default();
    let mut decoded = Decoded::default();
    for (key, text) in values {
        let valid = match key {
            NAME => keep(&mut profile.name, text, is_name),
            PEER => keep(&mut profile.peer_address, text, is_address),
            CLIENT => keep(&mut profile.client_address, text, is_address),
            ZONE => keep(&mut profile.zone, text, is_name),
            REGION => keep(&mut profile.region, text, is_name),
            LEVEL => digits::read(text)
                .and_then(|level| u32::try_from(level).ok())
                .map(|level| profile.level = level)
                .is_some(),
            RULES => digits::read(text).map(|version| profile.rules = RulesVersion(version)).is_some(),
            LOAD => read_load(text).map(|load| profile.load = load).is_some(),
            LEFT => {
                decoded.is_leaving = text == LEAVING_KEY_VALUE.1;
                decoded.is_leaving
            }
            _ => hints::decode(key, text, node, &mut profile.hints),
        };
        decoded.invalid_values += u64::from(!valid);
    }
    while profile.hints.len() > HINTS_MAX {
        profile.hints.pop_last();
        decoded.invalid_values += 1;
    }
    decoded.profile = Some(profile).filter(|profile| profile.check().is_ok());
    decoded
}

fn keep(field: &mut Arc<str>, text: &str, valid: fn(&str) -> bool) -> bool {
    let valid = valid(text);
    if valid {
        *field = text.into();
    }
    valid
}

fn read_load(text: &str) -> Option<Load> {
    let mut numbers = text.split('.').map(digits::read);
    let mut next = || numbers.next().flatten();
    let load =
        Load { cpu_millicores: next()?, keys: next()?, decisions_per_second: next()?, leading: next()? };
    numbers.next().is_none().then_some(load)
}

/// Whether `text` is short and safe to print on a terminal.
pub(crate) fn is_name(text: &str) -> bool {
    text.len() <= NAME_MAX && !text.chars().any(char::is_control)
}

/// `host:port`, where host is a name or an address (IPv6 in brackets) and the port isn't 0. Not whether it exists.
pub(crate) fn is_address(text: &str) -> bool {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return address.port() != 0;
    }
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_host = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-' | b'_');
    text.len() <= ADDRESS_MAX
        && !host.is_empty()
        && host.bytes().all(is_host)
        && port.bytes().all(|byte| byte.is_ascii_digit())
        && port.parse::<u16>().is_ok_and(|port| port != 0)
}
