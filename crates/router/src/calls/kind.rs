//! Sorts calls by how long their leader will take. Each kind has its own queue, because a message is answered as a whole.

use std::time::Duration;

use leasehold_shard::Command;

use crate::leader::is_registration;
use crate::preview::is_query;
use crate::{Request, late};

/// Commands wait at most this long for the message in flight, which may itself wait for a commit or another region.
pub(super) const BATCH_DELAY_MAX: Duration = Duration::from_millis(10);
/// Behind a message that waits for a commit they wait only this long, or they would miss the entry that it is waiting for.
/// It doubles with each message in flight, so that a distant leader's round trip does not use up their bound.
pub(super) const BATCH_DELAY_MIN: Duration = Duration::from_millis(1);
/// Nor do they wait for more than one part in this many of their callers' timeout.
const BATCH_DELAY_DIVISOR: u32 = 16;

/// How the leader is expected to answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Urgent checks that wait for a commit. They are sent first, so that the hits refused behind them do not overtake them.
    Returned,
    FromMemory,
    AfterCommit,
    /// The retries that precede rollbacks. They wait for the commit that made them late, and have a long timeout. A check in their
    /// message would be late too, and be charged after its caller was refused.
    Resolving,
    /// Either way. The leader [returns](late::SEND_AGAIN) the checks that would hold up the others.
    Urgent,
    /// With the leader's next round of reports.
    Unhurried,
    /// At once, unless the leader is of an older release or is handing over.
    Registration,
    /// At once, without changing anything. These are sent last, so that they see the commands that are sent with them.
    Preview,
}

impl Kind {
    pub(super) const COUNT: usize = 8;

    pub(crate) fn of(request: &Request) -> Self {
        let batch = match request {
            Request::Commands(batch) => batch,
            Request::Preview(_) => return Self::Preview,
            Request::Control(_) => return Self::AfterCommit,
        };
        let kind = |command: &Command| match command {
            _ if is_query(command) => Self::Preview,
            Command::Acquire(acquire) if is_registration(&batch.limits, acquire) => Self::Registration,
            _ if late::is_urgent(&batch.limits) => Self::Urgent,
            _ if late::is_unhurried(&batch.limits) => Self::Unhurried,
            // An acquire that `fits_allowances` may be answered under the standing lease.
            Command::Acquire(acquire) if acquire.id.is_none() || acquire.fits_allowances(&batch.limits) => {
                Self::FromMemory
            }
            Command::Acquire(_) | Command::Lease(_) | Command::Refund(_) | Command::Reset(_) => {
                Self::AfterCommit
            }
        };
        batch.commands.iter().map(kind).max().unwrap_or(Self::AfterCommit)
    }

    /// The kind of a call that is repeated only to find out what it charged.
    pub(crate) const fn resolving(self) -> Self {
        if matches!(self, Self::FromMemory | Self::AfterCommit) { Self::Resolving } else { self }
    }

    pub(super) const fn is_urgent(self) -> bool {
        matches!(self, Self::Urgent | Self::Returned)
    }

    /// The bound on the messages in flight. Urgent checks are sent every millisecond, even while a slow disk holds up earlier ones.
    pub(super) const fn in_flight_max(self) -> usize {
        if self.is_urgent() { 256 } else { 16 }
    }

    /// How long commands wait behind a message that is sent while `earlier` ones are in flight.
    pub(super) fn batch_delay(self, earlier: usize) -> Duration {
        match self {
            Self::FromMemory | Self::Preview => BATCH_DELAY_MAX,
            Self::Returned => Duration::ZERO,
            Self::Urgent => BATCH_DELAY_MIN,
            Self::AfterCommit | Self::Resolving | Self::Unhurried | Self::Registration => {
                BATCH_DELAY_MAX.min(BATCH_DELAY_MIN * (1 << earlier))
            }
        }
    }
}

/// The longest batch delay that a call with this timeout can afford.
pub(super) fn batch_delay_max(timeout: Duration) -> Duration {
    BATCH_DELAY_MIN.max(timeout / BATCH_DELAY_DIVISOR)
}
