//! Sends systemd notifications (`sd_notify`), if a service manager asks for them.
//!
//! `READY=1` means that the listeners are open; `/readyz` says whether the process can take traffic. Watchdog pings come
//! from an ordinary task, so systemd restarts a process whose runtime hangs.
//!
//! The `sd-notify` crate is not used: it cannot reach abstract sockets, and it blocks when the manager does not read.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

const SOCKET: &str = "NOTIFY_SOCKET";
/// The variable with the watchdog timeout, in microseconds.
const WATCHDOG: &str = "WATCHDOG_USEC";
/// The variable with the id of the watched process.
const WATCHDOG_PROCESS: &str = "WATCHDOG_PID";
const PINGS_PER_TIMEOUT: u32 = 3;

/// The notification socket of the service manager.
#[derive(Debug)]
pub struct Supervisor {
    socket: UnixDatagram,
    addr: SocketAddr,
    watchdog: Option<Duration>,
}

impl Supervisor {
    /// Reads the environment. An unusable socket is logged and yields `None`, so the manager reports a start timeout.
    #[must_use]
    pub fn find() -> Option<Self> {
        let path = env::var_os(SOCKET)?;
        let watchdog = watchdog_timeout(
            env::var(WATCHDOG).ok().as_deref(),
            env::var(WATCHDOG_PROCESS).ok().as_deref(),
            std::process::id(),
        );
        match Self::with_socket(&path, watchdog) {
            Ok(supervisor) => Some(supervisor),
            Err(error) => {
                tracing::warn!(%error, "{SOCKET} names no socket: the service manager is not notified");
                None
            }
        }
    }

    fn with_socket(path: &OsStr, watchdog: Option<Duration>) -> io::Result<Self> {
        let addr = match path.as_bytes() {
            [b'@', name @ ..] => leasehold_platform::abstract_socket(name)?,
            _ => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A manager that doesn't read must not keep a process from serving.
        socket.set_nonblocking(true)?;
        Ok(Self { socket, addr, watchdog })
    }

    /// Reports that the listeners are open.
    pub fn ready(&self) {
        self.notify("READY=1\nSTATUS=serving");
    }

    /// Reports that the process is draining.
    pub fn stopping(&self) {
        self.notify("STOPPING=1\nSTATUS=draining");
    }

    /// Pings the watchdog, if there is one. Never returns.
    pub async fn keep_alive(&self) {
        let Some(every) = self.watchdog else { return std::future::pending().await };
        let mut tick = interval(every / PINGS_PER_TIMEOUT);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.notify("WATCHDOG=1");
        }
    }

    fn notify(&self, state: &str) {
        if let Err(error) = self.socket.send_to_addr(state.as_bytes(), &self.addr) {
            tracing::debug!(%error, "cannot notify the service manager");
        }
    }
}

/// The watchdog timeout, if it applies to process `own_pid`.
fn watchdog_timeout(every: Option<&str>, watched_pid: Option<&str>, own_pid: u32) -> Option<Duration> {
    let is_ours = watched_pid.is_none_or(|process| process.parse() == Ok(own_pid));
    let every = every.and_then(|every| every.parse().ok()).filter(|&every| is_ours && every > 0);
    every.map(Duration::from_micros)
}

#[cfg(test)]
mod tests;
