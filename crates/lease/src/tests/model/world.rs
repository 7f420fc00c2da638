//! One state of the model: an owner, its holders or a broker and its children, and the messages in flight.
//!
//! Requests are sent as soon as they exist. The search chooses everything else: each participant's actions, and each
//! message's delay, loss, duplication and order.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use crate::{
    Answer, CheckOutcome, EdgeId, Event, LeaseReply, LeaseRequest, Settings, Spend, SubLeaseOutcome,
    TokenSource, Wallet, edge_lifetime,
};
use leasehold_limit::Limit;
use leasehold_model::{BootTime, Key, Nanos, RequestId, Stamp};

use super::bugs::Bug;
use super::meter::Meter;
use super::owner::Owner;

pub(super) const KEY: Key = Key { high: 0, low: 1 };
/// Discrete time.
pub(super) const STEP: Nanos = Nanos::from_millis(100);
/// What every clock shows at first: one step into a window of three.
const START: u64 = 1_000_000_000_000;

/// What a world is made of, and how much of everything may happen in it.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) limit: Limit,
    /// For each node whom it asks: the owner, or another node (then it is that one's child).
    pub(super) parents: Vec<Option<usize>>,
    pub(super) lifetime: Nanos,
    /// How long a holder keeps tokens that it does not spend.
    pub(super) idle: Nanos,
    pub(super) actions_left: ActionCounts,
    /// By how much each node's clock is fast, or slow, in thousandths.
    pub(super) drifts: Vec<i64>,
    /// How fast the shard's clock runs, in the same unit.
    pub(super) shard_drift: i64,
    pub(super) bug: Option<Bug>,
}

/// The remaining budget for each kind of action.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct ActionCounts {
    /// Two requests at once at one node.
    pub(super) bursts: u8,
    pub(super) requests: u8,
    pub(super) exact_checks: u8,
    pub(super) ticks: u8,
    pub(super) losses: u8,
    pub(super) duplicates: u8,
    pub(super) crashes: u8,
    pub(super) failovers: u8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Burst(usize),
    Request(usize),
    ExactCheck,
    Tick,
    Deliver(usize),
    Lose(usize),
    Duplicate(usize),
    Crash(usize),
    FailOver,
}

#[derive(Clone, Debug, Hash)]
struct Node {
    wallet: Wallet<()>,
    parent: Option<usize>,
    incarnation: u128,
    /// Units that it said it handed back, kept by a planted bug until then.
    kept: Vec<(u64, BootTime)>,
    returned: u64,
}

#[derive(Clone, Debug, Hash)]
enum Body {
    Ask(LeaseRequest),
    Leased(LeaseReply),
}

#[derive(Clone, Debug, Hash)]
struct Message {
    /// The node that made the request.
    node: usize,
    incarnation: u128,
    id: RequestId,
    body: Body,
    copies: u8,
    sent: BootTime,
}

#[derive(Clone, Debug)]
pub(super) struct World<'a> {
    setup: &'a Setup,
    now: u64,
    owner: Owner,
    nodes: Vec<Node>,
    in_flight: Vec<Message>,
    meter: Meter,
    /// Responses to children per broker incarnation, so that a replayed one is not metered again.
    lent: BTreeSet<(u128, u128, u64)>,
    actions_left: ActionCounts,
}

impl Node {
    fn new(setup: &Setup, index: usize, incarnation: u128) -> Self {
        let settings = Settings {
            lifetime: setup.lifetime,
            idle: setup.idle,
            round_trip: Nanos::from_millis(1),
            // How long before its parent a sub-lease expires.
            guard: Nanos::from_millis(1),
            ..Settings::default()
        };
        let holder_id =
            (incarnation << 64) + (u128::try_from(index).expect("few") << 32) + (incarnation << 16);
        let wallet = Wallet::new(EdgeId(holder_id), holder_id, settings);
        Self { wallet, parent: setup.parents[index], incarnation, kept: Vec::new(), returned: 0 }
    }

