//! The life of one connection: handshake, sending requests, receiving responses and rules.
//!
//! Invariant: no request is sent before the node's `Welcome`, or beyond its in-flight limit. The way a connection ends
//! does not show whether its requests were applied.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use leasehold_decide::top_keys;
use leasehold_identity::Name;
use leasehold_model::{NodeId, RequestId};
use leasehold_placement::ShareMap;
use leasehold_wire::lease::{
    Answer, COPIES_LEVEL, FEATURE_LEVEL, Hello, KeySample, LeaseProtoError, NAME_BYTES_MAX, NOT_READY_HEADER,
    Outcome, RETRY_WINDOW_HEADER, RuleSet, StreamRequest, StreamResponse, Welcome,
};
use leasehold_wire::proto::leasehold::v1 as proto;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;

use super::Shared;
use super::failover::find_better_node;
use super::network::{OpenError, Responses};
use super::pending::Responder;
use super::picker::NodePicker;
use super::queues::StreamChoice;
use super::rules::{AssemblyError, KnownRules, RuleSetAssembler, activate_if_newer};
use super::status::count;

/// Covers both connecting and the `Hello`/`Welcome` exchange.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(3);
/// A request unanswered for this long ends its connection and is resent on the next. It exceeds the node's own retry
/// time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A direct stream with pending requests and no response for this long is ended, and its checks are
/// sent on the primary one. For the primary stream, this time counts from a request's deadline.
pub(super) const SILENCE_MAX: Duration = Duration::from_millis(200);
/// A direct stream without a check for this long is closed.
const DIRECT_IDLE_MAX: Duration = Duration::from_secs(30);
/// How long to wait for outstanding responses when either side shuts down.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// The same at a node that is not ready, and may answer only at a request's deadline.
const UNREADY_DRAIN_TIMEOUT: Duration = Duration::from_millis(10);
/// How long a stream that is closing waits for admissions that it would have to roll back.
const LATE_ANSWERS_WITHIN: Duration = Duration::from_secs(1);
/// The minimum interval between reports of sampled keys.
const SAMPLE_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The outgoing message buffer. It is small so that requests form large batches when the connection is busy.
const MESSAGES_WAITING_MAX: usize = 2;
/// Caps the in-flight limit that a node advertises.
const IN_FLIGHT_MAX: usize = 16 << 10;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum Ended {
    #[error("connecting: {}", causes(.0.as_ref()))]
    Connect(Box<dyn std::error::Error + Send + Sync>),
    #[error("the handshake took longer than {HANDSHAKE_TIMEOUT:?}")]
    HandshakeTimeout,
    #[error("the node returned {}: {}", .0.code(), .0.message())]
    Status(Box<tonic::Status>),
    #[error("the node ended the stream")]
    ClosedByNode,
    #[error("the node sent an invalid message: {0}")]
    InvalidMessage(#[from] LeaseProtoError),
    #[error("the node's rules are invalid: {0}")]
    Rules(#[from] AssemblyError),
    #[error("the node's first message was not Welcome")]
    NoWelcome,
    #[error("the node speaks feature level {0}, which was not offered")]
    UnofferedLevel(u32),
    #[error("the node answered nothing for {0:?}")]
    Silent(Duration),
    #[error("it is no longer needed")]
    Unneeded,
    #[error("the node reaches no owner")]
    NoOwner,
    #[error("the node was not ready, and one is now")]
    ReadyNodeFound,
    #[error("the node is shutting down, or slow")]
    GoAway,
    #[error("a node of the local region answers again")]
    LocalNodeBack,
    #[error("this process has a certificate for another name or other domains")]
    NewIdentity,
    #[error("this process is shutting down")]
    Bye,
}

impl From<tonic::Status> for Ended {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

impl From<OpenError> for Ended {
    fn from(error: OpenError) -> Self {
        match error {
            OpenError::Connect(error) => Self::Connect(error),
            OpenError::Status(status) => status.into(),
        }
    }
}

impl Ended {
    /// Whether the same address may work again, perhaps for another node, so that there is no reason to leave its region.
    pub(super) const fn is_transient(&self) -> bool {
        matches!(
            self,
            Self::ClosedByNode | Self::Status(_) | Self::NoOwner | Self::NewIdentity | Self::GoAway
        )
    }
}

fn causes(error: &(dyn std::error::Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Some errors include their source in their own message.
        let message = cause.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        source = cause.source();
    }
    text
}

/// What a stream is opened for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Role {
    Primary,
    Direct,
}

/// What a stream does next.
struct Step {
    has_message: bool,
    /// When to wake up if nothing happens.
    until: Instant,
}

/// A connection that has completed its handshake.
pub(super) struct Connection<'a> {
    shared: &'a Arc<Shared>,
    /// Index into the configured addresses.
    pub(super) index: usize,
    welcome: Welcome,
    /// Cancelled once the node has said that it is not ready. Only a new stream shows that it is again.
    not_ready: CancellationToken,
    /// From the certificate that the node has seen. It decides which domains the node serves.
    identity: Option<Arc<Name>>,
    /// The duration of the handshake.
    took: Duration,
    /// The most requests in flight.
    asks_max: usize,
    /// When sampled keys were last reported.
    samples_sent_at: Instant,
    sent_at: Instant,
    requests: mpsc::Sender<proto::LeaseRequest>,
    responses: Responses,
    /// A rule set that is still arriving.
    assembler: RuleSetAssembler,
    /// The home region of every shard.
    share_map: Option<ShareMap>,
    /// Set once no more requests are sent: the deadline for closing, and the reason.
    draining: Option<(Instant, Ended)>,
}

/// Connects to the address at `index` and waits for the node's `Welcome`.
pub(super) async fn handshake(
    shared: &Arc<Shared>,
    index: usize,
    role: Role,
) -> Result<Connection<'_>, Ended> {
    timeout(HANDSHAKE_TIMEOUT, connect(shared, index, role)).await.unwrap_or(Err(Ended::HandshakeTimeout))
}

