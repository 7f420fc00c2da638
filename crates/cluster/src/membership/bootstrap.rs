//! Bootstraps a new cluster, or finds an existing one to join.
//!
//! Each initial member queries all seeds, including itself. When all have replied with matching settings, the node behind
//! the smallest seed generates the cluster's id and secret. It stores them, with the list of initial members, as the
//! *bootstrap record* ([`BootstrapRecord`]), and offers that to the others. Any node that has the record also returns it to an
//! initial member that queries it. A node that has stored the record belongs to the cluster, and starts its control replica
//! with the initial members as voters. Raft elects a leader once a majority has done so.
//!
//! Invariant: two bootstrap records never both reach a majority of the initial members, as long as a majority keep their
//! disks. A node stores one record only, and does so before acting on it. Two records therefore need two successive nodes
//! behind one seed, the second with an empty directory. The second bootstraps only after *every* seed has replied that it
//! has no record, and those replies postdate the loss of the first node's disk. A record of the first node that was still
//! in flight has lost that node for good. Its remaining members are shared with the second record, and each stores only one
//! of the two.
//!
//! A seed's name may resolve to several nodes, and differently on each node. The node with the lowest id then bootstraps,
//! after reserving all the nodes that it found. Two nodes whose views overlap therefore never both bootstrap.
//!
//! A node that crashes before storing the record has promised nothing, and queries the seeds again. One that crashes
//! afterwards resumes as a member, and the others get the record from any node that has it. An initial member that loses
//! its disk gets a new id, and joins as a new node.
//!
//! Seeds that have all lost their disks cannot tell that from a first start. The surviving members therefore *invite* them,
//! and a node that has a recent invitation joins instead of bootstrapping. An invitation that comes too late has no effect.

pub(crate) mod agree;
mod discover;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::meta::MetaError;
use leasehold_consensus::transport::{Access, CallError, Incoming, Refusal, Transport};
use leasehold_control::{Cluster, ClusterId, NodeRecord};
use leasehold_model::NodeId;
use leasehold_wire::peer::{
    BootstrapRecord, BootstrapRecordReply, BootstrapStateReply, BootstrapStateRequest, JoinReply, JoinRequest,
};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use crate::data::{DataDir, on_blocking_thread};
use crate::peers::calls::{BOOTSTRAP, DISCOVER, INVITE, JOIN, RESERVE_FOR_BOOTSTRAP};
use crate::peers::resolve;
use agree::{SeedResponse, Step};
use discover::Discovered;

const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// Allows time for the leader to probe an existing node with the same name.
const JOIN_TIMEOUT: Duration = Duration::from_secs(8);
/// The backoff between rounds of seed queries. It is reset whenever the result changes.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Long enough to reserve the other nodes and offer them the bootstrap record.
const RESERVED_FOR: Duration = Duration::from_secs(10);
/// Without an expected size, fewer nodes than this behind one name wait [`MORE_NODES_WAIT`] for others to appear.
const USUAL_NODES_MIN: usize = 3;
const MORE_NODES_WAIT: Duration = Duration::from_secs(15);
/// How long a seed waits for an invitation before it bootstraps. Members send it several in this time.
pub(crate) const INVITATION_WAIT: Duration = Duration::from_secs(1);
/// An invitation expires, so that seeds can form a new cluster once the old one has stopped.
const INVITED_FOR: Duration = Duration::from_secs(10);
/// Further members repeat their invitations.
const INVITERS_MAX: usize = 64;

/// This node's bootstrap state, from which it answers discovery requests.
#[derive(Debug)]
pub(crate) struct BootstrapState {
    data: Arc<DataDir>,
    /// This node's own discovery request.
    request: BootstrapStateRequest,
    state: RwLock<State>,
    /// Notified when a bootstrap record is accepted.
    accepted: Notify,
}

#[derive(Debug, Default)]
struct State {
    bootstrap_record: Option<BootstrapRecord>,
    cluster: Option<ClusterId>,
    /// Which node has reserved this one, and when.
    reserved: Option<(NodeId, Instant)>,
    /// The peer address of a member that has invited this node, and when.
    invited: Option<(Arc<str>, Instant)>,
    /// The gossip addresses of the members that have sent invitations since they were last taken.
    inviters: BTreeMap<NodeId, Arc<str>>,
}

