//! The decision engine: matches rules, sends the resulting demands to the counters, and builds the answer.
//!
//! Nodes, sidecars and clients share one [`Engine`], which the APIs see as a [`Decider`]. They differ in how they reach
//! counters (an [`Authority`]) and in how they keep rules and metrics (a [`Host`]). This crate does no network or file I/O.

mod authority;
mod batch_order;
mod best_effort;
pub mod bounds;
mod breaker;
mod deadline;
mod decider;
mod delegate;
mod engine;
pub mod headers;
mod history;
mod host;
mod options;
mod plan;
mod quotas;
mod region;
mod renamed;
mod reservation;
mod retry_table;
mod retry_window;
mod settlement_retry;
mod shaping;
pub mod sketch;
pub mod top_keys;

pub use authority::{Authority, LeaseSettings, LocalReply, Proposal, ProposalReply, ProposeError};
pub use batch_order::BatchOrder;
pub use deadline::decision_budget;
pub use decider::{CheckError, Decider, Readiness, ResetTarget};
pub use delegate::Delegate;
pub use engine::Engine;
pub use history::RuleHistory;
// `Active` is the rule set in force.
pub use host::{Active, Host};
// `Usage` turns a check into a report or a refund.
pub use options::{CheckOptions, Hits, Step, Usage};
pub use quotas::{CallerLimit, Reserved, RuleUsage, Settlement};
pub use region::Region;
pub use reservation::Reservation;
pub use retry_window::RetryWindow;
pub use settlement_retry::SettlementAttempt;
pub use shaping::turn as shaper_turn;
pub use top_keys::TopKeys;

pub use renamed::*;
