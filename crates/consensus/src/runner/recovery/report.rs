//! The reports that peers send to a starting replica, and the tests of whether they prove that it has lost
//! data. Pure.
//!
//! On the wire: a byte of flags, the acknowledged length as a little-endian `u64`, then a `VoteReply`.

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use leasehold_wire::raft;
use openraft::raft::VoteResponse;
use openraft::{LogId, LogIdOptionExt, Vote};

use crate::log::{GroupState, codec};
use crate::runner::messages;
use crate::types::GroupId;

const SERVING: u8 = 1;
const HAS_LOST_WRITES: u8 = 2;

/// One node's stored Raft state for a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Report {
    pub(super) vote: Vote<u64>,
    pub(super) last: Option<LogId<u64>>,
    /// From a leader: the length of the log that the caller has acknowledged.
    pub(super) acknowledged: u64,
    /// Whether the reporting node leads and holds the leader lease.
    pub(super) serving: bool,
    /// Whether the reporting node has lost writes itself.
    pub(super) has_lost_writes: bool,
}

impl Report {
    pub(super) fn of(stored: GroupState) -> Self {
        let vote = stored.vote.unwrap_or_default();
        Self {
            vote: Vote::new(vote.term, vote.node),
            last: stored.last.map(codec::log_id),
            ..Self::default()
        }
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        out.put_u8((u8::from(self.serving) * SERVING) | (u8::from(self.has_lost_writes) * HAS_LOST_WRITES));
        out.put_u64_le(self.acknowledged);
        out.put(raft::encode(&messages::vote_reply(&VoteResponse::new(self.vote, self.last, false))));
        out.freeze()
    }

    pub(super) fn decode(mut from: Bytes) -> Option<Self> {
        let (flags, acknowledged) = (from.try_get_u8().ok()?, from.try_get_u64_le().ok()?);
        let reply = messages::to_vote_reply(raft::decode(from).ok()?).ok()?;
        let (serving, has_lost_writes) = (flags & SERVING != 0, flags & HAS_LOST_WRITES != 0);
        Some(Self { vote: reply.vote, last: reply.last_log_id, acknowledged, serving, has_lost_writes })
    }

    /// Whether this report shows that `me` once synced more than it has in `own`.
    pub(super) fn proves_loss(&self, me: u64, group: GroupId, own: &Self) -> bool {
        let forgot_candidacy = self.vote.leader_id.node_id == me && self.vote > own.vote;
        // A later leader may have truncated the log, and a removed replica has none.
        let must_have = |leader| own.last.is_some() && own.vote.leader_id <= leader;
        // A shard's leader sends its newest entry before it has synced it, even the first of its term.
        let is_early = |last: LogId<u64>| {
            group != GroupId::CONTROL
                && last.index == own.last.next_index()
                && last.leader_id == own.vote.leader_id
        };
        let forgot_proposal = self.last > own.last
            && self.last.is_some_and(|last| {
                last.leader_id.node_id == me && must_have(last.leader_id) && !is_early(last)
            });
        let forgot_append = self.acknowledged > own.last.next_index() && must_have(self.vote.leader_id);
        forgot_candidacy || forgot_proposal || forgot_append
    }
}

/// Whether the reports include another member of every majority that `me` can have been part of.
pub(super) fn overlaps_every_majority(
    me: u64,
    voter_sets: &[BTreeSet<u64>],
    reports: &BTreeMap<u64, Report>,
) -> bool {
    let covered = |voters: &BTreeSet<u64>| {
        let unknown =
            voters.iter().filter(|voter| reports.get(voter).is_none_or(|report| report.has_lost_writes));
        unknown.count() <= voters.len() / 2
            || voters.iter().all(|voter| *voter == me || reports.contains_key(voter))
    };
    reports.values().any(|report| report.serving)
        || (!voter_sets.is_empty() && voter_sets.iter().all(covered))
}

#[cfg(test)]
mod tests {
    use openraft::CommittedLeaderId;

    use super::*;

    const SHARD: GroupId = GroupId(1);

    fn following(term: u64, leader: u64, index: u64) -> Report {
        let last = Some(LogId::new(CommittedLeaderId::new(term, leader), index));
        Report { vote: Vote::new(term, leader), last, ..Report::default() }
    }

    #[test]
    fn only_what_a_node_must_have_synced_proves_a_loss() {
        assert!(following(3, 1, 10).proves_loss(1, SHARD, &following(3, 1, 8)));
        assert!(!following(3, 1, 9).proves_loss(1, SHARD, &following(3, 1, 8)));
        assert!(following(4, 1, 9).proves_loss(1, SHARD, &following(3, 2, 8)));
        assert!(Report { acknowledged: 10, ..following(3, 2, 20) }.proves_loss(
            1,
            SHARD,
            &following(3, 2, 8)
        ));
        assert!(!Report { acknowledged: 9, ..following(3, 2, 20) }.proves_loss(
            1,
            SHARD,
            &following(3, 2, 8)
        ));
        assert!(following(3, 1, 9).proves_loss(1, GroupId::CONTROL, &following(3, 1, 8)));
        let elected = Report { vote: Vote::new(4, 1), ..following(3, 2, 8) };
        assert!(!following(4, 1, 9).proves_loss(1, SHARD, &elected));
        assert!(following(4, 1, 10).proves_loss(1, SHARD, &elected));
        let truncated = Report { vote: Vote::new(4, 3), ..following(3, 1, 8) };
        assert!(!following(3, 1, 10).proves_loss(1, SHARD, &truncated));
        assert!(!following(3, 1, 9).proves_loss(1, SHARD, &Report { last: None, ..following(3, 1, 0) }));
    }

    #[test]
    fn reports_must_include_a_member_of_every_majority() {
        let check = |voters: u64, reports: &[Report]| {
            overlaps_every_majority(
                1,
                &[(1..=voters).collect()],
                &(2..).zip(reports.iter().copied()).collect(),
            )
        };
        let (intact, lost) = (Report::default(), Report { has_lost_writes: true, ..Report::default() });
        assert!(check(1, &[]) && check(3, &[intact, lost]) && check(5, &[intact; 3]));
        assert!(!check(3, &[intact]) && !check(5, &[intact, intact, lost]));
        assert!(check(5, &[Report { serving: true, ..intact }]));
    }

    #[test]
    fn a_report_survives_the_wire() {
        let report = Report { acknowledged: 7, has_lost_writes: true, ..following(3, 2, 8) };
        assert_eq!(Report::decode(report.encode()), Some(report));
        assert_eq!(Report::decode(report.encode().slice(..9)), None);
    }
}
