//! What a leader knows of another region, and of that region's share of one counter.

use leasehold_limit::{Decision, Limit};
use leasehold_model::{Nanos, Stamp};

/// A transfer without a reply for this long is no longer waited for. It is still credited if the reply comes.
pub(super) const REPLY_OVERDUE_AFTER: Nanos = Nanos::from_secs(1);
/// A denial for longer than this is verified in the background. Also how long a share is left alone that is unreachable or
/// has no room for a counter.
pub(super) const LONG_RETRY_TIME: Nanos = Nanos::from_secs(5);
/// Tokens that reach a share which has its own again within this time are not worth another request.
pub(super) const SHORT_RETRY_TIME: Nanos = Nanos::from_millis(500);
/// When an empty share that expects tokens, from leases or transfers, tells other regions to ask again.
pub(super) const TRANSFER_RETRY_DELAY: Nanos = Nanos::from_millis(100);
/// Assumed until a transfer was timed.
const ROUND_TRIP_FIRST: Nanos = Nanos::from_millis(200);

/// The connection to another region.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Link {
    round_trip: Option<Nanos>,
    /// The first request since the last reply.
    silent_since: Option<Stamp>,
    sent_at: Stamp,
}

/// Another region's share of one counter.
#[derive(Clone, Debug)]
pub(super) struct RemoteShare {
    pub(super) region: u8,
    pub(super) limit: Limit,
    /// Its state in the last reply, and when that arrived.
    pub(super) last_reply: Option<(Decision, Stamp)>,
    /// Whether tokens may have reached it since.
    pub(super) may_have_gained: bool,
    pub(super) pending: Option<PendingTransfer>,
}

/// A transfer without a reply yet.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingTransfer {
    pub(super) id: u64,
    pub(super) sent: Stamp,
    pub(super) units: u64,
    /// Whether it is likely to bring tokens. Two empty shares would otherwise keep promising them to each other.
    pub(super) likely_brings_tokens: bool,
}

impl Link {
    /// The longest that a transfer usually takes, with its credit.
    pub(super) fn transfer_time(self) -> Nanos {
        self.round_trip.map_or(ROUND_TRIP_FIRST, |time| Nanos(time.0 + time.0 / 4))
    }

    pub(super) fn is_up(self, at: Stamp) -> bool {
        self.silent_since.is_none_or(|since| at.since(since) < REPLY_OVERDUE_AFTER)
    }

    /// Whether a region that is down should be tried again.
    pub(super) fn is_probe_due(self, at: Stamp) -> bool {
        at.since(self.sent_at) >= REPLY_OVERDUE_AFTER
    }

    pub(super) fn sent(&mut self, at: Stamp) {
        self.silent_since.get_or_insert(at);
        self.sent_at = at;
    }

    pub(super) fn answered(&mut self, sent: Stamp, replied: bool, at: Stamp) {
        let took = at.since(sent);
        // A transfer that is given up at once was never sent, and says nothing about the region.
        if replied || (took < REPLY_OVERDUE_AFTER && self.silent_since == Some(sent)) {
            self.silent_since = None;
        }
        if replied && took < REPLY_OVERDUE_AFTER {
            self.round_trip = Some(self.round_trip.map_or(took, |old| Nanos(old.0 - old.0 / 4 + took.0 / 4)));
        }
    }
}

impl RemoteShare {
    /// What the share has left if nobody has used it since the last reply. `None`: there was no reply yet.
    pub(super) fn left(&self, at: Stamp) -> Option<u64> {
        let (last_reply, since) = self.last_reply?;
        let (age, cap) = (at.since(since), self.limit.cap());
        Some(match age.0.checked_sub(last_reply.next_unit_after.0) {
            _ if age >= last_reply.reset_after => cap,
            None => 0,
            Some(earning) => {
                last_reply.remaining.max(1).saturating_add(self.limit.earned_in(Nanos(earning))).min(cap)
            }
        })
    }

    /// The most that the share may have.
    pub(super) fn left_at_most(&self, at: Stamp) -> u64 {
        self.left(at).filter(|_| !self.may_have_gained).unwrap_or(self.limit.cap())
    }

    /// Notes that tokens may have reached the share at `since` or later. That matters only if it was empty for long.
    pub(super) fn note_possible_gain(&mut self, since: Stamp, at: Stamp) {
        self.may_have_gained |= self.last_reply.is_some_and(|(_, replied_at)| replied_at <= since)
            && self.next_unit_after(at) > SHORT_RETRY_TIME;
    }

    /// When the share has a unit again.
    pub(super) fn next_unit_after(&self, at: Stamp) -> Nanos {
        self.last_reply
            .map_or(Nanos::ZERO, |(last_reply, since)| since.after(last_reply.next_unit_after).since(at))
    }

    /// What it had left, if its last reply came less than `within` ago.
    pub(super) fn recently_reported_left(&self, within: Nanos, at: Stamp) -> Option<u64> {
        self.last_reply
            .filter(|(_, since)| at.since(*since) < within)
            .map(|(last_reply, _)| last_reply.remaining)
    }

    pub(super) fn is_overdue(&self, at: Stamp) -> bool {
        self.pending.is_some_and(|pending| at.since(pending.sent) >= REPLY_OVERDUE_AFTER)
    }
}
