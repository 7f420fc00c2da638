//! Network partitions without root, through TCP proxies that can stop forwarding.
//!
//! Each node advertises the address of a proxy in front of its listener. The proxy identifies the calling process from the
//! kernel's socket table, so each direction between two nodes can be cut separately. A cut delays data, as TCP
//! retransmission would. Nothing is lost, reordered or reset until [`Links::drop_cut`].

mod origin;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

use crate::kit::clock::Deadline;
use crate::kit::ports::own_port;

/// The size of a proxy's reads.
const CHUNK_BYTES: usize = 64 * 1_024;

/// Chunks that are delayed in one direction. At the bound, the proxy stops reading.
const CHUNKS_MAX: usize = 256;

/// Identifying a caller is retried, because it may connect before the test has registered its process id.
const ORIGIN_TRIES: u32 = 5;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// From the first node to the second.
type Direction = (usize, usize);

/// How often each direction was dropped while it was cut.
type Drops = BTreeMap<Direction, u64>;

type Delays = Arc<RwLock<BTreeMap<Direction, Duration>>>;

/// The proxies of one cluster.
#[derive(Debug)]
pub struct Links {
    cut: watch::Sender<BTreeSet<Direction>>,
    drops: watch::Sender<Drops>,
    delays: Delays,
    processes: Arc<RwLock<Vec<Option<u32>>>>,
    proxies: JoinSet<()>,
}

impl Default for Links {
    fn default() -> Self {
        Self::new()
    }
}

impl Links {
    /// Starts without any proxy.
    #[must_use]
    pub fn new() -> Self {
        let (cut, _) = watch::channel(BTreeSet::new());
        Self {
            cut,
            drops: watch::Sender::default(),
            delays: Arc::default(),
            processes: Arc::default(),
            proxies: JoinSet::new(),
        }
    }

    /// Starts a proxy for the next node's listener, and returns the address to advertise.
    ///
    /// # Panics
    /// When the loopback has no free port.
    pub async fn add(&mut self, endpoint: SocketAddr) -> SocketAddr {
        let listener = TcpListener::bind(own_port()).await.expect("the port is this process's own");
        let address = listener.local_addr().expect("a bound socket has an address");
        let mut processes = self.processes.write().unwrap_or_else(PoisonError::into_inner);
        processes.push(None);
        let proxy = Proxy {
            node: processes.len() - 1,
            endpoint,
            cut: self.cut.subscribe(),
            drops: self.drops.subscribe(),
            delays: Arc::clone(&self.delays),
            processes: Arc::clone(&self.processes),
        };
        self.proxies.spawn(proxy.run(listener));
        address
    }

    /// Registers a node's current process id.
    pub fn set_process(&self, node: usize, process: Option<u32>) {
        self.processes.write().unwrap_or_else(PoisonError::into_inner)[node] = process;
    }

    /// Starts and registers a node's process under one lock, so that even its first connection is identified.
    ///
    /// # Panics
    /// When there is no such node.
    pub fn start<T>(&self, node: usize, start: impl FnOnce() -> T, id: impl FnOnce(&T) -> u32) -> T {
        let mut processes = self.processes.write().unwrap_or_else(PoisonError::into_inner);
        let started = start();
        processes[node] = Some(id(&started));
        started
    }

    /// Nothing that `from` sends reaches `to` any more.
    pub fn cut_one_way(&self, from: usize, to: usize) {
        self.cut.send_modify(|cut| {
            cut.insert((from, to));
        });
    }

    /// From now on, what `from` sends to `to` arrives this much later.
    pub fn delay(&self, from: usize, to: usize, delay: Duration) {
        self.delays.write().unwrap_or_else(PoisonError::into_inner).insert((from, to), delay);
    }

    /// Cuts both directions between two nodes.
    pub fn cut(&self, one: usize, other: usize) {
        self.cut.send_modify(|cut| cut.extend([(one, other), (other, one)]));
    }

    /// Partitions the nodes in `side` from all others.
    pub fn isolate(&self, side: &[usize]) {
        let nodes = self.processes.read().unwrap_or_else(PoisonError::into_inner).len();
        for one in side {
            for other in (0..nodes).filter(|other| !side.contains(other)) {
                self.cut(*one, other);
            }
        }
    }

