//! A worker thread, with its own runtime and connections and one task per stream.
//!
//! A *stream* has one request in flight at a time. Requests are *measured* once the warm-up is over.

use std::future::Future;
use std::sync::atomic::AtomicU64;
use std::sync::mpsc::{Receiver, Sender};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::clock::now;
use super::keys::Sampler;
use super::pace::{Pacer, Schedule};
use super::plan::{Plan, Protocol};
use super::tally::{CallError, Tally, Times, VerdictCounts};
use super::template::Template;
use super::{grpc, http};

/// How long answers may take to arrive after the last request; what is missing then is counted as an error.
const DRAIN: Duration = Duration::from_secs(5);

/// Sends one request and reads its answer.
pub(super) trait Caller: Send + 'static {
    fn call(&mut self, body: Bytes) -> impl Future<Output = Result<VerdictCounts, CallError>> + Send;
}

/// A worker's part of the run.
pub(super) struct Worker {
    pub(super) plan: Arc<Plan>,
    pub(super) template: Arc<Template>,
    /// How many of the plan's connections are this worker's.
    pub(super) connections: usize,
    /// Its part of the rate.
    pub(super) rate: Option<f64>,
    /// The measured requests left for all workers. `None` if the run ends by time.
    pub(super) requests_left: Option<Arc<AtomicU64>>,
    /// Differs from the other workers' seeds.
    pub(super) seed: u64,
    /// Read by the progress bar while the worker counts.
    pub(super) tally: Arc<Mutex<Tally>>,
}

impl Worker {
    /// Connects, reports that on `ready`, and runs the schedule that it receives. Returns how many due requests were not sent.
    pub(super) fn run(self, ready: &Sender<Result<()>>, schedules: &Receiver<Schedule>) -> u64 {
        match self.plan.protocol {
            Protocol::Http => self.run_with(http::connect, ready, schedules),
            Protocol::Grpc | Protocol::GrpcBatch | Protocol::Rls => {
                self.run_with(grpc::connect, ready, schedules)
            }
        }
    }

    fn run_with<C: Caller>(
        self,
        connect: impl AsyncFn(&Plan) -> Result<Vec<C>>,
        ready: &Sender<Result<()>>,
        schedules: &Receiver<Schedule>,
    ) -> u64 {
        let opened = runtime().and_then(|runtime| {
            let mut callers = Vec::new();
            for _ in 0..self.connections {
                let opened = runtime.block_on(connect(&self.plan));
                callers.extend(opened.with_context(|| format!("cannot connect to {}", self.plan.authority))?);
            }
            Ok((runtime, callers))
        });
        let (connected, opened) = match opened {
            Ok(opened) => (Ok(()), Some(opened)),
            Err(error) => (Err(error), None),
        };
        // A closed channel means that the run was abandoned.
        let reported = ready.send(connected).is_ok();
        match (opened, schedules.recv()) {
            (Some((runtime, callers)), Ok(schedule)) if reported => self.drive(&runtime, callers, schedule),
            _ => 0,
        }
    }

    fn drive<C: Caller>(self, runtime: &Runtime, callers: Vec<C>, schedule: Schedule) -> u64 {
        let pace = Pacer::new(schedule, self.rate, self.requests_left.clone());
        let releasing = std::thread::spawn({
            let pace = pace.clone();
            move || pace.release_due_requests()
        });
        let unsent = runtime.block_on(async {
            let mut streams = JoinSet::new();
            for (index, caller) in (0_u64..).zip(callers) {
                let keys =
                    Sampler::new(self.plan.distribution, self.plan.keys, self.seed.wrapping_add(index));
                streams.spawn(stream(caller, pace.clone(), self.template.clone(), keys, self.tally.clone()));
            }
            let until_end = schedule.end.saturating_duration_since(now());
            let all_done = async { while streams.join_next().await.is_some() {} };
            let finished_before_end = tokio::time::timeout(until_end, all_done).await.is_ok();
            let unsent = pace.close();
            if !finished_before_end {
                let rest = async { while streams.join_next().await.is_some() {} };
                let _late = tokio::time::timeout(DRAIN, rest).await;
                let missing = u64::try_from(streams.len()).unwrap_or(u64::MAX);
                if missing > 0 {
                    let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
                    tally.count_error("no answer in time", missing);
                }
            }
            unsent
        });
        // The thread notices the end within one sleep.
        let _panicked = releasing.join();
        unsent
    }
}

/// Sends one request at a time, each when it is due.
async fn stream<C: Caller>(
    mut caller: C,
    pace: Arc<Pacer>,
    template: Arc<Template>,
    mut keys: Sampler,
    tally: Arc<Mutex<Tally>>,
) {
    tokio::time::sleep_until(pace.begin().into()).await;
    while let Some(request) = pace.next().await {
        let body = template.fill(|| keys.next());
        let sent = now();
        let result = caller.call(body).await;
        let times = Times { due: request.due, sent, done: now() };
        if request.measured {
            tally.lock().unwrap_or_else(PoisonError::into_inner).record(times, &result);
        }
        if result.is_err_and(|error| error.connection_unusable) {
            return;
        }
    }
}

fn runtime() -> Result<Runtime> {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the network runtime")
}
