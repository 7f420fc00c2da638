//! The event loop of one sidecar stream, after the handshake.
//!
//! Invariants: a sidecar that exceeds the announced limit on in-flight requests is disconnected. Responses are written as
//! they complete, batched into one message. The end of the stream undoes no request: the owner applies it and caches the
//! reply for a retry.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, Fuse, FusedFuture as _};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use leasehold_decide::{ProposeError, Region, top_keys};
use leasehold_lease::EdgeId;
use leasehold_lease::recall::Notice;
use leasehold_model::future::box_in_place;
use leasehold_model::{NodeId, TenantId};
use leasehold_shard::{Refusal, Reply};
use leasehold_wire::lease::{
    Answer, BatchedRequest, COPIES_LEVEL, DIRECT_LEVEL, Hello, KeySample, LeaseProtoError, Outcome,
    RequestBatch, RequestKind, SHARES_LEVEL, StreamRequest, StreamResponse, UndecidedReason,
};
use leasehold_wire::proto::leasehold::v1 as proto;
use leasehold_wire::status;
use tokio::sync::{OwnedSemaphorePermit, mpsc};
use tokio::time::{Instant, sleep_until};
use tonic::Status;
use tracing::Instrument as _;

use crate::clock;

use super::allowed_domains::{AllowedDomains, Forbidden, domain_name};
use super::events::{self, Event};
use super::handshake::{Sidecar, welcome};
use super::plan::{Planner, SettledSessions, Work, as_single_counter_check};
use super::redirector::Redirector;
use super::relay::NOTICES_MAX;
use super::rule_messages::RuleMessages;
use super::{IN_FLIGHT_PER_STREAM_MAX, Owners, Requests, Shared, TIMEOUT_MAX};

/// The responses plus their per-counter results in one message. It stays far below a sidecar's limit on message size.
const MESSAGE_WEIGHT_MAX: usize = 8 << 10;

/// Caps a key's sample count in one report: more than any sidecar can serve, and low enough that sums do not overflow.
const SAMPLES_MAX: u64 = 1 << 32;

pub(super) type Responses = mpsc::Sender<Result<proto::LeaseResponse, Status>>;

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

/// The state of one sidecar stream: its requests in flight and its unsent messages.
pub(super) struct SidecarStream<O> {
    shared: Arc<Shared<O>>,
    allowed_domains: AllowedDomains,
    /// The sidecar belongs to another region.
    is_remote: bool,
    edge: EdgeId,
    sessions: SettledSessions,
    /// Rewrites requests for a global counter to a region's copy or share of it.
    redirector: Redirector,
    /// The sidecar's protocol version. Each `*_LEVEL` is the first version with that feature.
    level: u32,
    role: Role,
    in_flight: FuturesUnordered<BoxFuture<'static, Answer>>,
    /// The number of requests whose response has not been written.
    pending: usize,
    /// Responses waiting to be written.
    answers: VecDeque<Answer>,
    /// Notices waiting to be written.
    notices: Vec<Notice>,
    /// Shard leaders waiting to be written.
    leaders: Option<Vec<Option<NodeId>>>,
    /// The unsent remainder of a rule set.
    rules: Option<RuleMessages>,
    /// There are newer rules than those written, or being written.
    rules_due: bool,
    /// A `GoAway`, which tells the sidecar to move to another node, is waiting to be written.
    go_away: bool,
    /// A second `Welcome`, which says that this node is not ready, is waiting to be written.
    not_ready_due: bool,
    /// The sidecar will send no more requests.
    requests_ended: bool,
    has_logged_forbidden: bool,
    /// The domain that was last at its key bound. A flood of new keys must not search all domains for each.
    full_domain: Option<(TenantId, Arc<str>)>,
}