async fn connect(shared: &Arc<Shared>, index: usize, role: Role) -> Result<Connection<'_>, Ended> {
    let (begun, identity) = (Instant::now(), shared.identity());
    let address = &shared.config.addresses[index];
    let (requests, sent) = mpsc::channel(MESSAGES_WAITING_MAX);
    let hello = match role {
        Role::Primary => StreamRequest::Hello(hello(shared)),
        Role::Direct => StreamRequest::DirectHello(hello(shared)),
    };
    // The channel is empty, so this cannot fail.
    let _ = requests.try_send(hello.into());
    let (headers, mut responses, _) =
        shared.network.open(address, ReceiverStream::new(sent)).await?.into_parts();
    let first = responses.next().await.ok_or(Ended::ClosedByNode)??;
    let StreamResponse::Welcome(welcome) = first.try_into()? else { return Err(Ended::NoWelcome) };
    if welcome.feature_level > FEATURE_LEVEL {
        return Err(Ended::UnofferedLevel(welcome.feature_level));
    }
    let not_ready = CancellationToken::new();
    if headers.contains_key(NOT_READY_HEADER) {
        not_ready.cancel();
    }
    if let Some(seconds) =
        headers.get(RETRY_WINDOW_HEADER).and_then(|value| value.to_str().ok()?.parse().ok())
    {
        shared.retry_window.set_seconds(seconds);
    }
    let asks_max = usize::try_from(welcome.asks_max).unwrap_or(usize::MAX).min(IN_FLIGHT_MAX);
    let (took, assembler) = (begun.elapsed(), RuleSetAssembler::default());
    Ok(Connection {
        shared,
        index,
        welcome,
        not_ready,
        identity,
        took,
        asks_max,
        samples_sent_at: begun,
        sent_at: begun,
        requests,
        responses,
        share_map: None,
        assembler,
        draining: None,
    })
}

fn hello(shared: &Shared) -> Hello {
    let name = &shared.config.name;
    let name = name[..name.floor_char_boundary(NAME_BYTES_MAX)].to_owned();
    let version = env!("CARGO_PKG_VERSION").to_owned();
    Hello { edge: shared.edge, feature_level: FEATURE_LEVEL, name, version }
}

