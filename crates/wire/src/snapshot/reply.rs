//! The reply cache of a snapshot. In protobuf, a cached reply is `Remembered`.

use leasehold_model::{Key, RequestId, Stamp, TenantId};
use leasehold_shard::{CachedReply, Reply};

use super::SnapshotError;
use crate::proto::leasehold::storage::v1 as storage;
use crate::proto::leasehold::v1;
use crate::reply;
use storage::remembered::Reply as Proto;

pub(crate) fn to_proto(cached: &CachedReply) -> storage::Remembered {
    let Key { high: session_high, low: session_low } = Key::from_u128(cached.id.session);
    storage::Remembered {
        session_high,
        session_low,
        seq: cached.id.seq,
        at: cached.at.0,
        // A hash of the command, which detects reuse of its id.
        fingerprint: cached.fingerprint,
        tenant: cached.tenant.0,
        reply: Some(reply_to_proto(&cached.reply)),
    }
}

pub(crate) fn all_from_proto(protos: Vec<storage::Remembered>) -> Result<Vec<CachedReply>, SnapshotError> {
    protos.into_iter().enumerate().map(|(index, proto)| from_proto(index, proto)).collect()
}

fn from_proto(index: usize, proto: storage::Remembered) -> Result<CachedReply, SnapshotError> {
    let reply = proto.reply.ok_or(SnapshotError::Absent { list: "replies", index, field: "reply" })?;
    let session = Key { high: proto.session_high, low: proto.session_low }.to_u128();
    Ok(CachedReply {
        id: RequestId { session, seq: proto.seq },
        at: Stamp(proto.at),
        fingerprint: proto.fingerprint,
        tenant: TenantId(proto.tenant),
        reply: reply_from_proto(index, reply)?,
    })
}

fn reply_to_proto(reply: &Reply) -> Proto {
    match reply {
        Reply::Acquired(acquired) => Proto::Acquired(reply::acquired_to_proto(acquired)),
        Reply::Refunded(units) => Proto::Refunded(v1::RefundedUnits { units: units.clone() }),
        // `held` is how many of the reset counters had usage.
        Reply::Reset(held) => Proto::Reset(storage::Reset { held: *held }),
        Reply::Refused(refusal) => Proto::Refused(reply::refusal_to_proto(*refusal)),
        Reply::Leased(leased) => Proto::Leased(reply::leased_to_proto(leased)),
    }
}

fn reply_from_proto(index: usize, proto: Proto) -> Result<Reply, SnapshotError> {
    Ok(match proto {
        Proto::Acquired(acquired) => {
            // It stays in memory for the retry window, and the decoder leaves room for more decisions.
            let mut acquired = reply::acquired_from_proto(acquired);
            acquired.decisions.shrink_to_fit();
            Reply::Acquired(acquired)
        }
        Proto::Refunded(refunded) => Reply::Refunded(refunded.units),
        Proto::Reset(reset) => Reply::Reset(reset.held),
        Proto::Leased(leased) => {
            let slot = SnapshotError::Slot { list: "replies", index };
            Reply::Leased(reply::leased_from_proto(&leased).ok_or(slot)?)
        }
        Proto::Refused(refused) => {
            let number = refused.refusal;
            Reply::Refused(
                reply::refusal_from_proto(&refused).ok_or(SnapshotError::Refusal { index, number })?,
            )
        }
    })
}
