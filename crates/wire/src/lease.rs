//! The validated messages of the stream between a sidecar and a node. In the protobuf messages,
//! an *ask* is one request and an *edge* is a lease holder.
//!
//! Invariant: every message is bounded here, before any work is done for it. Decoding never panics, and allocates in
//! proportion to the input. Unknown fields are skipped, and unknown kinds of message or request become the variant `Later`.
//! Authorization happens elsewhere.

mod decisions;
mod handshake;
mod notice;
mod request;
mod response;
mod sampled_keys;

use leasehold_lease::recall::Notice;
use leasehold_limit::Limit;
use leasehold_model::NodeId;
use leasehold_placement::ShareMap;

use crate::limit::LimitProtoError;
use crate::part::{PartError, Problem};
use crate::proto::leasehold::v1 as proto;

pub use decisions::{Decisions, RuleCounts, Verdicts};
pub use handshake::{DomainRules, Hello, RuleSet, Welcome};
pub use notice::{decode_notices, encode_notices};
pub use request::{BatchedRequest, RequestBatch, RequestKind, RequestedLease, RequestedLimit};
pub use response::{Answer, Outcome, UndecidedReason};
pub use sampled_keys::KeySample;

pub use crate::renamed::in_lease::*;

/// The highest stream feature level of this version. A stream uses the lower level of its two ends.
pub const FEATURE_LEVEL: u32 = 4;
/// The first level of a stream at which a sidecar computes the keys of regional shares by itself.
pub const SHARES_LEVEL: u32 = 2;
/// The first level at which a node names shard leaders and accepts direct streams.
pub const DIRECT_LEVEL: u32 = 3;
/// The first level whose sidecars compute the keys of the regions' copies of a counter, and may send part of a request.
pub const COPIES_LEVEL: u32 = 4;
/// A response header of a stream whose node was not ready when it began.
pub const NOT_READY_HEADER: &str = "leasehold-not-ready";
/// A response header of every stream: the node's retry window in seconds. Older nodes omit it.
pub const RETRY_WINDOW_HEADER: &str = "leasehold-retry-window-seconds";
/// A request header of a stream: the sidecar's own region, if it is configured. Older sidecars omit it.
pub const REGION_HEADER: &str = "leasehold-region-bin";
/// Ends the bytes of a replicated [`ShareMap`]. No region has this index.
const REPLICATED: u8 = u8::MAX;

/// The most requests, and the most limits, in one message: as many as fit into one log entry. More are rejected as
/// malformed.
pub const BATCH_REQUESTS_MAX: usize = 1 << 10;
/// The most usage reports in one request, which covers all of a holder's leases on a counter. More are rejected as
/// malformed.
pub const USAGE_MAX: usize = 256;
/// The most demands, refund items or keys in one request. The owner would refuse more anyway.
pub const ITEMS_MAX: usize = 256;
/// The largest message from a sidecar. A full batch of typical requests takes a tenth of it.
pub const REQUEST_BYTES_MAX: usize = 1 << 20;
/// Bytes of a message from a node: a rule file of the largest size, with the rest of its message.
pub const RESPONSE_BYTES_MAX: usize = leasehold_limit::rules::FILE_BYTES_MAX + (256 << 10);
/// Bytes of rule files that a node puts into one message, unless one file alone has more; those that are left go into the
/// next.
pub const RULES_PER_MESSAGE_BYTES_MAX: usize = 256 << 10;
/// Rule files of one set, in however many messages: as many as a cluster has domains. More are refused as malformed.
pub const DOMAINS_MAX: usize = 1_000;
/// The longest list of shards. More are rejected as malformed.
pub const SHARDS_MAX: usize = 1 << 16;
/// Bytes of a name or version. Longer ones are refused as malformed.
pub const NAME_BYTES_MAX: usize = 128;

