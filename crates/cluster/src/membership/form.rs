//! How a cluster comes to be, and how a node without one finds it.
//!
//! Each founder draws a node id when its directory is made and asks all seeds, itself among them. When all have answered and
//! agree, the node behind the smallest seed draws the cluster's id and secret and stores a *founding*: these and the records
//! of all founders. Whoever is asked by a founder named in a founding that it stored hands it out; so does the first one,
//! unasked, at once. Who has stored a founding belongs to that cluster: it starts its replica of the control group with the
//! founders as voters. Raft does the rest: the group has a leader as soon as a majority of the founders have stored.
//!
//! Invariant: no two foundings ever reach a majority of the founders, as long as a majority of them keep their disks. A node
//! stores one founding and never another, before it does anything that follows from it; so two of them with majorities
//! would need two nodes behind one seed, the later with an empty directory. The later one founds only after *every* seed
//! answered it that it knows of no founding, and those answers are younger than the loss of the earlier one's disk. A
//! founding of the earlier one that is stored by others only after that (it was still on its way) lacks the earlier one for
//! ever: with one disk lost, what is left of its founders is shared with the later founding, and each stores one of the two.
//!
//! A seed's name may stand for several nodes, and each node may see other addresses for it. The one with the lowest id then
//! founds, after it has reserved all that it found. Two nodes whose views overlap therefore never both found.
//!
//! Where a node ends between two steps: before it stored, it has promised nothing and asks again, and is handed the founding
//! if there is one; after it stored, it goes on as a member of it, and the others are handed it by whoever has it. A founder
//! that lost its disk isn't named by the founding any more: it joins as a new node.

pub(crate) mod agree;
mod discover;

use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use leasehold_consensus::meta::MetaError;
use leasehold_consensus::transport::{Access, CallError, Incoming, Refusal, Transport};
use leasehold_control::{Cluster, ClusterId, NodeRecord};
use leasehold_model::NodeId;
use leasehold_wire::peer::{FormReply, FormRequest, FoundReply, Founding, JoinReply, JoinRequest};
use parking_lot::RwLock;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use crate::data::{DataDir, blocking};
use crate::peers::calls::{FORM, FOUND, JOIN, RESERVE};
use crate::peers::resolve;
use agree::{Heard, Step};
use discover::Discovered;

/// How long a seed may take to answer.
const ASK_MAX: Duration = Duration::from_secs(1);
/// How long the leader may take to let a node in: it asks a namesake's address first.
const JOIN_MAX: Duration = Duration::from_secs(8);
/// Pause before the seeds are asked again while something changes, and at most.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A reservation outlasts reserving the other nodes and offering them the founding.
const RESERVED_FOR: Duration = Duration::from_secs(10);
/// Without an expected size, fewer nodes than this behind one name wait [`MORE_NODES_WAIT`] for others to appear.
const USUAL_NODES_MIN: usize = 3;
const MORE_NODES_WAIT: Duration = Duration::from_secs(15);

/// What this node is to a cluster so far, and what it tells strangers of that.
#[derive(Debug)]
pub(crate) struct ClusterIdentity {
    data: Arc<DataDir>,
    /// What it asks seeds with.
    request: FormRequest,
    held: RwLock<Held>,
    /// Told when a founding was accepted.
    accepted: Notify,
}

#[derive(Debug, Default)]
struct Held {
    founding: Option<Founding>,
    cluster: Option<ClusterId>,
    /// Which node has reserved this one, and when.
    reserved: Option<(NodeId, Instant)>,
}

/// How a node came to its cluster.
#[derive(Debug)]
pub(crate) enum Way {
    /// It is one of the founders.
    Founder(Founding),
    /// It was let in.
    Joined {
        /// By this cluster.
        cluster: ClusterId,
        /// Whose nodes are there.
        peers: Vec<(NodeId, String)>,
    },
}

impl ClusterIdentity {
    /// The identity as it is stored.
    ///
    /// # Errors
    /// When they can't be read.
    pub(crate) fn read(data: Arc<DataDir>, request: FormRequest) -> Result<Self, MetaError> {
        let held = Held { founding: data.founding()?, cluster: data.cluster()?, reserved: None };
        Ok(Self { data, request, held: RwLock::new(held), accepted: Notify::new() })
    }

    /// The founding that this node has agreed to.
    pub(crate) fn founding(&self) -> Option<Founding> {
        self.held.read().founding.clone()
    }

    /// The founding of its own cluster. One that was agreed to while it was let in elsewhere counts no more.
    pub(crate) fn founded(&self) -> Option<Founding> {
        let held = self.held.read();
        held.founding.clone().filter(|founding| Some(founding.cluster.id) == held.cluster)
    }

