//! One connection after the other: greeting, asks out, answers and rules in, until it ends.
//!
//! Invariant: nothing is sent before the node's welcome, and never more than it keeps. How a connection ends says nothing
//! about what became of the asks on it.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use leasehold_decide::top_keys;
use leasehold_placement::ShareMap;
use leasehold_wire::lease::{
    Answer, AskedKey, FEATURE_LEVEL, Hello, LeaseProtoError, LeaseRequest, LeaseResponse, NAME_BYTES_MAX,
    RuleSet, Welcome,
};
use leasehold_wire::proto::leasehold::v1 as proto;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::Shared;
use super::address::NotConnected;
use super::pause::{Pauses, spread};
use super::rules::{KnownRules, Parts, PartsError, publish};
use super::standing::count;
use super::turns::Turns;

/// How long connecting and greeting may take in all.
const GREETING_MAX: Duration = Duration::from_secs(3);
/// An ask without an answer for so long ends its connection, and is sent again on the next: longer than a node tries.
const ANSWER_MAX: Duration = Duration::from_secs(5);
/// How long answers are waited for when the node stops, or this side does.
const LEAVING_MAX: Duration = Duration::from_secs(2);
/// How often a node of the own region is looked for while one of another serves: when it is back, all its edges come within
/// this.
const NEARER_EVERY: Duration = Duration::from_secs(5);
/// How often at most the node is told what was asked for here.
const ASKED_EVERY: Duration = Duration::from_secs(1);
/// Messages that wait to be written. With more, asks would go into small messages although the connection is busy.
const MESSAGES_WAITING_MAX: usize = 2;
/// Asks under way at most, whatever a node says it takes.
const ASKS_MAX: usize = 16 << 10;

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error("connecting: {}", causes(.0))]
    Connect(#[from] NotConnected),
    #[error("the node took longer than {GREETING_MAX:?} to greet")]
    Greeting,
    #[error("the node said {}: {}", .0.code(), .0.message())]
    Status(Box<tonic::Status>),
    #[error("the node ended the stream")]
    Stream,
    #[error("the node is not understood: {0}")]
    NotUnderstood(#[from] LeaseProtoError),
    #[error("the node's rules are none: {0}")]
    Rules(#[from] PartsError),
    #[error("the node began with something else than its welcome")]
    NoWelcome,
    #[error("the node speaks feature level {0}, which was not offered")]
    Level(u32),
    #[error("the node answered nothing for {ANSWER_MAX:?}")]
    Silent,
    #[error("the node reaches no owner")]
    NoOwner,
    #[error("the node stops")]
    GoAway,
    #[error("a node of the own region answers again")]
    Nearer,
    #[error("this side stops")]
    Bye,
}

impl From<tonic::Status> for Ended {
    fn from(status: tonic::Status) -> Self {
        Self::Status(Box::new(status))
    }
}

impl Ended {
    /// Whether the node may well serve the next connection: no reason to leave its region.
    const fn is_lost(&self) -> bool {
        matches!(self, Self::Stream | Self::Status(_) | Self::NoOwner)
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

/// Connects again and again, until this side is closed.
pub(super) async fn run(shared: &Arc<Shared>) {
    let mut turns = Turns::new(shared.config.region.clone(), shared.config.addresses.len());
    let mut pauses = Pauses::default();
    let mut nearer: Option<Link<'_>> = None;
    loop {
        let (place, greeted) = match nearer.take() {
            Some(link) => (link.place, Ok(link)),
            None => {
                let place = turns.next(rand::random());
                (place, greet(shared, place).await)
            }
        };
        let ended;
        match greeted {
            Ok(link) if turns.welcomed(place, &link.welcome.region) => {
                pauses.served();
                (ended, nearer) = link.stay(&mut turns).await;
                if !ended.is_lost() {
                    turns.in_vain(place);
                }
            }
            // It is of another region, and one of the own may answer.
            Ok(_) => continue,
            Err(failed) => {
                turns.in_vain(place);
                ended = failed;
            }
        }
        shared.desk.lock().lost();
        shared.standing.gone(&ended.to_string());
        if matches!(ended, Ended::Bye) {
            return;
        }
        let address = &shared.config.addresses[place];
        if shared.standing.is_worth_a_warning() || matches!(ended, Ended::NoOwner) {
            tracing::warn!(%address, reason = %ended, "no connection to a node; retrying");
        } else {
            tracing::debug!(%address, reason = %ended, "no connection to a node");
        }
        if shared.closing.is_cancelled() && shared.desk.lock().open() == 0 {
            return;
        }
        // A planned stop must not cost checks their deadline. The node that stops refuses a second connection, so this cannot spin.
        if nearer.is_none() && !matches!(ended, Ended::GoAway) {
            sleep(pauses.next(rand::random())).await;
        }
    }
}

/// A connection that was welcomed.
struct Link<'a> {
    shared: &'a Arc<Shared>,
    /// Of the node's address among all.
    place: usize,
    welcome: Welcome,
    /// How long it took to be welcome.
    took: Duration,
    asks_max: usize,
    /// When the node was last told what was asked for here.
    told: Instant,
    requests: mpsc::Sender<proto::LeaseRequest>,
    responses: Streaming<proto::LeaseResponse>,
    parts: Parts,
    share_map: Option<ShareMap>,
    /// Nothing more is sent; ends then at the latest.
    leaving: Option<(Instant, Ended)>,
}

/// Connects to the node at a place. Nothing is asked of it yet.
async fn greet(shared: &Arc<Shared>, place: usize) -> Result<Link<'_>, Ended> {
    timeout(GREETING_MAX, connect(shared, place)).await.unwrap_or(Err(Ended::Greeting))
}

async fn connect(shared: &Arc<Shared>, place: usize) -> Result<Link<'_>, Ended> {
    let begun = Instant::now();
    let address = &shared.config.addresses[place];
    let mut client = address.connect(shared.config.credentials.as_ref()).await?;
    let (requests, sent) = mpsc::channel(MESSAGES_WAITING_MAX);
    let hello = LeaseRequest::Hello(hello(shared)).into();
    // There is room for the first.
    let _ = requests.try_send(hello);
    let mut responses = client.lease(ReceiverStream::new(sent)).await?.into_inner();
    let first = responses.message().await?.ok_or(Ended::Stream)?;
    let LeaseResponse::Welcome(welcome) = first.try_into()? else { return Err(Ended::NoWelcome) };
    if welcome.feature_level > FEATURE_LEVEL {
        return Err(Ended::Level(welcome.feature_level));
    }
    let asks_max = usize::try_from(welcome.asks_max).unwrap_or(usize::MAX).min(ASKS_MAX);
    let (took, parts) = (begun.elapsed(), Parts::default());
    Ok(Link {
        shared,
        place,
        welcome,
        took,
        asks_max,
        told: begun,
        requests,
        responses,
        share_map: None,
        parts,
        leaving: None,
    })
}

/// Looks for a node of the own region while one of another serves, and returns its connection. Never ends where none is
/// missing.
async fn nearer_node<'a>(shared: &'a Arc<Shared>, turns: &mut Turns) -> Link<'a> {
    loop {
        sleep(spread(NEARER_EVERY, rand::random())).await;
        for place in turns.nearer(rand::random()) {
            match greet(shared, place).await {
                Ok(link) if turns.is_near(place, &link.welcome.region) => return link,
                Ok(_) | Err(_) => {}
            }
        }
    }
}