impl<O: Owners> SidecarStream<O> {
    pub(super) fn new(
        shared: Arc<Shared<O>>,
        Sidecar { mut allowed_domains, is_remote }: Sidecar,
        hello: &Hello,
        role: Role,
    ) -> Self {
        allowed_domains.derive_tenants(&shared.rules.secret());
        Self {
            shared,
            allowed_domains,
            is_remote,
            edge: hello.edge,
            sessions: SettledSessions::default(),
            redirector: Redirector::default(),
            level: hello.feature_level,
            role,
            in_flight: FuturesUnordered::new(),
            pending: 0,
            answers: VecDeque::new(),
            notices: Vec::new(),
            leaders: None,
            rules: None,
            rules_due: false,
            go_away: false,
            not_ready_due: false,
            requests_ended: false,
            has_logged_forbidden: false,
            full_domain: None,
        }
    }

    /// Serves the stream to its end. An error is its status.
    pub(super) async fn run(&mut self, requests: &mut Requests, responses: &Responses) -> Result<(), Status> {
        let (mut events, is_primary) =
            (events::subscribe(&self.shared, responses), self.role == Role::Primary);
        let takes_readiness = is_primary && self.level >= COPIES_LEVEL;
        // It may have changed since the stream's headers were sent.
        self.not_ready_due = !self.shared.is_ready() && takes_readiness;
        let takes_leaders = is_primary && self.level >= DIRECT_LEVEL;
        // The relay passes owners' notices on to sidecars. A subscription replaces the sidecar's earlier one, so a direct
        // stream gets a closed channel.
        let mut notices =
            if is_primary { self.shared.relay.subscribe(self.edge) } else { mpsc::channel(1).1 };
        // Rules wait for their turn, except the first and those that move counters to other regions.
        let (mut last_region, mut rules_turn) = (None, pin!(Fuse::terminated()));
        while !self.is_finished() {
            let takes_notices = self.notices.is_empty();
            let writes = self.has_output();
            // New requests come last, so that a flood of them delays nothing else.
            tokio::select! {
                biased;
                Some(event) = events.next() => match event {
                    Event::RulesChanged => {
                        self.allowed_domains.derive_tenants(&self.shared.rules.secret());
                        let region = self.shared.rules.active().map(|active| active.region.clone());
                        if region.is_none() || region != std::mem::replace(&mut last_region, region.clone()) {
                            self.rules_due = is_primary;
                        } else if is_primary && rules_turn.is_terminated() {
                            rules_turn.set(sleep_until(self.turn_for_rules()).fuse());
                        }
                    }
                    Event::Leaders(leaders) => self.leaders = takes_leaders.then_some(leaders),
                    Event::BecameSlow => self.go_away |= is_primary,
                    Event::BecameUnready => self.not_ready_due |= takes_readiness && !self.shared.owners.is_ready(),
                    Event::ShuttingDown => self.go_away = true,
                    Event::DrainExpired => return Err(Status::unavailable("the node is shutting down; try another one")),
                    Event::Disconnected => return Ok(()),
                },
                () = &mut rules_turn => self.rules_due = true,
                1.. = notices.recv_many(&mut self.notices, NOTICES_MAX), if takes_notices => {}
                Some(done) = self.in_flight.next(), if !self.in_flight.is_empty() => self.finish(done),
                permit = responses.reserve(), if writes => match (permit, self.next_message()) {
                    (Ok(permit), Some(message)) => permit.send(Ok(message.into())),
                    (Ok(_), None) => {}
                    // The sidecar has disconnected.
                    (Err(_), _) => return Ok(()),
                },
                request = requests.next(), if !self.requests_ended => match request {
                    Some(request) => self.handle_message(request?.try_into().map_err(malformed)?)?,
                    None => self.requests_ended = true,
                },
            }
        }
        Ok(())
    }

    fn turn_for_rules(&self) -> Instant {
        let active = self.shared.rules.active();
        let domains = active.iter().flat_map(|active| active.book.domains.values());
        let allowed = domains.filter(|domain| self.allowed_domains.has(&domain.name));
        self.shared.rule_pacer.turn(allowed.map(|domain| domain.source.len()).sum(), Instant::now())
    }

