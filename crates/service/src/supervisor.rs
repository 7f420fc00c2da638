//! What a service manager is told: systemd's notifications, a datagram each. Where nobody listens, nothing.
//!
//! Ready means that the doors are open; whether traffic should come is said at `/readyz`. The watchdog is answered from a
//! task among the others: a process whose tasks don't run any more is ended and started again.
//!
//! The `sd-notify` crate is not used: it cannot reach abstract sockets, and it blocks when the manager does not read.

use std::env;
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::Duration;

use tokio::time::{MissedTickBehavior, interval};

/// Where to send what.
const SOCKET: &str = "NOTIFY_SOCKET";
/// How often the manager wants a sign of life, in microseconds.
const WATCHDOG: &str = "WATCHDOG_USEC";
/// Of which process it wants that.
const WATCHDOG_PROCESS: &str = "WATCHDOG_PID";
/// Signs of life come so many times as often as they must.
const SIGNS_EACH: u32 = 3;

/// The manager that started this process, if one did that wants to be told.
#[derive(Debug)]
pub struct Supervisor {
    socket: UnixDatagram,
    addr: SocketAddr,
    watchdog: Option<Duration>,
}

impl Supervisor {
    /// As the environment says. What can't be used is logged, and nothing is told: a manager waits in vain then and says so.
    #[must_use]
    pub fn find() -> Option<Self> {
        let path = env::var_os(SOCKET)?;
        let watchdog = watchdog(
            env::var(WATCHDOG).ok().as_deref(),
            env::var(WATCHDOG_PROCESS).ok().as_deref(),
            std::process::id(),
        );
        match Self::at(&path, watchdog) {
            Ok(supervisor) => Some(supervisor),
            Err(error) => {
                tracing::warn!(%error, "{SOCKET} names no socket: the service manager is not notified");
                None
            }
        }
    }

    fn at(path: &OsStr, watchdog: Option<Duration>) -> io::Result<Self> {
        let addr = match path.as_bytes() {
            [b'@', name @ ..] => leasehold_platform::abstract_socket(name)?,
            _ => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A manager that doesn't read must not keep a process from serving.
        socket.set_nonblocking(true)?;
        Ok(Self { socket, addr, watchdog })
    }

    /// The doors are open.
    pub fn ready(&self) {
        self.tell("READY=1\nSTATUS=serving");
    }

    /// What is in flight is finished, and nobody new is taken.
    pub fn stopping(&self) {
        self.tell("STOPPING=1\nSTATUS=draining");
    }

    /// Gives signs of life, as often as is wanted, for ever.
    pub async fn keep_alive(&self) {
        let Some(every) = self.watchdog else { return std::future::pending().await };
        let mut tick = interval(every / SIGNS_EACH);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tick.tick().await;
            self.tell("WATCHDOG=1");
        }
    }

    fn tell(&self, state: &str) {
        if let Err(error) = self.socket.send_to_addr(state.as_bytes(), &self.addr) {
            tracing::debug!(%error, "cannot notify the service manager");
        }
    }
}

/// How often a sign of life is wanted of process `own`.
fn watchdog(every: Option<&str>, of: Option<&str>, own: u32) -> Option<Duration> {
    let is_ours = of.is_none_or(|process| process.parse() == Ok(own));
    let every = every.and_then(|every| every.parse().ok()).filter(|&every| is_ours && every > 0);
    every.map(Duration::from_micros)
}

#[cfg(test)]
mod tests;