    /// A planted bug: units that it has handed back.
    fn spend_kept(&mut self, now: BootTime) -> bool {
        self.kept.retain(|&(units, until)| units > 0 && now < until);
        self.kept.first_mut().map(|(units, _)| *units -= 1).is_some()
    }
}

impl<'a> World<'a> {
    pub(super) fn new(setup: &'a Setup) -> Self {
        Self {
            setup,
            now: START,
            owner: Owner::new(&setup.limit),
            nodes: (0..setup.parents.len()).map(|index| Node::new(setup, index, 1)).collect(),
            in_flight: Vec::new(),
            meter: Meter::new(&setup.limit),
            lent: BTreeSet::new(),
            actions_left: setup.actions_left,
        }
    }

    /// Whether it went wrong, and how.
    pub(super) fn violation(&self) -> Option<String> {
        if self.meter.overshoot > 0 {
            return Some(format!("{} units beyond the limit", self.meter.overshoot));
        }
        (self.owner.violations() > 0).then(|| "the ledger lost count".to_owned())
    }

    /// Equal for states with the same future behaviour.
    pub(super) fn fingerprint(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        let Self { now, owner, nodes, in_flight, meter, actions_left, .. } = self;
        (now, nodes, in_flight, actions_left).hash(&mut hash);
        meter.hash(&mut hash);
        // Of the answers that the owner and brokers remember, only those matter that may still be asked for.
        let asks = in_flight.iter().filter(|message| matches!(message.body, Body::Ask(_)));
        owner.hash(asks.map(|message| message.id), &mut hash);
        hash.finish()
    }

    /// All that may happen next.
    pub(super) fn choices(&self) -> Vec<Action> {
        let ActionCounts { bursts, requests, exact_checks, ticks, losses, duplicates, crashes, failovers } =
            self.actions_left;
        let nodes = || 0..self.nodes.len();
        let in_flight = || 0..self.in_flight.len();
        let mut choices = Vec::new();
        choices.extend(in_flight().map(Action::Deliver));
        choices.extend(nodes().filter(|_| bursts > 0).map(Action::Burst));
        choices.extend(nodes().filter(|_| requests > 0).map(Action::Request));
        // One that is refused changes nothing.
        let exact_check =
            exact_checks > 0 && self.owner.has_one(&self.setup.limit, KEY, self.stamp(), self.setup.bug);
        choices.extend(exact_check.then_some(Action::ExactCheck));
        choices.extend((ticks > 0).then_some(Action::Tick));
        choices.extend(in_flight().filter(|_| losses > 0).map(Action::Lose));
        choices.extend(
            in_flight()
                .filter(|&index| duplicates > 0 && self.in_flight[index].copies == 1)
                .map(Action::Duplicate),
        );
        choices.extend(nodes().filter(|_| crashes > 0).map(Action::Crash));
        choices.extend((failovers > 0).then_some(Action::FailOver));
        choices
    }

    pub(super) fn act(&mut self, action: Action) {
        match action {
            Action::Burst(node) => {
                self.actions_left.bursts -= 1;
                self.request(node);
                self.request(node);
                self.drain_wallet(node);
            }
            Action::Request(node) => {
                self.actions_left.requests -= 1;
                self.request(node);
                self.drain_wallet(node);
            }
            Action::ExactCheck => {
                self.actions_left.exact_checks -= 1;
                let now = self.stamp();
                if self.owner.exact_check(&self.setup.limit, KEY, now, self.setup.bug) {
                    self.spent(1);
                }
            }
            Action::Tick => {
                self.actions_left.ticks -= 1;
                self.now += STEP.0;
                for node in 0..self.nodes.len() {
                    let now = self.node_clock(node);
                    self.nodes[node].wallet.handle_timeout(now);
                    self.drain_wallet(node);
                }
            }
            Action::Deliver(index) => {
                let message = self.take(index);
                self.deliver(message);
            }
            Action::Lose(index) => {
                self.actions_left.losses -= 1;
                self.take(index);
            }
            Action::Duplicate(index) => {
                self.actions_left.duplicates -= 1;
                self.in_flight[index].copies += 1;
            }
            Action::Crash(node) => {
                self.actions_left.crashes -= 1;
                self.nodes[node] = Node::new(self.setup, node, self.nodes[node].incarnation + 1);
            }
            Action::FailOver => {
                self.actions_left.failovers -= 1;
                self.owner.fail_over(STEP, self.setup.bug);
            }
        }
    }

