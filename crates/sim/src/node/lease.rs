//! Sidecars' lease requests. The node forwards them to the owner, or sub-leases as a broker if the owner is in another
//! region.

use std::rc::Rc;

use leasehold_lease::{LeaseReply, LeaseRequest, LeaseRoute};
use leasehold_model::RequestId;
use leasehold_shard::{Batch, Command, LeaseCommand, LimitSpec, Reply, Settled};

use super::route::RoutedRequest;
use super::{Node, group_of};
use crate::clocks::{SECOND, Time};
use crate::ctx::{Ctx, Event, Message};
use crate::holder::HolderOutput;
use crate::net::Endpoint;

/// How long the node tries a request. The sidecar then retries.
const LEASE_TIMEOUT: Time = SECOND;

impl Node {
    /// Handles a sidecar's lease request.
    pub(crate) fn handle_lease_request(
        &mut self,
        edge: usize,
        id: RequestId,
        ask: &Rc<LeaseRequest>,
        spec: &Rc<LimitSpec>,
        settled: Settled,
        ctx: &mut Ctx,
    ) {
        let group = group_of(ask.key, &ctx.plan);
        let here = ctx.net.region(Endpoint::Node(self.id));
        let leader = self.leader(group);
        let is_cross_region = leader.is_some_and(|leader| ctx.net.region(Endpoint::Node(leader)) != here);
        self.edges.insert(ask.edge, edge);
        self.broker.child_settled(settled);
        self.lease_refusals.retain(|id, _| id.session != settled.session || id.seq >= settled.below);
        if let Some(&refusal) = self.lease_refusals.get(&id) {
            return self.lease_done(edge, id, Some(Reply::Leased(refusal)), ctx);
        }
        let LeaseRoute { is_brokered, other_reports } =
            ask.route(|lease| self.broker.has_sub_lease(ask.key, lease), || is_cross_region);
        let (now, mut output) = (self.boot_time(ctx), HolderOutput::default());
        if is_brokered {
            if let Some(reports) = other_reports {
                let reports = Batch::of_lease(id, LimitSpec::clone(spec), reports, None);
                self.route(reports, LEASE_TIMEOUT, RoutedRequest::LeaseReports(id), ctx);
            }
            self.broker.handle_child_request((edge, id), ask, spec, now, &mut output, ctx);
            self.poll_broker(output, ctx);
        } else {
            if let Some(reports) = other_reports {
                self.broker.handle_child_report(&reports, now);
                self.poll_broker(output, ctx);
            }
            self.route(
                batch(id, (**ask).clone(), spec, settled),
                LEASE_TIMEOUT,
                RoutedRequest::Lease(edge, id),
                ctx,
            );
        }
    }

    pub(super) fn lease_done(&mut self, edge: usize, id: RequestId, answer: Option<Reply>, ctx: &mut Ctx) {
        let leased = match answer {
            Some(Reply::Leased(leased)) => Some(leased),
            Some(Reply::Refused(_)) => None,
            // The outcome is unknown, and the sidecar will retry.
            Some(_) | None => return,
        };
        if let Some(refusal @ LeaseReply { granted: 0, sync: 0, .. }) = leased {
            self.lease_refusals.insert(id, refusal);
        }
        ctx.send(Endpoint::Node(self.id), Endpoint::Edge(edge), Message::LeaseResponse { id, leased });
    }

    /// Handles the response to this node's own lease request as a broker.
    pub(super) fn broker_lease_done(&mut self, id: RequestId, answer: Option<Reply>, ctx: &mut Ctx) {
        let leased = match answer {
            Some(Reply::Leased(leased)) => Some(leased),
            Some(Reply::Refused(_)) => None,
            Some(_) | None => return,
        };
        let now = self.boot_time(ctx);
        let mut output = HolderOutput::default();
        self.broker.handle_lease_reply(id, leased.as_ref(), now, &mut output, ctx);
        self.poll_broker(output, ctx);
    }

    /// The wallet's timer fires.
    pub(crate) fn wake_broker(&mut self, ctx: &mut Ctx) {
        if self.broker.wake_at.is_none_or(|at| at > ctx.now) {
            return;
        }
        let now = self.boot_time(ctx);
        self.broker.wake_at = None;
        self.broker.run_timers(now);
        self.poll_broker(HolderOutput::default(), ctx);
    }

    pub(super) fn poll_broker(&mut self, mut output: HolderOutput, ctx: &mut Ctx) {
        let now = self.boot_time(ctx);
        self.broker.poll(now, &mut output, ctx);
        for (edge, id, leased) in output.child_replies {
            let message = Message::LeaseResponse { id, leased: Some(leased) };
            ctx.send(Endpoint::Node(self.id), Endpoint::Edge(edge), message);
        }
        for outgoing in output.lease_requests {
            let batch = batch(outgoing.id, outgoing.ask, &outgoing.limit, self.broker.settled());
            self.route(batch, LEASE_TIMEOUT, RoutedRequest::BrokerLease(outgoing.id), ctx);
        }
        self.set_timer(ctx);
    }

    fn set_timer(&mut self, ctx: &mut Ctx) {
        let Some(due) = self.broker.next_deadline() else { return };
        let wait = due.0.saturating_sub(self.boot_time(ctx).0) + 1;
        // Allow for a slow clock.
        let at = ctx.now + wait + wait / 900;
        if self.broker.wake_at.is_some_and(|known| known <= at) {
            return;
        }
        self.broker.wake_at = Some(at);
        ctx.schedule(
            at,
            Event::WalletTimer { endpoint: Endpoint::Node(self.id), incarnation: self.incarnation },
        );
    }
}

fn batch(id: RequestId, ask: LeaseRequest, spec: &LimitSpec, settled: Settled) -> Batch {
    let commands = vec![Command::Lease(LeaseCommand { id: Some(id), limit: 0, ask })];
    Batch { limits: vec![spec.clone()], commands, settled: vec![settled], bounds: None }
}
