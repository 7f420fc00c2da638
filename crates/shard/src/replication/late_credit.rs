//! Resets and strict refunds that a fault has delayed, in sliding logs and counters.
//!
//! A credit ordinarily removes the newest usage. A late one would thereby erase what was admitted after it was made, so it
//! removes the usage up to its own date first. A bucket's usage has no dates, and a fixed window's expires all at once.
//!
//! Invariant: a reset none of whose charges has expired removes its whole amount. Merges and conversions can give those
//! charges a later date, and the copies must still agree.

use leasehold_limit::{Algorithm, Limit, Operation};
use leasehold_model::{Key, Nanos, Stamp};

use super::event::Event;
use super::hold_key;
use super::import::DELAYED;
use crate::{LimitSpec, Shard};

/// Derives the key of the log of the charges that undid a counter's credits.
const UNDONE_SALT: u64 = u64::from_be_bytes(*b"undoings");
/// Entries of that log. Beyond, the oldest are dated later, which can only let a late reset remove more.
const UNDONE_MAX: u64 = 16;

impl Shard {
    /// The date of a counter's oldest usage.
    pub(super) fn oldest_charge(&self, key: Key, spec: &LimitSpec, at: Stamp) -> Option<Stamp> {
        let (limit, state) = self.read_counter(key, spec, at);
        let charges = limit.charges(&state, at, self.ledger.outstanding(key, at).units());
        charges.first().map(|&(charged_at, _)| charged_at)
    }

    /// The most that a peer's credit may remove of the usage after its date. `None` if it ignores dates.
    pub(super) fn newer_usage_to_credit(
        &self,
        event: &Event,
        oldest_charge: Option<Stamp>,
        at: Stamp,
    ) -> Option<u64> {
        let Event { key, spec, .. } = event;
        let limit = (at.since(event.at) > DELAYED).then(|| self.read_counter(*key, spec, at).0);
        let limit = limit.filter(|limit| slides(limit))?;
        // Its charge expires before newer ones, or already has, so the limit would admit too much.
        if spec.limit.is_strict() && spec.limit.operation() == Operation::Refund {
            return Some(0);
        }
        let is_whole = at < limit.charge_expiry(1, oldest_charge?);
        Some(if is_whole {
            u64::MAX
        } else {
            self.refundable_usage(hold_key(*key, UNDONE_SALT), &undone_log(spec), at)
        })
    }

    /// Remembers a charge that undoes one of two credits of the same usage. The other may be a reset that has yet to arrive,
    /// and must remove this charge although it is newer.
    pub(super) fn log_undone_credit(&mut self, key: Key, spec: &LimitSpec, units: u64, at: Stamp) {
        if slides(&spec.limit) {
            self.change_counter(hold_key(key, UNDONE_SALT), &undone_log(spec), at, |limit, state, _| {
                limit.record_past(state, at, units, at, 0)
            });
        }
    }

    /// As [`Self::credit`], but leaves the usage that outlasts a charge made at `until`.
    pub(super) fn credit_until(
        &mut self,
        key: Key,
        spec: &LimitSpec,
        units: u64,
        until: Stamp,
        at: Stamp,
    ) -> u64 {
        self.change_counter(key, spec, at, |limit, state, out| {
            let (expiry, mut rest) = (limit.charge_expiry(1, until), units);
            for (charged_at, _) in limit.charges(state, at, out.units()).into_iter().rev() {
                if rest > 0 && limit.charge_expiry(1, charged_at) <= expiry {
                    rest -= limit.refund_with_leases(state, at, rest, charged_at, out);
                }
            }
            units - rest
        })
    }
}

fn slides(limit: &Limit) -> bool {
    matches!(limit.algorithm(), Algorithm::SlidingLog | Algorithm::SlidingCounter)
}

/// Its entries last two periods, as a sliding counter's charge can.
fn undone_log(spec: &LimitSpec) -> LimitSpec {
    spec.side_log(UNDONE_MAX, Nanos(spec.limit.period().0.saturating_mul(2)))
}
