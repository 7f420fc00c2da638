//! Collects the outstanding leases from all shard leaders.
//!
//! Invariant: each shard is counted once. A shard's checks wait while it is scanned. Shards whose leader does not reply in time are counted
//! as unanswered.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::runner::Runner;
use leasehold_consensus::transport::{Incoming, Refusal};
use leasehold_model::{NodeId, ShardId, TenantId};
use leasehold_shard::{LeaseListing, LeaseStats, ListedLease};
use leasehold_task::spawn_blocking;
use leasehold_wire::peer::{LeasesReply, LeasesRequest};

use crate::context::Context;
use crate::machine::ShardMachine;
use crate::peers::calls;
use crate::peers::fan_out::FanOut;

const TIMEOUT: Duration = Duration::from_secs(1);
/// Caps the leases in one node's reply, so that it fits in one message.
pub(crate) const LEASES_MAX: u32 = 1_000;

/// The outstanding leases, according to the leaders that replied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LeaseReport {
    /// The leases and their shards, most outstanding tokens first.
    pub leases: Vec<(ShardId, ListedLease)>,
    /// Whether the list was truncated.
    pub more: bool,
    /// The totals over all shards whose leader replied.
    pub numbers: LeaseStats,
    /// Shards that no leader answered for.
    pub unanswered: u64,
}

/// Returns the `most` leases with the most outstanding tokens, optionally of one tenant only.
pub(crate) async fn gather(context: &Context, tenant: Option<TenantId>, most: u32) -> LeaseReport {
    let request = LeasesRequest { most: most.min(LEASES_MAX), tenant };
    let fan_out = FanOut { kind: calls::LEASES, payload: request.encode(), within: TIMEOUT };
    let own = local_reply(&context.runner, request);
    let replies = fan_out
        .call_including_self(
            (context.node, &context.transport),
            context.reachable_nodes(),
            own,
            LeasesReply::decode,
        )
        .await;
    let shards = context.control().map().shards.len();
    merge(replies, shards, usize::try_from(most).unwrap_or(usize::MAX))
}

/// Handles a `LEASES` call.
pub(crate) async fn answer(context: Arc<Context>, call: Incoming) -> Result<Bytes, Refusal> {
    let request = LeasesRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
    Ok(local_reply(&context.runner, request).await.encode())
}

/// The scan is linear in the number of leases, so it runs on a blocking thread.
async fn local_reply(runner: &Runner, request: LeasesRequest) -> LeasesReply {
    let runner = runner.clone();
    // This fails only after a panic, which is logged, or during runtime shutdown.
    spawn_blocking(move || read_leases(&runner, request)).await.unwrap_or_default()
}

fn read_leases(runner: &Runner, request: LeasesRequest) -> LeasesReply {
    let most = usize::try_from(request.most.min(LEASES_MAX)).unwrap_or(usize::MAX);
    let mut reply = LeasesReply::default();
    for group in runner.groups() {
        let Some(shard) = group.shard().filter(|_| runner.is_leader(group)) else { continue };
        let found = runner.with_machine(group, |machine: &ShardMachine| {
            let state = &machine.shard;
            (state.list_leases(request.tenant, state.last(), most), state.lease_stats())
        });
        let Some((LeaseListing { leases, more }, stats)) = found else { continue };
        reply.shards.push((shard, stats));
        reply.leases.extend(leases.into_iter().map(|lease| (shard, lease)));
        reply.more |= more;
    }
    reply.more |= keep_largest(&mut reply.leases, most);
    reply
}

/// Keeps the leases with the most outstanding tokens. Returns whether any were dropped.
fn keep_largest(leases: &mut Vec<(ShardId, ListedLease)>, most: usize) -> bool {
    leases.sort_by_key(|(shard, lease)| (Reverse(lease.outstanding()), *shard, lease.key, lease.edge));
    let cut = leases.len() > most;
    leases.truncate(most);
    cut
}

/// Two nodes can report the same shard during a leader change. Either report will do, so the first is used.
fn merge(replies: BTreeMap<NodeId, LeasesReply>, shards: usize, most: usize) -> LeaseReport {
    let mut reported: BTreeMap<ShardId, (NodeId, LeaseStats)> = BTreeMap::new();
    let mut report = LeaseReport::default();
    for (node, reply) in replies {
        for (shard, stats) in reply.shards {
            reported.entry(shard).or_insert((node, stats));
        }
        let is_source = |shard| reported.get(&shard).is_some_and(|(reporter, _)| *reporter == node);
        report.leases.extend(reply.leases.into_iter().filter(|(shard, _)| is_source(*shard)));
        report.more |= reply.more;
    }
    report.more |= keep_largest(&mut report.leases, most);
    report.numbers = reported.values().fold(LeaseStats::default(), |sum, (_, stats)| sum.plus(*stats));
    report.unanswered = u64::try_from(shards.saturating_sub(reported.len())).unwrap_or(u64::MAX);
    report
}

#[cfg(test)]
mod tests;