fn hello(shared: &Shared) -> Hello {
    let mut name = shared.config.name.clone();
    let fits = (0..=NAME_BYTES_MAX.min(name.len())).rev().find(|&at| name.is_char_boundary(at));
    name.truncate(fits.unwrap_or(0));
    let version = env!("CARGO_PKG_VERSION").to_owned();
    Hello { edge: shared.edge, feature_level: FEATURE_LEVEL, name, version }
}

impl<'a> Link<'a> {
    /// Serves to the end, or until a node of the own region answers: then only what is under way is finished here. Returns
    /// that node's connection.
    async fn stay(mut self, turns: &mut Turns) -> (Ended, Option<Self>) {
        self.say_who_is_there(turns.is_far());
        let shared = self.shared;
        let nearer = tokio::select! {
            served = self.serve() => {
                let Err(ended) = served;
                return (ended, None);
            }
            nearer = nearer_node(shared, turns) => nearer,
        };
        self.leaving.get_or_insert((Instant::now() + LEAVING_MAX, Ended::Nearer));
        let Err(ended) = self.serve().await;
        (ended, Some(nearer))
    }

    fn say_who_is_there(&self, is_far: bool) {
        let Self { shared, place, welcome, took, .. } = self;
        let (address, node) = (&shared.config.addresses[*place], &welcome.node_name);
        tracing::info!(%address, node, level = welcome.feature_level, ?took, "connected to a node");
        if is_far {
            tracing::warn!(
                %address, node, region = welcome.region, own = shared.config.region,
                "no node of this side's region answers: what counts by region counts in the node's until one does"
            );
        }
        shared.standing.there(address, welcome.clone());
    }
}

