//! A simulated sidecar. It decides requests from its leases, and requests more from a node of its region.
//!
//! Invariant: it times a lease on its own boot clock, from when it sent the request. A crash loses its leases.

use std::rc::Rc;

use leasehold_lease::recall::Notice;
use leasehold_lease::{LeaseReply, Settings};
use leasehold_model::{BootTime, Key, RequestId};

use crate::clocks::{Clocks, SECOND, Time};
use crate::ctx::{Ctx, Event, Message, Rules};
use crate::holder::{CheckResult, Holder, HolderOutput};
use crate::net::Endpoint;
use crate::node::spec;

/// The sidecar moves to another node after this long without a response.
const NODE_TIMEOUT: Time = 3 * SECOND / 2;

/// A sidecar process and its machine.
#[derive(Debug)]
pub(crate) struct Edge {
    pub(crate) id: usize,
    /// Incremented at each start.
    pub(crate) incarnation: u64,
    /// Whether its process runs.
    pub(crate) up: bool,
    /// Its machine's clocks.
    pub(crate) clocks: Clocks,
    holder: Holder,
    rules: Rules,
    node: usize,
    /// The time of the last response, or of the first request since.
    waiting_since: Time,
    is_waiting: bool,
    /// Whether no node has answered since it last left one.
    is_searching: bool,
}

impl Edge {
    /// The sidecar is down until [`Self::start`].
    #[must_use]
    pub(crate) fn new(id: usize, clocks: Clocks) -> Self {
        let holder = Holder::new(0, Settings::default(), None);
        let rules = Rules::default();
        Self {
            id,
            incarnation: 0,
            up: false,
            clocks,
            holder,
            rules,
            node: 0,
            waiting_since: 0,
            is_waiting: false,
            is_searching: false,
        }
    }

    /// Starts a new incarnation, without leases.
    pub(crate) fn start(&mut self, ctx: &mut Ctx) {
        self.incarnation += 1;
        self.up = true;
        self.holder = Holder::new(ctx.rng.session_id(), Settings::default(), None);
        self.rules = Rules::default();
        self.node = self.nearest(ctx);
        (self.waiting_since, self.is_waiting) = (ctx.now, false);
        ctx.trace(|| format!("edge {} starts, life {}", self.id, self.incarnation));
    }

    /// Kills the process.
    pub(crate) fn die(&mut self, ctx: &mut Ctx) {
        self.up = false;
        ctx.trace(|| format!("edge {} is killed", self.id));
    }

    /// Reads the machine's boot clock.
    #[must_use]
    pub(crate) fn boot_time(&self, now: Time) -> BootTime {
        self.clocks.boot_time(now)
    }

    /// Whether a lease with unspent tokens expires between `now` and `then`.
    #[must_use]
    pub(crate) fn has_expiring_tokens(&self, keys: &[Key], now: BootTime, then: BootTime) -> bool {
        self.holder.has_expiring_tokens(keys, now, then)
    }

    fn nearest(&self, ctx: &mut Ctx) -> usize {
        let here = ctx.net.region(Endpoint::Edge(self.id));
        let near: Vec<usize> =
            (0..ctx.plan.nodes).filter(|node| ctx.net.region(Endpoint::Node(*node)) == here).collect();
        if near.is_empty() { ctx.rng.index(ctx.plan.nodes) } else { *ctx.rng.pick(&near) }
    }

    /// Handles an application's check.
    pub(crate) fn handle_check(&mut self, key: usize, cost: u64, ctx: &mut Ctx) {
        let (key, now) = (
            ctx.plan.key_in_region(key, Some(ctx.net.region(Endpoint::Edge(self.id)))),
            self.boot_time(ctx.now),
        );
        let spec = Rc::new(spec(key, &self.rules, &ctx.plan));
        let result = self.holder.check(&spec, key, cost, now, ctx);
        record_result(key, result, ctx);
        self.drive(HolderOutput::default(), ctx);
    }

    /// Handles the response to a lease request.
    pub(crate) fn handle_lease_reply(
        &mut self,
        from: usize,
        id: RequestId,
        leased: Option<&LeaseReply>,
        ctx: &mut Ctx,
    ) {
        if from == self.node {
            (self.waiting_since, self.is_waiting, self.is_searching) = (ctx.now, false, false);
        }
        let now = self.boot_time(ctx.now);
        let mut output = HolderOutput::default();
        self.holder.handle_lease_reply(id, leased, now, &mut output, ctx);
        self.drive(output, ctx);
    }

