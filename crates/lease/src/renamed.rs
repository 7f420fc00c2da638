//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use leasehold_limit::{Limit, Outstanding, State};
use leasehold_model::{BootTime, Key, RequestId, Stamp};

use crate::{
    CounterEstimate, KeyCell, LeaseBalance, LeaseRequest, Ledger, Outgoing, SubLeaseOutcome, Wallet,
};

/// The former name of [`crate::LeaseRequest`].
#[deprecated(since = "0.2.0", note = "use `LeaseRequest`")]
pub type LeaseAsk = crate::LeaseRequest;

/// The former name of [`crate::LeaseReply`].
#[deprecated(since = "0.2.0", note = "use `LeaseReply`")]
pub type Leased = crate::LeaseReply;

/// The former name of [`crate::FallbackSlotRequest`].
#[deprecated(since = "0.2.0", note = "use `FallbackSlotRequest`")]
pub use crate::FallbackSlotRequest as SlotAsk;

/// The former name of [`crate::LedgerOutcome`].
#[deprecated(since = "0.2.0", note = "use `LedgerOutcome`")]
pub type Asked = crate::LedgerOutcome;

/// The former name of [`crate::SubLeaseOutcome`].
#[deprecated(since = "0.2.0", note = "use `SubLeaseOutcome`")]
pub use crate::SubLeaseOutcome as Lent;

/// The former name of [`crate::CheckOutcome`].
#[deprecated(since = "0.2.0", note = "use `CheckOutcome`")]
pub use crate::CheckOutcome as Checked;

/// The former name of [`crate::TokenSource`].
#[deprecated(since = "0.2.0", note = "use `TokenSource`")]
pub use crate::TokenSource as Paid;

/// The former name of [`crate::LeaseBalance`].
#[deprecated(since = "0.2.0", note = "use `LeaseBalance`")]
pub type Holding = crate::LeaseBalance;

pub(crate) mod in_ledger {
    /// The former name of [`crate::ledger::LedgerOutcome`].
    #[deprecated(since = "0.2.0", note = "use `LedgerOutcome`")]
    pub type Asked = crate::ledger::LedgerOutcome;

    /// The former name of [`crate::ledger::VOIDED_LEASE_IDS`], the lease ids that a restore skips.
    #[deprecated(since = "0.2.0", note = "use `VOIDED_LEASE_IDS`")]
    pub const VOIDED_NAMES: u64 = crate::ledger::VOIDED_LEASE_IDS;
}

pub(crate) mod in_recall {
    /// The former name of [`crate::recall::RefillSpeed`].
    #[deprecated(since = "0.2.0", note = "use `RefillSpeed`")]
    pub use crate::recall::RefillSpeed as Pace;
}

pub(crate) mod in_wallet {
    /// The former name of [`crate::wallet::SubLeaseOutcome`].
    #[deprecated(since = "0.2.0", note = "use `SubLeaseOutcome`")]
    pub use crate::wallet::SubLeaseOutcome as Lent;

    /// The former name of [`crate::wallet::CheckOutcome`].
    #[deprecated(since = "0.2.0", note = "use `CheckOutcome`")]
    pub use crate::wallet::CheckOutcome as Checked;

    /// The former name of [`crate::wallet::TokenSource`].
    #[deprecated(since = "0.2.0", note = "use `TokenSource`")]
    pub use crate::wallet::TokenSource as Paid;

    /// The former name of [`crate::wallet::LeaseBalance`].
    #[deprecated(since = "0.2.0", note = "use `LeaseBalance`")]
    pub type Holding = crate::wallet::LeaseBalance;
}

impl Ledger {
    /// The former name of [`Self::charge_expired`].
    #[deprecated(since = "0.2.0", note = "use `charge_expired`")]
    pub fn beside(&self, key: Key, limit: &Limit, state: &mut State, at: Stamp) -> Outstanding<'_> {
        self.charge_expired(key, limit, state, at)
    }

    /// The former name of [`Self::outstanding`].
    #[deprecated(since = "0.2.0", note = "use `outstanding`")]
    #[must_use]
    pub fn out(&self, key: Key, at: Stamp) -> Outstanding<'_> {
        self.outstanding(key, at)
    }

    /// The former name of [`Self::drop_expired`].
    #[deprecated(since = "0.2.0", note = "use `drop_expired`")]
    pub fn drop_ended(&mut self, key: Key, at: Stamp) {
        self.drop_expired(key, at)
    }

    /// The former name of [`Self::next_expired`].
    #[deprecated(since = "0.2.0", note = "use `next_expired`")]
    #[must_use]
    pub fn next_ended(&self, at: Stamp) -> Option<Key> {
        self.next_expired(at)
    }
}

impl<'a> KeyCell<'a> {
    /// The former name of [`Self::estimate`].
    #[deprecated(since = "0.2.0", note = "use `estimate`")]
    #[must_use]
    pub fn known(self, now: BootTime) -> CounterEstimate {
        self.estimate(now)
    }
}

impl<L: Clone> Wallet<L> {
    /// The former name of [`Self::handle_child_request`].
    #[deprecated(since = "0.2.0", note = "use `handle_child_request`")]
    pub fn handle_child_ask(
        &mut self,
        id: RequestId,
        ask: &LeaseRequest,
        limit: &L,
        deadline: BootTime,
        now: BootTime,
    ) -> SubLeaseOutcome {
        self.handle_child_request(id, ask, limit, deadline, now)
    }

    /// The former name of [`Self::poll_request`].
    #[deprecated(since = "0.2.0", note = "use `poll_request`")]
    pub fn poll_ask(&mut self, now: BootTime) -> Option<Outgoing<L>> {
        self.poll_request(now)
    }

    /// The former name of [`Self::handle_low_water`].
    #[deprecated(since = "0.2.0", note = "use `handle_low_water`")]
    pub fn handle_low(&mut self, key: Key, now: BootTime) {
        self.handle_low_water(key, now)
    }

    /// The former name of [`Self::balances`].
    #[deprecated(since = "0.2.0", note = "use `balances`")]
    pub fn holdings(&self, key: Key) -> impl Iterator<Item = LeaseBalance> {
        self.balances(key)
    }
}
