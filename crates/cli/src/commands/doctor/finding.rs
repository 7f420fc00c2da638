//! The results of `doctor`'s checks, and their rendering.

use serde_json::{Value, json};

use crate::output::{self, plural};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Severity {
    Ok,
    /// The process can run, but something needs attention.
    Warn,
    /// The process will not work.
    Fail,
}

/// What one check found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Finding {
    /// The name of the check.
    pub(super) check: &'static str,
    pub(super) severity: Severity,
    pub(super) message: String,
    /// Empty if there is none, or the message includes it.
    pub(super) next_step: String,
}

/// All findings, in the order of the checks.
#[derive(Debug, Default)]
pub(super) struct Findings(pub(super) Vec<Finding>);

impl Severity {
    const fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }

    /// The prefix of a line. Failures are upper case, to stand out without colour.
    const fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "FAIL",
        }
    }
}

impl Findings {
    pub(super) fn ok(&mut self, check: &'static str, message: impl Into<String>) {
        self.add(check, Severity::Ok, message, "");
    }

    pub(super) fn warn(
        &mut self,
        check: &'static str,
        message: impl Into<String>,
        next_step: impl Into<String>,
    ) {
        self.add(check, Severity::Warn, message, next_step);
    }

    pub(super) fn fail(
        &mut self,
        check: &'static str,
        message: impl Into<String>,
        next_step: impl Into<String>,
    ) {
        self.add(check, Severity::Fail, message, next_step);
    }

    fn add(
        &mut self,
        check: &'static str,
        severity: Severity,
        message: impl Into<String>,
        next_step: impl Into<String>,
    ) {
        self.0.push(Finding { check, severity, message: message.into(), next_step: next_step.into() });
    }

    /// Whether nothing is wrong.
    pub(super) fn is_ok(&self) -> bool {
        self.count(Severity::Fail) == 0
    }

    fn count(&self, severity: Severity) -> usize {
        self.0.iter().filter(|finding| finding.severity == severity).count()
    }

    pub(super) fn to_text(&self) -> String {
        let mut text = String::new();
        for finding in &self.0 {
            let first = format!("{:<6}{:<9}", finding.severity.label(), finding.check);
            text.push_str(&output::wrapped(&first, &finding.message));
            if !finding.next_step.is_empty() {
                text.push_str(&output::wrapped(&format!("{:15}next: ", ""), &finding.next_step));
            }
        }
        text.push_str(&format!(
            "{} ok, {}, {} wrong\n",
            self.count(Severity::Ok),
            plural(self.count(Severity::Warn), "warning"),
            self.count(Severity::Fail)
        ));
        text
    }

    /// `process` is `node` or `edge`, or `None` if the configuration could not be read.
    pub(super) fn to_json(&self, process: Option<&str>) -> Value {
        let checks = self.0.iter().map(|finding| {
            json!({
                "check": finding.check,
                "result": finding.severity.name(),
                "says": finding.message,
                "next": (!finding.next_step.is_empty()).then_some(&finding.next_step),
            })
        });
        json!({ "ok": self.is_ok(), "process": process, "checks": checks.collect::<Vec<_>>() })
    }
}