    /// Closes every connection with a cut direction and discards its buffered data. New connections are accepted, and stall.
    pub fn drop_cut(&self) {
        // Recorded here, because the cut may have changed by the time a proxy wakes.
        self.drops.send_modify(|drops| {
            for direction in &*self.cut.borrow() {
                *drops.entry(*direction).or_default() += 1;
            }
        });
    }

    /// Removes all cuts.
    pub fn heal(&self) {
        self.cut.send_modify(BTreeSet::clear);
    }
}

/// The proxy of one node.
#[derive(Clone, Debug)]
struct Proxy {
    node: usize,
    endpoint: SocketAddr,
    cut: watch::Receiver<BTreeSet<Direction>>,
    drops: watch::Receiver<Drops>,
    delays: Delays,
    processes: Arc<RwLock<Vec<Option<u32>>>>,
}

impl Proxy {
    async fn run(self, listener: TcpListener) {
        let mut connections = JoinSet::new();
        while let Ok((caller, address)) = listener.accept().await {
            connections.spawn(self.clone().connect(caller, address));
            while connections.try_join_next().is_some() {}
        }
    }

    /// Forwards until either side closes.
    async fn connect(self, caller: TcpStream, address: SocketAddr) {
        let Ok(here) = caller.local_addr() else { return };
        let earlier = self.drops.borrow().clone();
        // Connect first, which saves identifying the caller if the node is down.
        let Ok(endpoint) = TcpStream::connect(self.endpoint).await else { return };
        let from = self.caller(address, here).await;
        // Nagle's algorithm would delay small frames.
        if caller.set_nodelay(true).is_err() || endpoint.set_nodelay(true).is_err() {
            return;
        }
        let (caller_reads, caller_writes) = caller.into_split();
        let (server_reads, server_writes) = endpoint.into_split();
        let to = self.node;
        let (requests, responses) = (from.map(|from| (from, to)), from.map(|from| (to, from)));
        tokio::select! {
            () = pump(caller_reads, server_writes, requests, self.cut.clone(), &self.delays) => {}
            () = pump(server_reads, caller_writes, responses, self.cut.clone(), &self.delays) => {}
            () = dropped([requests, responses], &earlier, self.drops) => {}
        }
    }

    /// The index of the calling node. `None` for any other caller, such as the test.
    async fn caller(&self, from: SocketAddr, to: SocketAddr) -> Option<usize> {
        for _ in 0..ORIGIN_TRIES {
            let processes = Arc::clone(&self.processes);
            let find_owner = move || {
                let processes = processes.read().unwrap_or_else(PoisonError::into_inner).clone();
                origin::owner(&processes, from, to)
            };
            let owner = tokio::task::spawn_blocking(find_owner).await.ok()?;
            if owner.is_some() {
                return owner;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }
}

/// Waits until one of a connection's directions has been dropped more often than `earlier` says.
async fn dropped(directions: [Option<Direction>; 2], earlier: &Drops, mut drops: watch::Receiver<Drops>) {
    let again = |drops: &Drops| directions.iter().flatten().any(|one| drops.get(one) != earlier.get(one));
    // An error means that the links are gone, which ends the connection too.
    let _ = drops.wait_for(again).await;
}

/// Forwards what arrives after its direction's delay, while that is not cut.
async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    direction: Option<Direction>,
    mut cut: watch::Receiver<BTreeSet<Direction>>,
    delays: &Delays,
) {
    let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = from.read(&mut chunk).await {
            let delay = direction
                .and_then(|one| delays.read().unwrap_or_else(PoisonError::into_inner).get(&one).copied());
            if queue.send((delay.map(Deadline::after), chunk[..length].to_vec())).await.is_err() {
                break;
            }
        }
        drop(queue);
        // The connection ends when the queue has been written.
        std::future::pending::<()>().await;
    };
    let write = async {
        while let Some((due, chunk)) = queued.recv().await {
            if let Some(due) = due {
                tokio::time::sleep(due.left()).await;
            }
            if let Some(direction) = direction
                && cut.wait_for(|cut| !cut.contains(&direction)).await.is_err()
            {
                return;
            }
            if to.write_all(&chunk).await.is_err() {
                return;
            }
        }
    };
    tokio::select! {
        () = read => {}
        () = write => {}
    }
}
