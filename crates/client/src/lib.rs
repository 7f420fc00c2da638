//! Leases tokens and spends them where requests arrive: in an application, a sidecar or a node.
//!
//! Tokens come from an [`Upstream`]: a remote node behind a [`NodeStream`], or a node's own cluster. In type and field
//! names, an *ask* is a request to the upstream, an *edge* is a lease holder, and a *wallet* is its lease table.
//!
//! Invariant: local decisions agree with the owner's, and a retried request keeps its id.

mod authority;
mod client;
mod clock;
mod counts;
mod handle;
mod holder;
mod key_samples;
pub mod layer;
pub mod overrides;
mod renamed;
mod reserves;
mod slot_guard;
pub mod stream;
mod upstream;
mod wait;

pub use authority::{AuthoritySettings, LeaseAuthority};
pub use client::{Client, Config, ConnectError};
pub use clock::{Clock, SystemClock};
pub use counts::Counts;
// A `Handle` checks requests that all have the same attributes.
pub use handle::{Handle, LocalDecision};
// Samples of requested keys, from which nodes find the busiest ones.
pub use key_samples::KeySamples;
pub use leasehold_decide::top_keys::KeySample;
// `Usage` selects a report or a refund. A `CallerLimit` is a rate and burst that is sent with the check.
pub use leasehold_decide::{
    Authority, CallerLimit, CheckError, CheckOptions, Decider, Hits, LeaseSettings, Proposal, ProposalReply,
    ProposeError, Readiness, Region, Reservation, Reserved, ResetTarget, RuleUsage, Settlement,
    SettlementAttempt, Usage, shaper_turn,
};
pub use leasehold_identity::{Credentials, Pem, PemError};
pub use leasehold_lease::recall::Notice;
pub use leasehold_lease::{
    EdgeId, FallbackSlotRequest, LeaseId, LeaseReply, LeaseRequest, MilliRate, Settings as WalletSettings,
    Totals as WalletTotals, Usage as LeaseUsage,
};
pub use leasehold_limit::check::{
    Answer, Attribute, Descriptor, DescriptorAnswer, Outcome, Request, RuleAnswer, Source, Verdict,
};
pub use leasehold_limit::rules::{self, OnUnavailable, Rule, RuleBook, RuleError};
pub use leasehold_limit::{Algorithm, Decision, Limit, LimitError, RetryAfter, TokenRequest, Window};
pub use leasehold_model::{BootTime, Key, Nanos, NodeId, RequestId, RulesVersion, ShardId, Stamp, TenantId};
pub use leasehold_shard::{Acquire, Acquired, Batch, Command, Demand, LimitSpec, Refusal, Reply, Settled};
pub use slot_guard::SlotGuard;
pub use stream::{KnownRules, NodeStream};
pub use upstream::{
    AnswerSender, Grant, LeaseError, Upstream, UpstreamAnswer, UpstreamRequest, UpstreamUnavailable,
};

pub use renamed::*;

/// The former name of [`KeySamples`].
#[deprecated(note = "use `KeySamples`")]
pub type AskedKeys = KeySamples;
/// The former name of [`LocalDecision`].
pub use handle::LocalDecision as AtOnce;