    fn is_finished(&self) -> bool {
        self.requests_ended && self.in_flight.is_empty() && self.answers.is_empty()
    }

    fn handle_message(&mut self, request: StreamRequest) -> Result<(), Status> {
        match request {
            StreamRequest::Asks(asks) => self.handle_requests(asks),
            StreamRequest::Bye => {
                self.requests_ended = true;
                Ok(())
            }
            StreamRequest::Hello(_) | StreamRequest::DirectHello(_) => {
                Err(status::invalid("hello", "already received on this stream"))
            }
            StreamRequest::Asked(key_samples) => {
                self.record_hot_keys(key_samples);
                Ok(())
            }
            // The sidecar's verdict counts since its last report, for the admin API.
            StreamRequest::Decisions(mut report) => {
                report.rules.retain(|((domain, _), _)| self.allowed_domains.has(domain));
                self.shared.meters.reported_decisions.lock().add(report);
                Ok(())
            }
            // A kind of message from a newer version is skipped.
            StreamRequest::Later => Ok(()),
        }
    }

    /// Records the sidecar's sample of hot keys. Ignores unknown rules and domains that it may not use.
    fn record_hot_keys(&self, keys: Vec<KeySample>) {
        let Some(active) = self.shared.rules.active() else { return };
        for KeySample { domain, rule, key, drawn, refused } in keys {
            let rules = active.book.domains.get(&*domain).filter(|_| self.allowed_domains.has(&domain));
            let Some(named) = rules.and_then(|domain| domain.rule(&rule)) else { continue };
            let (domain, rule) = (Arc::clone(&named.domain), Arc::clone(&named.name));
            let (drawn, refused) = (drawn.min(SAMPLES_MAX), refused.min(SAMPLES_MAX));
            self.shared
                .top_keys
                .record_remote(clock::boot(), &top_keys::KeySample { domain, rule, key, drawn, refused });
        }
    }

    fn handle_requests(&mut self, mut asks: RequestBatch) -> Result<(), Status> {
        let active = self.shared.rules.active();
        let count = asks.asks.len();
        if self.pending + count > IN_FLIGHT_PER_STREAM_MAX {
            let text = format!(
                "asks: more than {IN_FLIGHT_PER_STREAM_MAX} requests are in flight; wait for responses"
            );
            return Err(Status::resource_exhausted(text));
        }
        self.pending += count;
        if let Some(forbidden) = self.allowed_domains.remove_forbidden(&mut asks, active.as_ref()) {
            self.refuse(forbidden)?;
        }
        super::plan::demote_lost_versions(&mut asks.limits, active.as_ref().map(|active| &*active.book));
        if let Some(active) = &active
            && let Some(map) = active.region.as_ref().and_then(Region::share_map)
        {
            self.redirector.redirect(
                &mut asks,
                &active.book,
                map,
                self.level >= if map.is_replicated() { COPIES_LEVEL } else { SHARES_LEVEL },
            );
        }
        self.sessions.acknowledge(&asks.settled);
        if let Some(broker) = &self.shared.broker {
            asks.settled.iter().for_each(|settled| broker.leases.child_settled(*settled));
        }
        self.count(&asks);
        self.answer_locally(&mut asks);
        if asks.asks.is_empty() {
            return Ok(());
        }
        let permits = u32::try_from(asks.asks.len()).unwrap_or(u32::MAX);
        let Ok(permits) = Arc::clone(&self.shared.request_permits).try_acquire_many_owned(permits) else {
            self.answer_overloaded(asks.asks.iter().map(|ask| ask.tag));
            return Ok(());
        };
        self.start_work(asks, Arc::new(permits));
        Ok(())
    }

