//! Serves requests for the groups that a simulated node leads. A shard runs the production [`Leader`] over
//! the simulated log.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use leasehold_model::planted::{self, Bug};
use leasehold_router::{self as router, AttemptError, Leader, MessageId, Next, Request, Response, Submitted};
use leasehold_shard::{Batch, Command, Reply};

use super::{CONTROL_GROUP, Node, node_id};
use crate::clocks::SECOND;
use crate::coverage::State;
use crate::ctx::{Ctx, Event, Message};
use crate::log::{Body, Effects, Entry, Proposed, Replica};
use crate::machine::{Machine, Replies};
use crate::net::Endpoint;

/// One Raft replica and its state machine.
#[derive(Debug)]
pub(crate) struct HostedGroup {
    pub(crate) replica: Replica,
    /// The state machine that committed entries are applied to.
    pub(crate) machine: Machine,
    /// The production leader. Each batch is submitted with a *ticket*, here its caller and the batch itself, which
    /// comes back with the replies.
    leader: Leader<(Caller, Arc<Batch>)>,
    /// Commands for the control group, one for each entry.
    commands: VecDeque<(Caller, Arc<leasehold_control::Command>)>,
    in_flight: Option<InFlight>,
    pub(super) entries_since_snapshot: u64,
}

#[derive(Debug)]
struct InFlight {
    index: u64,
    term: u64,
    /// The sender, if the entry is a control command.
    caller: Option<Caller>,
}

/// The sending node, with its message id and incarnation.
pub(crate) type Caller = (usize, (MessageId, u64));

impl HostedGroup {
    pub(super) fn new(replica: Replica, machine: Machine, leader: Leader<(Caller, Arc<Batch>)>) -> Self {
        Self {
            replica,
            machine,
            leader,
            commands: VecDeque::new(),
            in_flight: None,
            entries_since_snapshot: 0,
        }
    }
}

