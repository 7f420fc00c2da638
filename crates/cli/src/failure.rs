//! Why a command failed, what to do next, and the exit code that says so to a script.

use std::process::ExitCode;

/// How a command that did its work ended.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Outcome {
    /// It did what was asked.
    Done,
    /// The check was denied.
    Denied,
    /// It found and printed errors or differences.
    MistakesFound,
    /// The server or cluster is unhealthy.
    Unhealthy,
    /// A child process did the work, and ended with this code.
    Exit(ExitCode),
}

impl From<Outcome> for ExitCode {
    fn from(outcome: Outcome) -> Self {
        Self::from(match outcome {
            Outcome::Done => 0,
            Outcome::MistakesFound => 1,
            Outcome::Denied => 3,
            Outcome::Unhealthy => 10,
            Outcome::Exit(code) => return code,
        })
    }
}

/// Why a command could not do its work.
#[derive(Debug)]
pub(crate) struct Failure {
    /// What went wrong, with its causes.
    pub(crate) error: anyhow::Error,
    /// What to do next, when there is something better than reading the error.
    pub(crate) next_step: Option<String>,
    /// The exit code: 1 for an error, 2 for usage and configuration.
    pub(crate) code: u8,
    /// The gRPC status, if a server refused the call.
    pub(crate) grpc_code: Option<tonic::Code>,
}

impl Failure {
    /// The arguments or the configuration are wrong: exit code 2.
    pub(crate) fn usage(error: impl Into<anyhow::Error>) -> Self {
        Self { error: error.into(), next_step: None, code: 2, grpc_code: None }
    }

    /// Something else went wrong: exit code 1.
    pub(crate) fn error(error: impl Into<anyhow::Error>) -> Self {
        Self { error: error.into(), next_step: None, code: 1, grpc_code: None }
    }

    /// With another exit code.
    pub(crate) const fn with_code(mut self, code: u8) -> Self {
        self.code = code;
        self
    }

    pub(crate) fn with_next_step(mut self, step: impl Into<String>) -> Self {
        self.next_step = Some(step.into());
        self
    }
}

impl From<anyhow::Error> for Failure {
    fn from(error: anyhow::Error) -> Self {
        Self::error(error)
    }
}
