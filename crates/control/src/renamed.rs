//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

use leasehold_model::Stamp;

use crate::{ClusterId, FeatureLevels, NodeRecord, Snapshot};

impl Snapshot {
    /// The former name of [`Self::prepare_for_new_cluster`].
    #[deprecated(since = "0.2.0", note = "use `prepare_for_new_cluster`")]
    pub fn begin_anew(&mut self, id: ClusterId, node: NodeRecord, at: Stamp, what: &str) {
        self.prepare_for_new_cluster(id, node, at, what)
    }
}

impl FeatureLevels {
    /// The former name of [`Self::SUPPORTED`].
    #[deprecated(since = "0.2.0", note = "use `SUPPORTED`")]
    pub const THIS: Self = Self::SUPPORTED;

    /// The former name of [`Self::SLOT_REQUESTS`], the level from which holders request fallback slots.
    #[deprecated(since = "0.2.0", note = "use `SLOT_REQUESTS`")]
    pub const SLOT_ASKS: u32 = Self::SLOT_REQUESTS;

    /// The former name of [`Self::contains`].
    #[deprecated(since = "0.2.0", note = "use `contains`")]
    #[must_use]
    pub const fn hold(self, level: u32) -> bool {
        self.contains(level)
    }
}
