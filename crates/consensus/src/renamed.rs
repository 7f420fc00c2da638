//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

use leasehold_model::Stamp;

use crate::election::{Election, Timing};

pub(crate) mod in_runner {
    /// The former name of [`crate::runner::MachineFactory`].
    #[deprecated(since = "0.2.0", note = "use `MachineFactory`")]
    pub type Machines = crate::runner::MachineFactory;
}

pub(crate) mod in_transport {
    /// The former name of [`crate::transport::StreamSecurity`].
    #[deprecated(since = "0.2.0", note = "use `StreamSecurity`")]
    pub use crate::transport::StreamSecurity as Secure;

    /// The former name of [`crate::transport::HandshakeFuture`].
    #[deprecated(since = "0.2.0", note = "use `HandshakeFuture`")]
    pub type Wrapped<'a> = crate::transport::HandshakeFuture<'a>;

    /// The former name of [`crate::transport::InvalidFrames`].
    #[deprecated(since = "0.2.0", note = "use `InvalidFrames`")]
    pub use crate::transport::InvalidFrames as NoFrame;
}

impl Timing {
    /// The former name of [`Self::cross_region`].
    #[deprecated(since = "0.2.0", note = "use `cross_region`")]
    #[must_use]
    pub fn far_apart() -> Self {
        Self::cross_region()
    }
}

impl Election {
    /// The former name of [`Self::record_leader_contact`].
    #[deprecated(since = "0.2.0", note = "use `record_leader_contact`")]
    pub fn heard(&mut self, at: Stamp) {
        self.record_leader_contact(at)
    }
}
