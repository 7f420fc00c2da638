//! The handle to a node's gossip service.
//!
//! Invariant: one supervisor task owns the task of chitchat, the gossip library. If that exits or stalls, the
//! supervisor restarts it under a higher incarnation number, and [`Gossip::healthy`] is false meanwhile.

mod supervisor;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use chitchat::transport::Transport;
use leasehold_model::{NodeId, RulesVersion};
use parking_lot::Mutex;
use tokio::net::UdpSocket;
use tokio::sync::{Notify, watch};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::config::{GossipConfig, StartError};
use crate::counters::{Counters, Counts};
use crate::members::{MemberTable, Members};
use crate::seal::KeyRing;
use crate::seeds::Seeds;
use crate::state::{LeaderHint, Load, Profile};
use crate::transport::{EncryptedTransport, Endpoint};
use supervisor::Supervisor;

/// A running gossip service. Dropping it stops it immediately; [`Gossip::shutdown`] notifies the other nodes first.
#[derive(Debug)]
pub struct Gossip {
    shared: Arc<Shared>,
    endpoint: Arc<Endpoint>,
    address: SocketAddr,
    seeds: Seeds,
    members: watch::Receiver<Arc<Members>>,
    supervisor: JoinHandle<()>,
    stop: CancellationToken,
}

/// What the supervisor and the handle both touch.
#[derive(Debug)]
struct Shared {
    /// The state that this node advertises.
    profile: Mutex<Profile>,
    profile_changed: Notify,
    table: Mutex<MemberTable>,
    members: watch::Sender<Arc<Members>>,
    healthy: AtomicBool,
    counters: Arc<Counters>,
}

impl Gossip {
    /// Binds the port and starts gossiping.
    ///
    /// # Errors
    /// [`StartError`]: a wrong setting, or a port that cannot be opened.
    pub async fn start(config: GossipConfig) -> Result<Self, StartError> {
        config.check()?;
        let listen = |source| StartError::Listen { address: config.listen, source };
        let socket = UdpSocket::bind(config.listen).await.map_err(listen)?;
        Self::start_on(socket, config)
    }

    /// Starts on a bound socket, for callers that need to know the port first.
    ///
    /// # Errors
    /// [`StartError`]: a wrong setting, or a socket without an address.
    pub fn start_on(socket: UdpSocket, config: GossipConfig) -> Result<Self, StartError> {
        config.check()?;
        let counters = Arc::new(Counters::default());
        let listen = |source| StartError::Listen { address: config.listen, source };
        let address = socket.local_addr().map_err(listen)?;
        let keys = config.keys.clone();
        // It rises with every start of the node, so peers do not take the new datagrams for replays.
        let incarnation = config.boot;
        let endpoint = Arc::new(Endpoint::new(config.id, incarnation, socket, keys, Arc::clone(&counters)));
        let transport = Box::new(EncryptedTransport(Arc::clone(&endpoint)));
        Ok(Self::run(config, address, endpoint, transport, counters))
    }

    fn run(
        config: GossipConfig,
        address: SocketAddr,
        endpoint: Arc<Endpoint>,
        transport: Box<dyn Transport>,
        counters: Arc<Counters>,
    ) -> Self {
        let (sender, members) = watch::channel(Arc::default());
        let shared = Arc::new(Shared {
            profile: Mutex::new(config.profile.clone()),
            profile_changed: Notify::new(),
            table: Mutex::default(),
            members: sender,
            healthy: AtomicBool::new(false),
            counters,
        });
        let stop = CancellationToken::new();
        let seeds = Seeds::watch(&config.seeds, stop.clone());
        let supervisor =
            Supervisor::new(&config, address, seeds.clone(), transport, Arc::clone(&shared), stop.clone());
        let supervisor = tokio::spawn(supervisor.run());
        Self { shared, endpoint, address, seeds, members, supervisor, stop }
    }

    /// All known members as of the last round.
    #[must_use]
    pub fn members(&self) -> Arc<Members> {
        self.members.borrow().clone()
    }

    /// Subscribes to snapshots of the member table. A slow receiver skips some; [`Members::changes_since`] compares
    /// two.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<Arc<Members>> {
        self.members.clone()
    }

    /// Advertises this node's load. Every change reaches all nodes, so once a second is enough.
    pub fn set_load(&self, load: Load) {
        self.update_profile(|profile| profile.load = load);
    }

    /// Advertises the group leaders that this node knows; see [`crate::GROUPS_MAX`] and [`crate::HINTS_MAX`].
    pub fn set_hints(&self, hints: BTreeMap<u32, LeaderHint>) {
        self.update_profile(|profile| profile.hints = hints);
    }

    /// Advertises the rules version in use.
    pub fn set_rules(&self, version: RulesVersion) {
        self.update_profile(|profile| profile.rules = version);
    }

    /// Replaces the addresses that are contacted in addition to the seeds.
    pub fn set_known(&self, addresses: Vec<SocketAddr>) {
        self.seeds.set_known(addresses);
    }

    /// Replaces the keys. Keys of another cluster would isolate this node.
    pub fn set_keys(&self, keys: KeyRing) {
        self.endpoint.set_keys(keys);
    }

    /// Removes a dead member until it is live again. Returns false if it is unknown or live.
    pub fn forget(&self, id: NodeId) -> bool {
        let mut table = self.shared.table.lock();
        let forgotten = table.forget(id);
        self.shared.publish(&table);
        forgotten
    }

    /// Whether gossip is running. While it isn't, the member table is stale.
    #[must_use]
    pub fn healthy(&self) -> bool {
        self.shared.healthy.load(Ordering::Acquire)
    }

    /// The datagram counters.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.shared.counters.read()
    }

    /// Where it listens.
    #[must_use]
    pub const fn local_address(&self) -> SocketAddr {
        self.address
    }

    /// Tells the others that this node is leaving and stops. Takes two rounds.
    pub async fn shutdown(mut self) {
        self.stop.cancel();
        // A panic in the supervisor is the only error, and there is nothing left to stop then.
        let _ = (&mut self.supervisor).await;
    }

    fn update_profile(&self, change: impl FnOnce(&mut Profile)) {
        change(&mut self.shared.profile.lock());
        self.shared.profile_changed.notify_one();
    }
}

impl Drop for Gossip {
    fn drop(&mut self) {
        // Abort first, or the supervisor would announce a graceful leave.
        self.supervisor.abort();
        self.stop.cancel();
    }
}

impl Shared {
    fn publish(&self, table: &MemberTable) {
        self.members.send_if_modified(|published| {
            let changed = **published != *table.members();
            if changed {
                *published = Arc::new(table.members().clone());
            }
            changed
        });
    }
}
