//! Both ends of a lease: the owner's [`Ledger`], and the holder's lease table, the [`Wallet`].
//!
//! Invariant: a counter's remaining and outstanding tokens together never exceed its capacity. Leases can waste tokens,
//! but never over-admit. Time and randomness are arguments; nothing here does I/O, waits or logs.
//!
//! | in names | meaning |
//! |---|---|
//! | edge | a lease holder: a sidecar, client or node |
//! | ask | a lease request |
//! | unit | a token |
//! | out | outstanding: leased, and not yet reported, returned or expired |
//! | sync | tokens charged immediately for waiting requests, instead of being leased |
//! | gate | a period in which a holder denies locally, because tokens are scarce |
//! | broker, child | a holder that sub-leases its tokens, and a holder that leases from it |
//! | allowance | a holder's share of a fallback reserve, which it spends while the owner is unreachable |
//! | ticket | the id of a check that waits in a wallet |

pub mod allowance;
pub mod cell;
pub mod cells;
mod fair;
pub mod ledger;
mod protocol;
pub mod recall;
mod renamed;
mod sync;
#[cfg(test)]
mod tests;
pub mod wallet;

pub use allowance::{Allowances, ReserveShare};
pub use cell::{CounterEstimate, Denial, Generation, KeyCell, Spend};
pub use cells::{CellHandle, Cells};
pub use ledger::{Ledger, LedgerOutcome};
pub use protocol::{
    DRIFT_PER_MILLE, EdgeId, FallbackSlotRequest, LIFETIME_DEFAULT, LIFETIME_MAX, LIFETIME_MIN, LeaseId,
    LeaseReply, LeaseRequest, LeaseRoute, MilliRate, SLOT_LIFETIME, Usage, edge_lifetime, owner_lifetime,
};
pub use wallet::{
    Answer, CheckOutcome, Event, LeaseBalance, Outgoing, Settings, SubLeaseOutcome, Ticket, TokenSource,
    Totals, Wallet,
};

// The former names of `CounterEstimate` and `CellHandle`.
#[expect(deprecated, reason = "released names stay available")]
pub use {cell::Known, cells::Held};

pub use renamed::*;
