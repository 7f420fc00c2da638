//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

pub(crate) mod in_lease {
    /// The former name of [`crate::lease::StreamRequest`].
    #[deprecated(since = "0.2.0", note = "use `StreamRequest`")]
    pub use crate::lease::StreamRequest as LeaseRequest;

    /// The former name of [`crate::lease::StreamResponse`].
    #[deprecated(since = "0.2.0", note = "use `StreamResponse`")]
    pub use crate::lease::StreamResponse as LeaseResponse;

    /// The former name of [`crate::lease::BatchedRequest`].
    #[deprecated(since = "0.2.0", note = "use `BatchedRequest`")]
    pub type Ask = crate::lease::BatchedRequest;

    /// The former name of [`crate::lease::RequestBatch`].
    #[deprecated(since = "0.2.0", note = "use `RequestBatch`")]
    pub type Asks = crate::lease::RequestBatch;

    /// The former name of [`crate::lease::BATCH_REQUESTS_MAX`].
    #[deprecated(since = "0.2.0", note = "use `BATCH_REQUESTS_MAX`")]
    pub const ASKS_MAX: usize = crate::lease::BATCH_REQUESTS_MAX;

    /// The former name of [`crate::lease::RequestKind`].
    #[deprecated(since = "0.2.0", note = "use `RequestKind`")]
    pub use crate::lease::RequestKind as What;

    /// The former name of [`crate::lease::RequestedLimit`].
    #[deprecated(since = "0.2.0", note = "use `RequestedLimit`")]
    pub type AskedLimit = crate::lease::RequestedLimit;

    /// The former name of [`crate::lease::RequestedLease`].
    #[deprecated(since = "0.2.0", note = "use `RequestedLease`")]
    pub type AskedLease = crate::lease::RequestedLease;

    /// The former name of [`crate::lease::KeySample`].
    #[deprecated(since = "0.2.0", note = "use `KeySample`")]
    pub type AskedKey = crate::lease::KeySample;

    /// The former name of [`crate::lease::UndecidedReason`].
    #[deprecated(since = "0.2.0", note = "use `UndecidedReason`")]
    pub use crate::lease::UndecidedReason as Unanswered;
}

pub(crate) mod in_peer {
    /// The former name of [`crate::peer::BootstrapRecord`].
    #[deprecated(since = "0.2.0", note = "use `BootstrapRecord`")]
    pub type Founding = crate::peer::BootstrapRecord;

    /// The former name of [`crate::peer::BootstrapRecordReply`].
    #[deprecated(since = "0.2.0", note = "use `BootstrapRecordReply`")]
    pub use crate::peer::BootstrapRecordReply as FoundReply;

    /// The former name of [`crate::peer::BootstrapStateRequest`].
    #[deprecated(since = "0.2.0", note = "use `BootstrapStateRequest`")]
    pub type FormRequest = crate::peer::BootstrapStateRequest;

    /// The former name of [`crate::peer::BootstrapStateReply`].
    #[deprecated(since = "0.2.0", note = "use `BootstrapStateReply`")]
    pub use crate::peer::BootstrapStateReply as FormReply;

    /// The former name of [`crate::peer::BOOTSTRAP_NODES_MAX`].
    #[deprecated(since = "0.2.0", note = "use `BOOTSTRAP_NODES_MAX`")]
    pub const FORM_NODES_MAX: usize = crate::peer::BOOTSTRAP_NODES_MAX;

    /// The former name of [`crate::peer::BOOTSTRAP_TEXT_BYTES_MAX`].
    #[deprecated(since = "0.2.0", note = "use `BOOTSTRAP_TEXT_BYTES_MAX`")]
    pub const FORM_TEXT_BYTES_MAX: usize = crate::peer::BOOTSTRAP_TEXT_BYTES_MAX;

    /// The former name of [`crate::peer::ForwardedBatch`].
    #[deprecated(since = "0.2.0", note = "use `ForwardedBatch`")]
    pub type AskRequest = crate::peer::ForwardedBatch;

    /// The former name of [`crate::peer::LeaderResponse`].
    #[deprecated(since = "0.2.0", note = "use `LeaderResponse`")]
    pub use crate::peer::LeaderResponse as Answered;

    /// The former name of [`crate::peer::ExportChunk`].
    #[deprecated(since = "0.2.0", note = "use `ExportChunk`")]
    pub type ExportPiece = crate::peer::ExportChunk;

    /// The former name of [`crate::peer::LookupRequest`].
    #[deprecated(since = "0.2.0", note = "use `LookupRequest`")]
    pub use crate::peer::LookupRequest as RecallRequest;

    /// The former name of [`crate::peer::LookupReply`].
    #[deprecated(since = "0.2.0", note = "use `LookupReply`")]
    pub type RecallReply = crate::peer::LookupReply;

    /// The former name of [`crate::peer::CachedPart`].
    #[deprecated(since = "0.2.0", note = "use `CachedPart`")]
    pub type RecalledPart = crate::peer::CachedPart;

    /// The former name of [`crate::peer::StatsRequest`].
    #[deprecated(since = "0.2.0", note = "use `StatsRequest`")]
    pub type FiguresRequest = crate::peer::StatsRequest;

    /// The former name of [`crate::peer::StatsReply`].
    #[deprecated(since = "0.2.0", note = "use `StatsReply`")]
    pub type FiguresReply = crate::peer::StatsReply;
}
