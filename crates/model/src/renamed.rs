//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.

/// The former name of [`crate::MonotonicTime`].
#[deprecated(since = "0.2.0", note = "use `MonotonicTime`")]
pub type TimeLine = crate::MonotonicTime;