impl<'a> Connection<'a> {
    /// Serves the primary stream until it ends. If a better node is found first, returns the connection to that too.
    pub(super) async fn serve_primary(&mut self, picker: &mut NodePicker) -> (Ended, Option<Self>) {
        self.record_connected(picker.is_remote());
        let (shared, node, not_ready) = (self.shared, self.node(), self.not_ready.clone());
        // Each node has its own view of the leaders, and older versions send none.
        shared.pending.lock().queues.set_leaders(Vec::new());
        let (next, reason) = tokio::select! {
            biased;
            served = self.serve(StreamChoice::Primary) => {
                let Err(ended) = served;
                return (ended, None);
            }
            found = Box::pin(find_better_node(shared, picker, node, &not_ready)) => found,
        };
        if matches!(reason, Ended::Silent(_)) {
            return (reason, Some(next));
        }
        let within =
            if matches!(reason, Ended::ReadyNodeFound) { UNREADY_DRAIN_TIMEOUT } else { DRAIN_TIMEOUT };
        self.draining.get_or_insert((Instant::now() + within, reason));
        let Err(ended) = self.serve(StreamChoice::Primary).await;
        (ended, Some(next))
    }

    fn record_connected(&self, is_remote: bool) {
        let Self { shared, index, welcome, took, .. } = self;
        let (address, node) = (&shared.config.addresses[*index], &welcome.node_name);
        tracing::info!(%address, node, level = welcome.feature_level, ?took, "connected to a node");
        if is_remote {
            tracing::warn!(
                %address, node, region = welcome.region, own = shared.config.region,
                "no node of the local region answers; until one does, regional limits count in this node's region"
            );
        }
        shared.status.connected(address, welcome.clone());
    }
}

