//! A leader's side of replication: when to send frames, and which frames and claims go into its next entry.
//!
//! Invariant: frames carry only committed state, and nothing here is replicated. Losing it costs a retransmission.
//!
//! A *link* is the replicated state of the streams with one peer. A *position* counts a stream's events, and a region's
//! *version* counts its log entries that had events. A link keeps its oldest unacknowledged events in `send_window`.
//! Those that do not fit there wait unsent in `merged_backlog`, merged per counter.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use leasehold_lease::recall::{PROVISIONAL, Recalls, RefillSpeed};
use leasehold_limit::{Algorithm, Limit, RetryAfter};
use leasehold_model::{Key, Nanos, RequestId, Stamp};

use super::event::{Change, ClaimRequest};
use super::refusals::Refusals;
use super::{Exchange, Frame, PENDING_RETRY, Replication, Topology, is_pending, units_that_must_fit};
use crate::{Acquire, Command, Demand, LimitSpec, Reply, Shard};

/// The shortest time between two frames to a peer. Each costs the peer a commit.
const SEND_INTERVAL: Nanos = Nanos::from_millis(20);

/// A frame without events waits this long for an entry to join, unless a strict counter waits for it.
const ACK_DELAY: Nanos = Nanos::from_millis(200);

/// Charges to counters that are far from their limit wait this long, for the entry that commits this leader's own usage.
const IMPORT_DELAY: Nanos = Nanos::from_millis(100);

/// Unacknowledged events are sent again after this long.
const RESEND_AFTER: Nanos = Nanos::from_millis(700);

/// Events of one frame, and of the frames in one entry. A reply counts once for each of its counters.
const FRAME_EVENTS_MAX: usize = 1 << 10;
const ENTRY_EVENTS_MAX: usize = 4 << 10;

/// Frames and claims that wait for an entry. Further ones are dropped, and their senders repeat them.
const INBOX_MAX: usize = 256;
const CLAIM_REQUESTS_MAX: usize = 1 << 10;

/// A frame from a clock that is at most this far ahead waits for this shard's clock, so that its charges keep their windows.
const AHEAD_MAX: Nanos = Nanos::from_millis(500);

/// A frame that is further ahead, or further behind than this, is taken to have been sent just now.
pub(super) const BEHIND_MAX: Nanos = Nanos::from_secs(2);

/// For this long after a frame has come in time, a late one has only stalled. Redated, its credits would free later usage.
const CLOCK_TRUSTED_FOR: Nanos = Nanos::from_secs(60);
/// Stalled frames arrive together. If late ones keep coming, their sender has resumed with its clock behind.
const STALL_ENDS_WITHIN: Nanos = Nanos::from_millis(500);

/// A limit is fast if it earns a token within this time, which is less than a claim takes.
const CONTENDED_TOKEN_TIME: Nanos = Nanos::from_millis(50);

/// The retry time under a fast or overloaded limit for which regions compete. Waiting would only move denials between them.
const CONTENDED_RETRY: RetryAfter = RetryAfter::In(Nanos::from_millis(100));

/// A leader's unreplicated state of the streams to and from its peers.
#[derive(Clone, Debug, Default)]
pub struct Streams {
    refusals: Refusals,
    /// The topology that `senders` belong to.
    topology: Option<Topology>,
    senders: Vec<Sender>,
    /// Each with the time by which it is to be committed.
    inbox: Vec<(Stamp, Frame)>,
    /// The tokens to claim for requests that a strict limit left *pending*: waiting for other regions.
    claim_requests: BTreeMap<Key, ClaimRequest>,
    /// The caller's id of the request that began a wait, if no other has joined it.
    sole_claimants: BTreeMap<Key, RequestId>,
    outbox: Vec<(u8, Frame)>,
    has_new_input: bool,
}

/// What was last sent to one peer.
#[derive(Clone, Debug, Default)]
struct Sender {
    position: u64,
    received_count: u64,
    applied_versions: Vec<u64>,
    sent_at: Stamp,
    /// While the peer is not in sync: how far it had acknowledged, and since when.
    waiting: Option<(u64, Stamp)>,
    /// After a timeout, one frame is repeated until the peer answers.
    is_probing: bool,
    owes_reply: bool,
    clock_trusted_until: Stamp,
}

