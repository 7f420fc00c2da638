//! The asks that have no answer yet, and which of them to send next. No connection, no clock: time is an argument.
//!
//! Invariant: an ask is open from when it is put until it is answered or its deadline passes. An open ask that was under way
//! on a connection that is gone is sent again, as it was, under its id; one that isn't open is not sent again. An ask for
//! tokens is open once, however often it is put.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use leasehold_model::{Nanos, RequestId};
use leasehold_shard::Settled;
use leasehold_wire::lease::{ASKS_MAX, Answer, Asks, Outcome, Unanswered};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::pack::{Asked, Packer, Question};
use super::queues::{Queues, Via};
use super::reach::Reach;
use crate::{Answers, Grant, NoGrant, UpstreamAnswer};

/// Open asks. Beyond, further ones are refused as overload: a node answers some ten thousand a second, and who waits for
/// longer than a few of them has no use for the answer.
const OPEN_MAX: usize = 64 << 10;
/// Sessions that there is something to tell of; of further ones nothing is told until the next message, and what is
/// remembered of them is forgotten later.
const SESSIONS_UNTOLD_MAX: usize = 512;

/// While the primary node reaches no owner, one check in this many skips the direct streams. That node may otherwise get only
/// the checks of a failed shard, and be given up for it.
const PROBE_EVERY: u64 = 16;

/// See the module.
#[derive(Debug)]
pub(super) struct Desk {
    next_tag: u64,
    /// Of the asks that came without an id.
    session: u128,
    next_seq: u64,
    /// By tag, which is their order.
    open: BTreeMap<u64, Open>,
    /// Open asks for tokens.
    leases: BTreeMap<RequestId, u64>,
    /// Open asks that came without an id, by their sequence.
    own: BTreeMap<u64, u64>,
    deadlines: BTreeSet<(Instant, u64)>,
    pub(super) queues: Queues,
    /// What of its session is settled, as far as the node wasn't told.
    untold: BTreeMap<u128, u64>,
    reach: Reach,
}

#[derive(Debug)]
struct Open {
    id: RequestId,
    asked: Asked,
    deadline: Instant,
    asker: Asker,
}

/// Who gets the answer.
#[derive(Debug)]
pub(super) enum Asker {
    /// Whoever pools the answers of many.
    Pool { id: RequestId, answers: Answers },
    /// Whoever waits for just this one.
    Caller(oneshot::Sender<Outcome>),
}

impl Asker {
    /// Who asked may be gone.
    pub(super) fn tell(self, outcome: Outcome) {
        match self {
            Self::Pool { id, answers } => {
                let _ = answers.send(UpstreamAnswer { id, outcome: grant(outcome) });
            }
            Self::Caller(caller) => {
                let _ = caller.send(outcome);
            }
        }
    }
}

fn grant(outcome: Outcome) -> Result<Grant, NoGrant> {
    use Unanswered::{Overloaded, Unreachable};
    match outcome {
        Outcome::Leased { leased, slot_parts } => Ok(Grant { leased, slot_parts }),
        Outcome::Refused(refusal) => Err(NoGrant::Refused(refusal)),
        Outcome::Unanswered(Overloaded) => Err(NoGrant::Overloaded),
        // The answer to another question is none.
        Outcome::Unanswered(Unreachable)
        | Outcome::Acquired(_)
        | Outcome::Refunded(_)
        | Outcome::Reset(_) => Err(NoGrant::Unreachable),
    }
}

/// An answer that somebody waits for.
#[derive(Debug)]
pub(super) struct Due {
    pub(super) asker: Asker,
    pub(super) outcome: Outcome,
}

impl Desk {
    /// An empty desk. `session` is drawn at random: asks without an id get one of it.
    pub(super) fn new(session: u128) -> Self {
        Self {
            next_tag: 1,
            session,
            // From 1, so that nothing is settled before the first is.
            next_seq: 1,
            open: BTreeMap::new(),
            leases: BTreeMap::new(),
            own: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            queues: Queues::default(),
            untold: BTreeMap::new(),
            reach: Reach::default(),
        }
    }

