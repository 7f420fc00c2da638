//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

/// The former name of [`crate::Incarnation`].
#[deprecated(since = "0.2.0", note = "use `Incarnation`")]
pub use crate::Incarnation as Boot;

/// The former name of [`crate::ProbeResult`].
#[deprecated(since = "0.2.0", note = "use `ProbeResult`")]
pub use crate::ProbeResult as Probed;
