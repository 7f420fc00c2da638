//! Recalls: a leader reviews its responses to lease requests, and every node relays the notices to its holders.

use leasehold_lease::recall::Notice;
use leasehold_shard::Reply;

use super::Node;
use crate::ctx::{Asked, Ctx, Message, What};
use crate::holder::Wants;
use crate::net::Place;

impl Node {
    /// Reviews a reply before it leaves.
    pub(super) fn review(&mut self, group: usize, asked: &Asked, reply: &mut Reply, ctx: &mut Ctx) {
        let (What::Shard(command), Reply::Leased(leased)) = (&asked.what, &*reply) else { return };
        let at = leased.at;
        let Some(seat) = self.seats.get_mut(&group) else { return };
        let Some(shard) = seat.machine.shard() else { return };
        shard.review_reply(&mut seat.recalls, &asked.limits, command, reply, at);
        for notice in seat.recalls.take_notices() {
            for node in 0..ctx.plan.nodes {
                ctx.send(Place::Node(self.id), Place::Node(node), Message::Notice(notice));
            }
        }
    }

    /// A notice arrives from a leader.
    pub(crate) fn relay(&mut self, notice: Notice, ctx: &mut Ctx) {
        for notice in self.broker.notify(notice, self.boot(ctx)).into_iter().chain([notice]) {
            if let Notice::Recall { holder, .. } = notice
                && let Some(&edge) = self.edges.get(&holder)
            {
                ctx.send(Place::Node(self.id), Place::Edge(edge), Message::Notice(notice));
            }
        }
        self.poll_broker(Wants::default(), ctx);
    }
}