impl Streams {
    /// Queues a peer's frame for the next entry.
    pub fn receive(&mut self, shard: &Shard, mut frame: Frame, at: Stamp) {
        let replication = &shard.replication;
        self.follow(replication);
        let (sender, is_behind) =
            (self.senders.get_mut(frame.from_region), at.since(frame.sent_at) > BEHIND_MAX);
        let is_trusted = sender.as_ref().is_some_and(|sender| at < sender.clock_trusted_until);
        if frame.sent_at.since(at) > AHEAD_MAX || (is_behind && !is_trusted) {
            frame.shift_timestamps(at);
        } else if let Some(Sender { clock_trusted_until: until, .. }) = sender {
            *until =
                if is_behind { at.after(STALL_ENDS_WITHIN).min(*until) } else { at.after(CLOCK_TRUSTED_FOR) };
        }
        self.has_new_input = true;
        let mut due = at;
        if replication.is_from_peer(&frame) {
            let (sender, link) =
                (&mut self.senders[frame.from_region], &replication.links[frame.from_region]);
            (sender.owes_reply, sender.is_probing) = (sender.owes_reply || frame.wants_reply, false);
            // `waiting_guards` are the strict counters that wait for an acknowledgement.
            let may_wait = replication.waiting_guards.is_empty() && link.merged_backlog.is_empty();
            if frame.first_position.saturating_add(frame.events.len() as u64) <= link.received_count {
                if frame.received_count <= link.acknowledged_position
                    && frame
                        .applied_versions
                        .as_ref()
                        .is_none_or(|versions| *versions == link.applied_versions)
                {
                    return;
                } else if may_wait {
                    due = at.after(ACK_DELAY);
                }
            } else if may_wait && can_wait(shard, &frame, at) {
                due = at.after(IMPORT_DELAY);
            }
        }
        if self.inbox.len() < INBOX_MAX {
            self.inbox.push((due.max(frame.sent_at), frame));
        }
    }

    /// Whether anything has arrived since the last [`Self::send`].
    #[must_use]
    pub const fn has_new_input(&self) -> bool {
        self.has_new_input
    }

    /// When an entry is needed, if one is.
    #[must_use]
    pub fn entry_due(&self) -> Option<Stamp> {
        if self.claim_requests.is_empty() {
            self.inbox.iter().map(|&(due, _)| due).min()
        } else {
            Some(Stamp::ZERO)
        }
    }

    /// What an entry with timestamp `at` carries.
    pub fn start_entry(&mut self, shard: &Shard, topology: Option<Topology>, at: Stamp) -> Exchange {
        self.inbox.sort_by_key(|(_, frame)| frame.sent_at);
        let mut events = 0;
        let ready = self.inbox.extract_if(.., |(_, frame)| {
            let fits = frame.sent_at <= at && events < ENTRY_EVENTS_MAX;
            events += frame.events.iter().map(super::Event::queue_weight).sum::<usize>();
            fits
        });
        let frames = ready.map(|(_, frame)| frame).collect();
        let claim_requests = mem::take(&mut self.claim_requests);
        // Without a topology, this node does not know yet that all replicas can read an exchange.
        topology.map_or_else(Exchange::default, |topology| Exchange {
            topology: shard.replication.accepts(topology).then_some(topology),
            frames,
            claim_requests,
        })
    }

    /// Builds the frames that are due, and returns when to call it again. Also call it after every entry.
    pub fn send(&mut self, shard: &Shard, at: Stamp) -> Option<Stamp> {
        let replication = &shard.replication;
        self.follow(replication);
        self.has_new_input = false;
        replication.peers().filter_map(|peer| self.send_to(replication, peer, at)).min()
    }

    /// The frames built since the last call, each with its receiver's region.
    pub fn take_frames(&mut self) -> Vec<(u8, Frame)> {
        mem::take(&mut self.outbox)
    }