    /// Leaves the stream open, because the sidecar would resend them on its next one and lose that too. They count as
    /// overload, which charges nothing and is no outage. Programs for earlier levels expect the stream's status.
    fn refuse(&mut self, Forbidden { tags, reason, domain_exists }: Forbidden) -> Result<(), Status> {
        if domain_exists && self.level < COPIES_LEVEL {
            return Err(Status::permission_denied(reason));
        }
        if !std::mem::replace(&mut self.has_logged_forbidden, true) {
            tracing::warn!(reason, "refused requests of a sidecar");
        }
        self.answer_overloaded(tags);
        Ok(())
    }

    fn answer_overloaded(&mut self, tags: impl IntoIterator<Item = u64>) {
        for tag in tags {
            self.answer(Answer { tag, outcome: Outcome::Unanswered(UndecidedReason::Overloaded) });
        }
    }

    /// Answers and removes the checks that need no waiting.
    fn answer_locally(&mut self, RequestBatch { limits, asks, .. }: &mut RequestBatch) {
        asks.retain(|ask| {
            let reply = as_single_counter_check(ask, limits, &self.sessions)
                .and_then(|(spec, demand)| self.shared.owners.check_locally(spec, demand, ask.id));
            let Some(reply) = reply else { return true };
            self.answers.push_back(Answer { tag: ask.tag, outcome: outcome(reply) });
            false
        });
    }

    fn start_work(&mut self, asks: RequestBatch, permits: Arc<OwnedSemaphorePermit>) {
        let planner = Planner {
            edge: self.edge,
            limits: &asks.limits,
            sessions: &self.sessions,
            allows_reset: self.shared.node_info.allows_reset,
            is_remote: self.is_remote,
        };
        let now = Instant::now();
        for BatchedRequest { tag, id, budget, trace, what } in asks.asks {
            let deadline =
                now + budget.map_or(TIMEOUT_MAX, |budget| Duration::from_nanos(budget.0).min(TIMEOUT_MAX));
            let (work, shared, permits) =
                (planner.plan(id, what), Arc::clone(&self.shared), Arc::clone(&permits));
            // The span's name, `lend`, stands for serving a sidecar.
            let span = leasehold_observe::follow!(trace, "lend", otel.kind = "server");
            self.in_flight.push(box_in_place(|| async move {
                let _permits = permits;
                let executed = pin!(execute(&shared, work, deadline));
                Answer { tag, outcome: executed.instrument(span).await }
            }));
        }
    }

    /// Queues the response of every finished request, so that they share one message.
    fn finish(&mut self, first: Answer) {
        self.answer(first);
        while let Some(Some(next)) = self.in_flight.next().now_or_never() {
            self.answer(next);
        }
    }

    fn answer(&mut self, answer: Answer) {
        let meters = &self.shared.meters;
        match &answer.outcome {
            Outcome::Leased { leased, .. } => {
                meters.grants.inc_by(leased.lease.is_some().into());
                meters.leased_tokens.inc_by(leased.granted);
                meters.directly_charged_tokens.inc_by(leased.sync);
            }
            Outcome::Refused(Refusal::KeysFull(tenant)) => self.report_key_bound(*tenant),
            Outcome::Unanswered(_) => drop(meters.unanswered.inc()),
            Outcome::Acquired(_) | Outcome::Refunded(_) | Outcome::Reset(_) | Outcome::Refused(_) => {}
        }
        self.answers.push_back(answer);
    }

    fn report_key_bound(&mut self, tenant: TenantId) {
        self.full_domain.take_if(|(known, _)| *known != tenant);
        let (_, name) = self.full_domain.get_or_insert_with(|| {
            let active = self.shared.rules.active();
            // A process with its own rules can use a domain that this node lacks.
            (tenant, domain_name(active.as_ref(), tenant).map_or_else(|| "(unknown)".into(), Arc::clone))
        });
        self.shared.key_bound_alarm.refused(name, clock::boot());
    }

    fn count(&self, asks: &RequestBatch) {
        let leases = asks.asks.iter().filter(|ask| matches!(ask.what, RequestKind::Lease(_))).count();
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        self.shared.meters.lease_requests.inc_by(count(leases));
        self.shared.meters.exact_requests.inc_by(count(asks.asks.len() - leases));
    }

