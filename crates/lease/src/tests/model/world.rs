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
use super::meter::OvershootMeter;
use super::owner::Owner;

pub(super) const KEY: Key = Key { high: 0, low: 1 };
/// How far one [`Action::Tick`] advances time.
pub(super) const TICK: Nanos = Nanos::from_millis(100);
/// The initial time of all clocks: one tick into a window that lasts three.
const START: u64 = 1_000_000_000_000;

/// The configuration of one search.
#[derive(Clone, Debug)]
pub(super) struct Setup {
    pub(super) limit: Limit,
    /// The index of each holder's broker, or `None` if it leases from the owner.
    pub(super) broker_of: Vec<Option<usize>>,
    pub(super) lifetime: Nanos,
    /// How long a holder keeps tokens that it does not spend.
    pub(super) return_idle_after: Nanos,
    pub(super) actions_left: ActionCounts,
    /// Positive for a clock that runs fast.
    pub(super) holder_drifts_per_mille: Vec<i64>,
    pub(super) shard_drift_per_mille: i64,
    pub(super) bug: Option<Bug>,
}

/// The remaining budget for each kind of action.
#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct ActionCounts {
    /// Two requests at once at one holder.
    pub(super) request_pairs: u8,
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
    RequestPair(usize),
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
struct Holder {
    wallet: Wallet<()>,
    broker: Option<usize>,
    incarnation: u128,
    /// With [`Bug::KeepAfterReturn`]: tokens reported as returned, and until when it still spends them.
    kept_after_return: Vec<(u64, BootTime)>,
    returned: u64,
}

#[derive(Clone, Debug, Hash)]
enum Body {
    Ask(LeaseRequest),
    Leased(LeaseReply),
}

#[derive(Clone, Debug, Hash)]
struct Message {
    /// The holder that made the request.
    holder: usize,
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
    holders: Vec<Holder>,
    in_flight: Vec<Message>,
    meter: OvershootMeter,
    /// Responses to children per broker incarnation, so that a replayed one is not metered again.
    metered_child_replies: BTreeSet<(u128, u128, u64)>,
    actions_left: ActionCounts,
}

impl Holder {
    fn new(setup: &Setup, index: usize, incarnation: u128) -> Self {
        let settings = Settings {
            lifetime: setup.lifetime,
            idle: setup.return_idle_after,
            round_trip: Nanos::from_millis(1),
            // How long before its parent a sub-lease expires.
            guard: Nanos::from_millis(1),
            ..Settings::default()
        };
        let holder_id =
            (incarnation << 64) + (u128::try_from(index).expect("few") << 32) + (incarnation << 16);
        let wallet = Wallet::new(EdgeId(holder_id), holder_id, settings);
        Self {
            wallet,
            broker: setup.broker_of[index],
            incarnation,
            kept_after_return: Vec::new(),
            returned: 0,
        }
    }

    /// Spends a token that it has already returned, if the planted bug kept any.
    fn spend_kept(&mut self, now: BootTime) -> bool {
        self.kept_after_return.retain(|&(units, until)| units > 0 && now < until);
        self.kept_after_return.first_mut().map(|(units, _)| *units -= 1).is_some()
    }
}

