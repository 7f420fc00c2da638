//! The usage events that a shard exchanges with its *peers*, the shards with the same counters in
//! other regions, and their form in messages and log entries.

use std::sync::Arc;

use leasehold_model::{Key, Nanos, RequestId, Stamp};

use super::Topology;
use super::claim::Claim;
use super::codec::codec;
use super::dated_credit::Usage;
use super::reset::{ResetId, ResetTotal};
use crate::{CachedReply, LimitSpec};

/// One committed change to a counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) key: Key,
    pub(super) spec: Arc<LimitSpec>,
    /// Counts the sender's log entries that had events.
    pub(super) version: u64,
    /// Under a sliding log or counter, a refund and its undoing have the date of the usage that they concern.
    pub(super) at: Stamp,
    pub(super) change: Change,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Change {
    Charge {
        charge: Charge,
    },
    /// A refund, as the units that it removed at the sender. It therefore commutes with concurrent charges.
    Credit {
        units: u64,
        /// If it settles a reservation in a bucket: when that was charged.
        reserved_at: Option<Stamp>,
        /// If the event has the date of the usage that a refund removed: how much later that refund was made.
        made_after: Nanos,
    },
    /// The same for a reset.
    Reset {
        /// What all resets of the counter have removed.
        total: ResetTotal,
        id: ResetId,
        /// How many events of each region's stream the sender had applied.
        received_count: Vec<u64>,
        /// Of a sliding log or counter: what earlier resets removed, and then what this one did, oldest first.
        removed: Vec<Usage>,
        /// If this one removed too many entries to send them singly: the earliest date of each run that ends `removed`.
        run_starts: Vec<Stamp>,
    },
    /// The sender's usage that other resets have removed, and that the reset `id` had not seen.
    ResetCorrection {
        id: ResetId,
        units: u64,
        until: Stamp,
    },
    /// The total of all resets, with those corrections.
    ResetTotal {
        total: ResetTotal,
    },
    /// The charge of a request that another shard refused.
    Rollback {
        units: u64,
        charged_at: Stamp,
    },
    /// A lockout of the limit's `block_for` starts or ends.
    Lockout {
        /// The tokens that the refused request lacked. 0 ends the lockout.
        shortfall: u64,
    },
    /// A charge that preceded the lockout has changed from `before` tokens to `after`.
    LockoutCorrection {
        before: u64,
        after: u64,
    },
    /// The lockout that the sender started has ended. That of another region goes on.
    LockoutEnd,
    Claim {
        claim: Claim,
        /// The units that this announcement adds to the claim.
        claim_increase: u64,
        /// Whether the receiver has an earlier claim to withdraw.
        replaces_earlier_claim: bool,
    },
    /// The reply under a caller's request id, and what that request did.
    Reply {
        reply: Arc<CachedReply>,
        effects: Vec<Effect>,
    },
    /// That request was rolled back, so its cached reply must no longer admit a retry.
    Revoke {
        id: RequestId,
        charged_at: Stamp,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Charge {
    pub(super) units: u64,
    /// Of those, the units that had to fit the limit. Reported usage does not.
    pub(super) had_to_fit: u64,
    /// Of those, the units of a strict limit that no claim covered.
    pub(super) unclaimed_units: u64,
    /// The earliest time at which any of them may have been spent.
    pub(super) since: Stamp,
    /// How long after the event the sender's bucket would be full again.
    pub(super) refilled_after: Nanos,
}

/// What a request did to one counter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Effect {
    pub(super) key: Key,
    pub(super) spec: Arc<LimitSpec>,
    /// Charged, or credited if the limit's operation is a refund.
    pub(super) units: u64,
    /// See [`Charge::had_to_fit`].
    pub(super) had_to_fit: u64,
    /// The part of a refund that found no usage to credit.
    pub(super) uncredited_units: u64,
    /// The `units` of a refund by date, oldest first.
    pub(super) credited: Vec<Usage>,
    /// See [`Shard::fraction_cleared_by`](crate::Shard::fraction_cleared_by).
    pub(super) fraction: Option<Nanos>,
}

/// One message of a stream. It may be lost, repeated or overtaken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub(super) epoch: u64,
    pub(super) from_region: usize,
    pub(super) sent_at: Stamp,
    /// The stream position of the first event.
    pub(super) first_position: u64,
    pub(super) events: Vec<Event>,
    /// How many events of the opposite stream the sender has applied.
    pub(super) received_count: u64,
    /// The sender's version vector. Present only if no event follows, so that it never overtakes a charge.
    pub(super) applied_versions: Option<Vec<u64>>,
    pub(super) wants_reply: bool,
}

/// A request that a strict limit could not decide yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ClaimRequest {
    pub(super) spec: Arc<LimitSpec>,
    /// 0: it no longer waits.
    pub(super) units: u64,
}

