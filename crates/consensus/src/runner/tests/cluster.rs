//! A test cluster, and a state machine that records its entries.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;
use std::time::Duration;

use bytes::{Buf, BufMut};
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::disk::sim::SimDisk;
use crate::log::LogConfig;
use crate::machine::{Answer, Arrival, MachineError};
use crate::transport::{ClusterId, Identity, Plain, TransportConfig};

use super::super::*;

/// The timeout for expected events.
pub(super) const TIMEOUT: Duration = Duration::from_secs(20);

pub(super) const UNDECODABLE_ENTRY: Bytes = Bytes::from_static(b"unreadable");

/// Keeps every entry; answers with how many there are, as a `usize`.
#[derive(Default)]
pub(in crate::runner) struct EntryListMachine(pub(super) Vec<Bytes>);

impl Machine for EntryListMachine {
    fn apply(&mut self, entry: &[u8], _: Arrival) -> Result<Answer, MachineError> {
        if entry == UNDECODABLE_ENTRY {
            return Err(MachineError("what language is this?".to_owned()));
        }
        self.0.push(Bytes::copy_from_slice(entry));
        Ok(Box::new(self.0.len()))
    }

    fn snapshot(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for entry in &self.0 {
            out.put_u32_le(u32::try_from(entry.len()).unwrap());
            out.put_slice(entry);
        }
        out
    }

    fn restore(&mut self, mut snapshot: &[u8]) -> Result<(), MachineError> {
        self.0.clear();
        while let Ok(len) = snapshot.try_get_u32_le() {
            self.0.push(snapshot.copy_to_bytes(len as usize));
        }
        Ok(())
    }

    fn state_hash(&self) -> u64 {
        let mut hasher = DefaultHasher::new();
        self.0.hash(&mut hasher);
        hasher.finish()
    }
}

pub(super) struct Node {
    pub(super) transport: Transport,
    pub(super) runner: Runner,
    pub(super) log: Log,
}

pub(super) struct Cluster {
    pub(super) dirs: BTreeMap<u64, TempDir>,
    pub(super) nodes: BTreeMap<u64, Node>,
    /// The nodes whose log is on a simulated disk.
    pub(super) disks: BTreeMap<u64, SimDisk>,
    configure: fn(&mut RunnerConfig),
    pub(super) fatal_errors: Arc<Mutex<Vec<String>>>,
}

impl Cluster {
    /// No node yet.
    pub(super) fn empty(configure: fn(&mut RunnerConfig)) -> Self {
        Self {
            dirs: BTreeMap::new(),
            disks: BTreeMap::new(),
            nodes: BTreeMap::new(),
            configure,
            fatal_errors: Arc::default(),
        }
    }

    /// Where a node that doesn't run yet will keep its groups.
    pub(super) fn groups_dir(&mut self, id: u64) -> std::path::PathBuf {
        let dir = self.dirs.entry(id).or_insert_with(|| tempfile::tempdir().unwrap());
        let groups = dir.path().join("groups");
        std::fs::create_dir_all(&groups).unwrap();
        groups
    }

    /// Three nodes that know each other, with these groups, each bootstrapped by all of them.
    pub(super) async fn three_nodes_with_groups(groups: u32, configure: fn(&mut RunnerConfig)) -> Self {
        let mut cluster = Self::empty(configure);
        for node in 1..=3 {
            cluster.start(node).await;
        }
        for group in (0..groups).map(GroupId) {
            let voters = [1, 2, 3].map(NodeId).into();
            for (id, node) in &cluster.nodes {
                node.runner.create_group(group, &voters).await.unwrap();
                node.runner.prefer(group, u64::from(group.0 % 3) + 1 == *id);
            }
        }
        cluster
    }

    /// Starts or restarts a node.
    pub(super) async fn start(&mut self, id: u64) {
        let dir = self.dirs.entry(id).or_insert_with(|| tempfile::tempdir().unwrap()).path().to_owned();
        let node = open(id, &dir, self.disks.get(&id), self.configure, &self.fatal_errors).await;
        for (other, known) in &self.nodes {
            known.transport.set_peer(NodeId(id), &node.transport.address().to_string());
            node.transport.set_peer(NodeId(*other), &known.transport.address().to_string());
        }
        self.nodes.insert(id, node);
    }

