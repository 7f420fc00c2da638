//! Errors in a rule file. They are collected, so that one run reports them all.
//!
//! Invariant: every error has a position and a fix, and quotes at most one line of the file.

use std::fmt;

/// Errors listed per file, so that a file of garbage cannot cause an even larger response. A final entry notes the cut.
pub(super) const ERRORS_MAX: usize = 100;

/// Longest piece of a file that a message quotes, in characters; longer ones are cut with an ellipsis.
pub(super) const QUOTE_LEN_MAX: usize = 60;

/// A mistake in a rule file, where it is, and what to write instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RuleError {
    /// The file, as the caller named it.
    pub file: String,
    /// From 1.
    pub line: usize,
    /// From 1.
    pub column: usize,
    /// Path of the field, such as `limits[2].burst`; empty for the file as a whole.
    pub field: String,
    /// What is wrong.
    pub message: String,
    /// What to write instead; empty when the message says it.
    pub fix: String,
}

impl fmt::Display for RuleError {
    /// `file:line:column: field: message; fix`, without the parts that are empty.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}: ", self.file, self.line, self.column)?;
        if !self.field.is_empty() {
            write!(f, "{}: ", self.field)?;
        }
        f.write_str(&self.message)?;
        if !self.fix.is_empty() {
            write!(f, "; {}", self.fix)?;
        }
        Ok(())
    }
}

impl std::error::Error for RuleError {}

/// A position in a file. Lines and columns start at 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Position {
    pub(super) line: usize,
    pub(super) column: usize,
}

impl Position {
    /// Where a file begins.
    pub(super) const START: Self = Self { line: 1, column: 1 };
}

/// The mistakes of one file so far.
pub(super) struct Report<'f> {
    file: &'f str,
    errors: Vec<RuleError>,
    pub(super) warnings: Vec<RuleError>,
    pub(super) error_below_level_4: Option<RuleError>,
    pub(super) error_below_level_10: Option<RuleError>,
}

impl<'f> Report<'f> {
    pub(super) fn new(file: &'f str) -> Self {
        Self {
            file,
            errors: Vec::new(),
            warnings: Vec::new(),
            error_below_level_4: None,
            error_below_level_10: None,
        }
    }

    /// Notes a mistake. Past [`ERRORS_MAX`] it is dropped; [`Report::into_errors`] says so.
    pub(super) fn add(
        &mut self,
        at: Position,
        field: &str,
        message: impl Into<String>,
        fix: impl Into<String>,
    ) {
        if !self.is_full() {
            self.errors.push(self.entry(at, field, message.into(), fix.into()));
        }
    }

    /// Notes something that is valid but probably not intended.
    pub(super) fn warn(&mut self, at: Position, field: &str, message: String, fix: String) {
        if self.warnings.len() < ERRORS_MAX {
            self.warnings.push(self.entry(at, field, message, fix));
        }
    }

    /// Notes syntax that programs below feature level 4 cannot read. Every extension of the language must call this.
    pub(super) fn needs_level_4(&mut self, at: Position, field: &str, what: &str) {
        if self.error_below_level_4.is_none() {
            self.error_below_level_4 = Some(self.level_error(4, at, field, what));
        }
    }

    pub(super) fn needs_level_10(&mut self, at: Position, field: &str, what: &str) {
        if self.error_below_level_10.is_none() {
            self.error_below_level_10 = Some(self.level_error(10, at, field, what));
        }
    }

    /// The error for something that programs below this feature level cannot read.
    pub(super) fn level_error(&self, level: u32, at: Position, field: &str, what: &str) -> RuleError {
        let fix = "upgrade all nodes and sidecars, then run `leasehold feature-level raise`; or write the rules without it";
        let message = format!("{what} needs feature level {level}, which this cluster has not reached");
        self.entry(at, field, message, fix.to_owned())
    }

    fn entry(
        &self,
        Position { line, column }: Position,
        field: &str,
        message: String,
        fix: String,
    ) -> RuleError {
        RuleError { file: self.file.to_owned(), line, column, field: field.to_owned(), message, fix }
    }

    /// Whether further mistakes would be dropped, so that reading on is wasted.
    pub(super) fn is_full(&self) -> bool {
        self.errors.len() > ERRORS_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.errors.is_empty()
    }

    /// All of them in the order of the file.
    pub(super) fn into_errors(mut self) -> Vec<RuleError> {
        let cut = self.errors.len() > ERRORS_MAX;
        self.errors.truncate(ERRORS_MAX);
        self.errors.sort_by_key(|error| (error.line, error.column));
        if cut && let Some(last) = self.errors.last().cloned() {
            let message = format!("more than {ERRORS_MAX} mistakes; the rest isn't listed");
            self.errors.push(RuleError {
                field: String::new(),
                message,
                fix: "fix these first".into(),
                ..last
            });
        }
        self.errors
    }
}

/// A piece of the file in quotes, cut to a length that a line can hold.
pub(super) fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTE_LEN_MAX) {
        Some((cut, _)) => format!("{:?}…", &text[..cut]),
        None => format!("{text:?}"),
    }
}

/// `did you mean X? ` when one of `known` is close to `word`, else nothing.
pub(super) fn did_you_mean<'k>(word: &str, known: impl IntoIterator<Item = &'k str>) -> String {
    if word.len() > QUOTE_LEN_MAX {
        return String::new();
    }
    let distance_max = (word.chars().count() / 3).max(1);
    let lower = word.to_lowercase();
    known
        .into_iter()
        .map(|candidate| (strsim::damerau_levenshtein(&lower, &candidate.to_lowercase()), candidate))
        .filter(|(distance, _)| *distance <= distance_max)
        .min()
        .map(|(_, candidate)| format!("did you mean {candidate}? "))
        .unwrap_or_default()
}
