//! Errors about one field (a *part*) of a message, with the path to it.

use std::fmt::Display;

/// An invalid field of a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {problem}")]
pub struct PartError {
    /// The field's path, such as `nodes[3].standing`.
    pub path: String,
    /// What is wrong with it.
    pub problem: Problem,
}

/// What is wrong with a field.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Problem {
    /// A required field is missing.
    #[error("it is absent, or of a kind that a later version added")]
    Absent,
    /// An unknown enum value.
    #[error("{0} is unknown to this version")]
    Unknown(i32),
    /// A fixed-length field has the wrong length.
    #[error("it has {found} bytes, not {expected}")]
    Length {
        /// The value received.
        found: usize,
        /// The required length.
        expected: usize,
    },
    /// A text is too long.
    #[error("it has {found} bytes, {max} are the most")]
    TooLong {
        /// The value received.
        found: usize,
        /// The bound.
        max: usize,
    },
    /// More elements than the bound.
    #[error("{found} are too many, {max} are the most")]
    TooMany {
        /// The value received.
        found: usize,
        /// The bound.
        max: usize,
    },
    /// A list must not be empty.
    #[error("it is empty")]
    Empty,
    /// A number must be positive.
    #[error("it is 0, or absent")]
    Zero,
    /// A number is out of range.
    #[error("{max} is the largest")]
    TooLarge {
        /// The largest.
        max: u64,
    },
    /// A position beyond the end of its list.
    #[error("{position} is not a position in a list of {length}")]
    NoPosition {
        /// The value received.
        position: u32,
        /// The list's length.
        length: usize,
    },
    /// Two parallel lists differ in length.
    #[error("it has {found} elements, the column beside it has {expected}")]
    Columns {
        /// The value received.
        found: usize,
        /// The other list's length.
        expected: usize,
    },
}

impl PartError {
    pub(crate) fn absent(path: &str) -> Self {
        Self { path: path.to_owned(), problem: Problem::Absent }
    }

    pub(crate) fn unknown(path: &str, number: i32) -> Self {
        Self { path: path.to_owned(), problem: Problem::Unknown(number) }
    }

    /// Prefixes the path with the enclosing field.
    pub(crate) fn inside_field(self, whole: impl Display) -> Self {
        Self { path: format!("{whole}.{}", self.path), ..self }
    }
}

/// Unwraps a required field.
pub(crate) fn required<T>(part: Option<T>, path: &str) -> Result<T, PartError> {
    part.ok_or_else(|| PartError::absent(path))
}

/// Converts each element. An error's path includes the element's index.
pub(crate) fn convert_each<P, T>(
    list: impl IntoIterator<Item = P>,
    path: &str,
    convert: impl Fn(P) -> Result<T, PartError>,
) -> Result<Vec<T>, PartError> {
    let convert =
        |(index, part)| convert(part).map_err(|error| error.inside_field(format_args!("{path}[{index}]")));
    try_collect(list.into_iter().enumerate().map(convert))
}

/// As `collect`, in one allocation. Collecting results ignores the length and grows the vector step by step.
pub(crate) fn try_collect<T, E>(results: impl Iterator<Item = Result<T, E>>) -> Result<Vec<T>, E> {
    let mut all = Vec::with_capacity(results.size_hint().0);
    for result in results {
        all.push(result?);
    }
    Ok(all)
}
