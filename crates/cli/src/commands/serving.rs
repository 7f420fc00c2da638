//! What commands that serve have in common: they run until they are told to stop, and then finish what they began.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use leasehold_service::Supervisor;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Failure, Outcome};
use crate::output;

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
    until_stopped_or(start, forever, drain)
}

/// The same, until it is told to stop or `over` ends.
pub(super) fn until_stopped_or<T>(
    start: impl Future<Output = Result<T, Failure>>,
    over: impl AsyncFnOnce(&T),
    drain: impl AsyncFnOnce(T) -> bool,
) -> Result<Outcome, Failure> {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .context("cannot start the network runtime")?;
    let outcome = runtime.block_on(async {
        let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
        let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for Ctrl-C")?;
        // By default SIGHUP would end a sidecar before it returns its leases.
        let _hangup = signal(SignalKind::hangup()).context("cannot listen for SIGHUP")?;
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
