//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use leasehold_shard::Batch;

use crate::{Count, Meters};

/// The former name of [`crate::RequestError`].
#[deprecated(since = "0.2.0", note = "use `RequestError`")]
pub use crate::RequestError as Unanswered;

impl Count {
    /// The former name of [`Self::VARIANT_COUNT`].
    #[deprecated(since = "0.2.0", note = "use `VARIANT_COUNT`")]
    pub const MANY: usize = Self::VARIANT_COUNT;
}

impl Meters {
    /// The former name of [`Self::cross_region_checks`].
    #[deprecated(since = "0.2.0", note = "use `cross_region_checks`")]
    #[must_use]
    pub fn far_checks(&self) -> u64 {
        self.cross_region_checks()
    }

    /// The former name of [`Self::count_cross_region_checks`].
    #[deprecated(since = "0.2.0", note = "use `count_cross_region_checks`")]
    pub fn count_far_checks(&self, batch: &Batch) {
        self.count_cross_region_checks(batch)
    }
}
