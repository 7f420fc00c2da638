//! Looks up a request's outcome by id in the reply caches of all shard leaders. Nothing is charged or recorded.
//!
//! Invariant: if a leader replies without an entry, its shard was not involved or the retry window has passed. No check
//! waits for this. Shards whose leader does not reply in time are counted as unanswered.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::{Incoming, Refusal};
use leasehold_model::{NodeId, RequestId, ShardId, Stamp};
use leasehold_shard::{CachedReply, Reply};
use leasehold_wire::peer::{CachedPart, LookupReply, LookupRequest};

use crate::context::Context;
use crate::machine::ShardMachine;
use crate::peers::calls;
use crate::peers::fan_out::FanOut;

const TIMEOUT: Duration = Duration::from_secs(1);

/// The cached outcome of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RequestOutcome {
    /// The reply of each shard that was involved.
    pub parts: BTreeMap<ShardId, CachedPart>,
    /// The number of shards whose leader did not reply. They may have been involved.
    pub unanswered: u64,
}

/// Queries all reachable nodes.
pub(crate) async fn gather(context: &Context, id: RequestId) -> RequestOutcome {
    let request = LookupRequest(id);
    let fan_out = FanOut { kind: calls::REPLY_LOOKUP, payload: request.encode(), within: TIMEOUT };
    let own = std::future::ready(local_reply(&context.runner, request));
    let replies = fan_out
        .call_including_self(
            (context.node, &context.transport),
            context.reachable_nodes(),
            own,
            LookupReply::decode,
        )
        .await;
    merge(replies, context.control().map().shards.len())
}

/// Looks up a request id in the reply caches of the shards that this node leads.
pub(crate) fn answer(context: &Context, call: Incoming) -> Result<Bytes, Refusal> {
    let request = LookupRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    Ok(local_reply(&context.runner, request).encode())
}

fn local_reply(runner: &Runner, LookupRequest(id): LookupRequest) -> LookupReply {
    let mut reply = LookupReply::default();
    for group in runner.groups() {
        // A serving leader has applied all entries of earlier terms.
        let Some(shard) = group.shard().filter(|_| runner.is_leader(group)) else { continue };
        let lookup = |machine: &ShardMachine| {
            let shard = &machine.shard;
            shard.cached_reply(id).and_then(|cached| part(cached, shard.last()))
        };
        let Some(part) = runner.with_machine(group, lookup) else { continue };
        reply.shards.push(shard);
        reply.parts.extend(part.map(|part| (shard, part)));
    }
    reply
}

/// Only acquires are reported.
fn part(cached: &CachedReply, now: Stamp) -> Option<CachedPart> {
    let Reply::Acquired(acquired) = &cached.reply else { return None };
    let counters = u32::try_from(acquired.decisions.len()).unwrap_or(u32::MAX);
    Some(CachedPart { admitted: acquired.admitted, counters, ago: now.since(cached.at) })
}

/// Two nodes can report the same shard during a leader change. Both report committed state.
fn merge(replies: BTreeMap<NodeId, LookupReply>, shards: usize) -> RequestOutcome {
    let mut answered: BTreeSet<ShardId> = BTreeSet::new();
    let mut outcome = RequestOutcome::default();
    for reply in replies.into_values() {
        answered.extend(reply.shards);
        outcome.parts.extend(reply.parts);
    }
    outcome.unanswered = u64::try_from(shards.saturating_sub(answered.len())).unwrap_or(u64::MAX);
    outcome
}

#[cfg(test)]
mod tests {
    use leasehold_model::Nanos;

    use super::*;

    #[test]
    fn unanswered_shards_are_counted_and_duplicate_reports_are_merged() {
        let part = |admitted| CachedPart { admitted, counters: 1, ago: Nanos(5) };
        let reply = |shards: &[u32], parts: &[(u32, bool)]| LookupReply {
            shards: shards.iter().copied().map(ShardId).collect(),
            parts: parts.iter().map(|&(shard, admitted)| (ShardId(shard), part(admitted))).collect(),
        };
        let replies = BTreeMap::from([
            (NodeId(1), reply(&[0, 1], &[(1, true)])),
            (NodeId(2), reply(&[1, 2], &[(1, true), (2, false)])),
        ]);
        let parts = BTreeMap::from([(ShardId(1), part(true)), (ShardId(2), part(false))]);
        assert_eq!(merge(replies, 4), RequestOutcome { parts, unanswered: 1 });
    }
}