    /// Its cluster, once it is a member.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.held.read().cluster
    }

    /// What it asks seeds with, and registers with.
    pub(crate) const fn request(&self) -> &FormRequest {
        &self.request
    }

    /// Becomes a member, durably.
    ///
    /// # Errors
    /// When it is another cluster's, or the disk fails.
    pub(crate) async fn belong(&self, cluster: ClusterId) -> Result<(), MetaError> {
        let name = self.request.cluster.clone();
        blocking(&self.data, move |data| data.set_cluster(cluster, &name)).await?;
        self.held.write().cluster = Some(cluster);
        Ok(())
    }

    async fn agree(&self, founding: Founding) -> Result<Founding, MetaError> {
        let holds = blocking(&self.data, move |data| data.agree(founding)).await?;
        self.held.write().founding = Some(holds.clone());
        self.accepted.notify_waiters();
        Ok(holds)
    }

    /// What a node without a cluster is told.
    fn answer(&self, asker: &FormRequest) -> FormReply {
        let held = self.held.read();
        agree::answer(&self.request, held.founding.as_ref(), held.cluster, asker)
    }

    /// False if this node has a cluster, or is reserved for another node.
    fn reserve(&self, by: NodeId, now: Instant) -> bool {
        let mut held = self.held.write();
        let is_free = held.founding.is_none()
            && held.cluster.is_none()
            && held.reserved.is_none_or(|(holder, at)| holder == by || now >= at + RESERVED_FOR);
        if is_free {
            held.reserved = Some((by, now));
        }
        is_free
    }

    async fn offered(&self, founding: Founding) -> Result<FoundReply, MetaError> {
        let offered = founding.cluster.id;
        if let Some(cluster) = self.cluster().filter(|cluster| *cluster != offered) {
            return Ok(FoundReply::Other(cluster));
        }
        if !agree::names(&founding, &self.request) {
            return Ok(FoundReply::NotMe);
        }
        let holds = self.agree(founding).await?.cluster.id;
        Ok(if holds == offered { FoundReply::Stored } else { FoundReply::Other(holds) })
    }
}

/// Has nodes without a cluster answered, as long as the identity lives.
pub(crate) fn serve(
    transport: &Transport,
    identity: &Arc<ClusterIdentity>,
    fatal: Arc<dyn Fn(&MetaError) + Send + Sync>,
) {
    let weak: Weak<ClusterIdentity> = Arc::downgrade(identity);
    transport.register(RESERVE, Access::Anyone, move |call: Incoming| {
        let identity = weak.upgrade();
        async move {
            let by = FormRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?.record.id;
            identity
                .is_some_and(|identity| identity.reserve(by, Instant::now()))
                .then(Bytes::new)
                .ok_or(Refusal::Busy)
        }
    });
    let weak: Weak<ClusterIdentity> = Arc::downgrade(identity);
    transport.register(FORM, Access::Anyone, move |call: Incoming| {
        let identity = weak.upgrade();
        async move {
            let asker = FormRequest::decode(call.payload).map_err(|_| Refusal::Malformed)?;
            Ok(identity.ok_or(Refusal::NotServed)?.answer(&asker).encode())
        }
    });
    let weak: Weak<ClusterIdentity> = Arc::downgrade(identity);
    transport.register(FOUND, Access::Anyone, move |call: Incoming| {
        let (identity, fatal) = (weak.upgrade(), Arc::clone(&fatal));
        async move {
            let founding = Founding::decode(call.payload).map_err(|_| Refusal::Malformed)?;
            match identity.ok_or(Refusal::NotServed)?.offered(founding).await {
                Ok(reply) => Ok(reply.encode()),
                Err(error) => {
                    fatal(&error);
                    Err(Refusal::Failed)
                }
            }
        }
    });
}

/// Asks the seeds until this node belongs to a cluster; `waiting` is told for whom it waits whenever that changes. A new cluster
/// needs `expected` nodes.
///
/// # Errors
/// When the metadata can't be written: the node can't go on.
pub(crate) async fn form(
    identity: &Arc<ClusterIdentity>,
    transport: &Transport,
    expected: usize,
    waiting: impl Fn(&str),
) -> Result<Way, MetaError> {
    let mut pause = PAUSE_MIN;
    let mut said = String::new();
    let (mut nodes, mut stable_since) = (Vec::new(), Instant::now());
    loop {
        let accepted = identity.accepted.notified();
        if let Some(founding) = identity.founding() {
            return Ok(Way::Founder(founding));
        }
        let discovered = ask_all(identity, transport).await;
        if !discovered.nodes.keys().eq(&nodes) {
            (nodes, stable_since) = (discovered.nodes.keys().copied().collect(), Instant::now());
        }
        let text = match discovered.next(&identity.request, expected) {
            Step::Agree(founding) => return Ok(Way::Founder(identity.agree(founding).await?)),
            Step::Found(founders) => {
                match prepare(&identity.request, transport, &discovered, expected, stable_since.elapsed())
                    .await
                {
                    Ok(()) => return found(identity, transport, founders).await.map(Way::Founder),
                    Err(text) => text,
                }
            }
            Step::Join { seed, cluster } => match join(identity, transport, &seed, cluster).await {
                Ok(peers) => return Ok(Way::Joined { cluster, peers }),
                Err(text) => text,
            },
            Step::Wait(text) => text,
        };
        if text == said {
            pause = pause.saturating_mul(2).min(PAUSE_MAX);
        } else {
            waiting(&text);
            (said, pause) = (text, PAUSE_MIN);
        }
        // Whether it was told or the time is up: it looks again.
        let _ = timeout(pause, accepted).await;
    }
}

