//! Logs: text or JSON lines on standard error, filtered by `log.level` or the environment.
//!
//! Invariant: no key and no attribute value is logged above DEBUG; each call site ensures that, and nothing here filters.

mod output;

use std::io::Stderr;
use std::sync::LazyLock;
use std::time::Duration;

use leasehold_observe::trace::TARGET;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::{SubscriberInitExt, TryInitError};
use tracing_subscriber::{EnvFilter, Layer};

use self::output::Output;
use crate::config::{LogConfig, LogFormat, TracesConfig};
use crate::traces::{Origin, Traces, TracesError, environment};

/// Replaces `log.level` when set.
pub const LEVEL_VARIABLE: &str = "LEASEHOLD_LOG";

/// Default directives for noisy libraries: openraft logs an ERROR for each message to a stopping node. Our own code logs
/// what matters of that, and spans go to traces. A configured directive for the same target overrides these.
const QUIET: &str = "openraft=off,chitchat=error,h2=error,tower=error,leasehold_trace=off";

/// The metadata store logs the bytes that it writes, including the cluster's secret, so its level is fixed at INFO.
const STORE: &str = "sled";

/// How long a process that ends waits for the reader of its log.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

static STDERR: LazyLock<Output<Stderr>> = LazyLock::new(|| Output::new(std::io::stderr()));

/// Logging could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The filter is invalid. Fix `log.level` or `LEASEHOLD_LOG`.
    #[error(
        "log level {level:?} is not understood; use error, warn, info, debug, trace or a list such as info,leasehold_node=debug"
    )]
    Filter {
        /// The invalid filter.
        level: String,
    },
    /// A global subscriber is already installed.
    #[error("logging is set up already")]
    Twice(#[source] TryInitError),
    /// Traces can't be sent.
    #[error("{0}")]
    Traces(#[from] TracesError),
}

/// Sets up logging for the process, panics included. `LEASEHOLD_LOG` in the environment, if set, replaces `log.level`.
///
/// # Errors
/// [`LogError`].
pub fn init(config: &LogConfig) -> Result<(), LogError> {
    let lines = lines(config);
    tracing_subscriber::registry().with(level(config)?).with(lines).try_init().map_err(LogError::Twice)?;
    log_panics();
    Ok(())
}

/// Validates a log filter.
///
/// # Errors
/// The filter is invalid.
pub fn check_level(level: &str) -> Result<(), LogError> {
    filter(level).map(drop)
}

/// Like [`init`], and also sets up tracing if it has an endpoint. Call [`Traces::finish`] at exit.
///
/// # Errors
/// [`LogError`].
pub fn init_traced(
    config: &LogConfig,
    traces: &TracesConfig,
    origin: Origin<'_>,
) -> Result<Option<Traces>, LogError> {
    let (traces, ignored) = &environment::apply(traces, |name| std::env::var(name).ok());
    let warn = || ignored.iter().for_each(|reason| tracing::warn!("ignored: {reason}"));
    let Some(started) = Traces::start(traces, origin)? else {
        init(config)?;
        warn();
        return Ok(None);
    };
    let spans = tracing_opentelemetry::layer()
        .with_tracer(started.tracer())
        .with_location(false)
        .with_threads(false)
        .with_target(false)
        .with_level(false)
        .with_tracked_inactivity(false)
        .with_filter(Targets::new().with_target(TARGET, LevelFilter::TRACE));
    let lines = lines(config).with_filter(level(config)?);
    tracing_subscriber::registry().with(spans).with(lines).try_init().map_err(LogError::Twice)?;
    log_panics();
    warn();
    Traces::install(traces);
    Ok(Some(started))
}

/// Waits briefly for the lines that a slow reader has not taken yet. Call it before the process ends.
pub fn flush() {
    STDERR.drain(FLUSH_TIMEOUT);
}

/// Writes a process's last words after its log, whatever the log's level and format are, and [flushes](flush) it.
pub fn flush_with(line: &str) {
    STDERR.add(format!("{line}\n").as_bytes());
    flush();
}

/// Lines on standard error.
fn lines<S>(config: &LogConfig) -> Box<dyn Layer<S> + Send + Sync>
where
    S: tracing::Subscriber + for<'a> tracing_subscriber::registry::LookupSpan<'a>,
{
    let lines = tracing_subscriber::fmt::layer().with_writer(|| &*STDERR);
    match config.format {
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    }
}

/// The filter from the environment, or else from the configuration.
fn level(config: &LogConfig) -> Result<EnvFilter, LogError> {
    let from_environment = std::env::var(LEVEL_VARIABLE).ok().filter(|level| !level.is_empty());
    filter(from_environment.as_deref().unwrap_or(&config.level))
}

fn filter(level: &str) -> Result<EnvFilter, LogError> {
    let unknown = || LogError::Filter { level: level.to_owned() };
    let level = &level.split(',').map(standard_level).collect::<Vec<_>>().join(",");
    // `EnvFilter` would treat an unknown bare word as a target, and enable every level for it.
    let is_level =
        |word: &str| !word.is_empty() && word.parse::<tracing_subscriber::filter::LevelFilter>().is_ok();
    if level.split(',').any(|part| !part.contains('=') && !is_level(part.trim())) {
        return Err(unknown());
    }
    if level.trim().eq_ignore_ascii_case("off") {
        return EnvFilter::try_new(level).map_err(|_| unknown());
    }
    // The last directive for a target wins.
    let directives: Vec<_> = level.split(',').filter(|part| !part.trim().starts_with(STORE)).collect();
    EnvFilter::try_new(format!("{QUIET},{},{STORE}=info", directives.join(","))).map_err(|_| unknown())
}

/// One directive, with a level that other programs spell differently translated.
fn standard_level(directive: &str) -> String {
    let directive = directive.trim();
    let (target, level) = directive.split_at(directive.rfind('=').map_or(0, |at| at + 1));
    match &*level.to_ascii_lowercase() {
        "warning" => format!("{target}warn"),
        "err" | "critical" | "fatal" => format!("{target}error"),
        _ => directive.to_owned(),
    }
}

/// A panic ends only its task, so it must appear in the log.
fn log_panics() {
    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string).unwrap_or_default();
        let message = panic.payload_as_str().unwrap_or("no message");
        tracing::error!(place, message, "panicked: please report this");
    }));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_quiet_unless_they_are_named() {
        let level = |given: &str| filter(given).expect("a level").to_string();
        assert!(level("debug").contains("openraft=off"));
        assert!(level("debug,openraft=debug").contains("openraft=debug"));
        assert!(!level("debug,openraft=debug").contains("openraft=off"));
        assert_eq!(level("off"), "off");
        assert_eq!(level("WARNING, openraft=fatal"), level("warn,openraft=error"));
    }

    #[test]
    fn no_level_makes_the_store_log_its_data() {
        for given in ["trace", "trace,sled=trace", "info,sled::tree=trace", " sled=debug,trace"] {
            let level = filter(given).expect("a level").to_string();
            assert!(level.contains("sled=info") && !level.contains("sled::tree"), "{level}");
            assert!(!level.contains("sled=trace") && !level.contains("sled=debug"), "{level}");
        }
    }

    #[test]
    fn a_level_is_a_word_or_a_list() {
        for level in ["error", "warn", "info", "debug", "trace", "off", "info,leasehold_node=debug", "INFO"] {
            assert!(check_level(level).is_ok(), "{level}");
        }
        for level in ["loud", "info,quiet", "leasehold_node=loud", ""] {
            assert!(check_level(level).is_err(), "{level}");
        }
    }
}
