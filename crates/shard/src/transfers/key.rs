//! The transfers of one counter: when to start them, to which regions, and for how much.
//!
//! Invariant: all transfers in progress draw on one [`TransferableUsage`], the record of how much usage may
//! move to other regions. It is replaced by a newer one only while it still covers them, so no
//! usage is moved twice.
//!
//! A transfer charges another region's share, and then *credits* this one by lowering its usage. A share
//! *earns* tokens by refill, and a bucket's share is *small* if it holds at most three. The `Outbox` has the
//! transfers to send, and a `Link` for each region with its reachability and latency.

use std::cmp::Reverse;

use leasehold_lease::recall::RefillSpeed;
use leasehold_limit::{
    Algorithm, CommitMode, Decision, Limit, Operation, RegionShare, Surplus, TokenRequest, TransferableUsage,
};
use leasehold_model::planted::shares::{self as planted, Bug};
use leasehold_model::{Key, Nanos, RefillRate, Stamp};

use super::peer::{
    LONG_RETRY_TIME, Link, PendingTransfer, REPLY_OVERDUE_AFTER, RemoteShare, TRANSFER_RETRY_DELAY,
};
use super::{Outbox, PRUNE_INTERVAL, Transfer};
use crate::{LimitSpec, Reply};

/// Until a request is denied, a transfer moves at least one part in this many of the share. A share that is low because of
/// its leases would otherwise send one for every report.
const TRANSFER_MIN_DIVISOR: u64 = 8;
/// A share that refills quickly is not asked for less than it earns in this time.
const GATHER_FOR: Nanos = Nanos::from_millis(150);
/// A share is low with at most one part in this many left.
const LOW_DIVISOR: u64 = 4;
/// A denial for longer than [`LONG_RETRY_TIME`] is verified in the background if it rests on a reply older than this.
const VERIFY_AFTER: Nanos = Nanos::from_millis(250);

/// Denials at most this far apart are taken for retries of one request, which `Retry-After: 1` causes.
const RETRIES_WITHIN: Nanos = Nanos::from_secs(3);

/// A counter that has used half of its share.
#[derive(Clone, Debug)]
pub(super) struct TrackedShare {
    /// The limit of this region's share.
    pub(super) spec: LimitSpec,
    peers: Vec<RemoteShare>,
    /// What a share without a reply yet is taken to have left, for `remaining`.
    assumed_left: u64,
    movable: Option<TransferableUsage>,
    charged: Option<Charged>,
    /// Tokens that a small share has earned or received and had no room for. `None` for a larger share.
    pub(super) surplus: Option<Surplus>,
    /// How often the share was credited. A waiting request can expect more while this grows.
    credits: u64,
    used_at: Stamp,
    /// Whether the last use of the counter was a request here, and not another region's transfer.
    is_used_here: bool,
    shortage: Option<Shortage>,
    /// Until when holders may have cached a denial.
    denied_until: Stamp,
}

/// The latest run of requests that needed more than the share had.
#[derive(Clone, Copy, Debug)]
struct Shortage {
    first: Stamp,
    last: Stamp,
}

/// Units that other regions were charged and this one is not credited yet.
#[derive(Clone, Copy, Debug)]
struct Charged {
    units: u64,
    /// When the first of them was requested.
    since: Stamp,
}

/// The counter after a reply.
#[derive(Clone, Copy, Debug)]
pub(super) struct ShareBalance {
    pub(super) left: u64,
    /// The units that a denied request needs.
    pub(super) need: Option<u64>,
    pub(super) at: Stamp,
}

impl TrackedShare {
    pub(super) fn new(spec: &LimitSpec, share: RegionShare, assumed_left: u64, at: Stamp) -> Self {
        // Transfers must not inherit the settings of one request, such as its operation.
        let limit = spec.limit.stored().with_commit_mode(CommitMode::Unspecified);
        let others = share.all().filter(|other| *other != share);
        let peer = |other: RegionShare| {
            Some(RemoteShare {
                region: other.region(),
                limit: limit.clone().with_region_share(other)?,
                last_reply: None,
                may_have_gained: false,
                pending: None,
            })
        };
        Self {
            peers: others.filter_map(peer).collect(),
            surplus: limit.surplus(at),
            spec: LimitSpec { limit, ..*spec },
            assumed_left,
            movable: None,
            charged: None,
            credits: 0,
            used_at: Stamp::ZERO,
            is_used_here: false,
            shortage: None,
            denied_until: Stamp::ZERO,
        }
    }