    /// What a node's clock shows.
    fn node_clock(&self, node: usize) -> BootTime {
        BootTime(self.drifted_clock(self.setup.drifts[node]))
    }

    /// What the owner's clock shows.
    fn stamp(&self) -> Stamp {
        Stamp(self.drifted_clock(self.setup.shard_drift))
    }

    fn drifted_clock(&self, drift: i64) -> u64 {
        let elapsed = i64::try_from(self.now - START).expect("a few steps");
        self.now.checked_add_signed(elapsed * drift / 1_000).expect("far from either end")
    }

    fn spent(&mut self, units: u64) {
        let shard_time = self.owner.shard_time(self.stamp());
        self.meter.spend(units, Stamp(self.now), shard_time);
    }

    /// Checks one token, as a client would.
    fn request(&mut self, node: usize) {
        let now = self.node_clock(node);
        let wallet = &mut self.nodes[node].wallet;
        let spend = wallet.cell(KEY).map(|cell| cell.spend(1, now));
        if let Some(Spend::Taken { low, .. }) = spend {
            if low {
                wallet.handle_low_water(KEY, now);
            }
            return self.spent(1);
        }
        if self.nodes[node].spend_kept(now) {
            return self.spent(1);
        }
        let wallet = &mut self.nodes[node].wallet;
        if wallet.cell(KEY).is_some_and(|cell| cell.refuse(1, now).is_some()) {
            return;
        }
        match wallet.handle_check(KEY, &(), 1, BootTime(u64::MAX), now) {
            CheckOutcome::Answered(Answer::Taken { .. }) => self.spent(1),
            CheckOutcome::Answered(Answer::Denied { .. } | Answer::Undecided)
            | CheckOutcome::Waiting(_)
            | CheckOutcome::NoRoom => {}
        }
    }

    /// Sends what a node has to send, and counts what requests that waited took out of leases.
    fn drain_wallet(&mut self, node: usize) {
        self.answers(node, 0);
        let now = self.node_clock(node);
        while let Some(out) = self.nodes[node].wallet.poll_request(now) {
            let Node { incarnation, returned, kept, .. } = &mut self.nodes[node];
            if self.setup.bug == Some(Bug::KeepAfterReturn) {
                let reported = out.ask.usage.iter().map(|usage| usage.returned_total).sum::<u64>();
                kept.push((reported.saturating_sub(*returned), BootTime(now.0 + STEP.0)));
                *returned = reported.max(*returned);
            }
            let incarnation = *incarnation;
            self.send(Message {
                node,
                incarnation,
                id: out.id,
                body: Body::Ask(out.ask),
                copies: 1,
                sent: now,
            });
        }
    }

