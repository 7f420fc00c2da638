//! A replay's report for the terminal.

use std::collections::BTreeSet;

use super::{Input, Report, RuleSetResult, printable, short_time};
use leasehold_terminal::{self as terminal, count, number, table, text};

const BARS: [char; 9] = ['.', '▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

impl Input {
    /// Warnings about the log lines.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.client_ip_warnings.clone();
        if let Some(first) = &self.first_unreadable {
            warnings
                .push(format!("unreadable lines skipped: {}; the first is {first}", count(self.unreadable)));
        }
        if self.out_of_order > 0 {
            let lines = count(self.out_of_order);
            warnings.push(format!(
                "lines replayed later than their time: {lines}; sort the log or raise --sort-buffer"
            ));
        }
        warnings
    }
}

impl Report {
    /// Formats the report for a terminal.
    pub fn to_text(&self) -> String {
        let mut parts = vec![self.headline() + "\n"];
        for result in &self.results {
            parts.extend([result.headline() + "\n", result.rules_table()]);
            parts.extend((!result.keys.is_empty()).then(|| result.keys_table()));
            parts.extend(result.sparkline());
        }
        if let (Some(difference), [before, after]) = (&self.difference, &*self.results) {
            parts.push(format!(
                "{} against {}: {} newly limited, {} newly allowed\n",
                after.file,
                before.file,
                count(difference.newly_limited),
                count(difference.newly_allowed)
            ));
        }
        parts.join("\n")
    }

    pub(super) fn headline(&self) -> String {
        let input = &self.input;
        let noun = if input.requests == 1 { "request" } else { "requests" };
        format!(
            "{} {noun} from {} to {} UTC",
            count(input.requests),
            short_time(&input.from),
            short_time(&input.to)
        )
    }

    /// Everything that makes the result incomplete or inexact.
    pub fn warnings(&self) -> Vec<String> {
        let (input, mut warnings) = (&self.input, self.input.warnings());
        let rules = self.results.iter().flat_map(|result| &result.rules);
        let missing: BTreeSet<_> = rules.flat_map(|rule| &rule.missing_attributes).collect();
        warnings.extend(missing.iter().map(|name| {
            format!(
                "the rules use `{name}`, which no request has; give --set {name}=VALUE, or --map {name}=FIELD with one of: {:.400}",
                printable(&input.log_field_names.join(", "))
            )
        }));
        if self.results.iter().any(|result| !result.keys_exact) {
            warnings.push(
                "too many keys were limited to track them all: figures by key are lower bounds".to_owned(),
            );
        }
        warnings
    }
}

impl RuleSetResult {
    pub(super) fn headline(&self) -> String {
        let hundredths = self.limited * 10_000 / (self.allowed + self.limited).max(1);
        format!(
            "{}: {} allowed, {} limited ({}.{:02} %); {} matched no rule",
            self.file,
            count(self.allowed),
            count(self.limited),
            hundredths / 100,
            hundredths % 100,
            count(self.unmatched)
        )
    }

    pub(super) fn interval(&self) -> String {
        terminal::duration(self.interval_s.saturating_mul(1_000_000_000))
    }

    fn rules_table(&self) -> String {
        let mut columns =
            vec![text("rule"), text("limit"), number("matched"), number("limited"), number("keys limited")];
        columns.extend(self.rules.iter().any(|rule| rule.delayed > 0).then(|| number("delayed")));
        let rows = self.rules.iter().map(|rule| {
            let name = format!("{}{}", rule.rule, if rule.shadow { " (shadow)" } else { "" });
            let counts = [rule.matched, rule.limited, rule.keys_limited, rule.delayed].map(count);
            [name, rule.limit.clone()].into_iter().chain(counts).collect()
        });
        table(&columns, rows)
    }

    fn keys_table(&self) -> String {
        let columns = [text("key"), text("rule"), number("limited"), text("first"), text("last")];
        let rows = self.keys.iter().map(|key| {
            vec![
                printable(&key.key),
                key.rule.clone(),
                count(key.limited),
                short_time(&key.first),
                short_time(&key.last),
            ]
        });
        table(&columns, rows)
    }

    fn sparkline(&self) -> Option<String> {
        let peak = self
            .timeline
            .iter()
            .rev()
            .max_by_key(|interval| interval.limited)
            .filter(|peak| peak.limited > 0)?;
        let bar =
            |limited: u64| BARS[usize::try_from((limited * 8).div_ceil(peak.limited)).expect("at most 8")];
        let bars: String = self.timeline.iter().map(|interval| bar(interval.limited)).collect();
        Some(format!(
            "limited per {}, peak {} at {}\n{bars}\n",
            self.interval(),
            count(peak.limited),
            short_time(&peak.from)
        ))
    }
}
