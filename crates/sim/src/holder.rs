//! Drives the product's wallet for a simulated sidecar or broker, in place of the I/O code in `client`.
//!
//! Invariant: each token spent from a lease, here or for a sub-lease holder (a *child*), is reported to the checker once.
//! Tokens that the owner charges for waiting requests are known from its log.

use std::collections::BTreeMap;
use std::rc::Rc;

use leasehold_lease::recall::{Notice, RefillSpeed};
use leasehold_lease::{
    Answer, CheckOutcome, EdgeId, Event, LeaseBalance, LeaseId, LeaseReply, LeaseRequest, Outgoing, Settings,
    Spend, SubLeaseOutcome, Ticket, Wallet,
};
use leasehold_limit::RetryAfter;
use leasehold_model::{BootTime, Key, Nanos, RequestId};
use leasehold_shard::{LimitSpec, Settled};

use crate::clocks::Time;
use crate::ctx::Ctx;

/// How long a request waits for its owner. With replicas 120 ms apart and scarce tokens, it can take three attempts of 300
/// ms.
const CHECK_TIMEOUT: Nanos = Nanos::from_secs(4);
/// How long a child's lease request waits. The child then retries.
const CHILD_TIMEOUT: Nanos = Nanos::from_secs(1);

/// A wallet, and the bookkeeping for the invariant checker.
#[derive(Debug)]
pub(crate) struct Holder {
    wallet: Wallet<Rc<LimitSpec>>,
    waiting: BTreeMap<Ticket, (Key, u64)>,
    children: BTreeMap<RequestId, (Key, usize)>,
    child_responses: BTreeMap<RequestId, LeaseReply>,
    /// The key of each recent request, for late responses.
    requested_keys: BTreeMap<RequestId, Key>,
    /// Tokens granted to requests that waited.
    passed: u64,
    /// The node, if this is a broker's wallet.
    broker_of: Option<usize>,
    /// When the wallet's timer fires, in the simulator's time.
    pub(crate) wake_at: Option<Time>,
}

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckResult {
    /// The check was admitted.
    Passed,
    /// The check was denied.
    Refused(RetryAfter),
    /// No owner answered in time.
    Undecided,
    /// The check is queued for the owner's response.
    WaitsForOwner,
    /// The wallet is full. The request would go to the owner directly, which the simulated clients cover.
    WalletFull,
}

/// The output of one step, for the caller to act on.
#[derive(Debug, Default)]
pub(crate) struct HolderOutput {
    pub(crate) lease_requests: Vec<Outgoing<Rc<LimitSpec>>>,
    /// Answers to children, by sidecar.
    pub(crate) child_replies: Vec<(usize, RequestId, LeaseReply)>,
    /// The results of requests that waited.
    pub(crate) results: Vec<(Key, CheckResult)>,
}

impl Holder {
    #[must_use]
    pub(crate) fn new(session: u128, settings: Settings, broker_of: Option<usize>) -> Self {
        Self {
            // `shrinking` sizes the leases of slowly refilling limits by what their counter has left.
            wallet: Wallet::new(EdgeId(session), session, settings)
                .shrinking(|spec: &Rc<LimitSpec>| RefillSpeed::of(&spec.limit))
                .with_lag_tolerance(|spec| &spec.limit),
            waiting: BTreeMap::new(),
            children: BTreeMap::new(),
            child_responses: BTreeMap::new(),
            requested_keys: BTreeMap::new(),
            passed: 0,
            broker_of,
            wake_at: None,
        }
    }

    /// The requests that the wallet will not retry.
    #[must_use]
    pub(crate) fn settled(&self) -> Settled {
        let (session, below) = self.wallet.settled();
        Settled { session, below }
    }

    /// Whether a lease with unspent tokens expires between `now` and `then`.
    #[must_use]
    pub(crate) fn has_expiring_tokens(&self, keys: &[Key], now: BootTime, then: BootTime) -> bool {
        let ends = |balance: LeaseBalance| balance.deadline > now && balance.deadline <= then;
        let has_unspent =
            |balance: &LeaseBalance| balance.granted > balance.spent + balance.returned + balance.lent;
        keys.iter().any(|&key| self.wallet.balances(key).filter(has_unspent).any(ends))
    }

