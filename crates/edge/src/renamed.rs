//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

use std::time::Duration;

use crate::config::WalletConfig;

impl WalletConfig {
    /// The former name of [`Self::default_timeout`].
    #[deprecated(since = "0.2.0", note = "use `default_timeout`")]
    #[must_use]
    pub const fn patience(&self) -> Duration {
        self.default_timeout()
    }
}