impl Node {
    /// Handles a request addressed to a group's leader.
    pub(crate) fn serve(
        &mut self,
        group: usize,
        request: Request,
        timeout: Duration,
        caller: Caller,
        ctx: &mut Ctx,
    ) {
        let (now, believes_it_leads) = (self.boot_time(ctx), self.leader_hints.get(&group) == Some(&self.id));
        let Some(hosted) = self.hosted_groups.get_mut(&group) else {
            return self.reply(caller, Response::Failed(AttemptError::NotLeader, None), ctx);
        };
        let term = hosted.replica.term();
        // For coverage: a request has reached a leader that does not know that it was replaced.
        if hosted.replica.serves() && ctx.checker.is_deposed(group, term) {
            ctx.checker.reached.note(State::DeposedAsked);
        }
        // Only the holder of the Raft lease may answer.
        if !hosted.replica.holds_lease(now) {
            let is_planted =
                planted::is(Bug::FollowerGrants) || (planted::is(Bug::GossipPicksOwner) && believes_it_leads);
            return match (&request, is_planted.then(|| answer_as_follower(hosted, &request)).flatten()) {
                (Request::Commands(batch), Some(replies)) => {
                    self.finish(group, (caller, Arc::clone(batch)), Ok(replies), ctx)
                }
                _ => self.fail(group, caller, AttemptError::NotLeader, ctx),
            };
        }
        match request {
            Request::Control(command) => hosted.commands.push_back((caller, command)),
            Request::Preview(preview) => {
                let reply = self.with_leader(group, ctx, |leader, replica| {
                    leader.preview(replica, &preview.0, &preview.1)
                });
                ctx.checker.answered_locally(group, term, self.id, ctx.now);
                self.reply(caller, Response::Replies(reply.into_iter().collect()), ctx);
            }
            Request::Commands(batch) => {
                let ticket = (caller, Arc::clone(&batch));
                let submit = |leader: &mut Leader<_>, replica: router::Replica<'_>| {
                    leader.submit(replica, batch, timeout, || ticket.clone())
                };
                let Some(submitted) = self.with_admitting_leader(group, ctx, submit) else { return };
                if let Submitted::Done(replies) = submitted {
                    ctx.checker.answered_locally(group, term, self.id, ctx.now);
                    self.finish(group, ticket, replies, ctx);
                }
            }
        }
        self.drive_leader(group, ctx);
    }

    /// As [`Self::with_leader`], and tells the checker what `work` admits from memory.
    fn with_admitting_leader<R>(
        &mut self,
        group: usize,
        ctx: &mut Ctx,
        work: impl FnOnce(&mut Leader<(Caller, Arc<Batch>)>, router::Replica<'_>) -> R,
    ) -> Option<R> {
        let (result, charges) = self.with_leader(group, ctx, |leader, replica| {
            let before = leader.uncommitted().len();
            (work(leader, replica), leader.uncommitted().get(before..).unwrap_or_default().to_vec())
        })?;
        charges.iter().for_each(|charge| ctx.checker.admitted_from_memory(charge, ctx.now));
        Some(result)
    }

    /// Runs `work` on a shard's leader, if this node serves the shard.
    pub(super) fn with_leader<R>(
        &mut self,
        group: usize,
        ctx: &Ctx,
        work: impl FnOnce(&mut Leader<(Caller, Arc<Batch>)>, router::Replica<'_>) -> R,
    ) -> Option<R> {
        let (now, level) = (self.boot_time(ctx), self.runtime.shared().control.feature_level());
        let hosted = self.hosted_groups.get_mut(&group).filter(|hosted| hosted.replica.holds_lease(now))?;
        let (term, spans_regions) = (hosted.replica.term(), ctx.plan.regions > 1);
        let at = hosted.machine.stamp(term, &self.clocks, ctx.now);
        Some(work(
            &mut hosted.leader,
            router::Replica { shard: hosted.machine.shard()?, term, at, level, spans_regions },
        ))
    }

    /// Proposes the next entry if one is due, and passes on what the leader has produced.
    pub(super) fn drive_leader(&mut self, group: usize, ctx: &mut Ctx) {
        let now = self.boot_time(ctx);
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        if !hosted.replica.holds_lease(now) {
            // The entry in flight may still be committed.
            let is_awaited = group != CONTROL_GROUP && hosted.replica.serves();
            let unknown = hosted.in_flight.take_if(|_| !is_awaited).and_then(|in_flight| in_flight.caller);
            let unsent: Vec<_> = hosted.commands.drain(..).collect();
            if !is_awaited {
                hosted.leader.failed(AttemptError::Unknown);
            }
            hosted.leader.step_down();
            unknown.into_iter().for_each(|caller| self.fail(group, caller, AttemptError::Unknown, ctx));
            unsent.into_iter().for_each(|(caller, _)| self.fail(group, caller, AttemptError::NotLeader, ctx));
        } else if hosted.in_flight.is_none() && !hosted.replica.is_disk_full {
            if let Some((caller, command)) = hosted.commands.pop_front() {
                return self.propose(group, Body::Control((*command).clone()), Some(caller), ctx);
            }
            // The control leader also proposes changes of refill leases.
            if let Some(change) = self.refill.change_to_propose.take_if(|_| group == CONTROL_GROUP) {
                return self.propose(group, Body::Refill(change), None, ctx);
            }
            self.with_admitting_leader(group, ctx, Leader::retry_waiting);
            let refill = self.refill_lease(group, ctx);
            let poll = |leader: &mut Leader<_>, replica: router::Replica<'_>| {
                leader.set_refill(refill(replica.at));
                leader.poll(replica)
            };
            if let Some(Next::Propose(entry)) = self.with_leader(group, ctx, poll) {
                return self.propose(group, Body::Shard(entry), None, ctx);
            }
        }
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        let (finished, notices) = (hosted.leader.take_finished(), hosted.leader.take_notices());
        for transfer in hosted.leader.take_transfers() {
            ctx.schedule(
                ctx.now,
                Event::Transfer {
                    node: self.id,
                    incarnation: self.incarnation,
                    group,
                    transfer: Box::new(transfer),
                },
            );
        }
        for notice in notices {
            (0..ctx.plan.nodes).for_each(|node| {
                ctx.send(Endpoint::Node(self.id), Endpoint::Node(node), Message::Notice(notice))
            });
        }
        finished.into_iter().for_each(|(ticket, replies)| self.finish(group, ticket, replies, ctx));
    }

    /// Lets an idle shard evict its expired state.
    pub(super) fn tick_shard(&mut self, group: usize, ctx: &mut Ctx) {
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        ctx.checker.check_replica(&hosted.machine, hosted.replica.entries(), ctx.now);
        // Stop before the end, so that the replicas converge.
        if ctx.now + SECOND < ctx.plan.end_at && group != CONTROL_GROUP {
            hosted.leader.tick();
            self.drive_leader(group, ctx);
        }
    }

    /// Closes a shard's standing lease. Returns whether there is nothing left to wait for.
    pub(crate) fn close_standing_lease(&mut self, group: usize, ctx: &mut Ctx) -> bool {
        let closed = self.with_leader(group, ctx, Leader::close);
        self.drive_leader(group, ctx);
        closed.unwrap_or(true)
    }

    /// Handles an entry that the local replica has applied.
    pub(super) fn applied(&mut self, group: usize, entry: &Entry, replies: Replies, ctx: &mut Ctx) {
        let level = self.runtime.shared().control.feature_level();
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        let Some(in_flight) = hosted.in_flight.take_if(|in_flight| in_flight.index <= entry.index) else {
            return;
        };
        if (in_flight.index, in_flight.term) != (entry.index, entry.term) {
            return hosted.leader.failed(AttemptError::Unknown);
        }
        ctx.checker.entry_acknowledged(group, entry.index, entry.term);
        match (replies, hosted.machine.shard(), in_flight.caller) {
            (Replies::Shard(replies), Some(shard), _) => {
                hosted.leader.applied(
                    shard,
                    level,
                    replies,
                    leasehold_model::Nanos(ctx.now - entry.proposed.true_time),
                );
            }
            (Replies::Control(reply), _, Some(caller)) => self.reply(caller, Response::Control(reply), ctx),
            _ => {}
        }
    }

    fn propose(&mut self, group: usize, body: Body, caller: Option<Caller>, ctx: &mut Ctx) {
        let now = self.boot_time(ctx);
        let Some(hosted) = self.hosted_groups.get_mut(&group) else { return };
        let term = hosted.replica.term();
        let stamp = hosted.machine.stamp(term, &self.clocks, ctx.now);
        let mut out = Effects::default();
        let proposed = Proposed { true_time: ctx.now, node: self.id, incarnation: self.incarnation };
        match hosted.replica.propose(body, stamp, proposed, now, &mut out) {
            Some(index) => hosted.in_flight = Some(InFlight { index, term, caller }),
            None => hosted.leader.failed(AttemptError::NotLeader),
        }
        self.apply_effects(group, out, ctx);
    }

    fn finish(
        &self,
        group: usize,
        (caller, batch): (Caller, Arc<Batch>),
        replies: Result<Vec<Reply>, AttemptError>,
        ctx: &mut Ctx,
    ) {
        let replies = match replies {
            Ok(replies) => replies,
            Err(error) => return self.fail(group, caller, error, ctx),
        };
        let restored = self.hosted_groups.get(&group).map_or(0, |hosted| hosted.machine.restored_index);
        for (command, reply) in batch.commands.iter().zip(&replies) {
            let id = match command {
                // Like a `Request::Preview`, it grants nothing.
                _ if router::is_query(command) => None,
                Command::Acquire(acquire) => acquire.id,
                Command::Lease(lease) => lease.id,
                Command::Refund(refund) => Some(refund.id),
                Command::Reset(_) => None,
            };
            id.into_iter()
                .for_each(|id| ctx.checker.check_reply((group, self.id), id, reply, restored, ctx.now));
        }
        self.reply(caller, Response::Replies(replies), ctx);
    }

    fn fail(&self, group: usize, caller: Caller, error: AttemptError, ctx: &mut Ctx) {
        let leader = self
            .hosted_groups
            .get(&group)
            .and_then(|hosted| hosted.replica.leader())
            .filter(|leader| *leader != self.id);
        self.reply(caller, Response::Failed(error, leader.map(node_id)), ctx);
    }

    fn reply(&self, (node, call): Caller, response: Response, ctx: &mut Ctx) {
        self.send_to_node(node, Message::RouterResponse { call, response }, ctx);
    }
}

/// Planted bug: answers from the local state without being the leader.
fn answer_as_follower(hosted: &HostedGroup, request: &Request) -> Option<Vec<Reply>> {
    let (Request::Commands(batch), shard) = (request, hosted.machine.shard()?) else { return None };
    let preview = |command: &Command| {
        let Command::Acquire(acquire) = command else { return None };
        Some(shard.preview(&batch.limits, acquire, shard.last()))
    };
    batch.commands.iter().map(preview).collect()
}
