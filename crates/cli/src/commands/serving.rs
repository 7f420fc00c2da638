//! What commands that serve have in common: they run until they are told to stop, and then finish what they began.

use std::num::NonZero;
use std::sync::Arc;
use std::thread::available_parallelism;

use anyhow::{Context, anyhow};
use leasehold_node::Config;
use leasehold_service::Supervisor;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Failure, Outcome};
use crate::output;

/// How many threads serve requests, unless `TOKIO_WORKER_THREADS` says so.
#[derive(Clone, Copy, Debug)]
pub(super) enum Workers {
    AllCores,
    /// Leaves a core to the threads that write the log and snapshots. On two cores, a second worker costs more in
    /// wake-ups than it adds.
    AllCoresButOne,
}

impl Workers {
    pub(super) const fn of_node(config: &Config) -> Self {
        if config.cluster.is_some() { Self::AllCoresButOne } else { Self::AllCores }
    }

    fn runtime(self) -> std::io::Result<Runtime> {
        let cores = available_parallelism().map_or(1, NonZero::get);
        let threads = match (std::env::var("TOKIO_WORKER_THREADS"), self) {
            (Ok(threads), _) => threads.parse().map(NonZero::get).map_err(|_| {
                std::io::Error::other(format!("TOKIO_WORKER_THREADS is {threads:?}; use a number from 1"))
            })?,
            (Err(_), Self::AllCores) => cores,
            (Err(_), Self::AllCoresButOne) => cores - 1,
        };
        if threads > 1 {
            Builder::new_multi_thread().worker_threads(threads).enable_all().build()
        } else {
            // This scheduler does less on each wake-up.
            Builder::new_current_thread().enable_all().build()
        }
    }
}

/// Starts, serves until SIGTERM or Ctrl-C, and lets `drain` finish what is in flight; it says whether all of it did.
pub(super) fn until_stopped<T>(
    start: impl Future<Output = Result<T, Failure>>,
    drain: impl AsyncFnOnce(T) -> bool,
) -> Result<Outcome, Failure> {
    doing_until_stopped(start, async |_| {}, drain)
}

/// The same, with something to do as long as it serves.
pub(super) fn doing_until_stopped<T>(
    start: impl Future<Output = Result<T, Failure>>,
    meanwhile: impl AsyncFnOnce(&T),
    drain: impl AsyncFnOnce(T) -> bool,
) -> Result<Outcome, Failure> {
    let forever = async |started: &T| {
        meanwhile(started).await;
        std::future::pending().await
    };
    until_stopped_or(Workers::AllCores, start, forever, drain)
}

/// The same, until it is told to stop or `over` ends.
pub(super) fn until_stopped_or<T>(
    workers: Workers,
    start: impl Future<Output = Result<T, Failure>>,
    over: impl AsyncFnOnce(&T),
    drain: impl AsyncFnOnce(T) -> bool,
) -> Result<Outcome, Failure> {
    let runtime = workers.runtime().context("cannot start the network runtime")?;
    let outcome = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for Ctrl-C")?;
        let started = tokio::select! {
            started = start => started?,
            // Reading the rules can take as long as a disk that doesn't answer, and a cluster as long as another node.
            () = told_to_stop(&mut terminate, &mut interrupt) => {
                output::note("stopped before it was ready");
                return Ok(Outcome::Done);
            }
        };
        let supervisor = Supervisor::find().map(Arc::new);
        if let Some(supervisor) = &supervisor {
            supervisor.ready();
            let alive = Arc::clone(supervisor);
            tokio::spawn(async move { alive.keep_alive().await });
        }
        tokio::select! {
            () = told_to_stop(&mut terminate, &mut interrupt) => {}
            () = over(&started) => {}
        }
        if let Some(supervisor) = &supervisor {
            supervisor.stopping();
        }
        let finished = tokio::select! {
            finished = drain(started) => finished,
            // Whoever asks twice doesn't want to wait.
            () = told_to_stop(&mut terminate, &mut interrupt) => false,
        };
        if finished {
            return Ok(Outcome::Done);
        }
        Err(Failure::error(anyhow!("stopped before everything in flight had finished"))
            .next("give it longer with drain_seconds"))
    });
    // What is still in flight had its time; nothing may keep the process from ending.
    runtime.shutdown_background();
    outcome
}

async fn told_to_stop(terminate: &mut Signal, interrupt: &mut Signal) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

/// What to do about a port that can't be bound. `flags`: of fields of the configuration that have one.
pub(super) fn bind_step(field: &str, flags: &[(&str, &str)], source: &std::io::Error) -> String {
    let Some((_, flag)) = flags.iter().find(|(named, _)| *named == field) else {
        return format!("choose another address with {field} in the configuration");
    };
    if source.kind() == std::io::ErrorKind::AddrInUse {
        return format!(
            "another process has it; choose another with {flag} 127.0.0.1:PORT (in a configuration: {field})"
        );
    }
    format!("choose another address with {flag} (in a configuration: {field})")
}
