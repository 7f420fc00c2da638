//! Recalls: every node relays the leaders' notices to its holders.

use leasehold_lease::recall::Notice;

use super::Node;
use crate::ctx::{Ctx, Message};
use crate::holder::HolderOutput;
use crate::net::Endpoint;

impl Node {
    /// A notice arrives from a leader.
    pub(crate) fn relay_notice(&mut self, notice: Notice, ctx: &mut Ctx) {
        // `Credit` says that a counter was reset or refunded, which also concerns the leaders of its shares in other
        // regions. `key_high` is the half of its key that all those shares have in common.
        if let Notice::Credit { key_high } = notice
            && ctx.plan.shares.is_some()
        {
            for group in self.hosted_groups.keys().copied().collect::<Vec<_>>() {
                self.with_leader(group, ctx, |leader, replica| leader.credited(replica, key_high));
            }
        }
        for notice in self.broker.handle_notice(notice, self.boot_time(ctx)).into_iter().chain([notice]) {
            if let Notice::Recall { holder, .. } = notice
                && let Some(&edge) = self.edges.get(&holder)
            {
                ctx.send(Endpoint::Node(self.id), Endpoint::Edge(edge), Message::Notice(notice));
            }
        }
        self.poll_broker(HolderOutput::default(), ctx);
    }
}