    /// Handles a check of one key.
    pub(crate) fn check(
        &mut self,
        spec: &Rc<LimitSpec>,
        key: Key,
        cost: u64,
        now: BootTime,
        ctx: &mut Ctx,
    ) -> CheckResult {
        let before = self.balances(key);
        let result = self.decide(spec, key, cost, now);
        self.report(key, &before, ctx);
        result
    }

    fn decide(&mut self, spec: &Rc<LimitSpec>, key: Key, cost: u64, now: BootTime) -> CheckResult {
        if let Some(cell) = self.wallet.cell(key) {
            if let Spend::Taken { low, .. } = cell.spend(cost, now) {
                // The lease is running out, so the wallet may request the next one.
                if low {
                    self.wallet.handle_low_water(key, now);
                }
                return CheckResult::Passed;
            }
            if let Some(denial) = cell.refuse(cost, now) {
                return CheckResult::Refused(RetryAfter::In(denial.retry_after));
            }
        }
        let deadline = BootTime(now.0 + CHECK_TIMEOUT.0);
        match self.wallet.handle_check(key, spec, cost, deadline, now) {
            CheckOutcome::Answered(answer) => self.record_answer(cost, &answer),
            CheckOutcome::Waiting(ticket) => {
                self.waiting.insert(ticket, (key, cost));
                CheckResult::WaitsForOwner
            }
            CheckOutcome::NoRoom => CheckResult::WalletFull,
        }
    }

    fn record_answer(&mut self, cost: u64, answer: &Answer) -> CheckResult {
        match answer {
            Answer::Taken { .. } => {
                self.passed += cost;
                CheckResult::Passed
            }
            Answer::Denied { retry_after, .. } => CheckResult::Refused(*retry_after),
            Answer::Undecided => CheckResult::Undecided,
        }
    }

    /// Handles a lease response from the owner or a broker.
    pub(crate) fn handle_lease_reply(
        &mut self,
        id: RequestId,
        leased: Option<&LeaseReply>,
        now: BootTime,
        output: &mut HolderOutput,
        ctx: &mut Ctx,
    ) {
        let Some(key) = self.requested_keys.get(&id).copied() else { return };
        let Some(leased) = leased else { return self.wallet.handle_refused(id, now) };
        let before = self.balances(key);
        // `sync` is the tokens that the owner charged at once for waiting requests, and `sync_lost` counts those whose
        // requests no longer waited.
        let lost = self.wallet.totals().sync_lost;
        let passed = self.passed;
        let was_in_flight = self.wallet.handle_leased(id, leased, now);
        let consumed = self.drain_events(output, ctx);
        let lost = self.wallet.totals().sync_lost - lost;
        let from_owner = if was_in_flight { leased.sync - lost.min(leased.sync) } else { 0 };
        if self.broker_of.is_some() {
            // The checker reads the owner's charges for children from the log. The rest came from this
            // broker's leases.
            ctx.checker.spent_by_broker(key, consumed.saturating_sub(from_owner), ctx.now);
        } else {
            let spent = self.report(key, &before, ctx);
            ctx.checker.check_waiters_paid_for(key, from_owner, spent, self.passed - passed, ctx.now);
        }
    }

    pub(crate) fn has_sub_lease(&self, key: Key, lease: LeaseId) -> bool {
        self.wallet.parent(key, lease).is_some()
    }

    pub(crate) fn handle_child_report(&mut self, reports: &LeaseRequest, now: BootTime) {
        self.wallet.handle_child_report(reports, now);
    }

    /// Handles a child's lease request.
    pub(crate) fn handle_child_request(
        &mut self,
        (edge, id): (usize, RequestId),
        ask: &LeaseRequest,
        spec: &Rc<LimitSpec>,
        now: BootTime,
        output: &mut HolderOutput,
        ctx: &mut Ctx,
    ) {
        let deadline = BootTime(now.0 + CHILD_TIMEOUT.0);
        match self.wallet.handle_child_request(id, ask, spec, deadline, now) {
            SubLeaseOutcome::Answered(leased) => {
                let consumed = self.record_child_response(ask.key, id, leased, ctx);
                ctx.checker.spent_by_broker(ask.key, consumed, ctx.now);
                output.child_replies.push((edge, id, leased));
            }
            SubLeaseOutcome::Waiting => {
                self.children.insert(id, (ask.key, edge));
            }
            SubLeaseOutcome::NoRoom => {}
        }
    }