/// The part of a log entry that concerns other regions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exchange {
    /// Present if it has changed.
    pub(super) topology: Option<Topology>,
    pub(super) frames: Vec<Frame>,
    pub(super) claim_requests: std::collections::BTreeMap<Key, ClaimRequest>,
}

codec!(Event { key, spec, version, at, change });
codec!(enum Change {
    0 => Charge { charge },
    1 => Credit { units, reserved_at, made_after },
    2 => Rollback { units, charged_at },
    3 => Lockout { shortfall },
    4 => Claim { claim, claim_increase, replaces_earlier_claim },
    5 => Reply { reply, effects },
    6 => Revoke { id, charged_at },
    7 => Reset { total, id, received_count, removed, run_starts },
    8 => ResetCorrection { id, units, until },
    9 => ResetTotal { total },
    10 => LockoutCorrection { before, after },
    11 => LockoutEnd {},
});
codec!(Charge { units, had_to_fit, unclaimed_units, since, refilled_after });
codec!(Effect { key, spec, units, had_to_fit, uncredited_units, credited, fraction });
codec!(Frame {
    epoch,
    from_region,
    sent_at,
    first_position,
    events,
    received_count,
    applied_versions,
    wants_reply
});
codec!(ClaimRequest { spec, units });
codec!(Exchange { topology, frames, claim_requests });

impl Change {
    pub(super) const fn credit(units: u64) -> Self {
        Self::Credit { units, reserved_at: None, made_after: Nanos::ZERO }
    }

    /// The units that it charges, or minus those that it credits. Resets do not count.
    pub(super) fn net_units(&self) -> i128 {
        match *self {
            Self::Charge { charge } => charge.units.into(),
            Self::Credit { units, .. } | Self::Rollback { units, .. } => -i128::from(units),
            Self::Reset { .. }
            | Self::ResetCorrection { .. }
            | Self::ResetTotal { .. }
            | Self::Lockout { .. }
            | Self::LockoutCorrection { .. }
            | Self::LockoutEnd
            | Self::Claim { .. }
            | Self::Reply { .. }
            | Self::Revoke { .. } => 0,
        }
    }
}

impl Charge {
    pub(super) const fn new(units: u64, had_to_fit: u64, since: Stamp) -> Self {
        Self { units, had_to_fit, unclaimed_units: 0, since, refilled_after: Nanos::ZERO }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.units = self.units.saturating_add(other.units);
        self.had_to_fit = self.had_to_fit.saturating_add(other.had_to_fit);
        self.unclaimed_units = self.unclaimed_units.saturating_add(other.unclaimed_units);
        self.since = self.since.min(other.since);
    }

    /// Removes up to `units`, and returns how many.
    pub(super) fn remove(&mut self, units: u64) -> u64 {
        let removed = units.min(self.units);
        self.units -= removed;
        self.had_to_fit = self.had_to_fit.min(self.units);
        self.unclaimed_units = self.unclaimed_units.min(self.units);
        removed
    }
}

impl Event {
    /// Its size for queue limits: one, plus one for each effect of a reply.
    pub(super) fn queue_weight(&self) -> usize {
        1 + self.effects().len()
    }

    pub(super) fn effects(&self) -> &[Effect] {
        if let Change::Reply { effects, .. } = &self.change { effects } else { &[] }
    }

    /// What a refund, settlement or rollback has removed.
    pub(super) fn credited_usage(&self) -> Option<Usage> {
        if let Change::Rollback { units, charged_at } = self.change {
            Some(Usage { at: charged_at, units })
        } else if let Change::Credit { units, reserved_at, .. } = self.change {
            Some(Usage { at: reserved_at.unwrap_or(self.at), units })
        } else {
            None
        }
    }

    pub(super) fn reply_id(&self) -> Option<RequestId> {
        if let Change::Reply { reply, .. } = &self.change { Some(reply.id) } else { None }
    }

    /// Whether its date shows that it was queued before `at`. Credits, undoings and expired leases can have earlier dates.
    pub(super) fn was_queued_before(&self, at: Stamp) -> bool {
        self.at < at
            && (matches!(self.change, Change::Reply { .. } | Change::Revoke { .. } | Change::Rollback { .. })
                || matches!(self.change, Change::Charge { charge } if charge.had_to_fit > 0))
    }

    /// Whether it credits a one-token counter, as a settlement does with its hold.
    pub(super) fn may_remove_hold(&self) -> bool {
        matches!(self.change, Change::Credit { .. }) && self.spec.limit.n() == 1
    }

