//! Hands requests to the product's router, and carries its messages over the simulated network.

use std::time::Duration;

use leasehold_model::{NodeId, RequestId, ShardId};
use leasehold_router::{self as router, Group, Leaders, MessageId, Response};
use leasehold_shard::{Batch, Command, Transfer};

use super::Node;
use crate::clocks::{SECOND, Time};
use crate::ctx::{Ctx, Event, Message};
use crate::net::Endpoint;

/// How long an operator's command is tried.
const OPERATOR_TIMEOUT: Time = 3 * SECOND;

/// Identifies a request that was handed to the router, so that its reply reaches the sender.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum RoutedRequest {
    /// A client's check under its own id.
    Check(usize, RequestId),
    /// A check without an id. Only the checker cares about its answer.
    CheckWithoutId,
    /// A sidecar's lease request.
    Lease(usize, RequestId),
    /// The owner's part of a sidecar's lease request that this node has brokered.
    LeaseReports(RequestId),
    /// This node's own lease request, as a broker.
    BrokerLease(RequestId),
}

/// Groups are numbered from the control group, 0.
pub(super) fn group_index(group: Group) -> usize {
    match group {
        Group::Control => 0,
        Group::Shard(ShardId(shard)) => usize::try_from(shard).unwrap_or(0) + 1,
    }
}

pub(crate) fn node_id(node: usize) -> NodeId {
    NodeId(u64::try_from(node).unwrap_or(u64::MAX) + 1)
}

impl Node {
    /// Routes a batch. A lease request that is already in progress is not routed again.
    pub(super) fn route(&mut self, batch: Batch, timeout_ns: Time, routed: RoutedRequest, ctx: &mut Ctx) {
        let is_lease = matches!(batch.commands[..], [Command::Lease(_)]);
        if is_lease && !self.pending_lease_requests.insert(routed) {
            return;
        }
        let (router, deadline) = (self.runtime.router.clone(), self.deadline(timeout_ns, ctx));
        let request = if let RoutedRequest::Check(_, id) = routed { Some(id) } else { None };
        let task = async move {
            let replies = router.propose(batch, deadline).await;
            router.host().shared().finished.push((routed, replies));
        };
        self.runtime.spawn(request, Box::pin(task));
        self.drive(ctx);
    }

    /// Carries out a transfer that the leader of `group` has started.
    pub(crate) fn transfer(&mut self, group: usize, transfer: Transfer, ctx: &mut Ctx) {
        let router = self.runtime.router.clone();
        let task = async move {
            let reply = router.transfer(&transfer).await;
            router.host().shared().transferred.push((group, transfer, reply));
        };
        self.runtime.spawn(None, Box::pin(task));
        self.drive(ctx);
    }

    /// Submits an operator's command to the control group.
    pub(crate) fn submit_control_command(&mut self, command: leasehold_control::Command, ctx: &mut Ctx) {
        let (router, deadline) = (self.runtime.router.clone(), self.deadline(OPERATOR_TIMEOUT, ctx));
        self.runtime.spawn(None, Box::pin(async move { _ = router.command(command, deadline).await }));
        self.drive(ctx);
    }

    /// A response arrives, or a message has timed out.
    pub(crate) fn handle_router_response(&mut self, id: MessageId, response: Response, ctx: &mut Ctx) {
        if self.awaited.remove(&id) {
            self.runtime.shared().now = self.deadline(0, ctx);
            self.runtime.router.respond(id, response);
            self.drive(ctx);
        }
    }

    /// The router's timer fires.
    pub(crate) fn wake_router(&mut self, ctx: &mut Ctx) {
        if self.router_due.take_if(|due| *due <= ctx.now).is_some() {
            self.drive(ctx);
        }
    }

    fn deadline(&self, timeout_ns: Time, ctx: &Ctx) -> router::Time {
        router::Time(self.clocks.monotonic(ctx.now) + timeout_ns)
    }

