//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use leasehold_lease::LeaseReply;
use tokio::time::Instant;

use crate::{LeaseAuthority, LeaseError, Upstream, UpstreamRequest};

/// The former name of [`crate::TokenRequest`].
#[deprecated(since = "0.2.0", note = "use `TokenRequest`")]
pub type Ask = crate::TokenRequest;

/// The former name of [`crate::LeaseRequest`].
#[deprecated(since = "0.2.0", note = "use `LeaseRequest`")]
pub type LeaseAsk = crate::LeaseRequest;

/// The former name of [`crate::LeaseReply`].
#[deprecated(since = "0.2.0", note = "use `LeaseReply`")]
pub type Leased = crate::LeaseReply;

/// The former name of [`crate::FallbackSlotRequest`].
#[deprecated(since = "0.2.0", note = "use `FallbackSlotRequest`")]
pub use crate::FallbackSlotRequest as SlotAsk;

/// The former name of [`crate::LeaseSettings`].
#[deprecated(since = "0.2.0", note = "use `LeaseSettings`")]
pub type Terms = crate::LeaseSettings;

/// The former name of [`crate::ProposalReply`].
#[deprecated(since = "0.2.0", note = "use `ProposalReply`")]
pub type Proposed = crate::ProposalReply;

/// The former name of [`crate::KeySample`].
#[deprecated(since = "0.2.0", note = "use `KeySample`")]
pub type AskedKey = crate::KeySample;

/// The former name of [`crate::UpstreamRequest`].
#[deprecated(since = "0.2.0", note = "use `UpstreamRequest`")]
pub type UpstreamAsk = crate::UpstreamRequest;

/// The former name of [`crate::UpstreamUnavailable`].
#[deprecated(since = "0.2.0", note = "use `UpstreamUnavailable`")]
pub type Away = crate::UpstreamUnavailable;

/// The former name of [`crate::LeaseError`].
#[deprecated(since = "0.2.0", note = "use `LeaseError`")]
pub use crate::LeaseError as NoGrant;

/// The former name of [`crate::AnswerSender`].
#[deprecated(since = "0.2.0", note = "use `AnswerSender`")]
pub type Answers = crate::AnswerSender;

impl<U: Upstream> LeaseAuthority<U> {
    /// The former name of [`Self::sub_lease`].
    #[deprecated(since = "0.2.0", note = "use `sub_lease`")]
    pub async fn lend(&self, ask: UpstreamRequest, deadline: Instant) -> Result<LeaseReply, LeaseError> {
        self.sub_lease(ask, deadline).await
    }
}
