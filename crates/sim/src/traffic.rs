//! Counts the messages that decisions cause. Heartbeats and rule polls do not grow with the decisions, and are left out.

use leasehold_router::Request;

use crate::ctx::Message;
use crate::log::RaftMessage;
use crate::node::CONTROL_GROUP;

/// Counts of decisions and messages. Replies are left out, because each request has one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Checks that sidecars answered.
    pub decisions: u64,
    /// Of those, the ones that were not admitted.
    pub refused: u64,
    /// From sidecars to their nodes.
    pub from_sidecars: u64,
    /// Between the nodes of a region: forwarded requests, log entries and notices.
    pub within_regions: u64,
    /// The same between regions.
    pub between_regions: u64,
}

impl Traffic {
    pub(crate) fn count(&mut self, message: &Message, crosses_regions: bool) {
        let is_between_nodes = match message {
            Message::RequestLease { .. } => return self.from_sidecars += 1,
            Message::RouterRequest { request, .. } => !matches!(request, Request::Control(_)),
            Message::Raft { group, raft_message: RaftMessage::Append { entries, .. } } => {
                *group != CONTROL_GROUP && !entries.is_empty()
            }
            Message::Notice(_) => true,
            Message::Raft { .. }
            | Message::RouterResponse { .. }
            | Message::Check { .. }
            | Message::CheckResponse { .. }
            | Message::LeaseResponse { .. }
            | Message::RenewRefill { .. }
            | Message::RefillRenewed { .. }
            | Message::RequestRules
            | Message::Rules(_) => false,
        };
        *if crosses_regions { &mut self.between_regions } else { &mut self.within_regions } +=
            u64::from(is_between_nodes);
    }

    /// Messages from sidecars, within regions and between regions, per 1000 decisions.
    #[must_use]
    pub fn per_thousand(&self) -> [u64; 3] {
        [self.from_sidecars, self.within_regions, self.between_regions]
            .map(|count| count * 1_000 / self.decisions.max(1))
    }
}