impl<'a> World<'a> {
    pub(super) fn new(setup: &'a Setup) -> Self {
        Self {
            setup,
            now: START,
            owner: Owner::new(&setup.limit),
            holders: (0..setup.broker_of.len()).map(|index| Holder::new(setup, index, 1)).collect(),
            in_flight: Vec::new(),
            meter: OvershootMeter::new(&setup.limit),
            metered_child_replies: BTreeSet::new(),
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
        let Self { now, owner, holders, in_flight, meter, actions_left, .. } = self;
        (now, holders, in_flight, actions_left).hash(&mut hash);
        meter.hash(&mut hash);
        // Of the answers that the owner and brokers remember, only those matter that may still be asked for.
        let asks = in_flight.iter().filter(|message| matches!(message.body, Body::Ask(_)));
        owner.hash(asks.map(|message| message.id), &mut hash);
        hash.finish()
    }

    pub(super) fn possible_actions(&self) -> Vec<Action> {
        let ActionCounts {
            request_pairs,
            requests,
            exact_checks,
            ticks,
            losses,
            duplicates,
            crashes,
            failovers,
        } = self.actions_left;
        let holders = || 0..self.holders.len();
        let in_flight = || 0..self.in_flight.len();
        let mut possible_actions = Vec::new();
        possible_actions.extend(in_flight().map(Action::Deliver));
        possible_actions.extend(holders().filter(|_| request_pairs > 0).map(Action::RequestPair));
        possible_actions.extend(holders().filter(|_| requests > 0).map(Action::Request));
        // A denied exact check changes nothing, so it is not explored.
        let exact_check = exact_checks > 0
            && self.owner.may_admit_one(&self.setup.limit, KEY, self.owner_clock(), self.setup.bug);
        possible_actions.extend(exact_check.then_some(Action::ExactCheck));
        possible_actions.extend((ticks > 0).then_some(Action::Tick));
        possible_actions.extend(in_flight().filter(|_| losses > 0).map(Action::Lose));
        possible_actions.extend(
            in_flight()
                .filter(|&index| duplicates > 0 && self.in_flight[index].copies == 1)
                .map(Action::Duplicate),
        );
        possible_actions.extend(holders().filter(|_| crashes > 0).map(Action::Crash));
        possible_actions.extend((failovers > 0).then_some(Action::FailOver));
        possible_actions
    }

    pub(super) fn act(&mut self, action: Action) {
        match action {
            Action::RequestPair(holder) => {
                self.actions_left.request_pairs -= 1;
                self.request(holder);
                self.request(holder);
                self.drain_wallet(holder);
            }
            Action::Request(holder) => {
                self.actions_left.requests -= 1;
                self.request(holder);
                self.drain_wallet(holder);
            }
            Action::ExactCheck => {
                self.actions_left.exact_checks -= 1;
                let now = self.owner_clock();
                if self.owner.exact_check(&self.setup.limit, KEY, now, self.setup.bug) {
                    self.meter_spend(1);
                }
            }
            Action::Tick => {
                self.actions_left.ticks -= 1;
                self.now += TICK.0;
                for holder in 0..self.holders.len() {
                    let now = self.holder_clock(holder);
                    self.holders[holder].wallet.handle_timeout(now);
                    self.drain_wallet(holder);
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
            Action::Crash(holder) => {
                self.actions_left.crashes -= 1;
                self.holders[holder] = Holder::new(self.setup, holder, self.holders[holder].incarnation + 1);
            }
            Action::FailOver => {
                self.actions_left.failovers -= 1;
                self.owner.fail_over(TICK, self.setup.bug);
            }
        }
    }

    fn holder_clock(&self, holder: usize) -> BootTime {
        BootTime(self.drifted_clock(self.setup.holder_drifts_per_mille[holder]))
    }

    fn owner_clock(&self) -> Stamp {
        Stamp(self.drifted_clock(self.setup.shard_drift_per_mille))
    }

    fn drifted_clock(&self, drift: i64) -> u64 {
        let elapsed = i64::try_from(self.now - START).expect("a few steps");
        self.now.checked_add_signed(elapsed * drift / 1_000).expect("far from either end")
    }

    fn meter_spend(&mut self, units: u64) {
        let shard_time = self.owner.shard_time(self.owner_clock());
        self.meter.spend(units, Stamp(self.now), shard_time);
    }

    /// Checks one token, as a client would.
    fn request(&mut self, holder: usize) {
        let now = self.holder_clock(holder);
        let wallet = &mut self.holders[holder].wallet;
        let spend = wallet.cell(KEY).map(|cell| cell.spend(1, now));
        if let Some(Spend::Taken { low: is_below_low_water, .. }) = spend {
            if is_below_low_water {
                wallet.handle_low_water(KEY, now);
            }
            return self.meter_spend(1);
        }
        if self.holders[holder].spend_kept(now) {
            return self.meter_spend(1);
        }
        let wallet = &mut self.holders[holder].wallet;
        let has_cached_denial = wallet.cell(KEY).is_some_and(|cell| cell.refuse(1, now).is_some());
        if has_cached_denial {
            return;
        }
        match wallet.handle_check(KEY, &(), 1, BootTime(u64::MAX), now) {
            CheckOutcome::Answered(Answer::Taken { .. }) => self.meter_spend(1),
            CheckOutcome::Answered(Answer::Denied { .. } | Answer::Undecided)
            | CheckOutcome::Waiting(_)
            | CheckOutcome::NoRoom => {}
        }
    }

    /// Handles a wallet's events, and sends its lease requests.
    fn drain_wallet(&mut self, holder: usize) {
        self.meter_answers(holder, 0);
        let now = self.holder_clock(holder);
        while let Some(outgoing) = self.holders[holder].wallet.poll_request(now) {
            let Holder { incarnation, returned, kept_after_return, .. } = &mut self.holders[holder];
            if self.setup.bug == Some(Bug::KeepAfterReturn) {
                let reported = outgoing.ask.usage.iter().map(|usage| usage.returned_total).sum::<u64>();
                kept_after_return.push((reported.saturating_sub(*returned), BootTime(now.0 + TICK.0)));
                *returned = reported.max(*returned);
            }
            let incarnation = *incarnation;
            self.send(Message {
                holder,
                incarnation,
                id: outgoing.id,
                body: Body::Ask(outgoing.ask),
                copies: 1,
                sent: now,
            });
        }
    }

    /// Meters the tokens that a wallet gave to waiting requests and children. Those `charged_at_owner` were metered
    /// when the owner charged them.
    fn meter_answers(&mut self, holder: usize, charged_at_owner: u64) {
        let (mut paid, mut from_leases) = (0, 0);
        while let Some(event) = self.holders[holder].wallet.poll_event() {
            match event {
                Event::Answered { answer: Answer::Taken { paid: TokenSource::Owner, .. }, .. } => paid += 1,
                Event::Answered { answer: Answer::Taken { paid: TokenSource::Lease, .. }, .. } => {
                    from_leases += 1
                }
                // A broker answers a child's queued lease request.
                Event::Lent { id, leased: Some(leased) } => {
                    paid += leased.sync;
                    self.metered_child_replies.insert((self.holders[holder].incarnation, id.session, id.seq));
                    self.reply(id, leased);
                }
                Event::Answered { answer: Answer::Denied { .. } | Answer::Undecided, .. }
                | Event::Lent { leased: None, .. }
                | Event::Slot { .. } => {}
            }
        }
        // A broker may add leased tokens to those that the owner charged for a child.
        let units = from_leases + paid.saturating_sub(charged_at_owner);
        if units > 0 {
            self.meter_spend(units);
        }
    }

    /// Sends a broker's reply to the child whose index and incarnation are encoded in the request's session.
    fn reply(&mut self, id: RequestId, leased: LeaseReply) {
        let index = usize::try_from(id.session >> 32 & 0xffff).expect("few");
        let message = Message {
            holder: index,
            incarnation: id.session >> 64,
            id,
            body: Body::Leased(leased),
            copies: 1,
            sent: self.holder_clock(index),
        };
        self.send(message);
    }

    fn deliver(&mut self, message: Message) {
        let Message { holder, incarnation, id, body, sent, .. } = message;
        match body {
            Body::Ask(ask) => match self.holders[holder].broker {
                None => {
                    let now = self.owner_clock();
                    let (leased, charged_at_owner) =
                        self.owner.ask(&self.setup.limit, id, &ask, now, self.setup.bug);
                    if charged_at_owner > 0 {
                        self.meter_spend(charged_at_owner);
                    }
                    self.send(Message {
                        holder,
                        incarnation,
                        id,
                        body: Body::Leased(leased),
                        copies: 1,
                        sent,
                    });
                }
                Some(broker) => self.deliver_to_broker(broker, id, &ask),
            },
            Body::Leased(leased) if self.holders[holder].incarnation == incarnation => {
                self.deliver_lease(holder, id, leased, sent)
            }
            Body::Leased(_) => {}
        }
    }

    fn deliver_to_broker(&mut self, broker: usize, id: RequestId, ask: &LeaseRequest) {
        let now = self.holder_clock(broker);
        let outcome = self.holders[broker].wallet.handle_child_request(id, ask, &(), BootTime(u64::MAX), now);
        if let SubLeaseOutcome::Answered(leased) = outcome {
            // A reply from the broker's cache spends no further tokens.
            let fresh =
                self.metered_child_replies.insert((self.holders[broker].incarnation, id.session, id.seq));
            if fresh && leased.sync > 0 {
                self.meter_spend(leased.sync);
            }
            self.reply(id, leased);
        }
        self.drain_wallet(broker);
    }

    fn deliver_lease(&mut self, holder: usize, id: RequestId, mut leased: LeaseReply, sent: BootTime) {
        let now = self.holder_clock(holder);
        if self.setup.bug == Some(Bug::DeadlineFromReceipt) {
            leased.lifetime = Nanos(leased.lifetime.0 + now.since(sent).0 + now.since(sent).0 / 100);
            debug_assert!(edge_lifetime(leased.lifetime) >= now.since(sent), "counted from now");
        }
        if self.holders[holder].wallet.handle_leased(id, &leased, now) {
            self.meter_answers(holder, leased.sync);
        }
        self.drain_wallet(holder);
    }

    /// Puts a message among those under way, in an order that doesn't depend on history.
    fn send(&mut self, message: Message) {
        let key = |message: &Message| {
            (
                matches!(message.body, Body::Leased(_)),
                message.holder,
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
