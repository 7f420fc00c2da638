//! Previews an acquire on all its shards at once. A verdict stands even if other shards do not answer.

use futures_util::future::{FutureExt as _, join_all};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use leasehold_limit::Operation;
use leasehold_shard::{Acquire, LimitSpec, Refusal, Reply};

use super::has_unsupported_quota_operation;
use super::split::{Outcome, Part, merge_acquired, only_shard, required_parts_pass, split_acquire};
use crate::time::timeout_at;
use crate::{Host, RequestError, Router, Time};

impl<H: Host> Router<H> {
    pub(super) async fn preview_parts(
        &self,
        limits: &[LimitSpec],
        acquire: &Acquire,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let (shards, level) = self.layout()?;
        if has_unsupported_quota_operation(limits, level) {
            return Ok(Reply::Refused(Refusal::Malformed));
        }
        if let Some(shard) = only_shard(acquire.demands.iter().map(|demand| demand.key), shards) {
            return self.preview_shard(shard, limits, acquire, deadline).await;
        }
        let parts = split_acquire(limits, acquire, shards);
        let _permit = self.multi_shard_permit(false)?;
        let mut previews = FuturesUnordered::new();
        for (index, part) in parts.iter().enumerate() {
            let preview = self.preview_shard(part.shard, &part.limits, &part.acquire, deadline);
            previews.push(preview.map(move |reply| (index, reply)));
        }
        let is_usage_query = limits.iter().any(|spec| spec.limit.operation().is_quota_operation());
        let answer_by = self.refusal_deadline(deadline);
        let (mut outcomes, mut is_refused, mut failure) =
            (vec![Outcome::Unanswered; parts.len()], false, None);
        let mut has_verdict = false;
        loop {
            let next = if has_verdict {
                timeout_at(self.host(), answer_by, previews.next()).await.flatten()
            } else {
                previews.next().await
            };
            match next {
                Some((index, Ok(Reply::Acquired(acquired)))) => {
                    is_refused |= !acquired.admitted && !is_usage_query;
                    outcomes[index] = Outcome::Decided(acquired);
                    has_verdict = is_refused || (!is_usage_query && required_parts_pass(&parts, &outcomes));
                }
                Some((_, Ok(other))) => return Ok(other),
                Some((_, Err(error))) => failure = failure.or(Some(error)),
                None => break,
            }
        }
        if let Some(error) = failure.filter(|_| !has_verdict) {
            return Err(error);
        }
        if is_refused && acquire.id.is_none() && self.supports_request_binding() {
            let previews = parts
                .iter()
                .zip(&mut outcomes)
                .map(|(part, outcome)| self.preview_again(part, outcome, answer_by));
            join_all(previews).await;
        }
        Ok(Reply::Acquired(merge_acquired(&parts, &outcomes)))
    }

    /// Previews a part of a refused request again, if its decisions do not tell what its counters have without the charge.
    async fn preview_again(&self, part: &Part, outcome: &mut Outcome, deadline: Time) {
        if !matches!(outcome, Outcome::Decided(acquired) if !part.demands_to_reread(acquired).is_empty()) {
            return;
        }
        if let Ok(Reply::Acquired(acquired)) = self.preview_as_refused(part, deadline).await {
            *outcome = Outcome::Uncharged(acquired);
        }
    }

    /// Previews a part of a request that another shard has refused.
    pub(super) async fn preview_as_refused(
        &self,
        part: &Part,
        deadline: Time,
    ) -> Result<Reply, RequestError> {
        let (mut limits, mut acquire) = (part.limits.clone(), part.acquire.clone());
        if self.supports_request_binding() {
            acquire.id = None;
            acquire.append_digest(&mut limits, Operation::BindRefused, 0);
        }
        self.preview_once(part.shard, &limits, &acquire, deadline).await
    }
}
