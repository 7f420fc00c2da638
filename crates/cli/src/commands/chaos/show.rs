//! Prints the built-in scenarios and the results of runs.

use std::collections::BTreeSet;
use std::path::Path;

use leasehold_chaos::{Report, RuleStats, Scenario, Verdict};
use serde_json::json;

use crate::failure::{Failure, Outcome};
use crate::output::{self, Format, count, number, text};

const LEGEND: &str = "\
overshoot     tokens admitted beyond the limit, worst key; includes fail open
false denials refused within the limit: in a healthy cluster + around faults
fail open     admitted without the counter's owner
failover      the longest time that requests waited or got the failure mode";

pub(super) fn list(format: Format) -> Result<Outcome, Failure> {
    let all = Scenario::expand("all").into_iter().map(Scenario::named);
    let all = all.collect::<Result<Vec<_>, _>>().map_err(Failure::error)?;
    if format == Format::Json {
        let entry =
            |one: &Scenario| json!({ "name": one.name(), "about": one.about(), "needs": one.requirements() });
        output::json(&all.iter().map(entry).collect::<Vec<_>>());
        return Ok(Outcome::Done);
    }
    let rows = all.iter().map(|one| {
        let needs: String = one.requirements().iter().map(|need| format!(" Needs {need}.")).collect();
        vec![one.name().to_owned(), format!("{}{needs}", one.about())]
    });
    output::raw(&output::table(&[text("scenario"), text("faults")], rows));
    // Like `all`, `short` is a name for a set of scenarios.
    output::raw(&output::wrapped("short: ", &Scenario::expand("short").join(", ")));
    Ok(Outcome::Done)
}

pub(super) fn runs(runs: &[Report], verdict: Verdict, report: Option<&Path>, format: Format) {
    let report = report.map(|file| file.display().to_string());
    if format == Format::Json {
        return output::json(&json!({ "verdict": verdict, "report": report, "runs": runs }));
    }
    for run in runs {
        output::line(output::visible(&format!(
            "\n{}, seed {}: {}",
            run.scenario,
            run.seed,
            run.verdict.name()
        )));
        run.reasons.iter().for_each(|reason| output::raw(&output::wrapped("  - ", reason)));
        run.warnings.iter().for_each(|warning| output::raw(&output::wrapped("  warning: ", warning)));
        if !run.rules.is_empty() {
            output::raw(&format!("\n{}", table(&run.rules)));
        }
    }
    if let Some(report) = report {
        output::line(format!("\n{LEGEND}\n\n{}; report: {}", verdict.name(), output::visible(&report)));
    }
}

fn table(rules: &[RuleStats]) -> String {
    let columns = [
        text("rule"),
        number("requests"),
        number("overshoot"),
        number("false denials"),
        number("fail open"),
        number("failover"),
    ];
    let one_domain = rules.iter().map(|rule| &rule.domain).collect::<BTreeSet<_>>().len() == 1;
    let rows = rules.iter().map(|rule| {
        let denials = rule.false_denials.zip(rule.fault_denials);
        vec![
            if one_domain { rule.rule.clone() } else { format!("{}/{}", rule.domain, rule.rule) },
            count(rule.requests),
            count(rule.overshoot),
            denials.map_or_else(
                || "-".to_owned(),
                |(healthy, faults)| format!("{} + {}", count(healthy), count(faults)),
            ),
            count(rule.fail_open),
            rule.failover_ms_max
                .map_or_else(|| "-".to_owned(), |ms| output::duration(ms.saturating_mul(1_000_000))),
        ]
    });
    output::table(&columns, rows)
}