    /// The rate has changed by `at`. Until then, the movable usage refills at the higher of the two.
    pub(super) fn set_refill_rate(&mut self, rate: RefillRate, at: Stamp) {
        let faster = self.spec.limit.clone().with_refill_rate(rate.max(self.spec.limit.refill_rate()));
        if let Some(movable) = &mut self.movable {
            faster.take_movable(movable, at, 0);
        }
        self.spec.limit = faster.with_refill_rate(rate);
        self.surplus = self.spec.limit.surplus(at);
        for peer in &mut self.peers {
            peer.limit = peer.limit.clone().with_refill_rate(rate);
        }
    }

    /// Notes a request.
    pub(super) fn note_request(&mut self, balance: ShareBalance) {
        (self.used_at, self.is_used_here) = (balance.at, true);
        if balance.need.is_some() {
            let run = self.shortage.filter(|shortage| balance.at.since(shortage.last) <= RETRIES_WITHIN);
            self.shortage =
                Some(Shortage { first: run.map_or(balance.at, |run| run.first), last: balance.at });
        }
    }

    /// Starts the transfers that the counter needs. `movable` is its usage now, if that is known.
    pub(super) fn start_needed_transfers(
        &mut self,
        key: Key,
        balance: ShareBalance,
        outbox: &mut Outbox,
        movable: impl FnOnce() -> Option<TransferableUsage>,
    ) {
        for peer in &mut self.peers {
            // Its end was never reported.
            peer.pending.take_if(|pending| balance.at.since(pending.sent) > Transfer::TIMEOUT);
        }
        if balance.need.is_none() && balance.left > self.spec.limit.cap() / 2 {
            return;
        }
        let givers = self.givers(balance, outbox);
        if !givers.is_empty()
            && let Some(movable) = movable()
        {
            self.transfer(key, balance, givers, movable, outbox);
        }
        self.probe(key, balance, outbox);
    }

    /// Notes that another region took tokens. A small share leaves the rest to it, or both would pull them back and forth.
    pub(super) const fn note_tokens_given(&mut self) {
        self.is_used_here = false;
    }

    /// Whether another region has earned a token that this one may soon need. A small share is full soon after, and
    /// would waste its refill until the next request.
    pub(super) fn wants_top_up(&self, at: Stamp) -> bool {
        let is_in_demand = match self.surplus {
            Some(_) => self.is_used_here && self.is_recent(self.used_at, at),
            None => self.spec.limit.is_shared_bucket() && self.was_short(at),
        };
        is_in_demand && self.peers.iter().any(|peer| peer.pending.is_none() && peer.left(at) > Some(0))
    }

    /// Whether to fetch a unit for the surplus although the share is full.
    pub(super) fn wants_spare_token(&self, at: Stamp) -> bool {
        self.surplus.is_some() && self.is_used_here && self.was_short(at)
    }

    fn was_short(&self, at: Stamp) -> bool {
        self.shortage.is_some_and(|shortage| self.is_recent(shortage.last, at))
    }

    /// Whether the share has earned less than a unit since `then`.
    fn is_recent(&self, then: Stamp, at: Stamp) -> bool {
        self.spec.limit.earned_in(at.since(then)) == 0
    }

    /// The shares that seem to have enough to spare, as index and units, the best first.
    fn givers(&self, ShareBalance { left, need, at }: ShareBalance, outbox: &Outbox) -> Vec<(usize, u64)> {
        let keep = if need.is_some() { 0 } else { left };
        let ready = self
            .peers
            .iter()
            .enumerate()
            .filter(|(_, peer)| peer.pending.is_none() && outbox.link(peer).is_up(at));
        let spare = ready.map(|(index, peer)| (index, peer.left_at_most(at).saturating_sub(keep)));
        let limit = &self.spec.limit;
        let least = keep.max(1).max(limit.earned_in(GATHER_FOR).min(limit.cap() / TRANSFER_MIN_DIVISOR));
        let mut givers: Vec<_> = spare.filter(|&(_, spare)| spare >= least).collect();
        givers
            .sort_by_key(|&(index, spare)| (Reverse(spare), outbox.link(&self.peers[index]).transfer_time()));
        givers
    }