    /// Whether a peer looks for its own attempt of the same call among its unacknowledged events. For a settlement, only a peer
    /// with a higher index does.
    pub(super) fn may_concern_duplicate(&self) -> bool {
        self.may_remove_hold()
            || matches!(self.change, Change::Revoke { .. })
            || self.effects().iter().any(Effect::is_refund)
    }

    /// Whether a peer that received it now would ignore it.
    pub(super) fn has_expired(&self, now: Stamp) -> bool {
        let limit = &self.spec.limit;
        match self.change {
            Change::Charge { charge: Charge { units, .. } }
            | Change::Credit { units, .. }
            | Change::Rollback { units, .. } => units == 0 || limit.charge_expiry(units, self.at) <= now,
            // The end or correction of a lockout has the lockout's own limit, whose period is its length.
            Change::Lockout { .. } | Change::LockoutCorrection { .. } | Change::LockoutEnd => {
                now.since(self.at) >= limit.block_for().unwrap_or(limit.period())
            }
            Change::Reset { total, .. } | Change::ResetTotal { total } => total.until <= now,
            Change::ResetCorrection { until, .. } => until <= now,
            Change::Claim { claim, replaces_earlier_claim, .. } => {
                !replaces_earlier_claim && claim == Claim::default()
            }
            Change::Reply { .. } | Change::Revoke { .. } => false,
        }
    }
}

impl Frame {
    /// Replaces each counter's key, to name the receiver's copy.
    pub fn map_keys(&mut self, map: impl Fn(Key) -> Key) {
        for event in &mut self.events {
            event.key = map(event.key);
            if let Change::Reply { effects, .. } = &mut event.change {
                effects.iter_mut().for_each(|effect| effect.key = map(effect.key));
            }
        }
    }

    /// Leaves its events out. Its acknowledgements then count only at a peer that has them already.
    pub fn drop_events(&mut self) {
        self.first_position = self.first_position.saturating_add(self.events.len() as u64);
        self.events = Vec::new();
    }

    /// Moves its timestamps as if it had been sent at `now`.
    pub(super) fn shift_timestamps(&mut self, now: Stamp) {
        let shift = |stamp: &mut Stamp| *stamp = now.before(self.sent_at.since(*stamp));
        for event in &mut self.events {
            shift(&mut event.at);
            // Its `since` is a marker, and no time.
            if matches!(event.change, Change::Charge { charge } if charge.undoes_credit()) {
                continue;
            }
            if let Change::Charge { charge: Charge { since: stamp, .. } }
            | Change::Credit { reserved_at: Some(stamp), .. }
            | Change::Rollback { charged_at: stamp, .. } = &mut event.change
            {
                shift(stamp);
            } else if let Change::Reset { removed, run_starts, .. } = &mut event.change {
                removed.iter_mut().for_each(|usage| shift(&mut usage.at));
                run_starts.iter_mut().for_each(shift);
            }
        }
        self.sent_at = now;
    }
}

impl Exchange {
    /// Whether it changes nothing.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.topology.is_none() && self.frames.is_empty() && self.claim_requests.is_empty()
    }

    /// The counters that it may change.
    pub fn keys(&self) -> impl Iterator<Item = Key> {
        self.events().flat_map(|event| event.effects().iter().map(|effect| effect.key).chain([event.key]))
    }

    pub(super) fn events(&self) -> impl Iterator<Item = &Event> {
        self.frames.iter().flat_map(|frame| &frame.events)
    }
}

#[cfg(test)]
mod tests {
    use leasehold_limit::{Algorithm, Limit};
    use leasehold_model::{RulesVersion, TenantId};

    use super::*;

    #[test]
    fn redating_a_frame_keeps_the_mark_of_a_charge_that_undoes_a_credit() {
        let limit = Limit::new(Algorithm::SlidingLog, 5, Nanos::from_secs(60)).unwrap();
        let spec =
            Arc::new(LimitSpec { tenant: TenantId(0), version: RulesVersion(1), since: Stamp::ZERO, limit });
        let charge_at = |at, since| {
            let charge =
                Charge { units: 1, had_to_fit: 0, unclaimed_units: 0, since, refilled_after: Nanos::ZERO };
            Event {
                key: Key::MIN,
                spec: Arc::clone(&spec),
                version: 0,
                at,
                change: Change::Charge { charge },
            }
        };
        let mut frame = Frame {
            epoch: 0,
            from_region: 0,
            sent_at: Stamp(30),
            first_position: 0,
            events: vec![charge_at(Stamp(20), Stamp::ZERO), charge_at(Stamp(20), Stamp(10))],
            received_count: 0,
            applied_versions: None,
            wants_reply: false,
        };

        frame.shift_timestamps(Stamp(130));

        assert_eq!(frame.events, [charge_at(Stamp(120), Stamp::ZERO), charge_at(Stamp(120), Stamp(110))]);
    }
}