impl Connection<'_> {
    pub(super) const fn node(&self) -> NodeId {
        self.welcome.node
    }

    pub(super) fn is_ready(&self) -> bool {
        !self.not_ready.is_cancelled()
    }

    /// Whether it has ended as the primary stream, and is still open for the answers that it owes.
    pub(super) const fn is_leaving(&self) -> bool {
        matches!(self.draining, Some((_, Ended::Unneeded)))
    }

    pub(super) fn region(&self) -> &str {
        &self.welcome.region
    }

    pub(super) const fn feature_level(&self) -> u32 {
        self.welcome.feature_level
    }

    /// Sends the requests of one queue and takes the node's messages, until the stream ends.
    pub(super) async fn serve(&mut self, via: StreamChoice) -> Result<std::convert::Infallible, Ended> {
        let (shared, requests) = (self.shared, self.requests.clone());
        let wake = Arc::clone(&shared.pending.lock().queues.of(via).wake);
        let (mut closing, mut closing_since) = (pin!(shared.closing.cancelled()), None);
        let mut timer = pin!(sleep_until(Instant::now()));
        loop {
            let Step { has_message, until } = self.step(via, closing_since)?;
            // A timer that is too early costs one more step. Moving it for every message would cost more.
            if timer.is_elapsed() || until < timer.deadline() {
                timer.as_mut().reset(until);
            }
            tokio::select! {
                biased;
                response = self.responses.next() => {
                    let response = response.ok_or(Ended::ClosedByNode)??;
                    self.handle_response(via, response.try_into()?)?;
                }
                permit = requests.reserve(), if has_message => {
                    // The receiver is dropped with the stream. The response branch reports the error.
                    let Ok(permit) = permit else { continue };
                    if let Some(request) = self.next_message(via) {
                        permit.send(request);
                    }
                }
                () = wake.notified() => {}
                () = &mut closing, if closing_since.is_none() => closing_since = Some(Instant::now()),
                () = &mut timer => {
                    if shared.identity() != self.identity {
                        self.draining.get_or_insert((Instant::now() + DRAIN_TIMEOUT, Ended::NewIdentity));
                    }
                }
            }
        }
    }

    fn has_samples_due(&self) -> bool {
        self.samples_sent_at.elapsed() >= SAMPLE_REPORT_INTERVAL && !self.shared.samples.is_empty()
    }

    fn next_message(&mut self, via: StreamChoice) -> Option<proto::LeaseRequest> {
        if via == StreamChoice::Primary {
            // Verdict counts since the last report, for the node's statistics.
            if let Some(decisions) = self.shared.decisions.lock().take() {
                return Some(StreamRequest::Decisions(decisions).into());
            }
            if self.has_samples_due() {
                self.samples_sent_at = Instant::now();
                let sampled = self.shared.samples.take().into_iter().map(to_wire);
                // `Asked` carries key samples, for the node's list of top keys.
                return Some(StreamRequest::Asked(sampled.collect()).into());
            }
        }
        self.sent_at = Instant::now();
        let asks = self.shared.pending.lock().next_batch(via, self.asks_max, self.sent_at)?;
        count(&self.shared.status.meters.messages, 1);
        count(&self.shared.status.meters.asks, asks.asks.len());
        Some(StreamRequest::Asks(asks).into())
    }

    /// Fails when the stream is over.
    fn step(&mut self, via: StreamChoice, closing_since: Option<Instant>) -> Result<Step, Ended> {
        let (now, is_primary) = (Instant::now(), via == StreamChoice::Primary);
        let mut pending = self.shared.pending.lock();
        let is_closing = closing_since.is_some();
        let awaits_late_answers_until = closing_since
            .map(|since| since + LATE_ANSWERS_WITHIN)
            .filter(|&until| now < until && pending.may_need_rollback());
        let is_finished = pending.open_count() == 0 && awaits_late_answers_until.is_none();
        if self.draining.is_none() && is_primary && is_closing && is_finished {
            // Best effort: a lost `Bye` does not affect leases.
            let _ = self.requests.try_send(StreamRequest::Bye.into());
            self.draining = Some((now + DRAIN_TIMEOUT, Ended::Bye));
        }
        if !is_primary && (is_closing || now >= self.sent_at + DIRECT_IDLE_MAX) {
            self.draining.get_or_insert((now + DRAIN_TIMEOUT, Ended::Unneeded));
        }
        // The caller passes the connection on, as one that is leaving.
        if is_primary
            && let Some((_, reason)) = &mut self.draining
            && !matches!(reason, Ended::Bye)
        {
            return Err(std::mem::replace(reason, Ended::Unneeded));
        }
        if self.draining.is_some() {
            pending.queues.close(via);
        }
        let queue = pending.queues.of(via);
        let (waits_since, wait_max) = match via {
            // Requests are mostly sent in the order of their serial numbers, which key this map.
            StreamChoice::Primary | StreamChoice::Leaving(_) => {
                (queue.in_flight.values().next().copied(), RESPONSE_TIMEOUT)
            }
            StreamChoice::Direct(_) => (queue.silent_since, SILENCE_MAX),
        };
        let has_unsent = !queue.unsent.is_empty() && queue.in_flight.len() < self.asks_max;
        drop(pending);
        let until = waits_since.map_or(now + RESPONSE_TIMEOUT, |since| since + wait_max);
        if now >= until {
            return Err(Ended::Silent(wait_max));
        }
        // After `Bye`, wait for the node to read it and end the stream.
        let is_over = |(until, ended): &mut (Instant, Ended)| {
            now >= *until || waits_since.is_none() && !matches!(ended, Ended::Bye)
        };
        if let Some((_, ended)) = self.draining.take_if(is_over) {
            return Err(ended);
        }
        let has_report = || is_primary && (self.has_samples_due() || self.shared.decisions.lock().is_some());
        Ok(match self.draining {
            Some((leaves_at, _)) => Step { has_message: false, until: until.min(leaves_at) },
            None => Step {
                has_message: has_unsent || has_report(),
                until: awaits_late_answers_until.map_or(until, |end| end.min(until)),
            },
        })
    }

    fn handle_response(&mut self, via: StreamChoice, response: StreamResponse) -> Result<(), Ended> {
        match response {
            StreamResponse::Answers(answers) => self.answered(via, answers)?,
            // They could replace those of the new primary stream.
            StreamResponse::Rules(_) | StreamResponse::ShardLeaders(_) if via != StreamChoice::Primary => {}
            StreamResponse::Rules(part) => {
                if let Some(set) = self.assembler.add(part)? {
                    self.activate_rules(set);
                }
            }
            StreamResponse::Notices(notices) => {
                for notice in notices {
                    // Without a wallet nothing is leased or cached.
                    let _ = self.shared.notices.send(notice);
                }
            }
            StreamResponse::ShareMap(map) => self.share_map = Some(map),
            StreamResponse::ShardLeaders(leaders) => self.shared.pending.lock().queues.set_leaders(leaders),
            StreamResponse::GoAway => {
                self.draining.get_or_insert((Instant::now() + DRAIN_TIMEOUT, Ended::GoAway));
            }
            StreamResponse::Welcome(_) => self.not_ready.cancel(),
            // A message that only a later version knows.
            StreamResponse::Later => {}
        }
        Ok(())
    }

    fn answered(&self, via: StreamChoice, answers: Vec<Answer>) -> Result<(), Ended> {
        let now = Instant::now();
        let is_in_other_region =
            |key| self.shared.rules.borrow().as_ref().is_some_and(|known| known.is_in_other_region(key));
        let mut switches_node = false;
        for answer in answers {
            let mut pending = self.shared.pending.lock();
            switches_node = switches_node
                || (via == StreamChoice::Primary
                    && pending.should_switch_node(&answer, is_in_other_region, now));
            // The next node gets these. Any other answer would be lost, and its request charged again.
            if switches_node && matches!(answer.outcome, Outcome::Unanswered(_)) {
                continue;
            }
            let rollback = pending.take_rollback(via, &answer);
            let completed = pending.answered(via, answer, now);
            if pending.timer_is_late() {
                // A report is due again, or a refund that waited for one.
                self.shared.earlier_deadline.notify_one();
            }
            drop(pending);
            // An older node dates a check by its last shard, so the others could credit too much.
            if let Some(rollback) = rollback.filter(|_| self.welcome.feature_level >= COPIES_LEVEL) {
                // A session that is never acknowledged, so that a duplicate finds its cached reply.
                let id = RequestId { session: self.shared.network.random(), seq: 0 };
                self.shared.enqueue(
                    Some(id),
                    rollback,
                    now + RESPONSE_TIMEOUT,
                    Responder::Caller(oneshot::channel().0),
                );
            }
            if let Some((responder, outcome, took)) = completed {
                // The gauge shows the distance to the configured node.
                if via == StreamChoice::Primary {
                    self.shared.note_round_trip(took);
                }
                count(&self.shared.status.meters.answers, 1);
                responder.respond(outcome);
            }
        }
        if switches_node { Err(Ended::NoOwner) } else { Ok(()) }
    }

    /// Parses and activates rules on a blocking thread, because parsing is slow.
    fn activate_rules(&self, set: RuleSet) {
        let (shared, is_ready) = (Arc::clone(self.shared), self.is_ready());
        let (region, share_map, identity) =
            (self.welcome.region.clone(), self.share_map.clone(), self.identity.clone());
        let (previous, arrived) = (shared.rules.borrow().clone(), Instant::now());
        tokio::task::spawn_blocking(move || match KnownRules::read(&set, &region, previous.as_deref()) {
            // The stream moved to another region during parsing, so these rules are stale.
            Ok(_) if shared.status.peer().is_some_and(|peer| peer.region != region) => {}
            Ok(known) => {
                shared.status.parsed_rules(arrived, &[]);
                if activate_if_newer(&shared.rules, known.with_shares(share_map).sent_to(identity)) {
                    tracing::info!(version = %set.version, "the node's rules are in force");
                }
                if is_ready {
                    shared.has_current_rules.cancel();
                }
            }
            Err(errors) => {
                shared.status.parsed_rules(arrived, &errors);
                count(&shared.status.meters.rules_refused, 1);
                let first = errors.first().map(ToString::to_string).unwrap_or_default();
                tracing::warn!(
                    version = %set.version, mistakes = errors.len(), first,
                    "cannot parse the node's rules, so the old ones stay in force; upgrade this process"
                );
            }
        });
    }
}

fn to_wire(sampled: top_keys::KeySample) -> KeySample {
    let top_keys::KeySample { domain, rule, key, drawn, refused } = sampled;
    KeySample { domain: domain.to_string(), rule: rule.to_string(), key, drawn, refused }
}
