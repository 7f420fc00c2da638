//! Checks that leases, cached denials or an owner in this process decide without waiting.

use std::slice;

use leasehold_decide::{Authority as _, LeaseSettings, LocalReply};
use leasehold_limit::check::Source;
use leasehold_limit::{Decision, Limit};
use leasehold_model::Key;
use leasehold_shard::{Demand, LimitSpec, Reply};
use smallvec::SmallVec;

use super::decision::{cell_decision, is_retry_time_known};
use super::{LeaseAuthority, limit_of};
use crate::Upstream;
use crate::holder::Spent;

impl<U: Upstream> LeaseAuthority<U> {
    /// Charges every demand, or none. A cached denial or a local owner decides only a lone demand.
    pub(super) fn decide_at_once(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Option<LocalReply> {
        let [demand] = demands else { return self.spend_all(demands, limits, terms) };
        let (spec, terms) = limit_of(demand, limits, terms)?;
        // A `Count` is first tried as an ordinary check. Only an admission stands, because a refused one must be charged.
        let (decision, source) = match self.limit_as_plain_check(demand, spec, terms) {
            Some(check) => {
                self.decide_alone(demand, &check, terms).filter(|(decision, _)| decision.allowed)?
            }
            None => self.decide_alone(demand, spec, terms)?,
        };
        Some(LocalReply::new(decision.allowed || demand.shadow, [(decision, source)]))
    }

    fn decide_alone(
        &self,
        demand: &Demand,
        spec: &LimitSpec,
        terms: &LeaseSettings,
    ) -> Option<(Decision, Source)> {
        let demand = Demand { limit: 0, ..*demand };
        self.spendable_limit(&demand, slice::from_ref(spec), slice::from_ref(terms))
            .and_then(|_| self.spend_one(demand.key, &spec.limit, demand.ask.max))
            .or_else(|| Some((self.ask_local_owner(demand, spec, terms)?, Source::Owner)))
    }

    /// Has an owner in this process decide a check of an unleased counter from memory.
    fn ask_local_owner(&self, demand: Demand, spec: &LimitSpec, terms: &LeaseSettings) -> Option<Decision> {
        let is_local = spec.limit.fits_allowance(demand.ask.max)
            && self.upstream().is_here(demand.key)
            && !terms.has_reserve_or_overshoot()
            && !self.holder.has_cell(demand.key);
        let Reply::Acquired(acquired) = is_local.then(|| self.upstream().check_locally(spec, demand))??
        else {
            return None;
        };
        let is_leasable = self.is_leasable(demand.key, &spec.limit, terms);
        // A leasable key's denial is not final before `Self::check` has retried it.
        let decision =
            acquired.decisions.first().copied().filter(|decision| decision.allowed || !is_leasable)?;
        self.meters.sent_to_owner();
        self.meters.decided(Source::Owner);
        if is_leasable {
            // Lets the wallet lease the key if it has become hot.
            let demands_in_request = 1;
            self.inform_wallet(&demand, (spec, terms), &decision, demands_in_request);
        }
        Some(decision)
    }

    pub(super) fn spend_one(&self, key: Key, limit: &Limit, cost: u64) -> Option<(Decision, Source)> {
        let now = self.holder.now();
        let spent = self.holder.spend(key, cost, now)?;
        let decided = cell_decision(limit, cost, spent)
            .filter(|(decision, _)| decision.allowed || is_retry_time_known(limit, cost))?;
        self.record_spend(key, &spent, now);
        Some(decided)
    }

    fn spend_all(
        &self,
        demands: &[Demand],
        limits: &[LimitSpec],
        terms: &[LeaseSettings],
    ) -> Option<LocalReply> {
        // Peek first: a hot key beside a cold one would otherwise be taken and put back for every request.
        if !demands.iter().all(|demand| self.is_leased(demand, limits, terms)) {
            return None;
        }
        let now = self.holder.now();
        let take = |demand: &Demand| {
            let (spec, _) = self.spendable_limit(demand, limits, terms)?;
            let spent = self.holder.spend(demand.key, demand.ask.max, now)?;
            let Spent::Taken { generation, .. } = spent else { return None };
            Some((cell_decision(&spec.limit, demand.ask.max, spent)?, generation, spent))
        };
        let taken: SmallVec<[_; 2]> = demands.iter().map_while(take).collect();
        if taken.len() < demands.len() {
            for (demand, (_, generation, _)) in demands.iter().zip(taken) {
                self.meters.put_back(demand.ask.max);
                self.holder.put_back(demand.key, demand.ask.max, generation);
            }
            return None;
        }
        for (demand, (.., spent)) in demands.iter().zip(&taken) {
            // This may report the tokens as spent, after which they could not be put back.
            self.record_spend(demand.key, spent, now);
        }
        Some(LocalReply::new(true, taken.iter().map(|(decided, ..)| *decided)))
    }
}