async fn ask_all(identity: &Arc<ClusterIdentity>, transport: &Transport) -> Discovered {
    let question = identity.request.clone().encode();
    let mut asked = JoinSet::new();
    for seed in identity.request.seeds.iter().cloned() {
        let (transport, question) = (transport.clone(), question.clone());
        asked.spawn(async move {
            let mut asked = JoinSet::new();
            for address in resolve::addresses(&seed).await {
                let (transport, question) = (transport.clone(), question.clone());
                asked.spawn(async move { (address, ask(&transport, &address.to_string(), question).await) });
            }
            (seed, asked.join_all().await)
        });
    }
    Discovered::from(asked.join_all().await.into_iter().collect())
}

/// Reserves the nodes that this one would bootstrap a cluster with. The error says what it waits for.
async fn prepare(
    me: &FormRequest,
    transport: &Transport,
    found: &Discovered,
    expected: usize,
    stable_for: Duration,
) -> Result<(), String> {
    if me.seeds.iter().all(|seed| seed.parse::<SocketAddr>().is_ok()) {
        // Every node finds the same nodes, so only one gets here.
        return Ok(());
    }
    let size_is_unknown = expected == 1 && !me.seeds.iter().all(|seed| discover::names_only(seed, me));
    if size_is_unknown && found.nodes.len() < USUAL_NODES_MIN && stable_for < MORE_NODES_WAIT {
        return Err(format!(
            "waiting {} s for more nodes behind the seed's name; set `cluster.bootstrap_expect` if there are several",
            MORE_NODES_WAIT.as_secs()
        ));
    }
    // Everybody reserves in the same order, so one of two rivals gets all the nodes that they share.
    for address in found.nodes.values() {
        match transport.call_address(&address.to_string(), RESERVE, me.clone().encode(), ASK_MAX).await {
            // An older release has no reservations.
            Ok(_) | Err(CallError::Refused(Refusal::NotServed)) => {}
            Err(_) => {
                return Err(format!("waiting for {address}: another node may be bootstrapping the cluster"));
            }
        }
    }
    Ok(())
}

async fn ask(transport: &Transport, seed: &str, question: Bytes) -> Heard {
    match transport.call_address(seed, FORM, question, ASK_MAX).await {
        Ok((_, answer)) => FormReply::decode(answer)
            .map_or_else(|_| Heard::Nothing("sent an invalid response".to_owned()), Heard::Said),
        Err(error) => Heard::Nothing(in_words(error).to_owned()),
    }
}

fn in_words(error: CallError) -> &'static str {
    match error {
        CallError::UnknownPeer | CallError::Unreachable | CallError::Lost => "unreachable",
        CallError::Deadline => "doesn't answer",
        CallError::Overloaded | CallError::Refused(Refusal::Busy) => "is overloaded",
        CallError::Refused(Refusal::NotServed) => "is starting or stopping",
        CallError::TooLarge
        | CallError::Refused(Refusal::NotAllowed | Refusal::Malformed | Refusal::Failed) => {
            "didn't understand the question"
        }
    }
}

/// Founds the cluster: the founding is stored before anybody hears of it.
async fn found(
    identity: &Arc<ClusterIdentity>,
    transport: &Transport,
    founders: Vec<NodeRecord>,
) -> Result<Founding, MetaError> {
    let request = &identity.request;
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
    let founding = identity.agree(Founding { cluster, name: request.cluster.clone(), founders }).await?;
    tracing::info!(cluster = %founding.cluster.id, founders = founding.founders.len(), "cluster bootstrapped");
    for founder in founding.founders.iter().filter(|founder| founder.id != request.record.id) {
        let (transport, address) = (transport.clone(), Arc::clone(&founder.peer_address));
        let offer = founding.clone().encode();
        // Who misses it asks.
        leasehold_task::spawn(async move { transport.call_address(&address, FOUND, offer, ASK_MAX).await });
    }
    Ok(founding)
}

/// Asks to be let in; the peers to talk to, or for what it waits.
async fn join(
    identity: &ClusterIdentity,
    transport: &Transport,
    seed: &str,
    cluster: ClusterId,
) -> Result<Vec<(NodeId, String)>, String> {
    let request =
        JoinRequest { name: identity.request.cluster.clone(), record: identity.request.record.clone() };
    let answer = transport.call_address(seed, JOIN, request.encode(), JOIN_MAX).await;
    let waits = |why: &str| format!("waiting to join through {seed}: {why}");
    let (_, answer) = answer.map_err(|error| waits(in_words(error)))?;
    match JoinReply::decode(answer).map_err(|_| waits("sent an invalid response"))? {
        JoinReply::Welcome { cluster: welcome, peers } if welcome == cluster => Ok(peers),
        JoinReply::Welcome { .. } => Err(waits("it belongs to another cluster meanwhile")),
        JoinReply::Later(why) => Err(waits(&why)),
        JoinReply::Refused(why) => Err(format!("waiting to join, refused by {seed}: {why}")),
    }
}

#[cfg(test)]
mod tests;