/// How a node became a member.
#[derive(Debug)]
pub(crate) enum JoinOutcome {
    /// It is named in this bootstrap record.
    InitialMember(BootstrapRecord),
    /// It joined an existing cluster.
    Joined {
        cluster: ClusterId,
        /// The other members and their addresses.
        peers: Vec<(NodeId, String)>,
    },
}

impl BootstrapState {
    /// Loads the state from the data directory.
    ///
    /// # Errors
    /// The metadata cannot be read.
    pub(crate) fn read(data: Arc<DataDir>, request: BootstrapStateRequest) -> Result<Self, MetaError> {
        let state = State {
            bootstrap_record: data.bootstrap_record()?,
            cluster: data.cluster()?,
            ..State::default()
        };
        Ok(Self { data, request, state: RwLock::new(state), accepted: Notify::new() })
    }

    /// The bootstrap record that this node has accepted.
    pub(crate) fn bootstrap_record(&self) -> Option<BootstrapRecord> {
        self.state.read().bootstrap_record.clone()
    }

    /// The bootstrap record of this node's cluster. Ignores a record that was accepted while the node joined another
    /// cluster.
    pub(crate) fn bootstrap_record_of_joined_cluster(&self) -> Option<BootstrapRecord> {
        let state = self.state.read();
        state
            .bootstrap_record
            .clone()
            .filter(|bootstrap_record| Some(bootstrap_record.cluster.id) == state.cluster)
    }

    /// This node's cluster, once it is a member.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.state.read().cluster
    }

    /// This node's discovery request, which includes its registration record.
    pub(crate) const fn discovery_request(&self) -> &BootstrapStateRequest {
        &self.request
    }

    /// Becomes a member, durably.
    ///
    /// # Errors
    /// The directory belongs to another cluster, or I/O fails.
    pub(crate) async fn set_cluster(&self, cluster: ClusterId) -> Result<(), MetaError> {
        let name = self.request.cluster.clone();
        on_blocking_thread(&self.data, move |data| data.set_cluster(cluster, &name)).await?;
        self.state.write().cluster = Some(cluster);
        Ok(())
    }

    /// Stores the record unless there already is one, and returns the stored record.
    async fn store_record_if_absent(
        &self,
        bootstrap_record: BootstrapRecord,
    ) -> Result<BootstrapRecord, MetaError> {
        let stored =
            on_blocking_thread(&self.data, move |data| data.store_record_if_absent(bootstrap_record)).await?;
        self.state.write().bootstrap_record = Some(stored.clone());
        self.accepted.notify_waiters();
        Ok(stored)
    }

    /// Answers a discovery request.
    fn answer(&self, payload: Bytes) -> Result<Bytes, Refusal> {
        let sender = BootstrapStateRequest::decode(payload).map_err(|_| Refusal::Malformed)?;
        let state = self.state.read();
        Ok(agree::answer_discovery(&self.request, state.bootstrap_record.as_ref(), state.cluster, &sender)
            .encode())
    }

    /// Promises that only `by` may bootstrap a cluster with this node, for [`RESERVED_FOR`]. False if this node has a
    /// cluster, or is reserved for another node.
    fn reserve(&self, by: NodeId, now: Instant) -> bool {
        let mut state = self.state.write();
        let is_free = state.bootstrap_record.is_none()
            && state.cluster.is_none()
            && state.reserved.is_none_or(|(holder, at)| holder == by || now >= at + RESERVED_FOR);
        if is_free {
            state.reserved = Some((by, now));
        }
        is_free
    }

    /// Records an invitation from a `member` that has this node's cluster name and seeds.
    fn record_invitation(&self, member: BootstrapStateRequest, now: Instant) {
        let mut state = self.state.write();
        if state.inviters.len() < INVITERS_MAX {
            state.inviters.insert(member.record.id, Arc::clone(&member.record.gossip_address));
        }
        // The reason for waiting names the member, and is logged at each change.
        let is_due = state.invited.as_ref().is_none_or(|(_, at)| now >= *at + INVITED_FOR / 2);
        if is_due && member.cluster == self.request.cluster && self.request.seeds.is_subset(&member.seeds) {
            state.invited = Some((member.record.peer_address, now));
        }
    }

    /// The members that have sent invitations since the last call, with their gossip addresses.
    pub(crate) fn take_inviters(&self) -> BTreeMap<NodeId, Arc<str>> {
        std::mem::take(&mut self.state.write().inviters)
    }

    /// The peer address of a member that has invited this node recently.
    fn inviter(&self, now: Instant) -> Option<Arc<str>> {
        let (address, at) = self.state.read().invited.clone()?;
        (now < at + INVITED_FOR).then_some(address)
    }

    /// Stores an offered record, unless this node belongs to an `Other` cluster or is not listed in it (`NotMe`).
    async fn handle_offer(
        &self,
        bootstrap_record: BootstrapRecord,
    ) -> Result<BootstrapRecordReply, MetaError> {
        let offered = bootstrap_record.cluster.id;
        if let Some(cluster) = self.cluster().filter(|cluster| *cluster != offered) {
            return Ok(BootstrapRecordReply::Other(cluster));
        }
        if !agree::lists_as_initial_member(&bootstrap_record, &self.request) {
            return Ok(BootstrapRecordReply::NotMe);
        }
        let stored = self.store_record_if_absent(bootstrap_record).await?.cluster.id;
        Ok(if stored == offered { BootstrapRecordReply::Stored } else { BootstrapRecordReply::Other(stored) })
    }
}

