//! One stream with a sidecar, after its welcome.
//!
//! Invariant: what is under way for an edge is bounded, and it is told so; whoever goes beyond is cut. Answers are written as
//! they come, all that are there in one message. What ends the stream ends nothing that was asked on it: owners carry it out
//! and remember it for when it is asked again.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use leasehold_decide::{ProposeError, Region, top_keys};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use leasehold_model::NodeId;
use leasehold_shard::Reply;
use leasehold_wire::lease::{
    Answer, AskedKey, Asks, COPIES_LEVEL, DIRECT_LEVEL, Hello, LeaseProtoError, LeaseRequest, LeaseResponse,
    Outcome, SHARES_LEVEL, Unanswered, What,
};
use leasehold_wire::proto::leasehold::v1 as proto;
use leasehold_wire::status;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep_until};
use tonic::{Status, Streaming};
use tracing::Instrument as _;

use crate::clock;

use super::bound::Bound;
use super::handout::Handout;
use super::plan::{Sessions, Terms, Work, plan, single_check};
use super::relay::NOTICES_MAX;
use super::traces::Traces;
use super::undivided::Undivided;
use super::{ASKS_MAX, Lender, Owners, PATIENCE_MAX, Shared};

/// How long edges may take to leave a node that stops. What they asked is answered in that time.
const LEAVING_MAX: Duration = Duration::from_secs(2);
/// Decisions, units and the like in one message of answers: far below what an edge reads.
const PARTS_PER_MESSAGE_MAX: usize = 8 << 10;

/// Requests of a key that an edge may say it drew, each time that it says so: more than any can serve in that time, and few
/// enough that sums stay sums.
const DRAWN_MAX: u64 = 1 << 32;

pub(super) type Requests = Streaming<proto::LeaseRequest>;
pub(super) type Responses = mpsc::Sender<Result<proto::LeaseResponse, Status>>;
type UnderWay = Pin<Box<dyn Future<Output = Done> + Send>>;

/// What came of a piece of work, and the places that its asks took.
struct Done {
    answers: Vec<Answer>,
    _places: Arc<OwnedSemaphorePermit>,
}

/// What a stream is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Everything: rules, leases, notices and checks. A sidecar has one.
    Primary,
    /// Only the checks of the shards that this node leads.
    Direct,
}

pub(super) fn malformed(error: LeaseProtoError) -> Status {
    let (field, problem) = error.parts();
    status::invalid(&field, &problem)
}

/// See the module.
pub(super) struct Talk<O, L> {
    shared: Arc<Shared<O, L>>,
    bound: Bound,
    edge: EdgeId,
    sessions: Sessions,
    undivided: Undivided,
    level: u32,
    role: Role,
    under_way: FuturesUnordered<UnderWay>,
    /// Asks whose answer isn't written yet.
    open: usize,
    /// To be written.
    answers: VecDeque<Answer>,
    /// To be written.
    notices: Vec<Notice>,
    /// To be written.
    leaders: Option<Vec<Option<NodeId>>>,
    /// To be written: what is left of a rule set.
    rules: Option<Handout>,
    /// There are newer rules than those written, or being written.
    rules_due: bool,
    /// To be written: that the node stops.
    go_away: bool,
    /// The edge asks nothing more.
    asks_end: bool,
    /// The node stops: then at the latest.
    leaving: Option<Instant>,
}

impl<O: Owners, L: Lender> Talk<O, L> {
    pub(super) fn new(shared: Arc<Shared<O, L>>, mut bound: Bound, hello: &Hello, role: Role) -> Self {
        bound.know(&shared.rules.secret());
        Self {
            shared,
            bound,
            edge: hello.edge,
            sessions: Sessions::default(),
            undivided: Undivided::default(),
            level: hello.feature_level,
            role,
            under_way: FuturesUnordered::new(),
            open: 0,
            answers: VecDeque::new(),
            notices: Vec::new(),
            leaders: None,
            rules: None,
            rules_due: false,
            go_away: false,
            asks_end: false,
            leaving: None,
        }
    }

