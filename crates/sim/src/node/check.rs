//! Handles clients' checks on a simulated node. A check has one or several limits.

use leasehold_limit::{CommitMode, TokenRequest};
use leasehold_model::{Key, RequestId};
use leasehold_shard::{Acquire, Batch, Command, Demand, LimitSpec, Reply};

use super::Node;
use super::route::RoutedRequest;
use crate::clocks::{MILLI, Time};
use crate::ctx::{Ctx, Message, Verdict};
use crate::net::Endpoint;

/// How long the node retries a check.
const CHECK_TIMEOUT: Time = 1_500 * MILLI;

impl Node {
    /// Routes a client's check. Without an id, leaders may answer from memory.
    pub(crate) fn check(
        &mut self,
        client: usize,
        id: Option<RequestId>,
        costs: &[(Key, u64)],
        ctx: &mut Ctx,
    ) {
        // `Unspecified` commits before it answers.
        let mode = if id.is_some() { CommitMode::Unspecified } else { CommitMode::WriteBehind };
        let spec = |&(key, _): &(Key, u64)| {
            let spec = self.spec(key, &ctx.plan);
            LimitSpec { limit: spec.limit.with_commit_mode(mode), ..spec }
        };
        let demand =
            |(limit, &(key, cost))| Demand { key, limit, ask: TokenRequest::exactly(cost), shadow: false };
        let acquire = Acquire { id, remember_denial: true, demands: (0..).zip(costs).map(demand).collect() };
        let limits = costs.iter().map(spec).collect();
        let batch = Batch { limits, commands: vec![Command::Acquire(acquire)], ..Batch::default() };
        self.route(
            batch,
            CHECK_TIMEOUT,
            id.map_or(RoutedRequest::CheckWithoutId, |id| RoutedRequest::Check(client, id)),
            ctx,
        );
    }

    pub(super) fn check_done(&self, client: usize, id: RequestId, reply: Option<Reply>, ctx: &mut Ctx) {
        let verdict = match reply {
            Some(Reply::Acquired(acquired)) if acquired.admitted => Verdict::Allowed,
            // The owner has put off its decision and recorded nothing under the id, so the client asks again.
            Some(reply) if reply.is_deferred() => Verdict::Unknown,
            Some(Reply::Acquired(_)) => Verdict::OverLimit,
            // The shard is at a limit on stored keys or replies.
            Some(Reply::Refused(_)) => Verdict::ShardFull,
            Some(_) | None => Verdict::Unknown,
        };
        ctx.send(Endpoint::Node(self.id), Endpoint::Client(client), Message::CheckResponse { id, verdict });
    }
}
