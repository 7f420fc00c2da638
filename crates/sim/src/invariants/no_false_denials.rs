//! P10, no false denials: once faults are over, a caller that sends no more than its counter's capacity is admitted,
//! however it spreads its requests over sidecars.
//!
//! Between regions a recall can take longer than requests wait. A denial is accepted there if it says to retry at once.

use leasehold_limit::RetryAfter;
use leasehold_model::Nanos;

use super::Findings;
use crate::clocks::Time;
use crate::holder::CheckResult;
use crate::plan::Plan;

/// The longest retry time of a request that is denied only because other holders have leased the tokens.
const RETRY_MAX: RetryAfter = RetryAfter::In(Nanos::from_millis(100));

/// Tracks the *legal* caller, which stays within its limit.
#[derive(Debug, Default)]
pub(crate) struct NoFalseDenials {
    answered: u64,
}

impl NoFalseDenials {
    /// Checks the outcome of one of the legal caller's requests.
    pub(crate) fn observe(&mut self, result: CheckResult, plan: &Plan, now: Time, findings: &mut Findings) {
        self.answered += u64::from(result != CheckResult::WaitsForOwner);
        if let CheckResult::Refused(retry) = result
            && (plan.regions == 1 || retry > RETRY_MAX)
        {
            findings.add("no_false_denials", now, || {
                format!(
                    "request {} under {:?} was refused: retry {retry:?}",
                    self.answered,
                    plan.within_limit_key().limit_by_rule_set[0]
                )
            });
        }
    }

    /// The caller must have used its whole capacity, or the run proves nothing.
    pub(crate) fn finish(&self, plan: &Plan, now: Time, findings: &mut Findings) {
        // The caller's key has a limit in each of the world's rule sets. The first set is the initial one.
        let sent = plan.within_limit_key().limit_by_rule_set[0].cap();
        if self.answered != sent {
            findings.add("no_false_denials", now, || {
                format!("{} of {sent} legal requests were answered", self.answered)
            });
        }
    }
}