    /// Serves the stream to its end. An error is its status.
    pub(super) async fn on(&mut self, requests: &mut Requests, responses: &Responses) -> Result<(), Status> {
        let (draining, is_primary) = (self.shared.draining.clone(), self.role == Role::Primary);
        let (mut rules, mut leaders) = (self.shared.rules.changes(), self.shared.leaders.subscribe());
        let mut became_slow = self.shared.became_slow.subscribe();
        rules.mark_changed();
        if !leaders.borrow().is_empty() {
            leaders.mark_changed();
        }
        let takes_leaders = is_primary && self.level >= DIRECT_LEVEL;
        // A subscription replaces the sidecar's earlier one, so a direct stream gets a closed channel.
        let mut notices =
            if is_primary { self.shared.relay.subscribe(self.edge) } else { mpsc::channel(1).1 };
        while !self.is_over() {
            let takes_notices = self.notices.is_empty();
            let writes = self.has_something_to_say();
            let leaving = self.leaving;
            let left = async {
                match leaving {
                    Some(until) => sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                request = requests.message(), if !self.asks_end => match request? {
                    Some(request) => self.hear(request.try_into().map_err(malformed)?)?,
                    None => self.asks_end = true,
                },
                Some(done) = self.under_way.next(), if !self.under_way.is_empty() => self.finish(done),
                permit = responses.reserve(), if writes => match (permit, self.next_message()) {
                    (Ok(permit), Some(message)) => permit.send(Ok(message.into())),
                    (Ok(_), None) => {}
                    // The edge is gone.
                    (Err(_), _) => return Ok(()),
                },
                1.. = notices.recv_many(&mut self.notices, NOTICES_MAX), if takes_notices => {}
                Ok(()) = rules.changed() => {
                    rules.mark_unchanged();
                    self.bound.know(&self.shared.rules.secret());
                    self.rules_due = is_primary;
                }
                Ok(()) = leaders.changed(), if takes_leaders => self.leaders = Some(leaders.borrow().clone()),
                Ok(()) = became_slow.changed(), if is_primary => self.go_away = true,
                () = draining.cancelled(), if leaving.is_none() => {
                    self.go_away = true;
                    self.leaving = Some(Instant::now() + LEAVING_MAX);
                }
                () = left => return Err(Status::unavailable("the node is shutting down; try another one")),
                // The edge may go while nothing is to be said.
                () = responses.closed() => return Ok(()),
            }
        }
        Ok(())
    }

    fn is_over(&self) -> bool {
        self.asks_end && self.under_way.is_empty() && self.answers.is_empty()
    }

    fn hear(&mut self, request: LeaseRequest) -> Result<(), Status> {
        match request {
            LeaseRequest::Asks(asks) => self.ask(asks),
            LeaseRequest::Bye => {
                self.asks_end = true;
                Ok(())
            }
            LeaseRequest::Hello(_) | LeaseRequest::DirectHello(_) => {
                Err(status::invalid("hello", "already received on this stream"))
            }
            LeaseRequest::Asked(keys) => {
                self.note_asked(keys);
                Ok(())
            }
            LeaseRequest::Decisions(mut report) => {
                report.rules.retain(|((domain, _), _)| self.bound.has(domain));
                self.shared.meters.decisions.lock().add(report);
                Ok(())
            }
            LeaseRequest::Later => Ok(()),
        }
    }

    /// Notes what the edge was asked for at its own doors, of rules that are in force and its own.
    fn note_asked(&self, keys: Vec<AskedKey>) {
        let Some(active) = self.shared.rules.active() else { return };
        for AskedKey { domain, rule, key, drawn, refused } in keys {
            let rules = active.book.domains.get(&*domain).filter(|_| self.bound.has(&domain));
            let named = rules.and_then(|domain| domain.rules.iter().find(|known| *known.name == *rule));
            let Some(named) = named else { continue };
            let (domain, rule) = (Arc::clone(&named.domain), Arc::clone(&named.name));
            let (drawn, refused) = (drawn.min(DRAWN_MAX), refused.min(DRAWN_MAX));
            self.shared
                .top_keys
                .hear(clock::boot(), &top_keys::AskedKey { domain, rule, key, drawn, refused });
        }
    }

    fn ask(&mut self, mut asks: Asks) -> Result<(), Status> {
        let active = self.shared.rules.active();
        self.bound.check(&asks, active.as_ref())?;
        if let Some(active) = &active
            && let Some(map) = active.region.as_ref().and_then(Region::share_map)
        {
            self.undivided.redirect(
                &mut asks,
                &active.book,
                map,
                self.level >= if map.is_replicated() { COPIES_LEVEL } else { SHARES_LEVEL },
            );
        }
        for settled in &asks.settled {
            self.sessions.note(*settled);
            self.shared.lender.settled(*settled);
        }
        let many = asks.asks.len();
        if self.open + many > ASKS_MAX {
            let text = format!("asks: more than {ASKS_MAX} requests are in flight; wait for responses");
            return Err(Status::resource_exhausted(text));
        }
        self.open += many;
        self.count(&asks);
        self.answer_locally(&mut asks);
        if asks.asks.is_empty() {
            return Ok(());
        }
        let places = u32::try_from(asks.asks.len()).unwrap_or(u32::MAX);
        let Ok(places) = Arc::clone(&self.shared.asks).try_acquire_many_owned(places) else {
            let overloaded = |tag| unanswered(tag, Unanswered::Overloaded);
            self.answer(asks.asks.iter().map(|ask| overloaded(ask.tag)).collect());
            return Ok(());
        };
        self.begin(asks, Arc::new(places));
        Ok(())
    }

    /// Answers and removes the checks that need no waiting.
    fn answer_locally(&mut self, Asks { limits, asks, .. }: &mut Asks) {
        asks.retain(|ask| {
            let reply = single_check(ask, limits, &self.sessions)
                .and_then(|(spec, demand)| self.shared.owners.check_locally(spec, demand, ask.id));
            let Some(reply) = reply else { return true };
            self.answers.push_back(Answer { tag: ask.tag, outcome: outcome(reply) });
            false
        });
    }

    fn begin(&mut self, asks: Asks, places: Arc<OwnedSemaphorePermit>) {
        let shared = Arc::clone(&self.shared);
        let terms = Terms {
            edge: self.edge,
            shards: shared.owners.shards(),
            reset: shared.greeter.reset,
            patience: PATIENCE_MAX,
            lends: &|key, scope| shared.lender.lends(key, scope),
        };
        let traces = Traces::of(&asks);
        let (work, answers) = plan(asks, &self.sessions, &terms);
        self.answer(answers);
        for piece in work {
            let (shared, places) = (Arc::clone(&self.shared), Arc::clone(&places));
            let mut spans = traces.spans(piece.tags());
            self.under_way.push(Box::pin(async move {
                let answers = carry_out(&shared, piece).instrument(spans.take_first()).await;
                Done { answers, _places: places }
            }));
        }
    }

    /// Takes what is done, with all that is done by now: it goes into one message.
    fn finish(&mut self, done: Done) {
        self.answer(done.answers);
        while let Some(Some(done)) = self.under_way.next().now_or_never() {
            self.answer(done.answers);
        }
    }

    fn answer(&mut self, answers: Vec<Answer>) {
        let meters = &self.shared.meters;
        for answer in answers {
            match &answer.outcome {
                Outcome::Leased { leased, .. } => {
                    meters.grants.inc_by(leased.lease.is_some().into());
                    meters.granted_units.inc_by(leased.granted);
                    meters.sync_units.inc_by(leased.sync);
                }
                Outcome::Unanswered(_) => drop(meters.unanswered.inc()),
                Outcome::Acquired(_) | Outcome::Refunded(_) | Outcome::Reset(_) | Outcome::Refused(_) => {}
            }
            self.answers.push_back(answer);
        }
    }

    fn count(&self, asks: &Asks) {
        let leases = asks.asks.iter().filter(|ask| matches!(ask.what, What::Lease(_))).count();
        let count = |many: usize| u64::try_from(many).unwrap_or(u64::MAX);
        self.shared.meters.asks.inc_by(count(leases));
        self.shared.meters.exact.inc_by(count(asks.asks.len() - leases));
    }

    fn has_something_to_say(&self) -> bool {
        !self.notices.is_empty()
            || !self.answers.is_empty()
            || self.go_away
            || self.leaders.is_some()
            || self.rules_due
            || self.rules.is_some()
    }

    /// Notices and answers first: requests wait for both.
    fn next_message(&mut self) -> Option<LeaseResponse> {
        if !self.notices.is_empty() {
            return Some(LeaseResponse::Notices(std::mem::take(&mut self.notices)));
        }
        if !self.answers.is_empty() {
            return Some(LeaseResponse::Answers(self.next_answers()));
        }
        if std::mem::take(&mut self.go_away) {
            return Some(LeaseResponse::GoAway);
        }
        if let Some(leaders) = self.leaders.take() {
            return Some(LeaseResponse::ShardLeaders(leaders));
        }
        if self.rules.is_none() && std::mem::take(&mut self.rules_due) {
            let home = self.shared.owners.home();
            let active = self.shared.rules.active();
            let secret = self.shared.rules.secret();
            self.rules = active
                .map(|active| Handout::new(active, &secret, home, self.bound.clone()).at_level(self.level));
        }
        let message = self.rules.as_mut().map(Handout::next);
        self.rules.take_if(|handout| handout.is_over());
        message
    }

    /// As many as one message takes.
    fn next_answers(&mut self) -> Vec<Answer> {
        let (mut parts, mut many) = (0, 0);
        for answer in &self.answers {
            parts += weight(&answer.outcome);
            if many > 0 && parts > PARTS_PER_MESSAGE_MAX {
                break;
            }
            many += 1;
        }
        self.open -= many;
        self.answers.drain(..many).collect()
    }
}

fn weight(outcome: &Outcome) -> usize {
    1 + match outcome {
        Outcome::Acquired(acquired) => acquired.decisions.len(),
        Outcome::Refunded(units) => units.len(),
        Outcome::Leased { .. } | Outcome::Reset(_) | Outcome::Refused(_) | Outcome::Unanswered(_) => 0,
    }
}

async fn carry_out<O: Owners, L: Lender>(shared: &Shared<O, L>, work: Work) -> Vec<Answer> {
    let now = Instant::now();
    match work {
        Work::Apply { tags, batch, within } => {
            let replies = shared.owners.apply(batch, now + within).await;
            answers(&tags, replies)
        }
        Work::Look { tag, limits, acquire, within } => {
            let reply = shared.owners.look(limits, acquire, now + within).await;
            answers(&[tag], reply.map(|reply| vec![reply]))
        }
        Work::Lend { tag, ask, within } => {
            vec![Answer { tag, outcome: shared.lender.lend(ask, now + within).await }]
        }
    }
}

fn answers(tags: &[u64], replies: Result<Vec<Reply>, ProposeError>) -> Vec<Answer> {
    match replies {
        Ok(replies) if replies.len() == tags.len() => {
            let told = tags.iter().zip(replies);
            told.map(|(&tag, reply)| Answer { tag, outcome: outcome(reply) }).collect()
        }
        Ok(_) | Err(ProposeError::Unreachable) => {
            tags.iter().map(|&tag| unanswered(tag, Unanswered::Unreachable)).collect()
        }
        Err(ProposeError::Overloaded(_)) => {
            tags.iter().map(|&tag| unanswered(tag, Unanswered::Overloaded)).collect()
        }
    }
}

fn outcome(reply: Reply) -> Outcome {
    match reply {
        Reply::Leased(leased) => Outcome::Leased { leased, slot_parts: 1 },
        Reply::Acquired(acquired) => Outcome::Acquired(acquired),
        Reply::Refunded(units) => Outcome::Refunded(units),
        Reply::Reset(held) => Outcome::Reset(held),
        Reply::Refused(refusal) => Outcome::Refused(refusal),
    }
}

const fn unanswered(tag: u64, why: Unanswered) -> Answer {
    Answer { tag, outcome: Outcome::Unanswered(why) }
}
