//! One stripe of a holder: a wallet behind a lock, and the reply channels of its queued requests.
//!
//! A holder spreads its keys over many stripes to reduce lock contention. A `Ticket` identifies a check that
//! is queued in the wallet.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use leasehold_lease::{Answer, Event, LeaseReply, Ticket, Totals, Wallet};
use leasehold_model::{BootTime, Key, Nanos, RequestId};
use leasehold_shard::Settled;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::oneshot;

use super::{LeasePolicy, WaitResult};
use crate::{Grant, LeaseError, UpstreamRequest};

/// The value of `due` when no timer is set.
const NEVER: u64 = u64::MAX;

/// A request that was resent is acknowledged this much later. Its owner would otherwise forget the response while a copy is on
/// its way, and grant that copy a second lease that nobody uses.
const RESENT_ACK_DELAY: Nanos = Nanos::from_secs(2);

pub(crate) type SubLeaseResult = Result<LeaseReply, LeaseError>;

#[derive(Debug)]
pub(super) struct Stripe {
    state: Mutex<StripeState>,
    /// The wallet's next deadline, readable without the lock.
    due: AtomicU64,
}

#[derive(Debug)]
pub(super) struct StripeState {
    pub(super) wallet: Wallet<LeasePolicy>,
    waiting: BTreeMap<Ticket, oneshot::Sender<WaitResult>>,
    /// Queued sub-lease requests. A retry adds a second channel, and both get the response.
    waiting_children: BTreeMap<RequestId, Vec<oneshot::Sender<SubLeaseResult>>>,
    /// When each recently resent request was last sent, by sequence number.
    resent: BTreeMap<u64, BootTime>,
    is_draining: bool,
    has_returned_all: bool,
}

/// The outputs of a wallet operation, to be run after unlocking.
#[derive(Debug, Default)]
pub(super) struct Effects {
    pub(super) replies: Vec<(oneshot::Sender<WaitResult>, WaitResult)>,
    pub(super) sub_lease_replies: Vec<(oneshot::Sender<SubLeaseResult>, SubLeaseResult)>,
    pub(super) asks: Vec<UpstreamRequest>,
    /// The sequence number below which this stripe will retry no request.
    pub(super) settled: Option<Settled>,
    pub(super) fallback_slots: Vec<FallbackSlot>,
    pub(super) has_returned_all: bool,
    /// The wallet's next deadline.
    pub(super) due: Option<BootTime>,
}

/// A fallback slot assigned by an owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FallbackSlot {
    pub(super) key: Key,
    pub(super) number: u16,
    /// The holder may spend one part in this many of the slot's share.
    pub(super) share_divisor: u32,
    pub(super) sent_at: BootTime,
}

impl Stripe {
    pub(super) fn new(wallet: Wallet<LeasePolicy>) -> Self {
        let state = StripeState {
            wallet,
            waiting: BTreeMap::new(),
            waiting_children: BTreeMap::new(),
            resent: BTreeMap::new(),
            is_draining: false,
            has_returned_all: false,
        };
        Self { state: Mutex::new(state), due: AtomicU64::new(NEVER) }
    }

    /// After a change, the caller must collect the effects and call [`Stripe::unlock`].
    pub(super) fn lock(&self) -> MutexGuard<'_, StripeState> {
        self.state.lock()
    }

    pub(super) fn try_lock(&self) -> Option<MutexGuard<'_, StripeState>> {
        self.state.try_lock()
    }

    pub(super) fn unlock(&self, state: MutexGuard<'_, StripeState>) {
        let due = state.wallet.next_deadline().map_or(NEVER, |due| due.0);
        self.due.store(due, Ordering::SeqCst);
    }

    pub(super) fn due(&self) -> BootTime {
        BootTime(self.due.load(Ordering::SeqCst))
    }

    /// The wallet's statistics and key count.
    pub(super) fn totals(&self) -> (Totals, usize) {
        let wallet = &self.state.lock().wallet;
        (wallet.totals(), wallet.keys())
    }

    pub(super) fn has_lost_returns(&self) -> bool {
        self.state.lock().wallet.has_lost_returns()
    }
}

