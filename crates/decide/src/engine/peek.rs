//! Decides requests that charge nothing: peeks, dry runs, and those that are already refused.
//!
//! A peek predicts a check of cost 1, which at the domain's key limit may find no room for a new counter.

use leasehold_limit::Decision;
use leasehold_model::{Nanos, RequestId};
use leasehold_shard::Acquired;

use super::{Engine, PlanStatus, decisions_of, is_at_key_limit, record_reply};
use crate::deadline::{CallResult, Deadline};
use crate::plan::{Plan, SourcedDecisions};
use crate::{Authority, CheckError, Host};

impl<A: Authority, H: Host> Engine<A, H> {
    /// As [`Self::decide_without_charging`]. The owners also learn that a check with an `id` was refused, so that a refund
    /// under that id credits nothing.
    pub(super) async fn preview_or_refuse(
        &self,
        plan: &mut Plan,
        id: Option<RequestId>,
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        if plan.is_dry_run() && !plan.only_peeks() {
            return self.dry_run(plan, deadline).await;
        }
        let status = self.decide_without_charging(plan, deadline).await?;
        if let Some(id) = id.filter(|_| !plan.only_peeks()) {
            // The refusal stands, whatever the owners reply.
            let _ = deadline.call(|| self.authority.propose(plan.refusal_to_record(id), deadline.0)).await;
        }
        Ok(status)
    }

    /// Gives the verdicts of an ordinary check, and what its counters have left without the charge.
    async fn dry_run(&self, plan: &mut Plan, deadline: Deadline) -> Result<PlanStatus, CheckError> {
        let previewed = self.preview(plan, plan.as_preview(), deadline).await?;
        let status = record_reply(plan, previewed)?;
        plan.undo_grants();
        Ok(status)
    }

    pub(super) async fn decide_without_charging(
        &self,
        plan: &mut Plan,
        deadline: Deadline,
    ) -> Result<PlanStatus, CheckError> {
        if !plan.only_peeks() {
            return match self.preview_refused(plan, deadline).await {
                // An error could fail open.
                Err(error) if !plan.is_refused() => Err(error),
                Ok(()) | Err(_) => Ok(PlanStatus::Done),
            };
        }
        let result = self.preview(plan, plan.as_preview_with_trials(self.demands_max), deadline).await?;
        // Only a peek falls back to the reserve. A refused request must not spend it.
        if matches!(result, CallResult::Unreachable) {
            return Ok(PlanStatus::Unreachable);
        }
        let Some(mut previewed) = decisions_of(result) else { return Ok(PlanStatus::Done) };
        let Acquired { admitted, decisions, .. } = &mut previewed.acquired;
        let count = plan.demands().len().min(decisions.len());
        let (peeks, trials) = decisions.split_at_mut(count);
        let at_key_bound = match (*admitted, plan.has_checks()) {
            (true, true) => self.demands_at_key_bound(plan, peeks, trials, deadline).await?,
            (true, false) => plan.hits_without_room(peeks, trials),
            (false, _) => Vec::new(),
        };
        if !plan.has_checks() {
            // Only a charge shows when the window of an unused counter ends.
            for (peek, trial) in peeks.iter_mut().zip(&*trials) {
                peek.reset_after = peek.reset_after.max(trial.reset_after);
            }
        }
        decisions.truncate(plan.demands().len());
        plan.record_decisions(&previewed);
        plan.mark_at_key_bound(&at_key_bound);
        Ok(PlanStatus::Done)
    }

    /// Reports the counters of a refused request as they are: without its charge, and without a lockout that it would start.
    async fn preview_refused(&self, plan: &mut Plan, deadline: Deadline) -> Result<(), CheckError> {
        let (mut limits, checks) = (plan.preview_limits().into_owned(), plan.as_preview());
        let has_lockouts = limits.iter().any(|spec| spec.limit.block_for().is_some());
        for spec in &mut limits {
            spec.limit = spec.limit.clone().with_block_for(Nanos::ZERO);
        }
        let result =
            deadline.call(|| self.authority.preview(&limits, plan.terms(), &checks, deadline.0)).await?;
        let Some(mut previewed) = decisions_of(result) else { return Ok(()) };
        if previewed.acquired.admitted || has_lockouts {
            match self.preview(plan, plan.as_peeks(), deadline).await.map(decisions_of) {
                Ok(Some(current)) => {
                    previewed.replace_with_peeks(&current);
                    previewed.acquired.admitted &= current.acquired.admitted;
                }
                failed if previewed.acquired.admitted => return failed.map(drop),
                // The denial stands without the lockout's time.
                Ok(None) | Err(_) => {}
            }
        }
        plan.record_decisions(&previewed);
        Ok(())
    }

    /// The indices of the demands that would hit the key limit if this peek were a check.
    async fn demands_at_key_bound(
        &self,
        plan: &Plan,
        peeks: &[Decision],
        trials: &[Decision],
        deadline: Deadline,
    ) -> Result<Vec<usize>, CheckError> {
        let new = (0..peeks.len()).filter(|&index| plan.may_need_new_counter(index, &peeks[index]));
        let has_room = |index: usize| {
            trials.get(index).is_some_and(|trial| trial.granted > 0 || *trial == Decision::NOT_EVALUATED)
        };
        if new.clone().all(has_room) {
            return Ok(Vec::new());
        }
        let new: Vec<_> = new.collect();
        let mut checks = plan.as_checks_of_cost_one();
        let result = self.preview(plan, checks.clone(), deadline).await?;
        if !is_at_key_limit(&result) {
            return Ok(Vec::new());
        }
        plan.make_new_counters_optional_in(&mut checks, peeks);
        Ok(match decisions_of(self.preview(plan, checks, deadline).await?) {
            Some(SourcedDecisions { acquired, .. }) if acquired.admitted => {
                new.into_iter().filter(|&index| acquired.decisions[index].granted == 0).collect()
            }
            // An existing counter denies the check, so every counter reports its actual state.
            Some(_) => Vec::new(),
            // The rules that fail closed deny the check. The others are not charged, and report their actual state.
            None => new.into_iter().filter(|&index| !plan.fails_open(index)).collect(),
        })
    }
}
