//! Parses configuration YAML, and builds errors with a line, a field and a fix.

mod variables;

use std::net::SocketAddr;

use serde::Deserialize;
use serde::de::DeserializeOwned;
pub use serde_saphyr::Location;
use serde_saphyr::Spanned;

use super::ConfigError;

/// A validation error that involves several fields.
#[derive(Debug)]
pub struct FieldError {
    /// Path of the field.
    pub field: &'static str,
    /// The field's location, if the file has it.
    pub place: Option<Location>,
    /// What is wrong.
    pub message: String,
    /// What to write instead.
    pub fix: String,
}

impl FieldError {
    /// Adds the file name.
    #[must_use]
    pub fn in_file(self, file: &str) -> ConfigError {
        located(file, self.place, self.field, self.message, self.fix)
    }
}

/// Whether two listeners would bind the same address. Port 0 never conflicts.
#[must_use]
pub fn addresses_conflict(one: SocketAddr, other: SocketAddr) -> bool {
    one == other && one.port() != 0
}

/// Replaces `${NAME}` and `${NAME:-default}` with the values of environment variables. Line numbers stay the same.
///
/// # Errors
/// A variable is not set, or its value would change the YAML structure.
pub fn expand(file: &str, text: &str) -> Result<String, ConfigError> {
    variables::expand(text, |name| std::env::var(name).ok()).map_err(|error| ConfigError {
        line: error.line,
        column: error.column,
        ..located(file, None, "", error.message, String::new())
    })
}

/// Parses a file and validates each field on its own. An empty file is the default. `example` is a valid field, for error
/// messages.
///
/// # Errors
/// The first error found.
pub fn parse<T: DeserializeOwned + Default>(file: &str, text: &str, example: &str) -> Result<T, ConfigError> {
    let mut field = String::new();
    // YAML 1.1 booleans such as `yes` and `on` must not enable `plaintext`.
    let options = serde_saphyr::options! { strict_booleans: true };
    let read = serde_saphyr::with_deserializer_from_str_with_options(text, options, |deserializer| {
        serde_path_to_error::deserialize::<_, Option<T>>(deserializer).map_err(|error| {
            field = error.path().to_string();
            error.into_inner()
        })
    });
    match read {
        Ok(config) => Ok(config.unwrap_or_default()),
        Err(error) => {
            let mut error = from_yaml_error(file, &field, &error, example);
            let mut nearby = (1..).zip(text.lines()).filter(|(line, _)| error.line.abs_diff(*line) <= 1);
            if let Some((line, _)) = nearby.find(|(_, text)| text.contains(":\u{a0}")) {
                error.fix = format!("line {line} has a no-break space (U+00A0): replace it with a space");
            }
            Err(error)
        }
    }
}

fn from_yaml_error(file: &str, field: &str, error: &serde_saphyr::Error, example: &str) -> ConfigError {
    let error = error.without_snippet();
    let text = error.render();
    // Strip the location, which the error has in separate fields.
    let text = text.split(" at line ").next().unwrap_or(&text);
    let text = text.lines().next().unwrap_or(text).trim_end_matches(['.', ':']);
    let expected_fields = format!("expected fields, such as `{example}`");
    let text = match text {
        "expected mapping start" if matches!(field, "" | "." | "?") => &expected_fields,
        "expected mapping start" => "expected fields; indent `name: value` lines below it, or remove it",
        "expected sequence start" => "expected a list; write the values in brackets, such as [a, b]",
        "expected string scalar" => "expected one value; write it without brackets or fields",
        "cannot deserialize null into string; use Option<String>" => {
            "it has no value; write one, or remove it"
        }
        "invalid i128" => "not a whole number",
        text => text.split(", set DuplicateKeyPolicy").next().unwrap_or(text),
    };
    let (message, fix) = match (text.split_once("; "), text.split_once(", expected ")) {
        (Some((message, fix)), _) => (message, fix.to_owned()),
        (None, Some((message, choices))) => (message, format!("use {choices}")),
        (None, None) => (text, String::new()),
    };
    located(file, error.location(), field.trim_end_matches(".?"), message.to_owned(), fix)
}

/// Checks that a non-loopback listener has TLS or `plaintext: true`.
///
/// # Errors
/// It has neither.
pub fn check_listener(
    field: &'static str,
    place: Option<Location>,
    listen: SocketAddr,
    plaintext: bool,
    encrypted: bool,
) -> Result<(), FieldError> {
    if listen.ip().is_loopback() || plaintext || encrypted {
        return Ok(());
    }
    Err(FieldError {
        field,
        place,
        message: format!("{listen} is reached by other machines, unencrypted"),
        fix: "add a tls: section, listen on loopback, or set plaintext: true".to_owned(),
    })
}

fn located(file: &str, at: Option<Location>, field: &str, message: String, fix: String) -> ConfigError {
    let (line, column) = at.map_or((0, 0), |at| (at.line(), at.column()));
    let field = if field == "." || field == "?" { "" } else { field };
    ConfigError { file: file.to_owned(), line, column, field: field.to_owned(), message, fix }
}

/// Parses a file only to locate fields. Any error yields the default.
#[must_use]
pub fn locations<T: DeserializeOwned + Default>(text: &str) -> T {
    serde_saphyr::from_str::<Option<T>>(text).ok().flatten().unwrap_or_default()
}

/// A field's text with its location.
pub type Located = Spanned<String>;

/// Locates a listener's address in the file.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct ListenerLocation {
    listen: Option<Located>,
}

impl ListenerLocation {
    /// The location of its `listen` field.
    #[must_use]
    pub fn listen(self) -> Option<Location> {
        location(self.listen)
    }
}

/// The location of a field, if it is present.
#[must_use]
pub fn location(text: Option<Located>) -> Option<Location> {
    text.map(|text| text.referenced)
}

/// The former name of [`FieldError`].
#[deprecated(note = "use `FieldError`")]
pub type Mistake = FieldError;

/// The former name of [`ListenerLocation`].
#[deprecated(note = "use `ListenerLocation`")]
pub type DoorPlace = ListenerLocation;

/// The former name of [`Located`].
#[deprecated(note = "use `Located`")]
pub type Placed = Located;

/// The former name of [`addresses_conflict`].
pub use addresses_conflict as same;

/// The former name of [`check_listener`].
pub use check_listener as check_door;

/// The former name of [`locations`].
pub use locations as places;

/// The former name of [`location`].
pub use location as place;
