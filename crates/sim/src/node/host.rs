//! The product's router in a simulated node: the `Host` that gives it time and randomness, and an executor for its tasks.
//!
//! Invariant: tasks run in the order in which they are woken, so the seed still determines the run.

use std::collections::{BTreeMap, BTreeSet};
use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use leasehold_control::Control;
use leasehold_model::{Nanos, NodeId, RequestId, ShardId};
use leasehold_router::{Count, Group, Host, Leaders, Meters, RequestError, Router, Task, Time, Timer};
use leasehold_shard::{Command, LimitSpec, Reply, Transfer};

use super::route::{RoutedRequest, group_index};

/// The result of a routed request.
pub(super) type Finished = (RoutedRequest, Result<Vec<Reply>, RequestError>);

/// What the node and the router's tasks share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) now: Time,
    pub(super) control: Arc<Control>,
    /// Each group's possible leaders.
    pub(super) leaders: Vec<Leaders>,
    pub(super) finished: Vec<Finished>,
    /// Transfers that have ended, each with its group and the reply.
    pub(super) transferred: Vec<(usize, Transfer, Option<Reply>)>,
    /// Requests whose rollback was abandoned.
    pub(super) lost_rollbacks: Vec<RequestId>,
    random: u128,
    spawned: Vec<(Option<RequestId>, Task)>,
    sleepers: BTreeMap<Time, Vec<Waker>>,
    /// The request whose task is being polled. Tasks that it spawns belong to it too.
    current: Option<RequestId>,
    /// How many tasks each request has left.
    running: BTreeMap<RequestId, usize>,
}

/// Gives the router virtual time, seeded randomness and tasks.
pub(super) struct SimHost {
    node: NodeId,
    retry_window: Nanos,
    shared: Mutex<Shared>,
}

/// A router and its tasks.
pub(super) struct RouterRuntime {
    pub(super) router: Router<SimHost>,
    pub(super) meters: Arc<Meters>,
    tasks: FuturesUnordered<Task>,
}

#[derive(Default)]
struct Woken(AtomicBool);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Relaxed);
    }
}

impl std::fmt::Debug for RouterRuntime {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RouterRuntime").field("tasks", &self.tasks.len()).finish_non_exhaustive()
    }
}

impl Drop for RouterRuntime {
    /// A dropped request spawns a task for its remaining work. That task holds the router, so it must be dropped too.
    fn drop(&mut self) {
        self.tasks.clear();
        let spawned = std::mem::take(&mut self.shared().spawned);
        drop(spawned);
    }
}

impl RouterRuntime {
    pub(super) fn new(node: NodeId, retry_window: Nanos, seed: u128) -> Self {
        let shared = Mutex::new(Shared { random: seed, ..Shared::default() });
        let meters = Arc::<Meters>::default();
        let router = Router::new(SimHost { node, retry_window, shared }, Arc::clone(&meters));
        Self { router, meters, tasks: FuturesUnordered::new() }
    }

    pub(super) fn shared(&self) -> MutexGuard<'_, Shared> {
        self.router.host().shared()
    }

    /// Starts a task, as part of a request with a caller's id if there is one.
    pub(super) fn spawn(&self, request: Option<RequestId>, task: Task) {
        self.shared().spawned.push((request, task));
    }

    /// The requests that still have tasks.
    pub(super) fn running(&self) -> BTreeSet<RequestId> {
        self.shared().running.keys().copied().collect()
    }

    /// Runs tasks until all of them wait. Returns when the first sleep ends.
    pub(super) fn run(&mut self) -> Option<Time> {
        let due = {
            let shared = &mut *self.shared();
            let later = shared.sleepers.split_off(&Time(shared.now.0 + 1));
            std::mem::replace(&mut shared.sleepers, later)
        };
        due.into_values().flatten().for_each(Waker::wake);
        let woken = Arc::new(Woken::default());
        let waker = Waker::from(Arc::clone(&woken));
        loop {
            let spawned = std::mem::take(&mut self.shared().spawned);
            for (request, task) in spawned {
                self.tasks.push(self.track_request(request, task));
            }
            while let Poll::Ready(Some(())) = self.tasks.poll_next_unpin(&mut Context::from_waker(&waker)) {}
            let shared = self.shared();
            if !woken.0.swap(false, Relaxed) && shared.spawned.is_empty() {
                return shared.sleepers.keys().next().copied();
            }
        }
    }

    fn track_request(&self, request: Option<RequestId>, mut task: Task) -> Task {
        let Some(id) = request else { return task };
        *self.shared().running.entry(id).or_default() += 1;
        let (router, meters) = (self.router.clone(), Arc::clone(&self.meters));
        Box::pin(poll_fn(move |cx| {
            // `Stranded` counts abandoned rollbacks.
            let lost_rollbacks = meters.read().of(Count::Stranded);
            router.host().shared().current = request;
            let polled = task.as_mut().poll(cx);
            let shared = &mut *router.host().shared();
            shared.current = None;
            if meters.read().of(Count::Stranded) > lost_rollbacks {
                shared.lost_rollbacks.push(id);
            }
            if polled.is_ready() {
                *shared.running.entry(id).or_default() -= 1;
                shared.running.retain(|_, tasks| *tasks > 0);
            }
            polled
        }))
    }
}

impl SimHost {
    pub(super) fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Timer for SimHost {
    fn now(&self) -> Time {
        self.shared().now
    }

    fn sleep_until(&self, at: Time) -> impl Future<Output = ()> + Send {
        poll_fn(move |cx| {
            let mut shared = self.shared();
            if shared.now >= at {
                return Poll::Ready(());
            }
            shared.sleepers.entry(at).or_default().push(cx.waker().clone());
            Poll::Pending
        })
    }
}

impl Host for SimHost {
    type Span = ();

    fn node(&self) -> NodeId {
        self.node
    }

    fn control(&self) -> Arc<Control> {
        Arc::clone(&self.shared().control)
    }

    fn retry_window(&self) -> Nanos {
        self.retry_window
    }

    fn leaders(&self, group: Group) -> Leaders {
        self.shared().leaders[group_index(group)].clone()
    }

    /// The node's own leaders are reached by message here, so that the checker sees every answer in one place.
    fn answer_locally(&self, _: ShardId, _: &[LimitSpec], _: &Command) -> Option<Reply> {
        None
    }

    fn random(&self) -> u128 {
        let mut shared = self.shared();
        shared.random = shared.random.wrapping_add(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
        shared.random
    }

    fn spawn(&self, task: Task) {
        let mut shared = self.shared();
        let request = shared.current;
        shared.spawned.push((request, task));
    }

    /// Nothing to do: the node polls the router after every run of the tasks.
    fn wake(&self) {}

    fn span(&self, _: ShardId) {}
}