/// A message from a sidecar.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamRequest {
    /// Opens the primary stream.
    Hello(Hello),
    /// A batch of requests.
    Asks(RequestBatch),
    /// The sidecar will send no more requests.
    Bye,
    /// A sample of the keys that it has served, for the list of hottest keys.
    Asked(Vec<KeySample>),
    /// What a sidecar has decided, for operators.
    Decisions(Decisions),
    /// Opens an additional stream, for the checks of the shards that this node leads.
    DirectHello(Hello),
    /// Something that a later version added: to be skipped.
    Later,
}

/// A message from a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamResponse {
    /// Completes the handshake. From [`COPIES_LEVEL`], another one says that the node is not ready.
    Welcome(Welcome),
    /// A rule set, or a part of one.
    Rules(RuleSet),
    /// A batch of responses.
    Answers(Vec<Answer>),
    /// The sidecar should move to another node.
    GoAway,
    /// Recalls of leases, and counters whose cached denials are void.
    Notices(Vec<Notice>),
    /// Each shard's region. It applies to the rules that follow this message.
    ShareMap(ShareMap),
    /// For each shard, the other node of this region that leads it.
    ShardLeaders(Vec<Option<NodeId>>),
    /// Something that a later version added: to be skipped.
    Later,
}

/// An invalid message. The sender is faulty or hostile, so end the stream.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum LeaseProtoError {
    /// An invalid field.
    #[error("{0}")]
    Part(#[from] PartError),
    /// An invalid limit.
    #[error("asks.limits[{index}].limit.{error}")]
    Limit {
        /// Its position.
        index: usize,
        /// What is wrong.
        error: LimitProtoError,
    },
}

impl LeaseProtoError {
    /// Which field, and what is wrong with it.
    #[must_use]
    pub fn parts(&self) -> (String, String) {
        match self {
            Self::Part(error) => (error.path.clone(), error.problem.to_string()),
            Self::Limit { index, error } => (format!("asks.limits[{index}].limit"), error.to_string()),
        }
    }
}

impl From<StreamRequest> for proto::LeaseRequest {
    fn from(request: StreamRequest) -> Self {
        use proto::lease_request::Message;
        let message = match request {
            StreamRequest::Hello(hello) => Some(Message::Hello(hello.into())),
            StreamRequest::Asks(asks) => Some(Message::Asks(asks.into())),
            StreamRequest::Bye => Some(Message::Bye(proto::Bye {})),
            StreamRequest::Asked(keys) => {
                let keys = keys.into_iter().map(proto::AskedKey::from).collect();
                Some(Message::Asked(proto::AskedKeys { keys }))
            }
            StreamRequest::Decisions(decisions) => Some(Message::Decisions(decisions.into())),
            StreamRequest::DirectHello(hello) => Some(Message::DirectHello(hello.into())),
            StreamRequest::Later => None,
        };
        Self { message }
    }
}

impl TryFrom<proto::LeaseRequest> for StreamRequest {
    type Error = LeaseProtoError;

    fn try_from(proto: proto::LeaseRequest) -> Result<Self, LeaseProtoError> {
        use proto::lease_request::Message;
        Ok(match proto.message {
            Some(Message::Hello(hello)) => Self::Hello(hello.try_into()?),
            Some(Message::DirectHello(hello)) => Self::DirectHello(hello.try_into()?),
            Some(Message::Asks(asks)) => Self::Asks(asks.try_into()?),
            Some(Message::Bye(_)) => Self::Bye,
            Some(Message::Decisions(decisions)) => {
                check_length(&decisions.rules, BATCH_REQUESTS_MAX, "decisions.rules")?;
                Self::Decisions(decisions.into())
            }
            Some(Message::Asked(samples)) => {
                check_length(&samples.keys, BATCH_REQUESTS_MAX, "asked.keys")?;
                Self::Asked(samples.keys.into_iter().map(KeySample::from).collect())
            }
            None => Self::Later,
        })
    }
}

