//! `leasehold config print`: the effective configuration of a node or sidecar, with all defaults.
//!
//! Invariant: no secret is printed. Configurations only name files with secrets. As a safeguard, a field whose name
//! suggests an inline secret is redacted.

mod redact;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use anyhow::{Context, anyhow};
use clap::{Subcommand, ValueEnum};
use leasehold_service::files::{CONFIG_BYTES_MAX, read_text};
use leasehold_service::logging::LEVEL_VARIABLE;
use serde_json::Value;

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format};

/// What can be done with configurations.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Print the effective configuration, with defaults filled in and secrets redacted.
    Print(PrintArgs),
}

/// Arguments of `leasehold config print`.
#[derive(Debug, clap::Args)]
pub(crate) struct PrintArgs {
    /// The configuration of a node or a sidecar. Without one: the defaults.
    #[arg(value_name = "CONFIG")]
    file: Option<PathBuf>,
    /// The kind of configuration, if it cannot be detected.
    #[arg(long = "as", value_name = "PROCESS")]
    kind: Option<ProcessKind>,
}

/// The kind of process that a configuration is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum ProcessKind {
    Node,
    Edge,
}

/// A parsed configuration.
#[derive(Debug)]
pub(super) enum ProcessConfig {
    Node(Box<leasehold_node::Config>),
    Edge(Box<leasehold_edge::Config>),
}

/// Fields that only a sidecar's configuration has.
const SIDECAR_FIELDS: [&str; 3] = ["upstreams", "wallet", "name"];

/// Runs the command.
pub(super) fn run(command: &Command, format: Format) -> Result<Outcome, Failure> {
    let Command::Print(args) = command;
    let config = match &args.file {
        Some(file) => read(file, args.kind)?,
        None => ProcessConfig::default_of(args.kind.unwrap_or(ProcessKind::Node)),
    };
    match format {
        Format::Json => output::json(&config.to_json()),
        Format::Table | Format::Svg => {
            output::raw(&output::visible(&format!(
                "{}{}",
                heading(&config, args.file.as_deref()),
                config.to_yaml()
            )));
        }
    }
    if let Some(level) = std::env::var(LEVEL_VARIABLE).ok().filter(|level| !level.is_empty()) {
        output::note(format!("{LEVEL_VARIABLE}={level} replaces log.level where it is set"));
    }
    Ok(Outcome::Done)
}

/// Reads a configuration of a node or a sidecar.
pub(super) fn read(file: &Path, kind: Option<ProcessKind>) -> Result<ProcessConfig, Failure> {
    let name = file.display().to_string();
    let text = read_text(file, CONFIG_BYTES_MAX).with_context(|| format!("cannot read {name}")).map_err(
        |error| {
            Failure::usage(error)
                .with_next_step("print one to start from: leasehold node --print-default-config")
        },
    )?;
    parse_config(&name, &text, kind).map_err(|error| Failure::usage(anyhow!(error)))
}

pub(super) fn parse_config(
    name: &str,
    text: &str,
    kind: Option<ProcessKind>,
) -> Result<ProcessConfig, leasehold_service::config::ConfigError> {
    Ok(match kind.unwrap_or_else(|| kind_of(text)) {
        ProcessKind::Node => ProcessConfig::Node(Box::new(leasehold_node::Config::from_yaml(name, text)?)),
        ProcessKind::Edge => ProcessConfig::Edge(Box::new(leasehold_edge::Config::from_yaml(name, text)?)),
    })
}

/// Detects the kind of a configuration from its fields.
fn kind_of(text: &str) -> ProcessKind {
    // Only the top-level field names are needed.
    let fields: serde_json::Map<String, Value> = leasehold_service::config::read::locations(text);
    // A file with a syntax error has no fields, so its lines decide.
    let begins_line = |field: &str| text.lines().any(|line| line.split(':').next() == Some(field));
    let has = |field: &&str| fields.contains_key(*field) || begins_line(field);
    if SIDECAR_FIELDS.iter().any(has) { ProcessKind::Edge } else { ProcessKind::Node }
}

fn heading(config: &ProcessConfig, file: Option<&Path>) -> String {
    let from = file.map_or_else(|| "the defaults".to_owned(), |file| file.display().to_string());
    format!(
        "# {} as it takes effect, from {from}; leasehold {}\n",
        config.process(),
        env!("CARGO_PKG_VERSION")
    )
}

impl ProcessConfig {
    pub(super) fn default_of(kind: ProcessKind) -> Self {
        match kind {
            ProcessKind::Node => Self::Node(Box::default()),
            ProcessKind::Edge => Self::Edge(Box::default()),
        }
    }

    /// The subcommand that runs this configuration.
    pub(super) const fn process(&self) -> &'static str {
        match self {
            Self::Node(_) => "node",
            Self::Edge(_) => "edge",
        }
    }

    /// As YAML, with secrets redacted.
    pub(super) fn to_yaml(&self) -> String {
        let text = match self {
            Self::Node(config) => serde_saphyr::to_string(config),
            Self::Edge(config) => serde_saphyr::to_string(config),
        };
        redact::yaml(&text.expect("plain structs with string keys always serialize"))
    }

    /// As JSON, with secrets redacted.
    pub(super) fn to_json(&self) -> Value {
        let json = match self {
            Self::Node(config) => serde_json::to_value(config),
            Self::Edge(config) => serde_json::to_value(config),
        };
        redact::json(json.expect("plain structs with string keys always serialize"))
    }
}
