//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use std::process::Output;
use std::time::Duration;

use crate::kit::ProcessSetup;
use crate::kit::cluster::{Cluster, Status};

/// The former name of [`crate::RuleStats`].
#[deprecated(since = "0.2.0", note = "use `RuleStats`")]
pub type RuleFigures = crate::RuleStats;

pub(crate) mod in_kit {
    /// The former name of [`crate::kit::ProcessSetup`].
    #[deprecated(since = "0.2.0", note = "use `ProcessSetup`")]
    pub type Seat = crate::kit::ProcessSetup;

    /// The former name of [`crate::kit::process_setup`].
    #[deprecated(since = "0.2.0", note = "use `process_setup`")]
    pub use crate::kit::process_setup as seat;
}

pub(crate) mod in_kit_bound {
    /// The former name of [`crate::kit::bound::burst_levels`].
    #[deprecated(since = "0.2.0", note = "use `burst_levels`")]
    pub use crate::kit::bound::burst_levels as at_once;
}

pub(crate) mod in_kit_process_setup {
    /// The former name of [`crate::kit::process_setup::ProcessSetup`].
    #[deprecated(since = "0.2.0", note = "use `ProcessSetup`")]
    pub type Seat = crate::kit::process_setup::ProcessSetup;
}

impl ProcessSetup {
    /// The former name of [`Self::on_loopback`].
    #[deprecated(since = "0.2.0", note = "use `on_loopback`")]
    #[must_use]
    pub fn own() -> Self {
        Self::on_loopback()
    }
}

impl Cluster {
    /// The former name of [`Self::status_from`].
    #[deprecated(since = "0.2.0", note = "use `status_from`")]
    pub async fn status_by(&self, index: usize) -> Option<Status> {
        self.status_from(index).await
    }

    /// The former name of [`Self::hashes_from`].
    #[deprecated(since = "0.2.0", note = "use `hashes_from`")]
    pub async fn hashes_by(&self, index: usize) -> Option<Status> {
        self.hashes_from(index).await
    }

    /// The former name of [`Self::wait_for_on_node`].
    #[deprecated(since = "0.2.0", note = "use `wait_for_on_node`")]
    pub async fn wait_for_by<T>(
        &self,
        index: usize,
        what: &str,
        within: Duration,
        wanted: impl Fn(&Status) -> Option<T>,
    ) -> T {
        self.wait_for_on_node(index, what, within, wanted).await
    }

    /// The former name of [`Self::wait_for_leaders`].
    #[deprecated(since = "0.2.0", note = "use `wait_for_leaders`")]
    pub async fn wait_until_led(&self, within: Duration) {
        self.wait_for_leaders(within).await
    }

    /// The former name of [`Self::run_cli`].
    #[deprecated(since = "0.2.0", note = "use `run_cli`")]
    #[must_use]
    pub fn operate(&self, index: usize, arguments: &[&str]) -> Output {
        self.run_cli(index, arguments)
    }
}
