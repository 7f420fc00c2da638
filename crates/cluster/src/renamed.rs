//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use leasehold_model::ShardId;
use leasehold_router::RequestError;
use leasehold_shard::LeaseStats;

use crate::inspect::queries::{MemberQuery, MemberReply};
use crate::member::Cluster;

/// The former name of [`leasehold_router::RequestError`].
#[deprecated(since = "0.2.0", note = "use `RequestError`")]
pub use leasehold_router::RequestError as Unanswered;

/// The former name of [`crate::FatalHandler`].
#[deprecated(since = "0.2.0", note = "use `FatalHandler`")]
pub use crate::config::FatalHandler as Fatal;

/// The former name of [`leasehold_wire::peer::CachedPart`].
#[deprecated(since = "0.2.0", note = "use `CachedPart`")]
pub type RecalledPart = leasehold_wire::peer::CachedPart;

impl Cluster {
    /// The former name of [`Self::lease_stats`].
    #[deprecated(since = "0.2.0", note = "use `lease_stats`")]
    #[must_use]
    pub fn lease_numbers(&self) -> Vec<(ShardId, LeaseStats)> {
        self.lease_stats()
    }

    /// The former name of [`Self::cross_region_checks`].
    #[deprecated(since = "0.2.0", note = "use `cross_region_checks`")]
    #[must_use]
    pub fn far_checks(&self) -> u64 {
        self.cross_region_checks()
    }

    /// The former name of [`Self::query_members`].
    #[deprecated(since = "0.2.0", note = "use `query_members`")]
    pub fn ask_members(
        &self,
        query: MemberQuery,
        payload: Bytes,
    ) -> BoxFuture<'_, Result<Vec<MemberReply>, RequestError>> {
        self.query_members(query, payload)
    }

    /// The former name of [`Self::register_query_handler`].
    #[deprecated(since = "0.2.0", note = "use `register_query_handler`")]
    pub fn answer_members(
        &self,
        query: MemberQuery,
        answer: impl Fn(Bytes) -> Option<Bytes> + Send + Sync + 'static,
    ) {
        self.register_query_handler(query, answer)
    }
}
