//! P5, recovery: after faults end, every request is served without an operator, replicas converge, and a counter with twice
//! its rate in demand admits its full rate.

use super::Findings;
use crate::clocks::Time;

/// The fraction of its limit, in thousandths, that the *probe* counter must admit after recovery. A client requests it
/// at twice its rate. It is never leased, starts full, and has a burst of one second.
const ADMITTED_LEAST: u64 = 960;

/// How far a follower may lag at the end, because wallets are still reporting usage.
const LAG_MAX: u64 = 8;

/// Counts the outcomes of requests after recovery.
#[derive(Debug, Default)]
pub(crate) struct RecoveryCheck {
    admitted: u64,
    undecided: u64,
    decided: u64,
    first: Option<Time>,
}

impl RecoveryCheck {
    /// Counts a request that finished after recovery.
    pub(crate) fn count_request(&mut self, decided: bool) {
        self.decided += u64::from(decided);
        self.undecided += u64::from(!decided);
    }

    /// Counts a request for the probe counter.
    pub(crate) fn count_probe(&mut self, admitted: bool, now: Time) {
        self.first.get_or_insert(now);
        self.admitted += u64::from(admitted);
    }

    /// `n` is the probe's limit per second. Each replica is (group, node, applied index, whether it serves).
    pub(crate) fn finish(
        &self,
        n: u64,
        probed_until: Time,
        replicas: &[(usize, usize, u64, bool)],
        now: Time,
        findings: &mut Findings,
    ) {
        if self.decided == 0 {
            findings.add("heals", now, || "nobody was answered after recovery".to_owned());
        }
        if self.undecided > 0 {
            findings.add("heals", now, || {
                format!(
                    "{} of {} requests had no answer after recovery",
                    self.undecided,
                    self.undecided + self.decided
                )
            });
        }
        let span = probed_until.saturating_sub(self.first.unwrap_or(probed_until));
        let refills = u64::try_from(u128::from(n) * u128::from(span) / 1_000_000_000).unwrap_or(u64::MAX);
        let admissible = refills.saturating_add(n);
        if self.admitted * 1_000 < admissible * ADMITTED_LEAST {
            findings.add("heals", now, || {
                format!("a counter let {} pass while its limit lets {admissible}", self.admitted)
            });
        }
        for group in 0..=replicas.iter().map(|(group, ..)| *group).max().unwrap_or(0) {
            let of = replicas.iter().filter(|(of, ..)| *of == group);
            let leaders = of.clone().filter(|(.., serves)| *serves).count();
            let most = of.clone().map(|(_, _, applied, _)| *applied).max().unwrap_or(0);
            let least = of.map(|(_, _, applied, _)| *applied).min().unwrap_or(0);
            if leaders != 1 || most - least > LAG_MAX {
                findings.add("heals", now, || {
                    format!(
                        "group {group} has {leaders} leaders; its replicas have applied {least} to {most}"
                    )
                });
            }
        }
    }
}
