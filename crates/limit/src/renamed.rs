//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

use leasehold_model::Stamp;

use crate::rules::Rule;
use crate::{Decision, Limit, Outstanding, State, TokenRequest};

/// The former name of [`crate::TokenRequest`].
#[deprecated(since = "0.2.0", note = "use `TokenRequest`")]
pub type Ask = crate::TokenRequest;

/// The former name of [`crate::Outstanding`].
#[deprecated(since = "0.2.0", note = "use `Outstanding`")]
pub type Out<'a> = crate::Outstanding<'a>;

/// The former name of [`crate::OutstandingLease`].
#[deprecated(since = "0.2.0", note = "use `OutstandingLease`")]
pub type Due = crate::OutstandingLease;

/// The former name of [`crate::TransferableUsage`].
#[deprecated(since = "0.2.0", note = "use `TransferableUsage`")]
pub type Movable = crate::TransferableUsage;

pub(crate) mod in_rules {
    /// The former name of [`crate::rules::UPLOADED_FILE_NAME`].
    #[deprecated(since = "0.2.0", note = "use `UPLOADED_FILE_NAME`")]
    pub const SENT_TEXT: &str = crate::rules::UPLOADED_FILE_NAME;
}

impl Limit {
    /// The former name of [`Self::is_leasable`].
    #[deprecated(since = "0.2.0", note = "use `is_leasable`")]
    #[must_use]
    pub const fn lends(&self) -> bool {
        self.is_leasable()
    }

    /// The former name of [`Self::lease`].
    #[deprecated(since = "0.2.0", note = "use `lease`")]
    pub fn lend(&self, state: &mut State, at: Stamp, units: u64, out: u64) {
        self.lease(state, at, units, out)
    }

    /// The former name of [`Self::decide_with_leases`].
    #[deprecated(since = "0.2.0", note = "use `decide_with_leases`")]
    #[must_use]
    pub fn decide_beside(
        &self,
        state: &State,
        at: Stamp,
        ask: TokenRequest,
        out: Outstanding<'_>,
    ) -> Decision {
        self.decide_with_leases(state, at, ask, out)
    }

    /// The former name of [`Self::charge_with_leases`].
    #[deprecated(since = "0.2.0", note = "use `charge_with_leases`")]
    pub fn charge_beside(&self, state: &mut State, at: Stamp, cost: u64, out: u64) {
        self.charge_with_leases(state, at, cost, out)
    }

    /// The former name of [`Self::refund_with_leases`].
    #[deprecated(since = "0.2.0", note = "use `refund_with_leases`")]
    pub fn refund_beside(
        &self,
        state: &mut State,
        at: Stamp,
        cost: u64,
        charged_at: Stamp,
        out: Outstanding<'_>,
    ) -> u64 {
        self.refund_with_leases(state, at, cost, charged_at, out)
    }

    /// The former name of [`Self::fresh_with_leases`].
    #[deprecated(since = "0.2.0", note = "use `fresh_with_leases`")]
    #[must_use]
    pub fn fresh_beside(&self, at: Stamp, out: Outstanding<'_>) -> State {
        self.fresh_with_leases(at, out)
    }

    /// The former name of [`Self::carry_over_with_leases`].
    #[deprecated(since = "0.2.0", note = "use `carry_over_with_leases`")]
    pub fn carry_over_beside(&self, old: &Self, state: &mut State, at: Stamp, out: Outstanding<'_>) {
        self.carry_over_with_leases(old, state, at, out)
    }

    /// The former name of [`Self::has_same_parameters`].
    #[deprecated(since = "0.2.0", note = "use `has_same_parameters`")]
    #[must_use]
    pub fn counts_like(&self, other: &Self) -> bool {
        self.has_same_parameters(other)
    }
}

impl Rule {
    /// The former name of [`Self::has_reserve_or_overshoot`].
    #[deprecated(since = "0.2.0", note = "use `has_reserve_or_overshoot`")]
    #[must_use]
    pub fn sets_aside(&self) -> bool {
        self.has_reserve_or_overshoot()
    }
}

impl Decision {
    /// The former name of [`Self::NOT_EVALUATED`].
    #[deprecated(since = "0.2.0", note = "use `NOT_EVALUATED`")]
    pub const UNSEEN: Self = Self::NOT_EVALUATED;
}
