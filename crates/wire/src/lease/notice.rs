//! Notices from owners to lease holders. Nodes relay them to each other in the message that sidecars receive.

use bytes::{Buf, Bytes};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use leasehold_model::Key;
use prost::Message as _;

use crate::peer::PeerError;
use crate::proto::leasehold::v1 as proto;

/// The payload of a call that relays notices to another node.
#[must_use]
pub fn encode_notices(notices: &[Notice]) -> Bytes {
    to_proto(notices).encode_to_vec().into()
}

/// The notices in such a payload, recalls first.
///
/// # Errors
/// The bytes are not a `Notices` message.
pub fn decode_notices(from: impl Buf) -> Result<Vec<Notice>, PeerError> {
    Ok(from_proto(proto::Notices::decode(from)?))
}

pub(super) fn to_proto(notices: &[Notice]) -> proto::Notices {
    let mut message = proto::Notices::default();
    for notice in notices {
        match *notice {
            Notice::Recall { key, holder } => {
                let Key { high: edge_high, low: edge_low } = Key::from_u128(holder.0);
                message.recalls.push(proto::LeaseRecall {
                    key_high: key.high,
                    key_low: key.low,
                    edge_high,
                    edge_low,
                });
            }
            // A counter was reset or refunded, so holders drop their cached denials. Only the upper half
            // of its key is sent.
            Notice::Credit { key_high } => message.credited_key_high.push(key_high),
        }
    }
    message
}

pub(super) fn from_proto(message: proto::Notices) -> Vec<Notice> {
    let recalls = message.recalls.into_iter().map(|recall| Notice::Recall {
        key: Key { high: recall.key_high, low: recall.key_low },
        holder: EdgeId(u128::from(recall.edge_high) << 64 | u128::from(recall.edge_low)),
    });
    recalls.chain(message.credited_key_high.into_iter().map(|key_high| Notice::Credit { key_high })).collect()
}