    fn transfer(
        &mut self,
        key: Key,
        balance: ShareBalance,
        mut givers: Vec<(usize, u64)>,
        movable: TransferableUsage,
        outbox: &mut Outbox,
    ) {
        let ShareBalance { left, need, at } = balance;
        let times = givers.iter().map(|&(index, _)| outbox.link(&self.peers[index]).transfer_time());
        let done_at = at.after(times.max().unwrap_or_default());
        let spare_tokens = u64::from(self.wants_spare_token(at));
        // With a surplus, fetch only what it lacks to pay for the usage and the spare token.
        let shortfall = self.surplus.and_then(|surplus| surplus.shortfall(&movable, spare_tokens, done_at));
        let usage = shortfall.unwrap_or_else(|| {
            let limit = &self.spec.limit;
            // Leased tokens cannot be credited, so more than this would be wasted.
            let (_, for_retry) =
                limit.take_movable(&mut { movable }, done_at, self.missing_for_retry(balance));
            limit.movable_units(&movable, done_at).max(for_retry)
        });
        if !self.has_room_for_more(usage, at) {
            self.peers.iter_mut().filter(|peer| peer.is_overdue(at)).for_each(|peer| peer.pending = None);
        }
        let mut units = usage.saturating_sub(self.in_transit());
        let is_small = need.is_none() && units < self.spec.limit.cap() / TRANSFER_MIN_DIVISOR;
        if is_small || !self.has_room_for_more(usage, at) {
            return;
        }
        self.movable = Some(movable);
        // A request that waits needs the tokens wherever they are. Otherwise as few regions as possible are asked.
        let mut spare_total = 0_u128;
        givers.retain(|&(_, spare)| {
            let is_needed = need.is_some() || spare_total < u128::from(units);
            spare_total += if is_needed { u128::from(spare) } else { 0 };
            is_needed
        });
        for (index, spare) in givers {
            let part = (u128::from(units) * u128::from(spare)).div_ceil(spare_total);
            let part = u64::try_from(part).unwrap_or(units);
            if part > 0 {
                let keep = if need.is_some() { 0 } else { left };
                self.send(key, index, (keep, part), at, outbox);
            }
            (units, spare_total) = (units - part, spare_total - u128::from(spare));
        }
    }

    /// The units that a retried request lacks. A small part of a token is not worth a whole one elsewhere, unless the
    /// caller insists and the share is slow to earn it.
    fn missing_for_retry(&self, ShareBalance { left, need, .. }: ShareBalance) -> u64 {
        let is_retried =
            self.shortage.is_some_and(|Shortage { first, last }| last.since(first) >= TRANSFER_RETRY_DELAY);
        let is_slow = self.spec.limit.is_shared_bucket() && self.spec.limit.earned_in(RETRIES_WITHIN) == 0;
        need.filter(|_| is_retried && is_slow).map_or(0, |need| need.saturating_sub(left))
    }

    fn has_room_for_more(&self, usage: u64, at: Stamp) -> bool {
        let in_transit = self.in_transit();
        let is_covered = |movable: &TransferableUsage| self.spec.limit.covers(movable, at, in_transit);
        usage > in_transit && self.movable.as_ref().is_none_or(is_covered)
    }

    /// Peeks at regions that are down, and at shares on which a long denial rests.
    fn probe(&mut self, key: Key, ShareBalance { need, at, .. }: ShareBalance, outbox: &mut Outbox) {
        for index in 0..self.peers.len() {
            let (peer, link) = (&self.peers[index], outbox.link(&self.peers[index]));
            let is_due = if link.is_up(at) {
                need.is_some()
                    && peer.next_unit_after(at) > LONG_RETRY_TIME
                    && peer.recently_reported_left(VERIFY_AFTER, at).is_none()
            } else {
                link.is_probe_due(at)
            };
            if is_due && peer.pending.is_none() {
                self.send(key, index, (0, 0), at, outbox);
            }
        }
    }

    /// Asks a peer for up to `units`, as far as that leaves it `keep` tokens.
    fn send(&mut self, key: Key, index: usize, (keep, units): (u64, u64), at: Stamp, outbox: &mut Outbox) {
        let peer = &mut self.peers[index];
        outbox.last_id += 1;
        let likely_brings_tokens = units > 0
            && peer.last_reply.is_none_or(|(last_reply, _)| {
                last_reply.remaining > 0 || last_reply.next_unit_after > TRANSFER_RETRY_DELAY
            });
        peer.pending = Some(PendingTransfer { id: outbox.last_id, sent: at, units, likely_brings_tokens });
        outbox.links.entry(peer.region).or_default().sent(at);
        let limit = peer.limit.clone().with_operation(Operation::TransferIn { keep });
        let (spec, ask) = (LimitSpec { limit, ..self.spec }, TokenRequest { min: units.min(1), max: units });
        outbox.transfers.push(Transfer { key, region: peer.region, spec, ask, id: outbox.last_id, sent: at });
    }

