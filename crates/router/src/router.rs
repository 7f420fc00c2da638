//! The router of one node: callers start calls here, and the host moves their messages.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use leasehold_control as control;
use leasehold_model::{NodeId, ShardId, TraceContext};
use leasehold_placement::Shards;
use parking_lot::Mutex;

use crate::calls::{Calls, Finished, Kind};
use crate::permits::Permits;
use crate::spread::{ArrivalOrder, Bursts, OpenCharges, RecentRefusals, RecentReports};
use crate::{Group, Host, Message, MessageId, Meters, Request, RequestError, Response, Time};

/// Routes commands to the leaders of their groups. Clones share one router.
pub struct Router<H>(pub(crate) Arc<Shared<H>>);

pub(crate) struct Shared<H> {
    pub(crate) host: H,
    pub(crate) meters: Arc<Meters>,
    pub(crate) calls: Mutex<Calls>,
    /// The counters that refused lately. A request over several shards tries them first.
    pub(crate) recent_refusals: Mutex<RecentRefusals>,
    pub(crate) bursts: Bursts,
    pub(crate) arrival_order: ArrivalOrder,
    /// The requests under several shapers, which take turns.
    pub(crate) shaper_order: ArrivalOrder,
    /// The shards that did not answer their last registration of an id. No request waits for the next.
    pub(crate) failed_registrations: Mutex<BTreeSet<ShardId>>,
    /// For requests that are *spread* over several shards. Further ones are refused as overloaded.
    pub(crate) multi_shard_permits: Permits,
    /// For rollbacks. A rollback that gets no permit is dropped, which wastes its tokens.
    pub(crate) rollback_permits: Permits,
    /// For finding out what a shard charged that did not answer. Separate, so that one failed shard does not crowd out the
    /// rollbacks of healthy ones.
    pub(crate) unknown_outcome_permits: Permits,
    /// For multi-shard checks that fail open to outlive their deadline. Further ones end with it.
    pub(crate) grace_permits: Permits,
    /// For usage reports to outlive their deadline.
    pub(crate) report_permits: Permits,
    pub(crate) recent_reports: Mutex<RecentReports>,
    pub(crate) open_charges: OpenCharges,
    pub(crate) transfer_permits: Permits,
}

/// The control group's reply to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ControlReply {
    /// The reply to the last attempt.
    pub reply: control::Reply,
    /// Whether an earlier attempt may have been applied too.
    pub repeated: bool,
}

impl<H> Clone for Router<H> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<H> fmt::Debug for Router<H> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Router").finish_non_exhaustive()
    }
}

impl<H: Host> Router<H> {
    /// A router without calls, which counts into `meters`.
    pub fn new(host: H, meters: Arc<Meters>) -> Self {
        let calls = Mutex::new(Calls::new(host.node(), host.random(), Arc::clone(&meters)));
        Self(Arc::new(Shared {
            host,
            meters,
            calls,
            recent_refusals: Mutex::default(),
            arrival_order: ArrivalOrder::default(),
            shaper_order: ArrivalOrder::default(),
            failed_registrations: Mutex::default(),
            multi_shard_permits: Permits::default(),
            rollback_permits: Permits::default(),
            unknown_outcome_permits: Permits::default(),
            grace_permits: Permits::default(),
            bursts: Bursts::default(),
            recent_reports: Mutex::default(),
            open_charges: OpenCharges::default(),
            report_permits: Permits::default(),
            transfer_permits: Permits::default(),
        }))
    }

    /// The process that the router runs in.
    #[must_use]
    pub fn host(&self) -> &H {
        &self.0.host
    }

    /// The messages to send now, and when to poll again at the latest. Also poll after [`Host::wake`] and
    /// [`Self::respond`].
    #[must_use]
    pub fn poll(&self) -> (Vec<Message>, Option<Time>) {
        let now = self.host().now();
        self.0.calls.lock().poll(now, |group| self.host().leaders(group))
    }

    /// Delivers the response to a message.
    pub fn respond(&self, id: MessageId, response: Response) {
        let now = self.host().now();
        self.0.calls.lock().respond(id, response, now);
    }

    /// There is a new connection to `node`, so it is tried again at once.
    pub fn reconnected(&self, node: NodeId) {
        self.0.calls.lock().reconnected(node);
    }

    /// Fails all calls and refuses later ones. A call that may have been applied gets an unknown
    /// outcome.
    pub fn stop(&self) {
        self.0.calls.lock().stop();
    }

    /// The node that led a group according to the last response.
    #[must_use]
    pub fn last_leader(&self, group: Group) -> Option<NodeId> {
        self.0.calls.lock().last_leader(group)
    }

    /// How many parts of unanswered requests are being retried to find out what they charged.
    #[must_use]
    pub fn resolving(&self) -> usize {
        self.0.unknown_outcome_permits.taken()
    }

    /// Has the control group apply a command. It is repeated after an unknown outcome.
    ///
    /// # Errors
    /// [`RequestError`] says whether it may have been applied.
    pub async fn command(
        &self,
        command: control::Command,
        deadline: Time,
    ) -> Result<ControlReply, RequestError> {
        let request = Request::Control(Arc::new(command));
        let finished = self.call(Group::Control, Kind::of(&request), request, deadline, None).await?;
        Ok(ControlReply {
            reply: finished.control.ok_or(RequestError::Deadline)?,
            repeated: finished.repeated,
        })
    }

    pub(crate) async fn call(
        &self,
        group: Group,
        kind: Kind,
        request: Request,
        deadline: Time,
        trace: Option<TraceContext>,
    ) -> Result<Finished, RequestError> {
        let (pending, wake) = self.0.calls.lock().start(group, kind, request, deadline, trace);
        if wake {
            self.host().wake();
        }
        pending.await.unwrap_or(Err(RequestError::Deadline))
    }

    /// How keys map to shards, and the cluster's feature level.
    /// Fails with `Forming` until the node belongs to a cluster.
    pub(crate) fn layout(&self) -> Result<(Shards, u32), RequestError> {
        let control = self.host().control();
        Ok((control.layout().ok_or(RequestError::Forming)?.shards, control.feature_level()))
    }

    /// Whether every replica applies operations other than a check, such as `Bind`, and revokes the replies that it rolls back.
    pub(crate) fn supports_request_binding(&self) -> bool {
        self.host().control().feature_level() >= control::FeatureLevels::USAGE_REPORTS
    }
}