    /// Forgets the responses that a child has acknowledged.
    pub(crate) fn child_settled(&mut self, settled: Settled) {
        self.wallet.handle_child_settled(settled.session, settled.below);
        let of = |seq| RequestId { session: settled.session, seq };
        let done: Vec<RequestId> =
            self.child_responses.range(of(0)..of(settled.below)).map(|(id, _)| *id).collect();
        for id in done {
            self.child_responses.remove(&id);
        }
    }

    /// Records a response to a child, and returns the tokens charged for its waiting requests. A duplicate counts 0.
    fn record_child_response(&mut self, key: Key, id: RequestId, leased: LeaseReply, ctx: &mut Ctx) -> u64 {
        if self.child_responses.insert(id, leased) == Some(leased) {
            return 0;
        }
        if let Some(sub_lease) = leased.lease {
            let parent = self.wallet.parent(key, sub_lease);
            ctx.checker.sub_leased(key, (sub_lease, parent), leased.granted, self.broker_of.unwrap_or(0));
        }
        leased.sync
    }

    /// Acts on a notice, and returns those for its children.
    pub(crate) fn handle_notice(&mut self, notice: Notice, now: BootTime) -> Vec<Notice> {
        self.wallet.handle_notice(notice, now)
    }

    pub(crate) fn rules_changed(&mut self, now: BootTime) {
        self.wallet.review_limits(|_, _| false, now);
    }

    /// The connection was lost, so every in-flight request must be resent.
    pub(crate) fn connection_lost(&mut self, now: BootTime) {
        self.wallet.handle_all_lost(now);
    }

    /// Runs the wallet's due timers.
    pub(crate) fn run_timers(&mut self, now: BootTime) {
        self.wallet.handle_timeout(now);
    }

    /// Collects the wallet's output. Call it after every other method.
    pub(crate) fn poll(&mut self, now: BootTime, output: &mut HolderOutput, ctx: &mut Ctx) {
        let consumed = self.drain_events(output, ctx);
        debug_assert_eq!(consumed, 0, "children are answered by answers");
        while let Some(outgoing) = self.wallet.poll_request(now) {
            self.requested_keys.insert(outgoing.id, outgoing.ask.key);
            output.lease_requests.push(outgoing);
        }
        while self.requested_keys.len() > 4_096 {
            self.requested_keys.pop_first();
        }
    }

    /// When to call [`Self::run_timers`] next.
    #[must_use]
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.wallet.next_deadline()
    }

    /// The number of keys in the wallet, and its limit on keys.
    #[must_use]
    pub(crate) fn key_count_and_max(&self) -> (usize, usize) {
        (self.wallet.keys(), Settings::default().keys_max)
    }

    /// Handles the wallet's events, and returns the tokens charged for children's waiting requests.
    fn drain_events(&mut self, output: &mut HolderOutput, ctx: &mut Ctx) -> u64 {
        let mut consumed = 0;
        while let Some(event) = self.wallet.poll_event() {
            match event {
                Event::Answered { ticket, answer } => {
                    if let Some((key, cost)) = self.waiting.remove(&ticket) {
                        let result = self.record_answer(cost, &answer);
                        output.results.push((key, result));
                    }
                }
                Event::Lent { id, leased } => {
                    let child = self.children.remove(&id);
                    if let (Some((key, edge)), Some(leased)) = (child, leased) {
                        consumed += self.record_child_response(key, id, leased, ctx);
                        output.child_replies.push((edge, id, leased));
                    }
                }
                // Fallback slots have their own simulation, in `fallback`.
                Event::Slot { .. } => {}
            }
        }
        consumed
    }

    fn balances(&self, key: Key) -> Vec<LeaseBalance> {
        self.wallet.balances(key).collect()
    }

    /// Reports the tokens spent from each lease since `before` to the checker, and returns their sum.
    fn report(&self, key: Key, before: &[LeaseBalance], ctx: &mut Ctx) -> u64 {
        let mut sum = 0;
        for after in self.wallet.balances(key) {
            let spent = before.iter().find(|before| before.id == after.id).map_or(0, |before| before.spent);
            if after.spent > spent {
                ctx.checker.lease_spent(key, after.id, after.spent - spent, ctx.now);
                sum += after.spent - spent;
            }
        }
        sum
    }
}