impl From<StreamResponse> for proto::LeaseResponse {
    fn from(response: StreamResponse) -> Self {
        use proto::lease_response::Message;
        let message = match response {
            StreamResponse::Welcome(welcome) => Some(Message::Welcome(welcome.into())),
            StreamResponse::Rules(rules) => Some(Message::Rules(rules.into())),
            StreamResponse::Answers(answers) => {
                let answers = answers.into_iter().map(proto::LeaseAnswer::from).collect();
                Some(Message::Answers(proto::Answers { answers }))
            }
            StreamResponse::GoAway => Some(Message::GoAway(proto::GoAway {})),
            StreamResponse::Notices(notices) => Some(Message::Notices(notice::to_proto(&notices))),
            StreamResponse::ShareMap(map) => Some(Message::ShareMap(proto::ShareMap {
                regions: map
                    .by_shard()
                    .iter()
                    .copied()
                    .chain(map.is_replicated().then_some(REPLICATED))
                    .collect(),
            })),
            StreamResponse::ShardLeaders(leaders) => {
                let nodes = leaders.iter().map(|leader| leader.map_or(0, |node| node.0)).collect();
                Some(Message::ShardLeaders(proto::ShardLeaders { nodes }))
            }
            StreamResponse::Later => None,
        };
        Self { message }
    }
}

impl TryFrom<proto::LeaseResponse> for StreamResponse {
    type Error = LeaseProtoError;

    fn try_from(proto: proto::LeaseResponse) -> Result<Self, LeaseProtoError> {
        use proto::lease_response::Message;
        Ok(match proto.message {
            Some(Message::Welcome(welcome)) => Self::Welcome(welcome.try_into()?),
            Some(Message::Rules(rules)) => Self::Rules(rules.try_into()?),
            Some(Message::Answers(answers)) => {
                Self::Answers(crate::part::convert_each(answers.answers, "answers", Answer::try_from)?)
            }
            Some(Message::GoAway(_)) => Self::GoAway,
            Some(Message::Notices(notices)) => Self::Notices(notice::from_proto(notices)),
            Some(Message::ShareMap(map)) => Self::ShareMap(
                match map.regions.strip_suffix(&[REPLICATED]) {
                    Some(regions) => ShareMap::new(regions).map(ShareMap::replicated),
                    None => ShareMap::new(&map.regions),
                }
                .ok_or_else(|| PartError::absent("share_map.regions"))?,
            ),
            Some(Message::ShardLeaders(proto::ShardLeaders { nodes })) => {
                check_length(&nodes, SHARDS_MAX, "shard_leaders.nodes")?;
                Self::ShardLeaders(nodes.into_iter().map(|node| (node > 0).then_some(NodeId(node))).collect())
            }
            None => Self::Later,
        })
    }
}

/// Rejects a list longer than `max`.
fn check_length<T>(list: &[T], max: usize, path: &str) -> Result<(), PartError> {
    if list.len() <= max {
        return Ok(());
    }
    Err(PartError { path: path.to_owned(), problem: Problem::TooMany { found: list.len(), max } })
}

/// Rejects a text longer than [`NAME_BYTES_MAX`].
fn bounded_name(text: String, path: &str) -> Result<String, PartError> {
    if text.len() <= NAME_BYTES_MAX {
        return Ok(text);
    }
    let problem = Problem::TooLong { found: text.len(), max: NAME_BYTES_MAX };
    Err(PartError { path: path.to_owned(), problem })
}

/// Rejects 0.
fn positive(number: u32, path: &str) -> Result<u32, PartError> {
    if number > 0 {
        return Ok(number);
    }
    Err(PartError { path: path.to_owned(), problem: Problem::Zero })
}

fn limit_from_proto(index: usize, proto: Option<&proto::Limit>) -> Result<Limit, LeaseProtoError> {
    let proto = proto.ok_or_else(|| PartError::absent(&format!("asks.limits[{index}].limit")))?;
    Limit::try_from(proto).map_err(|error| LeaseProtoError::Limit { index, error })
}

#[cfg(test)]
mod tests;
