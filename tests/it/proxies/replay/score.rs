//! The oracle's result for one proxy in one scenario, as a row of a Markdown table.

use std::fmt;

use crate::proxies::client::Outcome;
use crate::proxies::oracle::{Bucket, Observed};

pub(in crate::proxies) const TABLE_HEAD: &str = "\
| scenario | proxy | requests | exact limiter admits | admitted | overshoot | false denials | failed open | p50 / p99 ms |
|---|---|--:|--:|--:|--:|--:|--:|--:|";

#[derive(Default)]
pub(in crate::proxies) struct Score {
    pub(in crate::proxies) exact: usize,
    pub(in crate::proxies) admitted: usize,
    pub(in crate::proxies) overshoot: usize,
    pub(in crate::proxies) false_denials: usize,
    /// Admitted without rate limit headers, so no counter decided. `None` if the proxy never sends them.
    failed_open: Option<usize>,
    latencies_ns: Vec<u64>,
}

impl Score {
    /// Judges the outcomes of each client.
    pub(in crate::proxies) fn new(bucket: Bucket, clients: &[Vec<Outcome>], has_headers: bool) -> Self {
        let mut score = Self::default();
        for outcomes in clients {
            let observe = |outcome: &Outcome| Observed {
                from_ns: outcome.sent_ns,
                to_ns: outcome.arrival_ns.unwrap_or(outcome.answered_ns),
                admitted: outcome.admitted(),
            };
            let observed: Vec<_> = outcomes.iter().map(observe).collect();
            let mut sent_ns: Vec<_> = outcomes.iter().map(|outcome| outcome.sent_ns).collect();
            sent_ns.sort_unstable();
            score.exact += bucket.decide(&sent_ns).into_iter().filter(|admitted| *admitted).count();
            score.overshoot += bucket.overshoot(&observed);
            score.false_denials += bucket.false_denials(&observed);
            score.latencies_ns.extend(outcomes.iter().map(|outcome| outcome.answered_ns - outcome.sent_ns));
        }
        let admitted = || clients.iter().flatten().filter(|outcome| outcome.admitted());
        score.admitted = admitted().count();
        score.failed_open =
            has_headers.then(|| admitted().filter(|outcome| !outcome.response.contains("ratelimit")).count());
        score.latencies_ns.sort_unstable();
        score
    }
}

impl fmt::Display for Score {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let requests = self.latencies_ns.len();
        write!(f, "{requests} | {} | {} | ", self.exact, self.admitted)?;
        for (errors, of) in [(self.overshoot, self.exact), (self.false_denials, requests)] {
            write!(f, "{errors} ({:.1} %) | ", 100.0 * errors as f64 / of as f64)?;
        }
        let percentile_ms = |percent: usize| self.latencies_ns[requests * percent / 100] as f64 / 1e6;
        let failed_open = self.failed_open.map_or_else(|| "n/a".to_owned(), |count| count.to_string());
        write!(f, "{failed_open} | {:.1} / {:.1}", percentile_ms(50), percentile_ms(99))
    }
}
