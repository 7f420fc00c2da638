//! The nodes of a simulated cluster: a router each, the shards' leaders, and the network between them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use leasehold_control::{self as control, ClusterId, Control, FeatureLevels, NodeRecord};
use leasehold_lease::recall::Notice;
use leasehold_model::{BootTime, Nanos, NodeId, ShardId, Stamp};
use leasehold_placement::{NodeState, Placement, ShardMap};
use leasehold_router::{
    AttemptError, Group, Host, Leader, Leaders, Message, Meters, Next, Replica, Request, Response, Router,
    Submitted, Task, Time, Timer, peers,
};
use leasehold_shard::{Bounds, Command, LimitSpec, Reply, Shard};
use leasehold_wire::{entry, replication, snapshot};
use parking_lot::Mutex;
use tokio::sync::{Notify, broadcast, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};

pub(crate) const SHARDS: u32 = 16;

/// Two seconds into 2027.
const START: Stamp = Stamp(1_798_761_602_000_000_000);

const ELECTION: Duration = Duration::from_millis(700);

type Ticket = oneshot::Sender<Result<Vec<Reply>, AttemptError>>;

/// One node in each region, or three in a single one.
pub(crate) struct Cluster {
    pub(crate) regions: usize,
    pub(crate) control: Arc<Control>,
    pub(crate) clock: Arc<Clock>,
    pub(crate) meters: Arc<Meters>,
    /// Log entries of all shards.
    pub(crate) entries: AtomicU64,
    /// How long a commit takes.
    pub(crate) commit_ms: AtomicU64,
    /// Whether leaders are told that their commits are slow for lack of CPU.
    pub(crate) is_cpu_scarce: AtomicBool,
    /// How long a message takes from a node to its sidecar.
    pub(crate) reply_ms: AtomicU64,
    pub(crate) notices: Vec<broadcast::Sender<Notice>>,
    /// Pairs of sender and receiver.
    pub(crate) cut: Mutex<BTreeSet<(usize, usize)>>,
    groups: Vec<(Mutex<Led>, Notify)>,
    handover_end: Mutex<Instant>,
    next_id: AtomicU64,
}

struct Led {
    shard: Shard,
    leader: Leader<Ticket>,
    term: u64,
    serves_from: Instant,
}

#[derive(Debug)]
pub(crate) struct Clock {
    origin: Instant,
    /// Idle time that timers did not have to run through.
    skipped_ns: AtomicU64,
}

pub(crate) struct Node {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) index: usize,
    wake: Notify,
}

impl Clock {
    pub(crate) fn stamp(&self) -> Stamp {
        START.after(Nanos(self.time(Instant::now()).0 + self.skipped_ns.load(Relaxed)))
    }

    pub(crate) fn time(&self, instant: Instant) -> Time {
        Time(0) + (instant - self.origin)
    }

    pub(crate) fn skip(&self, span: Nanos) {
        self.skipped_ns.fetch_add(span.0, Relaxed);
    }
}

impl leasehold_client::Clock for Clock {
    fn boot(&self) -> BootTime {
        BootTime(self.stamp().0)
    }
}

impl Cluster {
    pub(crate) fn start(regions: usize, level: u32) -> (Arc<Self>, Vec<Router<Node>>) {
        let (nodes, meters) = (if regions == 1 { 3 } else { regions }, Arc::<Meters>::default());
        let led = |_| {
            let leader = Leader::new(Bounds::default(), 0, Arc::clone(&meters));
            (
                Mutex::new(Led {
                    shard: Shard::new(Bounds::default()),
                    leader,
                    term: 1,
                    serves_from: Instant::now(),
                }),
                Notify::new(),
            )
        };
        let cluster = Arc::new(Self {
            commit_ms: 1.into(),
            is_cpu_scarce: false.into(),
            reply_ms: 0.into(),
            entries: AtomicU64::new(0),
            regions,
            control: Arc::new(create(regions, nodes, level)),
            clock: Arc::new(Clock { origin: Instant::now(), skipped_ns: AtomicU64::new(0) }),
            notices: (0..nodes).map(|_| broadcast::Sender::new(4_096)).collect(),
            cut: Mutex::default(),
            groups: (0..SHARDS).map(led).collect(),
            handover_end: Mutex::new(Instant::now()),
            next_id: AtomicU64::new(1),
            meters,
        });
        let router = |index| {
            Router::new(
                Node { cluster: Arc::clone(&cluster), index, wake: Notify::new() },
                Arc::clone(&cluster.meters),
            )
        };
        let routers: Vec<_> = (0..nodes).map(router).collect();
        for router in &routers {
            tokio::spawn(route(router.clone()));
        }
        for shard in (0..SHARDS).map(ShardId) {
            tokio::spawn(Arc::clone(&cluster).lead(shard));
        }
        tokio::spawn(Arc::clone(&cluster).tick(routers.clone()));
        (cluster, routers)
    }