impl Link<'_> {
    async fn serve(&mut self) -> Result<std::convert::Infallible, Ended> {
        let requests = self.requests.clone();
        loop {
            if let ControlFlow::Break(ended) = self.look() {
                return Err(ended);
            }
            let has_unsent = self.shared.desk.lock().has_unsent(self.asks_max);
            let sendable = self.leaving.is_none()
                && (has_unsent || self.tells_asked() || self.shared.decisions.lock().is_some());
            let closing = self.shared.closing.clone();
            let closes = closing.is_cancelled();
            let patience_ends = self.patience_ends();
            tokio::select! {
                response = self.responses.message() => {
                    let response = response?.ok_or(Ended::Stream)?;
                    self.take(response.try_into()?)?;
                }
                permit = requests.reserve(), if sendable => {
                    // The other end goes with the stream, which says why.
                    let Ok(permit) = permit else { continue };
                    if let Some(request) = self.next_message() {
                        permit.send(request);
                    }
                }
                () = self.shared.wake.notified() => {}
                () = closing.cancelled(), if !closes => {}
                () = sleep_until(patience_ends) => {}
            }
        }
    }

    fn tells_asked(&self) -> bool {
        self.told.elapsed() >= ASKED_EVERY && !self.shared.asked.is_empty()
    }

    fn next_message(&mut self) -> Option<proto::LeaseRequest> {
        if let Some(decisions) = self.shared.decisions.lock().take() {
            return Some(LeaseRequest::Decisions(decisions).into());
        }
        if self.tells_asked() {
            self.told = Instant::now();
            let asked = self.shared.asked.take().into_iter().map(told);
            return Some(LeaseRequest::Asked(asked.collect()).into());
        }
        self.shared.next_message(self.asks_max)
    }

    /// Whether it is over.
    fn look(&mut self) -> ControlFlow<Ended> {
        let now = Instant::now();
        let (open, quiet, oldest) = {
            let desk = self.shared.desk.lock();
            (desk.open(), desk.is_quiet(), desk.oldest_under_way())
        };
        if oldest.is_some_and(|oldest| now >= oldest + ANSWER_MAX) {
            return ControlFlow::Break(Ended::Silent);
        }
        if self.leaving.is_none() && self.shared.closing.is_cancelled() && open == 0 {
            // Whether it is heard makes no difference to what is held.
            let _ = self.requests.try_send(LeaseRequest::Bye.into());
            self.leaving = Some((now + LEAVING_MAX, Ended::Bye));
        }
        // After goodbye the node ends the stream, when it has read it.
        let is_over = |(until, ended): &mut (Instant, Ended)| {
            now >= *until || quiet && matches!(ended, Ended::GoAway | Ended::Nearer)
        };
        match self.leaving.take_if(is_over) {
            Some((_, ended)) => ControlFlow::Break(ended),
            None => ControlFlow::Continue(()),
        }
    }

    /// When to look again although nothing happens.
    fn patience_ends(&self) -> Instant {
        let now = Instant::now();
        let answer = self.shared.desk.lock().oldest_under_way().unwrap_or(now) + ANSWER_MAX;
        self.leaving.as_ref().map_or(answer, |(until, _)| answer.min(*until))
    }

    fn take(&mut self, response: LeaseResponse) -> Result<(), Ended> {
        match response {
            LeaseResponse::Answers(answers) => self.answered(answers)?,
            LeaseResponse::Rules(part) => {
                if let Some(set) = self.parts.add(part)? {
                    self.adopt(set);
                }
            }
            LeaseResponse::Notices(notices) => {
                for notice in notices {
                    // Without a wallet nothing is leased or cached.
                    let _ = self.shared.notices.send(notice);
                }
            }
            LeaseResponse::ShareMap(map) => self.share_map = Some(map),
            LeaseResponse::GoAway => {
                self.leaving.get_or_insert((Instant::now() + LEAVING_MAX, Ended::GoAway));
            }
            // A second welcome changes nothing.
            LeaseResponse::Welcome(_) | LeaseResponse::Later => {}
        }
        Ok(())
    }

    fn answered(&self, answers: Vec<Answer>) -> Result<(), Ended> {
        let now = Instant::now();
        for answer in answers {
            let mut desk = self.shared.desk.lock();
            if desk.gives_node_up(&answer, now) {
                return Err(Ended::NoOwner);
            }
            let due = desk.answered(answer, now);
            drop(desk);
            if let Some((due, took)) = due {
                self.shared.note_round_trip(took);
                count(&self.shared.standing.meters.answers, 1);
                due.asker.tell(due.outcome);
            }
        }
        Ok(())
    }

    /// Puts rules in force, off this task: reading them takes its time.
    fn adopt(&self, set: RuleSet) {
        let shared = Arc::clone(self.shared);
        let (region, share_map) = (self.welcome.region.clone(), self.share_map.clone());
        tokio::task::spawn_blocking(move || match KnownRules::read(&set, &region) {
            // Those of another region were read too late: a node of one's own has handed out its own since.
            Ok(_) if shared.standing.peer().is_some_and(|peer| peer.region != region) => {}
            Ok(known) => {
                if publish(&shared.rules, known.with_shares(share_map)) {
                    tracing::info!(version = %set.version, "the node's rules are in force");
                }
            }
            Err(mistakes) => {
                count(&shared.standing.meters.rules_refused, 1);
                let first = mistakes.first().map(ToString::to_string).unwrap_or_default();
                tracing::warn!(
                    version = %set.version, mistakes = mistakes.len(), first,
                    "the node's rules are not understood: the old ones stay in force; upgrade this side"
                );
            }
        });
    }
}

fn told(asked: top_keys::AskedKey) -> AskedKey {
    let top_keys::AskedKey { domain, rule, key, drawn, refused } = asked;
    AskedKey { domain: domain.to_string(), rule: rule.to_string(), key, drawn, refused }
}

impl Shared {
    fn next_message(&self, asks_max: usize) -> Option<proto::LeaseRequest> {
        let asks = self.desk.lock().fill(asks_max, Instant::now())?;
        count(&self.standing.meters.messages, 1);
        count(&self.standing.meters.asks, asks.asks.len());
        Some(LeaseRequest::Asks(asks).into())
    }
}