    /// Runs the router until it waits, and acts on what it has produced.
    fn drive(&mut self, ctx: &mut Ctx) {
        let now = self.deadline(0, ctx);
        let leaders = (0..self.groups.len()).map(|group| self.leaders(group, ctx)).collect();
        {
            let mut shared = self.runtime.shared();
            (shared.now, shared.leaders) = (now, leaders);
        }
        // The first poll finishes the calls that are due, the tasks start others, and the second poll sends those.
        let (mut messages, _) = self.runtime.router.poll();
        let sleep_ends = self.runtime.run();
        let (more, due) = self.runtime.router.poll();
        messages.extend(more);
        messages.into_iter().for_each(|message| self.send(message, ctx));
        if let Some(due) = due.into_iter().chain(sleep_ends).min() {
            let at = after(ctx.now, due.since(now));
            if self.router_due.is_none_or(|known| at < known) {
                self.router_due = Some(at);
                ctx.schedule(at, Event::RouterTimer { node: self.id, incarnation: self.incarnation });
            }
        }
        let (finished, lost_rollbacks) = {
            let mut shared = self.runtime.shared();
            (std::mem::take(&mut shared.finished), std::mem::take(&mut shared.lost_rollbacks))
        };
        lost_rollbacks.into_iter().for_each(|id| ctx.checker.lost_rollback(id));
        let transferred = std::mem::take(&mut self.runtime.shared().transferred);
        for (group, transfer, reply) in transferred {
            self.with_leader(group, ctx, |leader, replica| {
                leader.transferred(replica, &transfer, reply.as_ref())
            });
            self.drive_leader(group, ctx);
        }
        for (routed, replies) in finished {
            self.pending_lease_requests.remove(&routed);
            let reply = replies.ok().and_then(|mut replies| replies.pop());
            match routed {
                RoutedRequest::Check(client, id) => self.check_done(client, id, reply, ctx),
                RoutedRequest::CheckWithoutId | RoutedRequest::LeaseReports(_) => {}
                RoutedRequest::Lease(edge, id) => self.lease_done(edge, id, reply, ctx),
                RoutedRequest::BrokerLease(id) => self.broker_lease_done(id, reply, ctx),
            }
        }
    }

    fn leaders(&self, group: usize, ctx: &Ctx) -> Leaders {
        if self
            .hosted_groups
            .get(&group)
            .is_some_and(|hosted| hosted.replica.holds_lease(self.boot_time(ctx)))
        {
            return Leaders::Here;
        }
        let followed = self.leader(group).filter(|leader| *leader != self.id).map(node_id);
        Leaders::Elsewhere { followed, others: self.groups[group].iter().copied().map(node_id).collect() }
    }

    fn send(
        &mut self,
        router::Message { id, to, group, request, timeout, .. }: router::Message,
        ctx: &mut Ctx,
    ) {
        self.awaited.insert(id);
        ctx.schedule(
            after(ctx.now, timeout),
            Event::RouterRequestTimeout { node: self.id, incarnation: self.incarnation, id },
        );
        let to = usize::try_from(to.0 - 1).unwrap_or(0);
        self.send_to_node(
            to,
            Message::RouterRequest {
                call: (id, self.incarnation),
                group: group_index(group),
                request,
                timeout,
            },
            ctx,
        );
    }

    /// A message to this node itself bypasses the network.
    pub(super) fn send_to_node(&self, to: usize, message: Message, ctx: &mut Ctx) {
        let (from, to) = (Endpoint::Node(self.id), Endpoint::Node(to));
        if from == to {
            ctx.schedule(ctx.now, Event::Deliver { from, to, message });
        } else {
            ctx.send(from, to, message);
        }
    }
}

/// When `wait` has surely passed on a node's clock, which may be slow.
fn after(now: Time, wait: Duration) -> Time {
    let wait = u64::try_from(wait.as_nanos()).unwrap_or(u64::MAX / 4);
    now + wait + wait / 900 + 1
}