/// Registers the bootstrap handlers. They serve until `local` is dropped.
pub(crate) fn serve(
    transport: &Transport,
    local: &Arc<BootstrapState>,
    fatal: Arc<dyn Fn(&MetaError) + Send + Sync>,
) {
    let weak: Weak<BootstrapState> = Arc::downgrade(local);
    transport.register(RESERVE_FOR_BOOTSTRAP, Access::Anyone, move |call: Incoming| {
        let local = weak.upgrade();
        async move {
            let by = BootstrapStateRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?.record.id;
            local.is_some_and(|local| local.reserve(by, Instant::now())).then(Bytes::new).ok_or(Refusal::Busy)
        }
    });
    let weak: Weak<BootstrapState> = Arc::downgrade(local);
    transport.register(DISCOVER, Access::Anyone, move |call: Incoming| {
        let local = weak.upgrade();
        async move { local.ok_or(Refusal::NotServed)?.answer(call.payload) }
    });
    let weak: Weak<BootstrapState> = Arc::downgrade(local);
    transport.register(INVITE, Access::Anyone, move |call: Incoming| {
        let local = weak.upgrade();
        async move {
            let member = BootstrapStateRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
            local.ok_or(Refusal::NotServed)?.record_invitation(member, Instant::now());
            Ok::<_, Refusal>(Bytes::new())
        }
    });
    let weak: Weak<BootstrapState> = Arc::downgrade(local);
    transport.register(BOOTSTRAP, Access::Anyone, move |call: Incoming| {
        let (local, fatal) = (weak.upgrade(), Arc::clone(&fatal));
        async move {
            let bootstrap_record = BootstrapRecord::decode(call.payload).map_err(|_| Refusal::Malformed)?;
            match local.ok_or(Refusal::NotServed)?.handle_offer(bootstrap_record).await {
                Ok(reply) => Ok(reply.encode()),
                Err(error) => {
                    fatal(&error);
                    Err(Refusal::Failed)
                }
            }
        }
    });
}