    pub(crate) fn node_of(&self, shard: ShardId) -> usize {
        shard.0 as usize % self.notices.len()
    }

    /// Cuts every link of a node, in both directions. With regions, each has one node.
    pub(crate) fn isolate(&self, node: usize) {
        let others = (0..self.notices.len()).filter(|&other| other != node);
        self.cut.lock().extend(others.flat_map(|other| [(node, other), (other, node)]));
    }

    pub(crate) fn new_id(&self) -> u128 {
        u128::from(self.next_id.fetch_add(1, Relaxed)) << 64
    }

    /// Gives each shard room for this many counters. No request may have been made yet.
    pub(crate) fn limit_keys(&self, keys_per_tenant_max: u32) {
        for (led, _) in &self.groups {
            let bounds = Bounds { keys_per_tenant_max, ..Bounds::default() };
            led.lock().leader = Leader::new(bounds, 0, Arc::clone(&self.meters));
        }
    }

    /// Replaces a shard's leader by one that starts from a snapshot.
    pub(crate) fn crash(&self, shard: ShardId) {
        let (mut led, mut bytes) = (self.groups[shard.0 as usize].0.lock(), Vec::new());
        snapshot::write_shard(&led.shard.view(), &mut bytes).expect("room");
        let shard =
            snapshot::read_shard(&mut &bytes[..], bytes.len() as u64, Bounds::default()).expect("a snapshot");
        assert_eq!(shard.state_hash(), led.shard.state_hash());
        let leader = Leader::new(Bounds::default(), led.term << 32, Arc::clone(&self.meters));
        *led = Led { shard, leader, term: led.term + 1, serves_from: Instant::now() + ELECTION };
    }

    /// Stops a shard's leader for a while. It loses nothing.
    pub(crate) async fn stall(&self, shard: ShardId, pause: Duration) {
        let (led, wake) = &self.groups[shard.0 as usize];
        led.lock().serves_from = Instant::now() + pause;
        sleep(pause).await;
        wake.notify_one();
    }

    /// Replaces every leader in a planned way. Its node holds requests during the `pause`.
    pub(crate) async fn hand_over(self: &Arc<Self>, pause: Duration) {
        let close = |shard: u32| {
            self.groups[shard as usize].1.notify_one();
            self.serve(ShardId(shard), Leader::close) == Some(true)
        };
        while (0..SHARDS).filter(|&shard| !close(shard)).count() > 0 {
            sleep(Duration::from_millis(2)).await;
        }
        let end = Instant::now() + pause;
        *self.handover_end.lock() = end;
        for (led, _) in &self.groups {
            led.lock().serves_from = end;
        }
        // The entries in flight are applied first.
        sleep(pause.min(Duration::from_millis(self.commit_ms.load(Relaxed) + 1))).await;
        for (shard, (led, _)) in (0..).map(ShardId).zip(&self.groups) {
            let Led { leader, term, .. } = &mut *led.lock();
            leader.step_down();
            *term += 1;
            self.release(shard, leader);
        }
        sleep_until(end).await;
        self.groups.iter().for_each(|(_, wake)| wake.notify_one());
    }

    /// Waits for a message to travel, and returns whether it arrived. Regions are 60 to 150 ms apart.
    async fn travel(&self, from: usize, to: usize) -> bool {
        if self.regions > 1 && from != to {
            sleep(Duration::from_millis([75, 30, 50][(from + to) % 3])).await;
        }
        !self.cut.lock().contains(&(from, to))
    }

