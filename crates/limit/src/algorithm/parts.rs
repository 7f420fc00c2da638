//! Exact fractional tokens for buckets and shapers: a token is `period` parts, and `n` parts drain per nanosecond.
//!
//! Invariant: rounding happens only in the `_floor` and `_ceil` functions, and downwards under a [`RefillRate`].

use leasehold_model::planted::{self, Bug};
use leasehold_model::{Nanos, RefillRate, Stamp};

use crate::Outstanding;

/// `n` tokens per `period`. Both are at least 1 (see [`crate::Limit::new`]).
#[derive(Clone, Copy, Debug)]
pub(super) struct Rate {
    pub(super) n: u64,
    pub(super) period: u64,
    /// The speed as a percentage, which differs from 100 only for a region's share. The size of a part stays the same.
    pub(super) refill: RefillRate,
}

impl Rate {
    pub(super) const fn at_configured_speed(self) -> Self {
        Self { refill: RefillRate::NORMAL, ..self }
    }

    /// Whole units in parts.
    pub(super) fn parts(self, units: u64) -> u128 {
        u128::from(units) * u128::from(self.period)
    }

    /// What is left of `parts` after draining `over` some time.
    pub(super) fn left_after_draining(self, parts: u128, over: Nanos) -> u128 {
        parts.saturating_sub(self.drain(over))
    }

    /// How many parts drain in this time.
    pub(super) fn drain(self, over: Nanos) -> u128 {
        let mut whole = u128::from(over.0) * u128::from(self.n);
        if self.refill != RefillRate::NORMAL {
            let percent = u128::from(self.refill.percent());
            whole = (whole / 100).saturating_mul(percent).saturating_add(whole % 100 * percent / 100);
        }
        // The planted bug loses an eighth of the refill.
        if planted::is(Bug::RefillDropped) { whole - whole / 8 } else { whole }
    }

    /// The first whole nanosecond by which `parts` have drained.
    pub(super) fn time_to_drain(self, parts: u128) -> Nanos {
        let is_normal = self.refill == RefillRate::NORMAL;
        let parts = if is_normal { parts } else { rescale_ceil(parts, self.refill.percent().into(), 100) };
        Nanos(div_ceil(parts, self.n))
    }

    /// The time until at most `target` of `parts` are left, given that they cannot drain below the outstanding tokens. As
    /// each lease expires, usage above both `capacity` and the remaining leases is dropped.
    pub(super) fn time_to_reach(
        self,
        target: u128,
        (mut parts, capacity): (u128, u128),
        at: Stamp,
        out: Outstanding<'_>,
    ) -> Nanos {
        let (mut now, mut units) = (at, out.units());
        // `due` lists the leases in order of expiry.
        for due in out.due() {
            if self.parts(units) <= target {
                break;
            }
            parts = self.left_after_draining(parts, due.at.since(now)).max(self.parts(units));
            now = now.max(due.at);
            units = units.saturating_sub(due.units);
            parts = parts.min(capacity.max(self.parts(units)));
        }
        let waited = now.since(at);
        Nanos(waited.0.saturating_add(self.time_to_drain(parts.saturating_sub(target)).0))
    }

    /// Whole units in `parts`.
    pub(super) fn units_floor(self, parts: u128) -> u64 {
        div_floor(parts, self.period)
    }

    /// The tokens in `parts`, rounded up.
    pub(super) fn units_ceil(self, parts: u128) -> u64 {
        div_ceil(parts, self.period)
    }
}

/// `a / b`, saturating. Most amounts fit 64 bits, where a division costs a fraction of the 128-bit one.
pub(super) fn div_floor(a: u128, b: u64) -> u64 {
    match u64::try_from(a) {
        Ok(small) => small / b,
        Err(_) => saturate(a / u128::from(b)),
    }
}

/// `a / b` rounded up, saturating.
pub(super) fn div_ceil(a: u128, b: u64) -> u64 {
    match u64::try_from(a) {
        Ok(small) => small.div_ceil(b),
        Err(_) => saturate(a.div_ceil(u128::from(b))),
    }
}

/// `parts · to / from` rounded up: the same amount when the denominator changes. Exact without a wider type, because
/// the whole quotient and the remainder are scaled apart.
pub(super) fn rescale_ceil(parts: u128, from: u64, to: u64) -> u128 {
    let (from, to) = (u128::from(from), u128::from(to));
    let (whole, rest) = (parts / from, parts % from);
    whole.saturating_mul(to).saturating_add((rest * to).div_ceil(from))
}

fn saturate(wide: u128) -> u64 {
    u64::try_from(wide).unwrap_or(u64::MAX)
}