/// Queries the seeds until this node belongs to a cluster. Calls `waiting` whenever the reason for waiting changes. A new
/// cluster needs `expected` nodes, and is not bootstrapped before `earliest`.
///
/// # Errors
/// The metadata cannot be written, which is fatal.
pub(crate) async fn run(
    local: &Arc<BootstrapState>,
    transport: &Transport,
    expected: usize,
    earliest: Instant,
    waiting: impl Fn(&str),
) -> Result<JoinOutcome, MetaError> {
    let mut pause = PAUSE_MIN;
    let mut last_message = String::new();
    let (mut nodes, mut stable_since) = (Vec::new(), Instant::now());
    loop {
        let accepted = local.accepted.notified();
        if let Some(bootstrap_record) = local.bootstrap_record() {
            return Ok(JoinOutcome::InitialMember(bootstrap_record));
        }
        let discovered = ask_all(local, transport).await;
        if !discovered.nodes.keys().eq(&nodes) {
            (nodes, stable_since) = (discovered.nodes.keys().copied().collect(), Instant::now());
        }
        let now = Instant::now();
        let text = match (discovered.next(&local.request, expected), local.inviter(now)) {
            (Step::Accept(bootstrap_record), _) => {
                return Ok(JoinOutcome::InitialMember(local.store_record_if_absent(bootstrap_record).await?));
            }
            (Step::Bootstrap(_), Some(member)) => match join(local, transport, &member, None).await {
                Ok(joined) => return Ok(joined),
                Err(text) => format!("{text}; to form a new cluster instead, stop the nodes of that one"),
            },
            (Step::Bootstrap(_), None) if now < earliest => {
                waiting("waiting for members of an existing cluster to contact this seed");
                sleep_until(earliest).await;
                continue;
            }
            (Step::Bootstrap(founders), None) => {
                match reserve_nodes(&local.request, transport, &discovered, expected, stable_since.elapsed())
                    .await
                {
                    Ok(()) => {
                        return bootstrap(local, transport, founders).await.map(JoinOutcome::InitialMember);
                    }
                    Err(text) => text,
                }
            }
            (Step::Join { seeds, cluster }, _) => {
                // The first seed gives a stable reason. Asking all would repeat the leader's work for each.
                let other = seeds.get(rand::random_range(1..seeds.len().max(2)));
                let mut first_reason = None;
                for seed in seeds.first().into_iter().chain(other) {
                    match join(local, transport, seed, Some(cluster)).await {
                        Ok(joined) => return Ok(joined),
                        Err(text) => first_reason = first_reason.or(Some(text)),
                    }
                }
                first_reason.unwrap_or_default()
            }
            (Step::Wait(text), _) => text,
        };
        if text == last_message {
            pause = pause.saturating_mul(2).min(PAUSE_MAX);
        } else {
            waiting(&text);
            (last_message, pause) = (text, PAUSE_MIN);
        }
        // Start the next round after the pause, or as soon as a record is accepted.
        let _ = timeout(pause, accepted).await;
    }
}

async fn ask_all(local: &Arc<BootstrapState>, transport: &Transport) -> Discovered {
    let payload = local.request.clone().encode();
    let mut calls = JoinSet::new();
    for seed in local.request.seeds.iter().cloned() {
        let (local, transport, payload) = (Arc::clone(local), transport.clone(), payload.clone());
        calls.spawn(async move {
            let mut calls = JoinSet::new();
            for address in resolve::addresses(&seed).await {
                let (local, transport, payload) = (Arc::clone(&local), transport.clone(), payload.clone());
                calls.spawn(async move {
                    (address, ask(&local, &transport, &address.to_string(), payload).await)
                });
            }
            (seed, calls.join_all().await)
        });
    }
    Discovered::from(calls.join_all().await.into_iter().collect())
}

/// Reserves the nodes that this one would bootstrap a cluster with. The error says what it waits for.
async fn reserve_nodes(
    me: &BootstrapStateRequest,
    transport: &Transport,
    found: &Discovered,
    expected: usize,
    stable_for: Duration,
) -> Result<(), String> {
    if me.seeds.iter().all(|seed| seed.parse::<SocketAddr>().is_ok()) {
        // Every node finds the same nodes, so only one gets here.
        return Ok(());
    }
    let size_is_unknown =
        expected == 1 && !me.seeds.iter().all(|seed| discover::is_single_node_seed(seed, me));
    if size_is_unknown && found.nodes.len() < USUAL_NODES_MIN && stable_for < MORE_NODES_WAIT {
        return Err(format!(
            "waiting {} s for more nodes behind the seed's name; set `cluster.bootstrap_expect` if there are several",
            MORE_NODES_WAIT.as_secs()
        ));
    }
    // All nodes reserve in the same order, so one of two competitors gets all the nodes that they share.
    for address in found.nodes.values() {
        match transport
            .call_address(&address.to_string(), RESERVE_FOR_BOOTSTRAP, me.clone().encode(), PROBE_TIMEOUT)
            .await
        {
            // An older release has no reservations.
            Ok(_) | Err(CallError::Refused(Refusal::NotServed)) => {}
            Err(_) => {
                return Err(format!("waiting for {address}: another node may be bootstrapping the cluster"));
            }
        }
    }
    Ok(())
}