    /// Takes an ask for tokens, or hands its asker back when there are too many. One that is open already is only waited
    /// for longer.
    pub(super) fn put_lease(
        &mut self,
        id: RequestId,
        asked: impl Into<Asked>,
        (now, deadline): (Instant, Instant),
        asker: Asker,
    ) -> Result<(), Asker> {
        if let Some(&tag) = self.leases.get(&id) {
            let open = self.open.get_mut(&tag).expect("what is listed is open");
            self.deadlines.remove(&(open.deadline, tag));
            open.deadline = open.deadline.max(deadline);
            self.deadlines.insert((open.deadline, tag));
            return Ok(());
        }
        let tag = self.put(id, asked.into(), (now, deadline), asker)?;
        self.leases.insert(id, tag);
        Ok(())
    }

    /// Takes an ask for owners, or hands its asker back when there are too many. Without an id it gets one.
    pub(super) fn put_exact(
        &mut self,
        id: Option<RequestId>,
        asked: impl Into<Asked>,
        (now, deadline): (Instant, Instant),
        asker: Asker,
    ) -> Result<(), Asker> {
        if let Some(id) = id {
            return self.put(id, asked.into(), (now, deadline), asker).map(|_| ());
        }
        let seq = self.next_seq;
        let tag = self.put(RequestId { session: self.session, seq }, asked.into(), (now, deadline), asker)?;
        self.next_seq += 1;
        self.own.insert(seq, tag);
        Ok(())
    }

    fn put(
        &mut self,
        id: RequestId,
        asked: Asked,
        (now, deadline): (Instant, Instant),
        asker: Asker,
    ) -> Result<u64, Asker> {
        if self.open.len() >= OPEN_MAX {
            return Err(asker);
        }
        let tag = self.next_tag;
        self.next_tag += 1;
        let is_probe = self.reach.is_in_doubt() && tag.is_multiple_of(PROBE_EVERY);
        let key = asked.question.only_key().filter(|_| !is_probe);
        let via = key.map_or(Via::Primary, |key| self.queues.route(key, now));
        self.open.insert(tag, Open { id, asked, deadline, asker });
        self.deadlines.insert((deadline, tag));
        let queue = self.queues.of(via);
        // Its task sends until none are left.
        if queue.unsent.is_empty() {
            queue.wake.notify_one();
        }
        queue.unsent.insert(tag);
        Ok(tag)
    }

    /// A session asks none of its sequences below a number again; the node is told with the next asks.
    pub(super) fn settle(&mut self, settled: Settled) {
        if settled.below == 0 || self.untold.len() >= SESSIONS_UNTOLD_MAX {
            return;
        }
        let below = self.untold.entry(settled.session).or_default();
        *below = settled.below.max(*below);
    }

    /// The connection is gone: what is open has to be sent again.
    ///
    /// The former node may still be at such an ask, so its session settles nothing more, and another begins. A shard that had
    /// forgotten the ask could refuse that late copy, which would return what another shard charged for the admitted one.
    pub(super) fn lost(&mut self, via: Via) {
        let in_flight = &self.queues.of(via).in_flight;
        if self.own.values().any(|tag| in_flight.contains_key(tag)) {
            self.own.clear();
            (self.session, self.next_seq) = (self.session.wrapping_add(1), 1);
            self.queues.all().for_each(|queue| queue.settled_below = 0);
        }
        if via == Via::Primary {
            self.reach.lost();
        }
        self.queues.lost(via, |tag| self.open.contains_key(&tag));
    }