    /// Requests claims for what a reply leaves pending, and tells its caller whether to wait for them.
    pub fn review(
        &mut self,
        shard: &Shard,
        limits: &[LimitSpec],
        command: &Command,
        reply: &mut Reply,
        at: Stamp,
    ) {
        match (command, reply) {
            (Command::Acquire(acquire), reply) => self.review_acquire(shard, limits, acquire, reply, at),
            (Command::Lease(lease), Reply::Leased(leased))
                if leased.sync < lease.ask.need && leased.remaining > 0 =>
            {
                let spec = usize::try_from(lease.limit).ok().and_then(|index| limits.get(index));
                if let Some(spec) = spec.filter(|spec| spec.limit.is_strict()) {
                    let per_second = lease.ask.rate.0 / 1_000;
                    leased.retry_after =
                        Some(self.request_claim(shard, (lease.ask.key, None), spec, (1, per_second), at));
                }
            }
            _ => {}
        }
    }

    /// As [`Self::review`].
    pub fn review_acquire(
        &mut self,
        shard: &Shard,
        limits: &[LimitSpec],
        acquire: &Acquire,
        reply: &mut Reply,
        at: Stamp,
    ) {
        let Reply::Acquired(acquired) = reply else { return };
        let is_repeated_admission = acquired.admitted && acquired.at < at;
        if is_repeated_admission && acquire.id.is_some_and(|id| shard.is_charged_in_other_region(id)) {
            self.withdraw_claims(shard, acquire);
        }
        for (demand, decision) in acquire.demands.iter().zip(&mut acquired.decisions) {
            if let Some(spec) =
                demand.spec(limits).filter(|_| acquired.at >= at && is_pending(limits, demand, decision))
            {
                let same = acquire.demands.iter().filter(|other| other.key == demand.key);
                let units = same.fold(0_u64, |sum, other| {
                    sum.saturating_add(units_that_must_fit(
                        other.operation(limits),
                        other.ask.max,
                        decision.remaining.saturating_sub(sum),
                    ))
                });
                let per_second = self.refusals.per_second(demand.key, at);
                let callers_id = acquire.id.filter(|_| acquire.remember_denial);
                decision.retry_after =
                    Some(self.request_claim(shard, (demand.key, callers_id), spec, (units, per_second), at));
            }
        }
    }

    /// Counts the refusals of strict counters in a reply. Do not call it for previews, with which waiting requests poll.
    pub fn count_refusals(&mut self, limits: &[LimitSpec], command: &Command, reply: &Reply, at: Stamp) {
        let (Command::Acquire(acquire), Reply::Acquired(acquired)) = (command, reply) else { return };
        for (demand, decision) in acquire.demands.iter().zip(&acquired.decisions) {
            if !decision.allowed && demand.spec(limits).is_some_and(|spec| spec.limit.is_strict()) {
                self.refusals.add(demand.key, at);
            }
        }
    }

    /// Tells lease holders about an applied exchange: credits end cached denials, and scarce tokens are recalled.
    pub fn review_exchange(shard: &Shard, recalls: &mut Recalls, exchange: &Exchange, at: Stamp) {
        let mut credited = BTreeMap::<Key, u64>::new();
        for event in exchange.events() {
            let counter = || shard.counter_at(event.key, &event.spec, at).map(|(counter, _)| counter);
            let is_recallable =
                shard.is_leased(event.key) && RefillSpeed::of(&event.spec.limit) == RefillSpeed::Slow;
            let scarce = match event.change {
                Change::Credit { units, .. } | Change::Rollback { units, .. } => {
                    // Only an empty counter has cached denials. Both amounts are rounded down,
                    // hence the extra unit.
                    let sum = credited.entry(event.key).or_insert(1);
                    *sum = sum.saturating_add(units);
                    if counter().is_some_and(|counter| counter.left <= *sum) {
                        recalls.refunded(event.key, at);
                    }
                    None
                }
                Change::Reset { .. } => {
                    recalls.reset(event.key);
                    None
                }
                // These reconcile concurrent resets in several regions, which may clear more usage.
                Change::ResetCorrection { .. } | Change::ResetTotal { .. } => {
                    recalls.refunded(event.key, at);
                    None
                }
                Change::Charge { .. } => {
                    is_recallable.then(counter).flatten().filter(|counter| counter.left == 0)
                }
                // If a request in another region waits for this claim, leased tokens may be what it lacks.
                Change::Claim { claim, .. } => (is_recallable && claim.is_waiting()).then(counter).flatten(),
                // No tokens move. `Reply` copies a cached reply from the peer, and `Revoke` withdraws it after a rollback.
                Change::Lockout { .. }
                | Change::LockoutCorrection { .. }
                | Change::LockoutEnd
                | Change::Reply { .. }
                | Change::Revoke { .. } => None,
            };
            if let Some(counter) = scarce {
                recalls.recall(counter);
            }
        }
    }