    /// Ends a node as `kill -9` does, as far as the others can tell: its connections break at once.
    pub(super) async fn kill(&mut self, id: u64) {
        let node = self.nodes.remove(&id).unwrap();
        node.transport.shutdown();
        node.runner.shutdown().await;
        node.log.close();
    }

    /// Deletes a directory of a killed node.
    pub(super) fn delete_directory(&self, id: u64, directory: &str) {
        std::fs::remove_dir_all(self.dirs[&id].path().join(directory)).unwrap();
    }

    pub(super) fn runner(&self, id: u64) -> &Runner {
        &self.nodes[&id].runner
    }

    /// The node that serves a group, once there is one.
    pub(super) async fn leader(&self, group: GroupId) -> u64 {
        let mut found = 0;
        until("a leader", || {
            let leads = |(_, node): &(&u64, &Node)| node.runner.is_leader(group);
            found = self.nodes.iter().find(leads).map_or(0, |(id, _)| *id);
            found != 0
        })
        .await;
        found
    }

    /// Proposes until some leader answers or has applied the entry, and returns its position, from 1.
    pub(super) async fn propose(&self, group: GroupId, entry: &str) -> usize {
        let (deadline, mut applied_before) = (Instant::now() + TIMEOUT, None);
        loop {
            let leader = self.leader(group).await;
            let entry = Bytes::copy_from_slice(entry.as_bytes());
            let applied = self.applied_entries(leader, group);
            let first = *applied_before.get_or_insert(applied.len());
            if let Some(index) = (first..applied.len()).find(|&index| applied[index] == entry) {
                return index + 1;
            }
            match self.runner(leader).propose(group, entry, deadline).await {
                Ok(answer) => return *answer.downcast().expect("the number of entries"),
                Err(error) => assert!(Instant::now() < deadline, "{error}"),
            }
        }
    }

    pub(super) fn sent_bytes(&self) -> u64 {
        self.nodes.values().map(|node| node.transport.traffic().bytes).sum()
    }

    pub(super) fn applied_entries(&self, id: u64, group: GroupId) -> Vec<Bytes> {
        self.runner(id)
            .with_machine(group, |recorded: &EntryListMachine| recorded.0.clone())
            .unwrap_or_default()
    }

    /// Waits until these nodes have applied the same, and checks that it makes the same state.
    pub(super) async fn await_same_state(&self, group: GroupId, nodes: &[u64]) {
        let mut states = Vec::new();
        until("all applied the same", || {
            states = nodes.iter().map(|id| self.runner(*id).state_hash(group)).collect();
            states.iter().all(|state| state.is_some() && state.map(|s| s.0) == states[0].map(|s| s.0))
        })
        .await;
        assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
    }
}

pub(super) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !holds() {
        assert!(Instant::now() < deadline, "never: {what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

async fn open(
    id: u64,
    dir: &Path,
    disk: Option<&SimDisk>,
    configure: fn(&mut RunnerConfig),
    fatal_errors: &Arc<Mutex<Vec<String>>>,
) -> Node {
    let identity = Some(Identity { cluster: ClusterId(1), node: NodeId(id) });
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let transport =
        Transport::start(listener, TransportConfig { identity, seed: id, secure: Arc::new(Plain) }).unwrap();
    let (reported, disk_errors) = (Arc::clone(fatal_errors), Arc::clone(fatal_errors));
    let log_config = LogConfig { segment_bytes: 1 << 20, ..LogConfig::default() };
    let on_disk_fatal = Arc::new(move |error: &io::Error| disk_errors.lock().push(error.to_string()));
    let log = match disk {
        Some(disk) => Log::open_on(Arc::new(disk.clone()), log_config, on_disk_fatal).unwrap(),
        None => Log::open(&dir.join("log"), log_config, on_disk_fatal).unwrap(),
    };
    let on_fatal: OnFatal = Arc::new(move |group, reason| reported.lock().push(format!("{group}: {reason}")));
    let mut config = RunnerConfig::new(NodeId(id), dir.join("groups"), 7, on_fatal);
    configure(&mut config);
    let machines: MachineFactory = Arc::new(|_| Box::new(EntryListMachine::default()));
    let runner = Runner::open(config, log.clone(), transport.clone(), machines).await.unwrap();
    // Leaders send an entry to their followers while they are still writing it.
    runner.enable_early_appends();
    Node { transport, runner, log }
}