    /// Notes a reply. Returns whether it shows tokens that holders were told not to expect yet.
    pub(super) fn answered(&mut self, transfer: &Transfer, reply: Option<&Reply>, at: Stamp) -> bool {
        let Some(peer) =
            self.peers.iter_mut().find(|peer| peer.pending.is_some_and(|pending| pending.id == transfer.id))
        else {
            return false;
        };
        (peer.pending, peer.may_have_gained) = (None, false);
        let decided = match reply {
            Some(Reply::Acquired(acquired)) => {
                acquired.decisions.first().map(|decision| (*decision, acquired.at))
            }
            Some(_) | None => None,
        };
        let Some((decision, charged_at)) = decided else {
            let empty = Decision {
                next_unit_after: LONG_RETRY_TIME,
                reset_after: LONG_RETRY_TIME,
                ..Decision::NOT_EVALUATED
            };
            peer.last_reply = reply.map(|_| (empty, at)).or(peer.last_reply);
            // The planted bug credits a transfer that got no decision.
            if planted::is(Bug::CreditUnanswered) {
                self.note_charge(transfer.ask.max, transfer.sent);
            }
            return false;
        };
        let expected = peer.left(transfer.sent);
        peer.last_reply = Some((decision, at));
        // What is missing there may have moved to a third region.
        if expected.is_some_and(|expected| decision.granted.saturating_add(decision.remaining) < expected) {
            self.note_possible_gain(transfer.sent, at);
        }
        // Credit only what was granted, and only within the same window. Each planted bug drops one condition.
        if self.spec.limit.is_same_window(transfer.sent, charged_at) || planted::is(Bug::CreditAcrossWindows)
        {
            let units = if planted::is(Bug::CreditRequested) { transfer.ask.max } else { decision.granted };
            self.note_charge(units, transfer.sent);
        }
        let is_early = (decision.granted > 0 || decision.remaining > 0)
            && self.denied_until.since(at) > REPLY_OVERDUE_AFTER;
        if is_early {
            self.denied_until = Stamp::ZERO;
        }
        is_early
    }

    fn note_charge(&mut self, units: u64, sent: Stamp) {
        let charged = self.charged.get_or_insert(Charged { units: 0, since: sent });
        *charged = Charged { units: charged.units + units, since: charged.since.min(sent) };
    }

    fn charged(&self) -> u64 {
        self.charged.map_or(0, |charged| charged.units)
    }

    /// Notes that tokens may have reached other shares at `since` or later.
    pub(super) fn note_possible_gain(&mut self, since: Stamp, at: Stamp) {
        self.peers.iter_mut().for_each(|peer| peer.note_possible_gain(since, at));
    }

    pub(super) fn has_credit(&self) -> bool {
        self.charged() > 0 || self.surplus.is_some_and(|surplus| surplus.has_credit())
    }

    /// Whether tokens are probably on their way here.
    pub(super) fn expects_tokens(&self, at: Stamp) -> bool {
        self.has_credit()
            || self.peers.iter().any(|peer| {
                !peer.is_overdue(at) && peer.pending.is_some_and(|pending| pending.likely_brings_tokens)
            })
    }

    /// The limit and cost of the demand that credits, at `at`, what other regions were charged.
    pub(super) fn take_credit(&mut self, at: Stamp) -> Option<(LimitSpec, u64)> {
        let (charged, since) = self.charged.take().map_or((0, at), |charged| (charged.units, charged.since));
        let movable = self.movable.get_or_insert_default();
        let (operation, units) = match &mut self.surplus {
            Some(surplus) => surplus.take(movable, at, charged, since),
            None => self.spec.limit.take_movable(movable, at, charged),
        };
        self.credits += 1;
        let limit = self.spec.limit.clone().with_operation(operation);
        (units > 0).then_some((LimitSpec { limit, ..self.spec }, units))
    }

    pub(super) fn refunded(&mut self, units: u64, at: Stamp) {
        self.clear_surplus(at);
        if let Some(movable) = &mut self.movable {
            self.spec.limit.take_movable(movable, at, units);
        }
    }

