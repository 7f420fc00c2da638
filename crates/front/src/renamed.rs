//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use crate::Caller;
use crate::leases::LeaseStatus;

pub(crate) mod in_bounds {
    /// The former name of [`crate::bounds::nonempty_attributes`].
    #[deprecated(since = "0.2.0", note = "use `nonempty_attributes`")]
    pub use crate::bounds::nonempty_attributes as some_attributes;
}

impl Caller {
    /// The former name of [`Self::display_name`].
    #[deprecated(since = "0.2.0", note = "use `display_name`")]
    #[must_use]
    pub fn who(&self) -> String {
        self.display_name()
    }
}

impl LeaseStatus {
    /// The former name of [`Self::outstanding`].
    #[deprecated(since = "0.2.0", note = "use `outstanding`")]
    #[must_use]
    pub const fn out(&self) -> u64 {
        self.outstanding()
    }
}