    /// Queues a claim for a pending request, and returns its retry time. A *guard* is this region's record of a strict
    /// counter.
    fn request_claim(
        &mut self,
        shard: &Shard,
        (key, callers_id): (Key, Option<RequestId>),
        spec: &LimitSpec,
        (units, demand_per_second): (u64, u64),
        at: Stamp,
    ) -> RetryAfter {
        let (guard, (context, _)) = (shard.replication.guards.get(&key), shard.guard_context(key, spec, at));
        let is_first = !guard.is_some_and(|guard| guard.own_claim.expects_retry(at))
            && !self.claim_requests.contains_key(&key);
        self.note_claimant(key, callers_id, is_first);
        if !guard.is_some_and(|guard| guard.own_claim.is_waiting_for(units, at))
            && self.claim_requests.len() < CLAIM_REQUESTS_MAX
        {
            let request = self
                .claim_requests
                .entry(key)
                .or_insert_with(|| ClaimRequest { spec: Arc::new(spec.clone()), units });
            // A withdrawal goes first, and this request claims with its next poll.
            request.units = if request.units == 0 { 0 } else { request.units.max(units) };
            self.has_new_input = true;
        }
        let token_time = Nanos(spec.limit.period().0 / spec.limit.n().max(1)).max(Nanos(1));
        // A single node would refuse part of this demand too.
        let is_over_limit =
            demand_per_second > context.left.saturating_add(Nanos::from_secs(1).0.div_ceil(token_time.0));
        let is_contended = units == 1 && guard.is_some_and(|guard| guard.is_contended(context));
        // In a network partition, the regions on each side have only their part of the limit available. That stops
        // mattering once the partition is over, when every region has applied what this side admitted.
        let is_used_up =
            guard.is_some_and(|guard| guard.available(context) < units && !guard.is_partition_over(context));
        let is_low = context.left.saturating_add(context.leased) <= overload_mark(&spec.limit);
        match (token_time > CONTENDED_TOKEN_TIME, is_used_up) {
            (true, true) => PENDING_RETRY,
            (true, false) if is_contended && is_over_limit => CONTENDED_RETRY,
            (false, _) if is_used_up || (is_contended && (is_low || is_over_limit)) => CONTENDED_RETRY,
            _ => PROVISIONAL,
        }
    }

    /// Notes which request waits for a counter's claim, as long as it is the only one.
    fn note_claimant(&mut self, key: Key, id: Option<RequestId>, is_first: bool) {
        if self.sole_claimants.len() >= CLAIM_REQUESTS_MAX {
            self.sole_claimants.clear();
        }
        let known = self.sole_claimants.remove(&key);
        self.sole_claimants.extend(id.filter(|_| is_first || known == id).map(|id| (key, id)));
    }

    /// For a retry that another region has admitted. Its claims would hold up that region's next requests for longer than they wait.
    fn withdraw_claims(&mut self, shard: &Shard, acquire: &Acquire) {
        for Demand { key, .. } in &acquire.demands {
            if self.sole_claimants.get(key) == acquire.id.as_ref()
                && let Some(guard) = shard.replication.guards.get(key)
                && self.sole_claimants.remove(key).is_some()
            {
                self.claim_requests.insert(*key, ClaimRequest { spec: Arc::clone(&guard.spec), units: 0 });
                self.has_new_input = true;
            }
        }
    }

    /// Restarts the senders if the topology has changed.
    fn follow(&mut self, replication: &Replication) {
        if self.topology != replication.topology {
            let regions = replication.links.len();
            self.topology = replication.topology;
            self.senders = vec![Sender { applied_versions: vec![0; regions], ..Sender::default() }; regions];
        }
    }