    fn has_output(&self) -> bool {
        !self.notices.is_empty()
            || !self.answers.is_empty()
            || self.go_away
            || self.not_ready_due
            || self.leaders.is_some()
            || self.rules_due
            || self.rules.is_some()
    }

    /// Notices and answers first: requests wait for both.
    fn next_message(&mut self) -> Option<StreamResponse> {
        if !self.notices.is_empty() {
            return Some(StreamResponse::Notices(std::mem::take(&mut self.notices)));
        }
        if !self.answers.is_empty() {
            return Some(StreamResponse::Answers(self.next_answers()));
        }
        if std::mem::take(&mut self.go_away) {
            return Some(StreamResponse::GoAway);
        }
        if std::mem::take(&mut self.not_ready_due) {
            return Some(StreamResponse::Welcome(welcome(&self.shared.node_info, self.level)));
        }
        if let Some(leaders) = self.leaders.take() {
            return Some(StreamResponse::ShardLeaders(leaders));
        }
        if self.rules.is_none() && std::mem::take(&mut self.rules_due) {
            let home = self.shared.owners.home_shards();
            let active = self.shared.rules.active();
            let secret = self.shared.rules.secret();
            self.rules = active.map(|active| {
                RuleMessages::new(active, &secret, home, self.allowed_domains.clone()).at_level(self.level)
            });
        }
        let message = self.rules.as_mut().map(RuleMessages::next);
        self.rules.take_if(|rule_messages| rule_messages.is_finished());
        message
    }

    /// Removes as many responses as fit into one message.
    fn next_answers(&mut self) -> Vec<Answer> {
        let (mut total_weight, mut count) = (0, 0);
        for answer in &self.answers {
            total_weight += weight(&answer.outcome);
            if count > 0 && total_weight > MESSAGE_WEIGHT_MAX {
                break;
            }
            count += 1;
        }
        self.pending -= count;
        self.answers.drain(..count).collect()
    }
}

fn weight(outcome: &Outcome) -> usize {
    1 + match outcome {
        Outcome::Acquired(acquired) => acquired.decisions.len(),
        Outcome::Refunded(units) => units.len(),
        Outcome::Leased { .. } | Outcome::Reset(_) | Outcome::Refused(_) | Outcome::Unanswered(_) => 0,
    }
}

async fn execute<O: Owners>(shared: &Shared<O>, work: Option<Work>, deadline: Instant) -> Outcome {
    let reply = match work {
        Some(Work::Apply(batch)) => shared.owners.apply(batch, deadline).await,
        Some(Work::Preview(limits, acquire)) => shared.owners.peek(limits, acquire, deadline).await,
        Some(Work::Lease(mut lease)) => {
            if let Some(broker) = &shared.broker
                && let Some(outcome) = broker.serve(&mut lease, deadline, || shared.is_ready()).await
            {
                return outcome;
            }
            shared.owners.apply(lease.into_batch(), deadline).await
        }
        None => return Outcome::Refused(Refusal::Malformed),
    };
    match reply {
        Ok(reply) => outcome(reply),
        Err(ProposeError::Unreachable) => Outcome::Unanswered(UndecidedReason::Unreachable),
        Err(ProposeError::Overloaded(_)) => Outcome::Unanswered(UndecidedReason::Overloaded),
    }
}

fn outcome(reply: Reply) -> Outcome {
    match reply {
        // `slot_parts: 1`: the holder gets the whole share of its fallback slot.
        Reply::Leased(leased) => Outcome::Leased { leased, slot_parts: 1 },
        Reply::Acquired(acquired) => Outcome::Acquired(acquired),
        Reply::Refunded(units) => Outcome::Refunded(units),
        Reply::Reset(counters_cleared) => Outcome::Reset(counters_cleared),
        Reply::Refused(refusal) => Outcome::Refused(refusal),
    }
}