impl StripeState {
    /// Registers the reply channel of a queued request.
    pub(super) fn wait_for(&mut self, ticket: Ticket) -> oneshot::Receiver<WaitResult> {
        let (sender, receiver) = oneshot::channel();
        self.waiting.insert(ticket, sender);
        receiver
    }

    /// Registers the reply channel of a queued sub-lease request. It gets a reply however the wait ends.
    pub(super) fn wait_for_sub_lease(&mut self, id: RequestId) -> oneshot::Receiver<SubLeaseResult> {
        let (sender, receiver) = oneshot::channel();
        self.waiting_children.entry(id).or_default().push(sender);
        receiver
    }

    pub(super) fn cancel_wait(&mut self, key: Key, ticket: Ticket, now: BootTime) {
        if self.waiting.remove(&ticket).is_some() {
            self.wallet.give_up(key, ticket, now);
        }
    }

    pub(super) fn drain(&mut self, now: BootTime) {
        self.is_draining = true;
        self.wallet.return_all(now);
    }

    /// Drains the wallet's events and outgoing requests. `outcome` is the upstream response that caused them, if any.
    pub(super) fn collect_effects(
        &mut self,
        now: BootTime,
        outcome: Option<&Result<Grant, LeaseError>>,
    ) -> Effects {
        let mut effects = Effects::default();
        loop {
            while let Some(event) = self.wallet.poll_event() {
                self.handle_event(event, outcome, &mut effects);
            }
            let Some(outgoing) = self.wallet.poll_request(now) else { break };
            let is_resend = outgoing.again;
            if is_resend {
                self.resent.insert(outgoing.id.seq, now);
            }
            let LeasePolicy { spec, terms } = outgoing.limit;
            effects.asks.push(UpstreamRequest { id: outgoing.id, spec, terms, ask: outgoing.ask });
        }
        if !effects.asks.is_empty() {
            let (session, below) = self.wallet.settled();
            self.resent.retain(|_, sent_at| now.since(*sent_at) < RESENT_ACK_DELAY);
            let below = self.resent.keys().next().map_or(below, |&seq| seq.min(below));
            effects.settled = Some(Settled { session, below });
        }
        if self.is_draining && !self.has_returned_all && self.wallet.is_empty() {
            self.has_returned_all = true;
            effects.has_returned_all = true;
        }
        effects.due = self.wallet.next_deadline();
        effects
    }

    fn handle_event(
        &mut self,
        event: Event,
        outcome: Option<&Result<Grant, LeaseError>>,
        effects: &mut Effects,
    ) {
        match event {
            Event::Answered { ticket, answer } => {
                if let Some(waiting) = self.waiting.remove(&ticket) {
                    effects.replies.push((waiting, wait_result(answer, outcome)));
                }
            }
            Event::Slot { key, slot, sent: sent_at } => {
                let share_divisor =
                    outcome.and_then(|outcome| outcome.as_ref().ok()).map_or(1, |grant| grant.slot_parts);
                effects.fallback_slots.push(FallbackSlot { key, number: slot, share_divisor, sent_at });
            }
            Event::Lent { id, leased } => {
                let leased = leased.ok_or_else(|| {
                    outcome.and_then(|outcome| outcome.err()).unwrap_or(LeaseError::Unreachable)
                });
                let waiting = self.waiting_children.remove(&id).unwrap_or_default();
                effects.sub_lease_replies.extend(waiting.into_iter().map(|waiting| (waiting, leased)));
            }
        }
    }
}

/// Replaces `Undecided` with the upstream's specific error, if there is one.
fn wait_result(answer: Answer, outcome: Option<&Result<Grant, LeaseError>>) -> WaitResult {
    match (answer, outcome) {
        (Answer::Undecided, Some(Err(error))) => Err(*error),
        (answer, _) => Ok(answer),
    }
}