    fn send_to(&mut self, replication: &Replication, peer: usize, at: Stamp) -> Option<Stamp> {
        let (sender, link) = (&mut self.senders[peer], &replication.links[peer]);
        let applied_versions = &replication.links[replication.own_region()].applied_versions;
        let unchanged = sender.waiting.filter(|&(position, _)| position == link.acknowledged_position);
        sender.waiting =
            unchanged.or(Some((link.acknowledged_position, at))).filter(|_| !replication.is_in_sync(peer));
        sender.position = sender.position.max(link.acknowledged_position);
        let timed_out = sender.waiting.is_some_and(|(_, since)| at.since(since) >= RESEND_AFTER);
        if timed_out {
            (sender.position, sender.waiting) =
                (link.acknowledged_position, Some((link.acknowledged_position, at)));
            sender.is_probing = !link.send_window.is_empty();
        }
        let has_more = |sender: &Sender| {
            let has_new_input = sender.position < link.window_end()
                || sender.received_count != link.received_count
                || sender.applied_versions != *applied_versions;
            !sender.is_probing && (has_new_input || sender.owes_reply)
        };
        if timed_out || (has_more(sender) && at.since(sender.sent_at) >= SEND_INTERVAL) {
            let (first_position, mut weight) = (sender.position, 0);
            let unsent = link
                .send_window
                .iter()
                .skip(usize::try_from(first_position - link.acknowledged_position).unwrap_or(usize::MAX));
            let fitting = unsent.take_while(|event| {
                let fits = weight < FRAME_EVENTS_MAX;
                weight += event.queue_weight();
                fits
            });
            let events: Vec<_> = fitting.cloned().collect();
            sender.position += events.len() as u64;
            (sender.received_count, sender.sent_at, sender.owes_reply) = (link.received_count, at, false);
            sender.applied_versions.clone_from(applied_versions);
            // The peer must keep its side of a duplicate until it has this one. Only the lower index holds back, so
            // that two long streams do not wait for each other.
            let holds_back = replication.own_region() < peer && link.has_unsent_duplicate(sender.position);
            let frame = Frame {
                epoch: replication.topology?.epoch,
                from_region: replication.own_region(),
                sent_at: at,
                first_position,
                events,
                received_count: if holds_back { 0 } else { link.acknowledgement(peer, sender.position) },
                applied_versions: (sender.position == link.window_end() && link.merged_backlog.is_empty())
                    .then(|| applied_versions.clone()),
                wants_reply: timed_out,
            };
            self.outbox.push((u8::try_from(peer).ok()?, frame));
        }
        if has_more(sender) {
            Some(sender.sent_at.after(SEND_INTERVAL))
        } else {
            sender.waiting.map(|(_, since)| since.after(RESEND_AFTER))
        }
    }
}

/// Whether a small frame only charges eventually consistent counters, and leaves each more than
/// half full.
fn can_wait(shard: &Shard, frame: &Frame, at: Stamp) -> bool {
    let mut charged = BTreeMap::<Key, u64>::new();
    frame.events.len() < FRAME_EVENTS_MAX / 4
        && frame.events.iter().all(|event| {
            let Change::Charge { charge } = event.change else { return false };
            let units = charged.entry(event.key).or_default();
            *units = units.saturating_add(charge.units);
            let left = shard.counter_at(event.key, &event.spec, at).map_or(0, |(counter, _)| counter.left);
            !event.spec.limit.is_strict() && left.saturating_sub(*units) > event.spec.limit.cap() / 2
        })
}

/// At most this many remaining tokens suggest more demand than the limit admits. A steady legal caller leaves a bucket full,
/// but uses much of a window.
fn overload_mark(limit: &Limit) -> u64 {
    match limit.algorithm() {
        Algorithm::TokenBucket { .. } | Algorithm::LeakyBucket { .. } | Algorithm::Shaper { .. } => {
            limit.cap() / 2
        }
        Algorithm::FixedWindow(_) | Algorithm::SlidingLog | Algorithm::SlidingCounter => limit.cap() / 8,
    }
}