async fn ask(local: &BootstrapState, transport: &Transport, seed: &str, payload: Bytes) -> SeedResponse {
    let answer = if resolve::is_own_loopback(seed, transport.address()) {
        // A standalone node's certificate need not be valid for calls between nodes.
        local.answer(payload).map_err(CallError::Refused)
    } else {
        transport.call_address(seed, DISCOVER, payload, PROBE_TIMEOUT).await.map(|(_, answer)| answer)
    };
    match answer {
        Ok(answer) => BootstrapStateReply::decode(answer).map_or_else(
            |_| SeedResponse::Failed("sent an invalid response".to_owned()),
            SeedResponse::Reply,
        ),
        Err(error) => SeedResponse::Failed(describe(error).to_owned()),
    }
}

fn describe(error: CallError) -> &'static str {
    match error {
        CallError::UnknownPeer | CallError::Unreachable | CallError::Lost => "unreachable",
        CallError::Deadline => "doesn't answer",
        CallError::Overloaded | CallError::Refused(Refusal::Busy) => "is overloaded",
        CallError::Refused(Refusal::NotServed) => "is starting or stopping",
        CallError::TooLarge
        | CallError::Refused(Refusal::NotAllowed | Refusal::Malformed | Refusal::Failed) => {
            "rejected the request"
        }
    }
}

/// Creates the bootstrap record, and stores it before offering it to the others.
async fn bootstrap(
    local: &Arc<BootstrapState>,
    transport: &Transport,
    founders: Vec<NodeRecord>,
) -> Result<BootstrapRecord, MetaError> {
    let request = &local.request;
    let failed = |error| MetaError::Io(std::io::Error::other(error));
    let (mut id, mut secret) = ([0; 16], [0; 16]);
    getrandom::fill(&mut id).map_err(failed)?;
    getrandom::fill(&mut secret).map_err(failed)?;
    let cluster = Cluster {
        id: ClusterId(u128::from_be_bytes(id).max(1)),
        secret,
        shards: request.shards,
        replicas: request.replicas,
    };
    let bootstrap_record = local
        .store_record_if_absent(BootstrapRecord { cluster, name: request.cluster.clone(), founders })
        .await?;
    tracing::info!(cluster = %bootstrap_record.cluster.id, founders = bootstrap_record.founders.len(), "cluster bootstrapped");
    for initial_member in
        bootstrap_record.founders.iter().filter(|initial_member| initial_member.id != request.record.id)
    {
        let (transport, address) = (transport.clone(), Arc::clone(&initial_member.peer_address));
        let offer = bootstrap_record.clone().encode();
        // A node that misses the offer gets the record with its next query.
        leasehold_task::spawn(async move {
            transport.call_address(&address, BOOTSTRAP, offer, PROBE_TIMEOUT).await
        });
    }
    Ok(bootstrap_record)
}

/// Sends a join request to `seed`, which has to belong to the `expected` cluster, if any. The error is the reason for waiting.
async fn join(
    local: &BootstrapState,
    transport: &Transport,
    seed: &str,
    expected: Option<ClusterId>,
) -> Result<JoinOutcome, String> {
    let request = JoinRequest { name: local.request.cluster.clone(), record: local.request.record.clone() };
    let answer = transport.call_address(seed, JOIN, request.encode(), JOIN_TIMEOUT).await;
    let waits = |why: &str| format!("waiting to join through {seed}: {why}");
    let (_, answer) = answer.map_err(|error| waits(describe(error)))?;
    match JoinReply::decode(answer).map_err(|_| waits("sent an invalid response"))? {
        JoinReply::Welcome { cluster, peers } if expected.is_none_or(|expected| expected == cluster) => {
            Ok(JoinOutcome::Joined { cluster, peers })
        }
        JoinReply::Welcome { .. } => Err(waits("it belongs to another cluster meanwhile")),
        JoinReply::Later(retry_reason) => Err(waits(&retry_reason)),
        JoinReply::Refused(why) => Err(format!("waiting to join, refused by {seed}: {why}")),
    }
}

#[cfg(test)]
mod tests;
