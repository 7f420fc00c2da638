//! A key's single lease request in flight, and its retry timer.
//!
//! Invariant: a retry is identical and keeps its id. The lease's lifetime counts from the *first* attempt, because the
//! owner may have granted it then. Once such a lease would have expired, the request is abandoned.

use leasehold_model::{BootTime, Nanos, RequestId};

use super::sizing;
use crate::{LeaseRequest, edge_lifetime};

#[cfg_attr(test, derive(Hash))]
#[derive(Clone, Debug)]
pub(super) struct InFlight {
    pub(super) id: RequestId,
    pub(super) ask: LeaseRequest,
    /// A recall has arrived since, and may have overtaken the lease in the response.
    pub(super) is_recalled: bool,
    /// When it was first sent.
    pub(super) sent: BootTime,
    tries: u32,
    resend_at: BootTime,
}

impl InFlight {
    pub(super) fn new(id: RequestId, ask: LeaseRequest, now: BootTime, round_trip: Nanos) -> Self {
        Self {
            id,
            ask,
            is_recalled: false,
            sent: now,
            tries: 0,
            resend_at: sizing::resend_at(now, 0, round_trip),
        }
    }

    /// Only a request that was never retried gives an unambiguous round-trip time.
    pub(super) const fn was_sent_once(&self) -> bool {
        self.tries == 0
    }

    pub(super) fn is_due(&self, now: BootTime) -> bool {
        self.resend_at <= now
    }

    pub(super) fn is_stale(&self, now: BootTime) -> bool {
        self.stale_at() <= now
    }

    /// When the holder would stop spending the lease: after its lifetime, less a margin for clock drift.
    fn stale_at(&self) -> BootTime {
        BootTime(self.sent.0.saturating_add(edge_lifetime(self.ask.lifetime).0))
    }

    pub(super) fn resent(&mut self, now: BootTime, round_trip: Nanos) {
        self.tries = self.tries.saturating_add(1);
        self.resend_at = sizing::resend_at(now, self.tries, round_trip);
    }

    /// Makes the retry due now, because the request is known to be lost.
    pub(super) fn retry_now(&mut self, now: BootTime) {
        self.resend_at = self.resend_at.min(now);
    }

    pub(super) fn next_deadline(&self) -> BootTime {
        self.resend_at.min(self.stale_at())
    }
}
