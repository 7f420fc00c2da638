//! Deprecated aliases that keep released names working. Nothing else in the workspace uses them.
//!
//! Some are re-exports, because a type alias cannot stand for everything, such as a tuple constructor or `use Enum::*`.

/// The former name of [`crate::coverage`].
#[deprecated(since = "0.2.0", note = "use `coverage`")]
pub use crate::coverage as reached;

pub(crate) mod in_coverage {
    /// The former name of [`crate::coverage::Coverage`].
    #[deprecated(since = "0.2.0", note = "use `Coverage`")]
    pub use crate::coverage::Coverage as Reached;
}

pub(crate) mod in_standing_model {
    /// The former name of [`crate::standing_model::SearchResults`].
    #[deprecated(since = "0.2.0", note = "use `SearchResults`")]
    pub type Explored = crate::standing_model::SearchResults;
}

pub(crate) mod in_sweep {
    /// The former name of [`crate::sweep::SweepResults`].
    #[deprecated(since = "0.2.0", note = "use `SweepResults`")]
    pub type Swept = crate::sweep::SweepResults;
}
