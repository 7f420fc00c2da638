//! Replays access logs against rule files, in the logs' own time.
//!
//! Invariant: memory grows with the active counters, not with the logs. Requests are decided by the engine and the shard
//! that a node uses; nothing here matches a rule or does a limit's arithmetic.

pub(crate) mod fields;
mod formats;
pub(crate) mod input;
pub(crate) mod limiter;
pub(crate) mod report;
mod tally;
pub(crate) mod time;

use anyhow::{Context, Result};
use serde_json::json;

use crate::output;
use input::Logs;
use limiter::Limiter;
use report::{Difference, Report};
use tally::Tally;

/// What to report.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Detail {
    /// How many keys to list for each rule set.
    pub(crate) top: usize,
    /// Print a JSON line for each limited request as it is decided.
    pub(crate) each: bool,
}

/// Decides every request under each rule set.
///
/// # Errors
/// A log cannot be read or has no request, or a request matches more rules than a node accepts.
pub(crate) async fn run(mut logs: Logs, limiters: &[Limiter], detail: Detail) -> Result<Report> {
    let mut tallies: Vec<_> = limiters.iter().map(Tally::new).collect();
    let mut difference = Difference::default();
    let mut allowed = Vec::new();
    while let Some(entry) = logs.next()?.filter(|_| !output::is_broken()) {
        let attributes = logs.fields().attributes(&entry.record);
        allowed.clear();
        for (limiter, tally) in limiters.iter().zip(&mut tallies) {
            let request = limiter.request(&attributes, entry.record.cost);
            let answer = limiter.check(&request, entry.record.at).await;
            let answer = answer.with_context(|| format!("{}:{}", logs.name(&entry), entry.line))?;
            tally.count(entry.record.at, &request, &answer);
            allowed.push(answer.is_allowed());
            if detail.each && !answer.is_allowed() {
                let by = answer.violated().map(
                    |one| json!({ "rule": &*one.rule.name, "key": tally::label(&one.rule, &attributes) }),
                );
                let line = json!({
                    "time": time::show(entry.record.at), "file": logs.name(&entry), "line": entry.line,
                    "rules": limiter.file, "limited_by": by.collect::<Vec<_>>(),
                });
                output::line(output::visible(&line.to_string()));
            }
        }
        difference.newly_limited += u64::from(allowed == [true, false]);
        difference.newly_allowed += u64::from(allowed == [false, true]);
    }
    let results = tallies.into_iter().map(|tally| tally.finish(detail.top, logs.fields())).collect();
    Ok(Report { input: logs.finish()?, results, difference: (limiters.len() > 1).then_some(difference) })
}
