//! A simulated client. It sends a check of one or more counters to a random node, and retries with the same id until it has
//! an answer or its deadline passes. Sometimes it repeats a request that was already answered.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use leasehold_model::{Key, RequestId};

use crate::clocks::{MILLI, SECOND, Time};
use crate::ctx::{Ctx, Event, Message, Verdict};
use crate::net::Endpoint;
use crate::node::group_of;
use crate::plan::FaultKind;

/// Timeouts of one attempt, of which one is picked at random.
const ATTEMPT_TIMEOUTS: [Time; 4] = [900 * MILLI, 900 * MILLI, 900 * MILLI, 4 * SECOND];
/// The deadline of a request once the cluster has recovered from its faults.
const RECOVERED_TIMEOUT: Time = 4 * SECOND;

#[derive(Debug)]
struct Pending {
    costs: Rc<[(Key, u64)]>,
    deadline: Time,
    attempt: u32,
    probe: bool,
    begun: Time,
    /// This repeats a request that was already answered.
    is_repeat: bool,
}

/// A client and its pending requests.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: usize,
    session: u128,
    next: u64,
    pending: BTreeMap<RequestId, Pending>,
}

impl Client {
    #[must_use]
    pub(crate) fn new(id: usize, session: u128) -> Self {
        Self { id, session, next: 0, pending: BTreeMap::new() }
    }

    /// Sends a random request, and schedules the next.
    pub(crate) fn new_request(&mut self, ctx: &mut Ctx) {
        let pause = ctx.rng.between(40, 400) * MILLI;
        ctx.schedule(ctx.now + pause, Event::NewRequest { client: self.id });
        let flood = ctx.plan.has(FaultKind::Flood)
            && ctx.now < ctx.plan.faults_end_at
            && ctx.rng.chance_per_mille(600);
        if flood {
            for _ in 0..ctx.rng.between(1, 8) {
                let key = Key { high: ctx.rng.below(u64::MAX), low: ctx.rng.below(u64::MAX) };
                self.start_request(vec![(key, 1)], false, ctx);
            }
            return;
        }
        // The last two counters are left to the caller that stays within its limit, and to `Self::probe`.
        let keys = ctx.plan.within_limit_key_index();
        let wanted: BTreeSet<usize> = (0..ctx.rng.between(1, 3)).map(|_| ctx.rng.index(keys)).collect();
        // These requests have ids, so each key is charged in one fixed region, whichever node gets the request.
        let costs = wanted
            .into_iter()
            .map(|key| (ctx.plan.key_in_region(key, None), ctx.rng.between(1, 3)))
            .collect();
        self.start_request(costs, false, ctx);
    }

    /// Requests one token of the plan's last counter, the *probe*, which must admit its full rate after recovery.
    pub(crate) fn probe(&mut self, ctx: &mut Ctx) {
        let Some(key) = ctx.plan.keys.last().map(|key| key.key) else { return };
        self.start_request(vec![(key, 1)], true, ctx);
    }

    fn start_request(&mut self, costs: Vec<(Key, u64)>, probe: bool, ctx: &mut Ctx) {
        let id = RequestId { session: self.session, seq: self.next };
        self.next += 1;
        let request_timeout =
            if ctx.is_recovered() { RECOVERED_TIMEOUT } else { ctx.rng.between(1_000, 14_000) * MILLI };
        let deadline = ctx.now + request_timeout;
        let pending =
            Pending { costs: costs.into(), deadline, attempt: 0, probe, begun: ctx.now, is_repeat: false };
        self.pending.insert(id, pending);
        self.attempt(id, ctx);
    }

    fn attempt(&mut self, id: RequestId, ctx: &mut Ctx) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        pending.attempt += 1;
        let node = ctx.rng.index(ctx.plan.nodes);
        let message = Message::Check { id: Some(id), costs: Rc::clone(&pending.costs) };
        ctx.send(Endpoint::Client(self.id), Endpoint::Node(node), message);
        let timeout = if ctx.is_recovered() { ATTEMPT_TIMEOUTS[0] } else { *ctx.rng.pick(&ATTEMPT_TIMEOUTS) };
        ctx.schedule(
            ctx.now + timeout,
            Event::AttemptTimeout { client: self.id, id, attempt: pending.attempt },
        );
    }

    /// Retries an attempt that timed out, or gives up at the deadline.
    pub(crate) fn handle_timeout(&mut self, id: RequestId, attempt: u32, ctx: &mut Ctx) {
        let Some(pending) = self.pending.get(&id).filter(|pending| pending.attempt == attempt) else {
            return;
        };
        if ctx.now < pending.deadline {
            return self.attempt(id, ctx);
        }
        let Some(pending) = self.pending.remove(&id) else { return };
        if !pending.is_repeat {
            ctx.checker.gave_up(id, groups(&pending.costs, ctx));
            ctx.trace(|| format!("client {} gives {} up", self.id, id.seq));
            self.count_after_recovery(&pending, false, ctx);
        }
    }

    pub(crate) fn answered(&mut self, id: RequestId, verdict: Verdict, ctx: &mut Ctx) {
        let Some(pending) = self.pending.get(&id) else { return };
        match verdict {
            Verdict::Allowed | Verdict::OverLimit => {}
            // The attempt's timeout triggers the retry.
            Verdict::Unknown => return,
            Verdict::ShardFull => {
                self.pending.remove(&id);
                return;
            }
        }
        let groups = groups(&pending.costs, ctx);
        ctx.checker.client_answered(id, verdict, groups, ctx.now);
        let Some(pending) = self.pending.remove(&id) else { return };
        if pending.is_repeat {
            return;
        }
        if pending.probe && ctx.is_recovered() {
            ctx.checker.recovery.count_probe(verdict == Verdict::Allowed, pending.begun);
        }
        self.count_after_recovery(&pending, true, ctx);
        if ctx.rng.chance_per_mille(100) && ctx.now < ctx.plan.traffic_ends_at {
            let deadline = ctx.now + 4 * SECOND;
            let repeat = Pending { deadline, attempt: pending.attempt + 1, is_repeat: true, ..pending };
            let attempt = repeat.attempt;
            self.pending.insert(id, repeat);
            let pause = ctx.rng.between(1, 3_000) * MILLI;
            ctx.schedule(ctx.now + pause, Event::AttemptTimeout { client: self.id, id, attempt });
        }
    }

    fn count_after_recovery(&self, pending: &Pending, decided: bool, ctx: &mut Ctx) {
        if pending.begun >= ctx.plan.recovered_at {
            ctx.checker.recovery.count_request(decided);
        }
    }
}

/// The groups that a request may charge. A cost that exceeds one region's share is divided among all shares.
fn groups(costs: &[(Key, u64)], ctx: &Ctx) -> BTreeSet<usize> {
    costs
        .iter()
        .flat_map(|&(key, cost)| ctx.plan.charged_counters(key, cost))
        .map(|key| group_of(key, &ctx.plan))
        .collect()
}