    pub(super) const fn clear_surplus(&mut self, at: Stamp) {
        if let Some(surplus) = &mut self.surplus {
            surplus.clear(at);
        }
    }

    pub(super) const fn credits(&self) -> u64 {
        self.credits
    }

    /// An estimate of the tokens that reachable regions have left, or have sent here.
    pub(super) fn tokens_elsewhere(&self, outbox: &Outbox, at: Stamp) -> u64 {
        let left = |peer: &RemoteShare| peer.left(at).unwrap_or(self.assumed_left.min(peer.limit.cap()));
        self.reachable(outbox, at).map(left).fold(
            self.charged().saturating_add(self.surplus.map_or(0, |surplus| surplus.units())),
            u64::saturating_add,
        )
    }

    /// Whether a request that lacks `missing` units should wait for the transfers in progress.
    ///
    /// Under a fast limit it does not once all shares are low: every excess request would wait for a round trip.
    pub(super) fn is_worth_waiting(
        &self,
        missing: u64,
        is_crediting: bool,
        outbox: &Outbox,
        at: Stamp,
    ) -> bool {
        let reachable = || self.reachable(outbox, at);
        let is_moving = is_crediting
            || self.has_credit()
            || reachable().any(|peer| peer.pending.is_some_and(|pending| pending.units > 0));
        let left_at_most =
            reachable().map(|peer| peer.left_at_most(at)).fold(self.charged(), u64::saturating_add);
        let is_low = |peer: &RemoteShare| {
            peer.recently_reported_left(REPLY_OVERDUE_AFTER, at)
                .is_some_and(|left| left <= peer.limit.cap() / LOW_DIVISOR)
        };
        let is_overloaded = RefillSpeed::of(&self.spec.limit) != RefillSpeed::Slow && reachable().all(is_low);
        is_moving && (is_crediting || left_at_most >= missing) && !is_overloaded
    }

    /// When `missing` more units can be had from any region, given that this one has them after `local`.
    pub(super) fn retry_after(&mut self, missing: u64, local: Nanos, outbox: &Outbox, at: Stamp) -> Nanos {
        let limit = &self.spec.limit;
        let further = missing.saturating_sub(self.tokens_elsewhere(outbox, at)).saturating_sub(1);
        let from = |peer: &RemoteShare| match (Self::is_reachable(peer, outbox, at), peer.next_unit_after(at))
        {
            (false, _) => LONG_RETRY_TIME,
            (true, first) => Nanos(
                first.max(outbox.link(peer).transfer_time()).0.saturating_add(time_to_earn(limit, further).0),
            ),
        };
        let retry_after = self.peers.iter().map(from).fold(local, Nanos::min);
        self.denied_until = self.denied_until.max(at.after(retry_after));
        retry_after
    }

    pub(super) fn is_idle(&self, at: Stamp) -> bool {
        let is_awaited = |peer: &RemoteShare| {
            peer.pending.is_some_and(|pending| at.since(pending.sent) < Transfer::TIMEOUT)
        };
        at.since(self.used_at) >= PRUNE_INTERVAL && !self.has_credit() && !self.peers.iter().any(is_awaited)
    }

    /// Whether another share is known not to be full.
    pub(super) fn knows_of_usage(&self, at: Stamp) -> bool {
        self.peers.iter().any(|peer| peer.left(at).is_some_and(|left| left < peer.limit.cap()))
    }

    fn in_transit(&self) -> u64 {
        self.peers
            .iter()
            .filter_map(|peer| peer.pending)
            .map(|pending| pending.units)
            .fold(self.charged(), u64::saturating_add)
    }

    fn reachable<'a>(&'a self, outbox: &'a Outbox, at: Stamp) -> impl Iterator<Item = &'a RemoteShare> {
        self.peers.iter().filter(move |peer| Self::is_reachable(peer, outbox, at))
    }

    fn is_reachable(peer: &RemoteShare, outbox: &Outbox, at: Stamp) -> bool {
        outbox.link(peer).is_up(at) && !peer.is_overdue(at)
    }
}

impl Outbox {
    fn link(&self, peer: &RemoteShare) -> Link {
        self.links.get(&peer.region).copied().unwrap_or_default()
    }
}

/// How long all regions together take to earn `units`. A window earns none before it ends.
fn time_to_earn(limit: &Limit, units: u64) -> Nanos {
    if units > 0 && matches!(limit.algorithm(), Algorithm::FixedWindow(_)) {
        return Nanos::MAX;
    }
    limit.refill_time(units)
}