    /// The next message of a stream, oldest asks first. `None` when there is nothing to send, or no room for it.
    pub(super) fn fill(&mut self, via: Via, asks_max: usize, now: Instant) -> Option<Asks> {
        let queue = self.queues.of(via);
        let room = asks_max.saturating_sub(queue.in_flight.len()).min(ASKS_MAX).min(queue.unsent.len());
        let mut packer = Packer::with_capacity(room);
        for _ in 0..room {
            let tag = *queue.unsent.first()?;
            let Open { id, asked, deadline, .. } = self.open.get(&tag).expect("what is unsent is open");
            if !packer.add(tag, *id, asked, left(*deadline, now)) {
                break;
            }
            queue.unsent.pop_first();
            queue.in_flight.insert(tag, now);
            queue.silent_since.get_or_insert(now);
        }
        let asks = Some(packer.finish()).filter(|asks| !asks.asks.is_empty())?;
        Some(Asks { settled: self.news(via), ..asks })
    }

    /// What the stream's node wasn't told of yet.
    fn news(&mut self, via: Via) -> Vec<Settled> {
        let mut news = if via == Via::Primary { std::mem::take(&mut self.untold) } else { BTreeMap::new() };
        let below = self.own.keys().next().copied().unwrap_or(self.next_seq);
        let queue = self.queues.of(via);
        // Even before anything is settled: a node takes the ids of a session that it does not know for a caller's own.
        if below > queue.settled_below && self.next_seq > 1 {
            queue.settled_below = below;
            news.insert(self.session, below);
        }
        news.into_iter().map(|(session, below)| Settled { session, below }).collect()
    }

    /// Notes what an answer on the primary stream says of its node. Returns whether to leave that for the next one.
    pub(super) fn gives_node_up(&mut self, answer: &Answer, now: Instant) -> bool {
        let Outcome::Unanswered(why) = &answer.outcome else {
            self.reach.reached(now);
            return false;
        };
        let sent = self.queues.primary.in_flight.get(&answer.tag).filter(|_| *why == Unanswered::Unreachable);
        sent.is_some_and(|&sent| self.reach.missed(sent, now))
    }

    /// An answer came. Returns who waits for it, and how long it took; `None` when nobody does.
    pub(super) fn answered(&mut self, via: Via, answer: Answer, now: Instant) -> Option<(Due, Duration)> {
        let queue = self.queues.of(via);
        let sent = queue.in_flight.remove(&answer.tag)?;
        queue.silent_since = (!queue.in_flight.is_empty()).then_some(now);
        let open = self.close(answer.tag)?;
        Some((Due { asker: open.asker, outcome: answer.outcome }, now - sent))
    }

    /// The askers whose deadline has passed. Their asks are never sent again, though they may have been carried out.
    pub(super) fn expired(&mut self, now: Instant) -> Vec<Asker> {
        let mut askers = Vec::new();
        while let Some(&(deadline, tag)) = self.deadlines.first() {
            if deadline > now {
                break;
            }
            self.queues.all().any(|queue| queue.unsent.remove(&tag));
            askers.extend(self.close(tag).map(|open| open.asker));
        }
        askers
    }

    /// All askers: nothing will be sent any more.
    pub(super) fn clear(&mut self) -> Vec<Asker> {
        self.deadlines.clear();
        self.leases.clear();
        self.own.clear();
        self.queues.all().for_each(|queue| queue.unsent.clear());
        std::mem::take(&mut self.open).into_values().map(|open| open.asker).collect()
    }

    /// When the next deadline passes.
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first().map(|(deadline, _)| *deadline)
    }

    /// Asks without an answer.
    pub(super) fn open(&self) -> usize {
        self.open.len()
    }

    fn close(&mut self, tag: u64) -> Option<Open> {
        let open = self.open.remove(&tag)?;
        self.deadlines.remove(&(open.deadline, tag));
        match open.asked.question {
            Question::Lease { .. } => drop(self.leases.remove(&open.id)),
            Question::Exact { .. } if open.id.session == self.session => drop(self.own.remove(&open.id.seq)),
            Question::Exact { .. } => {}
        }
        Some(open)
    }
}

/// What is left until the deadline.
fn left(deadline: Instant, now: Instant) -> Nanos {
    let left = deadline.saturating_duration_since(now).as_nanos();
    Nanos(u64::try_from(left).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