    fn serve<R>(
        self: &Arc<Self>,
        id: ShardId,
        work: impl FnOnce(&mut Leader<Ticket>, Replica<'_>) -> R,
    ) -> Option<R> {
        let (led, wake) = &self.groups[id.0 as usize];
        let Led { shard, leader, term, serves_from } = &mut *led.lock();
        if Instant::now() < *serves_from {
            return None;
        }
        let (had_work, at, level) = (leader.has_work(), self.clock.stamp(), self.control.feature_level());
        let result = work(leader, Replica { shard, term: *term, at, level, spans_regions: self.regions > 1 });
        if !had_work && leader.has_work() {
            wake.notify_one();
        }
        self.release(id, leader);
        Some(result)
    }

    /// Passes on what a leader has produced.
    fn release(self: &Arc<Self>, id: ShardId, leader: &mut Leader<Ticket>) {
        let from = self.node_of(id);
        for (ticket, replies) in leader.take_finished() {
            let _ = ticket.send(replies);
        }
        for (region, mut frame) in leader.take_frames() {
            let peer = peers::address(&self.control, id, region, &mut frame).expect("a peer");
            let bytes = replication::encode_frame(&frame);
            self.meters.count_frame(bytes.len());
            self.send(from, self.node_of(peer), move |cluster| {
                cluster.serve(peer, |leader, replica| {
                    leader.receive(replica, replication::decode_frame(&bytes).expect("a frame"))
                });
            });
        }
        for notice in leader.take_notices() {
            for to in 0..self.notices.len() {
                self.send(from, to, move |cluster| drop(cluster.notices[to].send(notice)));
            }
        }
    }

    fn send(self: &Arc<Self>, from: usize, to: usize, arrive: impl FnOnce(&Arc<Self>) + Send + 'static) {
        let cluster = Arc::clone(self);
        tokio::spawn(async move { cluster.travel(from, to).await.then(|| arrive(&cluster)) });
    }

    async fn lead(self: Arc<Self>, id: ShardId) {
        let ((led, wake), topology) = (&self.groups[id.0 as usize], peers::topology(&self.control, id));
        loop {
            let polled = self.serve(id, |leader, replica| {
                leader.set_topology(topology);
                leader.set_cpu_scarce(self.is_cpu_scarce.load(Relaxed));
                leader.set_round(START.after(Nanos::from_millis(30 * self.node_of(id) as u64)));
                (leader.poll(replica), replica.term)
            });
            match polled {
                Some((Next::Propose(entry), proposed_in)) => {
                    let bytes = replication::encode_entry(&entry, led.lock().leader.exchange());
                    let commit_ms = self.commit_ms.load(Relaxed);
                    sleep(Duration::from_millis(commit_ms)).await;
                    let Led { shard, leader, term, .. } = &mut *led.lock();
                    self.entries.fetch_add(1, Relaxed);
                    let exchange = replication::decode_exchange(&bytes).expect("an exchange");
                    let replies =
                        shard.apply_entry_with(&entry::decode_log_entry(bytes).expect("an entry"), &exchange);
                    if *term == proposed_in {
                        leader.applied(
                            shard,
                            self.control.feature_level(),
                            replies,
                            Nanos::from_millis(commit_ms),
                        );
                    }
                }
                Some((Next::At(due), _)) => drop(
                    timeout(Duration::from_nanos(due.since(self.clock.stamp()).0), wake.notified()).await,
                ),
                Some((Next::Idle, _)) | None => wake.notified().await,
            }
        }
    }

    /// Ticks every second. A cluster with shares also has its transfers started, every few milliseconds.
    async fn tick(self: Arc<Self>, routers: Vec<Router<Node>>) {
        let step_ms = if self.control.feature_level() < FeatureLevels::REPLICATED_USAGE { 5 } else { 1_000 };
        for step in 1_u64.. {
            sleep(Duration::from_millis(step_ms)).await;
            for shard in (0..SHARDS).map(ShardId) {
                let started = self.serve(shard, |leader, replica| {
                    if (step * step_ms).is_multiple_of(1_000) && replica.shard.has_time_dependent_state() {
                        leader.tick();
                    }
                    leader.take_transfers()
                });
                for transfer in started.into_iter().flatten() {
                    let router = routers[self.node_of(shard)].clone();
                    tokio::spawn(async move {
                        let reply = router.transfer(&transfer).await;
                        router.host().cluster.serve(shard, |leader, replica| {
                            leader.transferred(replica, &transfer, reply.as_ref())
                        });
                    });
                }
            }
        }
    }

    async fn call(
        self: Arc<Self>,
        from: usize,
        Message { group, request, timeout, .. }: Message,
    ) -> Response {
        let Group::Shard(shard) = group else { unreachable!("nothing changes the control state") };
        if !self.travel(from, self.node_of(shard)).await {
            return Response::Unreachable { sent: false };
        }
        let held = self.handover_end.lock().saturating_duration_since(Instant::now()).min(timeout);
        if !held.is_zero() {
            sleep(held).await;
        }
        let (timeout, (ticket, waiting)) = (timeout - held, oneshot::channel());
        let submitted = self.serve(shard, |leader, replica| match request {
            Request::Commands(batch) => leader.submit(replica, batch, timeout, || ticket),
            Request::Preview(preview) => {
                Submitted::Done(Ok(vec![leader.preview(replica, &preview.0, &preview.1)]))
            }
            Request::Control(_) => unreachable!("it is for a shard"),
        });
        let replies = match submitted {
            Some(Submitted::Done(replies)) => replies,
            Some(Submitted::Waiting) => waiting.await.unwrap_or(Err(AttemptError::Unknown)),
            None => Err(AttemptError::NotLeader),
        };
        if !self.travel(self.node_of(shard), from).await {
            return Response::Unreachable { sent: true };
        }
        replies.map_or_else(|error| Response::Failed(error, None), Response::Replies)
    }
}

fn create(regions: usize, nodes: usize, level: u32) -> Control {
    let region = |node: usize| Arc::<str>::from((node % regions).to_string());
    let record = |node: usize| NodeRecord {
        id: NodeId(node as u64),
        name: node.to_string().into(),
        peer_address: "".into(),
        gossip_address: "".into(),
        client_address: "".into(),
        zone: "".into(),
        region: region(node),
        weight: 100,
        standing: NodeState::Active,
        levels: FeatureLevels { min: 1, max: level },
    };
    let placement = |node: usize| Placement {
        home: (regions > 1).then(|| region(node)),
        replicas: vec![NodeId(node as u64)],
        leader: None,
    };
    let map = ShardMap {
        shards: (0..nodes).cycle().take(SHARDS as usize).map(placement).collect(),
        ..ShardMap::default()
    };
    let cluster = control::Cluster { id: ClusterId(1), secret: [0; 16], shards: SHARDS, replicas: 1 };
    let mut control = Control::new();
    control.apply(control::Command::Create { cluster, nodes: (0..nodes).map(record).collect(), map }, START);
    control
}

async fn route(router: Router<Node>) {
    loop {
        let (messages, due) = router.poll();
        for message in messages {
            let router = router.clone();
            tokio::spawn(async move {
                let (node, id) = (router.host(), message.id);
                // A message that times out still arrives.
                let response = timeout(
                    message.timeout,
                    tokio::spawn(Arc::clone(&node.cluster).call(node.index, message)),
                )
                .await;
                router.respond(id, response.map_or(Response::TimedOut, |called| called.expect("no panic")));
                node.wake();
            });
        }
        let pause = due.map_or(Duration::from_secs(3_600), |due| due.since(router.host().now()));
        let _ = timeout(pause, router.host().wake.notified()).await;
    }
}

impl Node {
    /// Empty in a cluster without regions.
    pub(crate) fn region(&self) -> String {
        if self.cluster.regions > 1 { self.index.to_string() } else { String::new() }
    }
}

impl Timer for Node {
    fn now(&self) -> Time {
        self.cluster.clock.time(Instant::now())
    }

    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send {
        sleep_until(self.cluster.clock.origin + at.since(Time(0)))
    }
}

impl Host for Node {
    type Span = ();

    fn node(&self) -> NodeId {
        NodeId(self.index as u64)
    }

    fn control(&self) -> Arc<Control> {
        Arc::clone(&self.cluster.control)
    }

    fn retry_window(&self) -> Nanos {
        Bounds::default().retry_window
    }

    fn leaders(&self, group: Group) -> Leaders {
        match group {
            Group::Shard(shard) if self.cluster.node_of(shard) != self.index => Leaders::Elsewhere {
                followed: Some(NodeId(self.cluster.node_of(shard) as u64)),
                others: Vec::new(),
            },
            Group::Shard(_) | Group::Control => Leaders::Here,
        }
    }

    fn answer_locally(&self, shard: ShardId, limits: &[LimitSpec], command: &Command) -> Option<Reply> {
        let answer = || self.cluster.serve(shard, |leader, replica| leader.answer(replica, limits, command));
        (self.cluster.node_of(shard) == self.index).then(answer)??
    }

    fn random(&self) -> u128 {
        self.cluster.new_id()
    }

    fn spawn(&self, task: Task) {
        tokio::spawn(task);
    }

    fn wake(&self) {
        self.wake.notify_one();
    }

    fn span(&self, _: ShardId) {}
}
