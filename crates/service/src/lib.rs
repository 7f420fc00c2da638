//! What nodes and sidecars share: configuration, listeners, TLS files, readiness, logs, metrics and traces.
//!
//! Invariant: this crate behaves the same in both, and makes no rate limit decisions.

pub mod config;
pub mod decisions;
// The limit on open file descriptors.
pub mod descriptors;
mod events;
mod fallback;
pub mod files;
mod key_limit_log;
pub mod listeners;
pub mod logging;
pub mod metrics;
mod readiness;
pub mod security;
mod supervisor;
mod top_keys;
pub mod traces;
mod traffic;

pub use events::{EVENTS_KEPT, EventLog, NewEvent};
// Detects when failure modes start and stop deciding requests.
pub use fallback::{FALLBACK_OVER_AFTER, FallbackWatch};
pub use key_limit_log::KeyLimitLog;
pub use readiness::ReadinessGate;
pub use security::Security;
// Sends notifications to systemd.
pub use supervisor::Supervisor;
pub use top_keys::{read_top_keys, top_keys};
pub use traffic::{RULES_KEPT, TrafficLog, busiest_first};

/// The former name of [`listeners`].
pub use listeners as doors;

/// The former name of [`NewEvent`].
#[deprecated(note = "use `NewEvent`")]
pub type Happened = NewEvent;

/// The former name of [`KeyLimitLog`].
#[deprecated(note = "use `KeyLimitLog`")]
pub type Fullness = KeyLimitLog;

/// The former name of [`ReadinessGate`].
#[deprecated(note = "use `ReadinessGate`")]
pub type Gate = ReadinessGate;
