//! What became of a request: what each shard's leader remembers under its id, put together. Nothing is charged or recorded.
//!
//! Invariant: a shard that a leader answered for and that remembers nothing had no part in the request, or the retry window
//! is over. It is a look from outside: nothing waits for it, and who doesn't answer in time is counted.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::{Incoming, Refusal};
use leasehold_model::{NodeId, RequestId, ShardId, Stamp};
use leasehold_shard::{Remembered, Reply};
use leasehold_wire::peer::{RecallReply, RecallRequest, RecalledPart};

use crate::context::Context;
use crate::machine::ShardMachine;
use crate::peers::calls;
use crate::peers::survey::Survey;

/// Who doesn't answer within this is left out.
const WITHIN: Duration = Duration::from_secs(1);

/// What is remembered of a request.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recalled {
    /// What each shard answered that had a part in it, by shard.
    pub parts: BTreeMap<ShardId, RecalledPart>,
    /// Shards that no leader answered for: they may have had a part.
    pub unanswered: u64,
}

/// Asks everybody.
pub(crate) async fn gather(context: &Context, id: RequestId) -> Recalled {
    let request = RecallRequest(id);
    let survey = Survey { kind: calls::RECALL, payload: request.encode(), within: WITHIN };
    let own = std::future::ready(of_this_node(&context.runner, request));
    let replies = survey
        .ask_with_own((context.node, &context.transport), context.within_reach(), own, RecallReply::decode)
        .await;
    put_together(replies, context.control().map().shards.len())
}

/// Answers another node.
pub(crate) fn answer(context: &Context, call: Incoming) -> Result<Bytes, Refusal> {
    let request = RecallRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    Ok(of_this_node(&context.runner, request).encode())
}

fn of_this_node(runner: &Runner, RecallRequest(id): RecallRequest) -> RecallReply {
    let mut reply = RecallReply::default();
    for group in runner.groups() {
        // A leader that serves has applied all that was committed before it.
        let Some(shard) = group.shard().filter(|_| runner.is_leader(group)) else { continue };
        let look = |machine: &ShardMachine| {
            let shard = &machine.shard;
            shard.recall(id).and_then(|remembered| part(remembered, shard.last()))
        };
        let Some(part) = runner.with_machine(group, look) else { continue };
        reply.shards.push(shard);
        reply.parts.extend(part.map(|part| (shard, part)));
    }
    reply
}

/// Of what isn't a request for units there is nothing to tell.
fn part(remembered: &Remembered, now: Stamp) -> Option<RecalledPart> {
    let Reply::Acquired(acquired) = &remembered.reply else { return None };
    let counters = u32::try_from(acquired.decisions.len()).unwrap_or(u32::MAX);
    Some(RecalledPart { admitted: acquired.admitted, counters, ago: now.since(remembered.at) })
}

/// Of two that tell of one shard, one has just stopped leading it: what either remembers was committed.
fn put_together(replies: BTreeMap<NodeId, RecallReply>, shards: usize) -> Recalled {
    let mut answered: BTreeSet<ShardId> = BTreeSet::new();
    let mut recalled = Recalled::default();
    for reply in replies.into_values() {
        answered.extend(reply.shards);
        recalled.parts.extend(reply.parts);
    }
    recalled.unanswered = u64::try_from(shards.saturating_sub(answered.len())).unwrap_or(u64::MAX);
    recalled
}

#[cfg(test)]
mod tests {
    use leasehold_model::Nanos;

    use super::*;

    #[test]
    fn a_shard_that_nobody_answers_for_is_counted_and_two_tellers_tell_of_one_part() {
        let part = |admitted| RecalledPart { admitted, counters: 1, ago: Nanos(5) };
        let reply = |shards: &[u32], parts: &[(u32, bool)]| RecallReply {
            shards: shards.iter().copied().map(ShardId).collect(),
            parts: parts.iter().map(|&(shard, admitted)| (ShardId(shard), part(admitted))).collect(),
        };
        let replies = BTreeMap::from([
            (NodeId(1), reply(&[0, 1], &[(1, true)])),
            (NodeId(2), reply(&[1, 2], &[(1, true), (2, false)])),
        ]);
        let parts = BTreeMap::from([(ShardId(1), part(true)), (ShardId(2), part(false))]);
        assert_eq!(put_together(replies, 4), Recalled { parts, unanswered: 1 });
    }
}
