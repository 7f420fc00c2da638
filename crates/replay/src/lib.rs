//! Replays access logs against rule files, in the logs' own time.
//!
//! Invariant: memory grows with the active counters, not with the logs. Requests are decided by the engine and the shard
//! that a node uses; nothing here matches a rule or does a limit's arithmetic.

pub mod fields;
mod formats;
mod forwarded;
pub mod input;
pub mod limiter;
pub mod report;
mod tally;
pub mod time;

use std::ops::ControlFlow;

use anyhow::{Context, Result};
use serde_json::json;

use input::Logs;
use leasehold_terminal as terminal;
use limiter::Limiter;
use report::{Difference, Report};
use tally::Tally;

/// Takes a line of output, and can end the replay.
pub type Printer<'a> = &'a dyn Fn(&str) -> ControlFlow<()>;

/// What to report.
pub struct Detail<'a> {
    /// How many keys to list for each rule set.
    pub top: usize,
    /// Gets a line of JSON for each limited request as it is decided.
    pub each: Option<Printer<'a>>,
}

/// Decides every request under each rule set.
///
/// # Errors
/// A log cannot be read or has no request, or a request matches more rules than a node accepts.
pub fn run(logs: Logs, limiters: &[Limiter], detail: &Detail<'_>) -> Result<Report> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.context("cannot start the runtime")?.block_on(replay(logs, limiters, detail))
}

async fn replay(mut logs: Logs, limiters: &[Limiter], detail: &Detail<'_>) -> Result<Report> {
    let mut tallies: Vec<_> = limiters.iter().map(Tally::new).collect();
    let mut difference = Difference::default();
    let mut allowed = Vec::new();
    'replay: while let Some(entry) = logs.next_entry()? {
        let attributes = logs.fields().attributes(&entry.record);
        allowed.clear();
        for (limiter, tally) in limiters.iter().zip(&mut tallies) {
            let request = limiter.request(&attributes, entry.record.cost);
            let answer = limiter.check(&request, entry.record.at).await;
            let answer = answer.with_context(|| format!("{}:{}", logs.name(&entry), entry.line))?;
            tally.count(entry.record.at, &request, &answer);
            allowed.push(answer.is_allowed());
            if let Some(each) = detail.each.filter(|_| !answer.is_allowed()) {
                let by = answer.violated().map(
                    |one| json!({ "rule": &*one.rule.name, "key": tally::label(&one.rule, &attributes) }),
                );
                let line = json!({
                    "time": time::to_rfc3339(entry.record.at), "file": logs.name(&entry), "line": entry.line,
                    "rules": limiter.file, "limited_by": by.collect::<Vec<_>>(),
                });
                if each(&terminal::visible(&line.to_string())).is_break() {
                    break 'replay;
                }
            }
        }
        difference.newly_limited += u64::from(allowed == [true, false]);
        difference.newly_allowed += u64::from(allowed == [false, true]);
    }
    let results = tallies.into_iter().map(|tally| tally.finish(detail.top, logs.fields())).collect();
    Ok(Report { input: logs.finish()?, results, difference: (limiters.len() > 1).then_some(difference) })
}