    /// What a node's wallet answered. `consumed`: units that the owner consumed for it and that were counted then.
    fn answers(&mut self, node: usize, consumed: u64) {
        let (mut paid, mut from_held) = (0, 0);
        while let Some(event) = self.nodes[node].wallet.poll_event() {
            match event {
                Event::Answered { answer: Answer::Taken { paid: TokenSource::Owner, .. }, .. } => paid += 1,
                Event::Answered { answer: Answer::Taken { paid: TokenSource::Lease, .. }, .. } => {
                    from_held += 1
                }
                Event::Lent { id, leased: Some(leased) } => {
                    paid += leased.sync;
                    self.lent.insert((self.nodes[node].incarnation, id.session, id.seq));
                    self.reply(id, leased);
                }
                Event::Answered { answer: Answer::Denied { .. } | Answer::Undecided, .. }
                | Event::Lent { leased: None, .. }
                | Event::Slot { .. } => {}
            }
        }
        // A broker may add of its own to what the owner consumed for a child.
        let units = from_held + paid.saturating_sub(consumed);
        if units > 0 {
            self.spent(units);
        }
    }

    /// An answer to a child: its session tells whose.
    fn reply(&mut self, id: RequestId, leased: LeaseReply) {
        let index = usize::try_from(id.session >> 32 & 0xffff).expect("few");
        let message = Message {
            node: index,
            incarnation: id.session >> 64,
            id,
            body: Body::Leased(leased),
            copies: 1,
            sent: self.node_clock(index),
        };
        self.send(message);
    }

    fn deliver(&mut self, message: Message) {
        let Message { node, incarnation, id, body, sent, .. } = message;
        match body {
            Body::Ask(ask) => match self.nodes[node].parent {
                None => {
                    let now = self.stamp();
                    let (leased, consumed) = self.owner.ask(&self.setup.limit, id, &ask, now, self.setup.bug);
                    if consumed > 0 {
                        self.spent(consumed);
                    }
                    self.send(Message { node, incarnation, id, body: Body::Leased(leased), copies: 1, sent });
                }
                Some(broker) => self.deliver_to_broker(broker, id, &ask),
            },
            Body::Leased(leased) if self.nodes[node].incarnation == incarnation => {
                self.deliver_lease(node, id, leased, sent)
            }
            Body::Leased(_) => {}
        }
    }

    fn deliver_to_broker(&mut self, broker: usize, id: RequestId, ask: &LeaseRequest) {
        let now = self.node_clock(broker);
        let lent = self.nodes[broker].wallet.handle_child_request(id, ask, &(), BootTime(u64::MAX), now);
        if let SubLeaseOutcome::Answered(leased) = lent {
            // An answer that was remembered moved nothing.
            let fresh = self.lent.insert((self.nodes[broker].incarnation, id.session, id.seq));
            if fresh && leased.sync > 0 {
                self.spent(leased.sync);
            }
            self.reply(id, leased);
        }
        self.drain_wallet(broker);
    }

    fn deliver_lease(&mut self, node: usize, id: RequestId, mut leased: LeaseReply, sent: BootTime) {
        let now = self.node_clock(node);
        if self.setup.bug == Some(Bug::DeadlineFromReceipt) {
            leased.lifetime = Nanos(leased.lifetime.0 + now.since(sent).0 + now.since(sent).0 / 100);
            debug_assert!(edge_lifetime(leased.lifetime) >= now.since(sent), "counted from now");
        }
        if self.nodes[node].wallet.handle_leased(id, &leased, now) {
            self.answers(node, leased.sync);
        }
        self.drain_wallet(node);
    }

    /// Puts a message among those under way, in an order that doesn't depend on history.
    fn send(&mut self, message: Message) {
        let key = |message: &Message| {
            (
                matches!(message.body, Body::Leased(_)),
                message.node,
                message.incarnation,
                message.id.session,
                message.id.seq,
            )
        };
        let index = self.in_flight.partition_point(|other| key(other) < key(&message));
        match self.in_flight.get_mut(index).filter(|other| key(other) == key(&message)) {
            Some(other) => other.copies = (other.copies + 1).min(2),
            None => self.in_flight.insert(index, message),
        }
    }

    fn take(&mut self, index: usize) -> Message {
        let message = self.in_flight[index].clone();
        self.in_flight[index].copies -= 1;
        if self.in_flight[index].copies == 0 {
            self.in_flight.remove(index);
        }
        message
    }
}
