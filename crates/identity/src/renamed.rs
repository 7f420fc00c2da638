//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

use crate::{Name, Role};

impl Name {
    /// The former name of [`Self::display_name`].
    #[deprecated(since = "0.2.0", note = "use `display_name`")]
    #[must_use]
    pub fn who(&self) -> String {
        self.display_name()
    }
}

impl Role {
    /// The former name of [`Self::as_str`].
    #[deprecated(since = "0.2.0", note = "use `as_str`")]
    #[must_use]
    pub const fn word(self) -> &'static str {
        self.as_str()
    }
}