    /// A notice arrives.
    pub(crate) fn notify(&mut self, notice: Notice, ctx: &mut Ctx) {
        self.holder.handle_notice(notice, self.boot_time(ctx.now));
        self.drive(HolderOutput::default(), ctx);
    }

    /// The wallet's timer fires.
    pub(crate) fn wake(&mut self, ctx: &mut Ctx) {
        if self.holder.wake_at.is_none_or(|at| at > ctx.now) {
            return;
        }
        self.holder.wake_at = None;
        let now = self.boot_time(ctx.now);
        self.holder.run_timers(now);
        self.drive(HolderOutput::default(), ctx);
    }

    /// Requests the rules, and leaves a node that does not respond.
    pub(crate) fn poll(&mut self, ctx: &mut Ctx) {
        let (held, most) = self.holder.key_count_and_max();
        ctx.checker.check_size("keys of a wallet", held, most, ctx.now);
        if self.is_waiting && ctx.now - self.waiting_since >= NODE_TIMEOUT {
            // Like the product, it tries its own region first.
            self.node = if self.is_searching { ctx.rng.index(ctx.plan.nodes) } else { self.nearest(ctx) };
            (self.waiting_since, self.is_waiting, self.is_searching) = (ctx.now, false, true);
            ctx.trace(|| format!("edge {} turns to node {}", self.id, self.node));
            let now = self.boot_time(ctx.now);
            self.holder.connection_lost(now);
            self.drive(HolderOutput::default(), ctx);
        }
        ctx.send(Endpoint::Edge(self.id), Endpoint::Node(self.node), Message::RequestRules);
    }

    /// Handles the rules that a node has sent.
    pub(crate) fn activate_rules(&mut self, rules: Rules, ctx: &mut Ctx) {
        if rules.version <= self.rules.version {
            return;
        }
        self.rules = rules;
        ctx.checker.rules_activated(Endpoint::Edge(self.id), self.incarnation, rules.version, ctx.now);
        let now = self.boot_time(ctx.now);
        self.holder.rules_changed(now);
        self.drive(HolderOutput::default(), ctx);
    }

    fn drive(&mut self, mut output: HolderOutput, ctx: &mut Ctx) {
        let now = self.boot_time(ctx.now);
        self.holder.poll(now, &mut output, ctx);
        output.results.iter().for_each(|&(key, result)| record_result(key, result, ctx));
        for outgoing in output.lease_requests {
            if !self.is_waiting {
                (self.waiting_since, self.is_waiting) = (ctx.now, true);
            }
            let message = Message::RequestLease {
                id: outgoing.id,
                ask: Rc::new(outgoing.ask),
                spec: outgoing.limit,
                settled: self.holder.settled(),
            };
            ctx.send(Endpoint::Edge(self.id), Endpoint::Node(self.node), message);
        }
        self.set_timer(ctx);
    }

    fn set_timer(&mut self, ctx: &mut Ctx) {
        let Some(due) = self.holder.next_deadline() else { return };
        let wait = due.0.saturating_sub(self.boot_time(ctx.now).0) + 1;
        // Allow for a slow clock.
        let at = ctx.now + wait + wait / 900;
        if self.holder.wake_at.is_some_and(|known| known <= at) {
            return;
        }
        self.holder.wake_at = Some(at);
        ctx.schedule(
            at,
            Event::WalletTimer { endpoint: Endpoint::Edge(self.id), incarnation: self.incarnation },
        );
    }
}

fn record_result(key: Key, result: CheckResult, ctx: &mut Ctx) {
    ctx.checker.sidecar_decided(key, result, ctx.now);
    ctx.traffic.decisions += u64::from(result != CheckResult::WaitsForOwner);
    ctx.traffic.refused += u64::from(!matches!(result, CheckResult::WaitsForOwner | CheckResult::Passed));
    // After recovery from all faults, no check should be `Undecided`, that is without a timely answer from
    // its owner.
    match result {
        CheckResult::Passed | CheckResult::Refused(_) | CheckResult::Undecided if ctx.is_recovered() => {
            ctx.checker.recovery.count_request(result != CheckResult::Undecided);
            if result == CheckResult::Undecided {
                ctx.trace(|| "an edge has no answer for a request although it is calm".to_owned());
            }
        }
        CheckResult::Passed
        | CheckResult::Refused(_)
        | CheckResult::Undecided
        | CheckResult::WaitsForOwner
        | CheckResult::WalletFull => {}
    }
}
