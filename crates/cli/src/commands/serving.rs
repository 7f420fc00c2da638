//! The run loop shared by the server commands: start, wait for a stop signal, drain.

use std::sync::Arc;

use anyhow::{Context, anyhow};
use leasehold_service::Supervisor;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::failure::{Failure, Outcome};
use crate::output;

/// Starts, serves until SIGTERM or Ctrl-C, and then calls `drain`, which returns whether everything finished.
pub(super) fn until_stopped<T>(
    start: impl Future<Output = Result<T, Failure>>,
    drain: impl AsyncFnOnce(T) -> bool,
) -> Result<Outcome, Failure> {
    until_stopped_with(start, async |_| {}, drain)
}

/// Like [`until_stopped`], and runs `background` while serving.
pub(super) fn until_stopped_with<T>(
    start: impl Future<Output = Result<T, Failure>>,
    background: impl AsyncFnOnce(&T),
    drain: impl AsyncFnOnce(T) -> bool,
) -> Result<Outcome, Failure> {
    let forever = async |started: &T| {
        background(started).await;
        std::future::pending().await
    };
    until_stopped_or(start, forever, drain)
}

/// Like [`until_stopped`], but also stops when `exit` completes.
pub(super) fn until_stopped_or<T>(
    start: impl Future<Output = Result<T, Failure>>,
    exit: impl AsyncFnOnce(&T),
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
            // Starting can block indefinitely on a stuck disk or a missing peer.
            () = stop_signal(&mut terminate, &mut interrupt) => {
                output::note("stopped before it was ready");
                return Ok(Outcome::Done);
            }
        };
        // The service manager's notification socket, as under systemd.
        let supervisor = Supervisor::find().map(Arc::new);
        if let Some(supervisor) = &supervisor {
            supervisor.ready();
            let alive = Arc::clone(supervisor);
            tokio::spawn(async move { alive.keep_alive().await });
        }
        tokio::select! {
            () = stop_signal(&mut terminate, &mut interrupt) => {}
            () = exit(&started) => {}
        }
        if let Some(supervisor) = &supervisor {
            supervisor.stopping();
        }
        let finished = tokio::select! {
            finished = drain(started) => finished,
            // A second signal aborts the drain.
            () = stop_signal(&mut terminate, &mut interrupt) => false,
        };
        if finished {
            return Ok(Outcome::Done);
        }
        Err(Failure::error(anyhow!(
            "stopped before everything in flight had finished, or leases were returned"
        ))
        .with_next_step("give it longer with drain_seconds, and stop sidecars before their nodes"))
    });
    // The drain is over, so no remaining task may delay the exit.
    runtime.shutdown_background();
    outcome
}

async fn stop_signal(terminate: &mut Signal, interrupt: &mut Signal) {
    tokio::select! {
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
}

/// The next step after a bind error. `flags` maps configuration fields to their command-line flags.
pub(super) fn bind_hint(field: &str, flags: &[(&str, &str)], source: &std::io::Error) -> String {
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
