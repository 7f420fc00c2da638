//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

use crate::Node;

impl Node {
    /// The former name of [`Self::cross_region_calls`].
    #[deprecated(since = "0.2.0", note = "use `cross_region_calls`")]
    #[must_use]
    pub fn far_calls(&self) -> u64 {
        self.cross_region_calls()
    }
}
