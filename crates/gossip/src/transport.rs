//! The UDP transport for chitchat, the gossip library. It encrypts (*seals*) outgoing datagrams, and decrypts
//! (*opens*) and validates incoming ones before they are decoded.
//!
//! Invariant: the socket, the count of sent datagrams and the replay windows outlive chitchat's task, so that a
//! restarted one continues where the last one ended. Errors of single datagrams are counted, never returned.

#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Deserializable, Serializable};
use leasehold_model::NodeId;
use parking_lot::{Mutex, RwLock};
use rand::RngCore;
use tokio::net::UdpSocket;
use tokio::time::Instant;
use tracing::debug;

use crate::budget::SourceRateLimiter;
use crate::counters::{Counters, Reason};
use crate::message::{Malformed, MessageValidator, Outgoing};
use crate::seal::{
    Incarnation, KeyRing, NONCE_LEN, OVERHEAD as ENCRYPTION_OVERHEAD, Opener, PLAIN_MAX, Sealer,
};

/// The longest datagram that is opened.
const DATAGRAM_MAX: usize = PLAIN_MAX + ENCRYPTION_OVERHEAD;

/// The delay after a receive error, so that a persistent error does not cause a busy loop.
const ERROR_PAUSE: Duration = Duration::from_millis(10);

/// Datagrams dropped in a row before other tasks get a turn.
const DROPS_PER_TURN: u32 = 32;

/// The gossip socket with its encryption, replay and rate limit state.
#[derive(Debug)]
pub(crate) struct Endpoint {
    own: NodeId,
    socket: UdpSocket,
    keys: RwLock<Arc<KeyRing>>,
    sealer: Mutex<Sealer>,
    inbound: Mutex<Inbound>,
    counters: Arc<Counters>,
    opened_at: Instant,
}

#[derive(Debug)]
struct Inbound {
    limiter: SourceRateLimiter,
    opener: Opener,
    validator: MessageValidator,
}

impl Endpoint {
    pub(crate) fn new(
        own: NodeId,
        incarnation: Incarnation,
        socket: UdpSocket,
        keys: KeyRing,
        counters: Arc<Counters>,
    ) -> Self {
        let inbound = Inbound {
            limiter: SourceRateLimiter::new(),
            opener: Opener::default(),
            validator: MessageValidator::default(),
        };
        Self {
            own,
            socket,
            keys: RwLock::new(Arc::new(keys)),
            sealer: Mutex::new(Sealer::new(own, incarnation)),
            inbound: Mutex::new(inbound),
            counters,
            opened_at: Instant::now(),
        }
    }

    pub(crate) fn set_keys(&self, keys: KeyRing) {
        *self.keys.write() = Arc::new(keys);
    }

    /// Rate-limits, decrypts, validates and decodes a datagram.
    fn accept_datagram(&self, datagram: &[u8], from: SocketAddr) -> Result<ChitchatMessage, Reason> {
        let keys = self.keys.read().clone();
        let now = u64::try_from(self.opened_at.elapsed().as_nanos()).unwrap_or(u64::MAX);
        let mut inbound = self.inbound.lock();
        if !inbound.limiter.take(from.ip(), now) {
            // The source has exceeded its rate of datagrams.
            return Err(Reason::Budget);
        }
        let opened = inbound.opener.open(&keys, datagram)?;
        // This node's own datagram came back, or another node uses its id.
        if opened.sender == self.own {
            return Err(Reason::Echo);
        }
        let malformed = |error: &dyn std::fmt::Display| {
            debug!(sender = %opened.sender, %error, "malformed gossip message");
            Reason::Malformed
        };
        read(&mut inbound.validator, &opened.message).map_err(|error| malformed(&error))
    }

    fn seal(&self, validator: &mut MessageValidator, message: &ChitchatMessage) -> Result<Vec<u8>, Reason> {
        let message = match validator.truncate_to_datagram(message.serialize_to_vec()) {
            Ok(Outgoing::Whole(message)) => message,
            Ok(Outgoing::Truncated(message)) => {
                self.counters.count_truncated();
                message
            }
            Err(error) => {
                debug!(%error, "outgoing gossip message exceeds the limits");
                return Err(Reason::SendLong);
            }
        };
        let mut nonce = [0; NONCE_LEN];
        rand::rng().fill_bytes(&mut nonce);
        let keys = self.keys.read().clone();
        self.sealer.lock().seal(&keys, nonce, &message).map_err(|error| {
            debug!(%error, "gossip message not sealed");
            Reason::SendLong
        })
    }
}

/// Validates a message, then lets chitchat decode it.
fn read(validator: &mut MessageValidator, message: &[u8]) -> Result<ChitchatMessage, Malformed> {
    validator.check(message)?;
    ChitchatMessage::deserialize(&mut &*message).map_err(|_| Malformed("chitchat can't read it"))
}

/// Whether a decrypted message is valid. For fuzzing.
#[must_use]
pub fn inspect(message: &[u8]) -> bool {
    read(&mut MessageValidator::default(), message).is_ok()
}

/// Gives chitchat the same endpoint after each restart.
pub(crate) struct EncryptedTransport(pub(crate) Arc<Endpoint>);

#[async_trait]
impl Transport for EncryptedTransport {
    async fn open(&self, _listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let buffer = vec![0; DATAGRAM_MAX + 1].into_boxed_slice();
        Ok(Box::new(EncryptedSocket {
            endpoint: Arc::clone(&self.0),
            buffer,
            validator: MessageValidator::default(),
        }))
    }
}

struct EncryptedSocket {
    endpoint: Arc<Endpoint>,
    /// One byte longer than the longest datagram, so that a longer one is seen to be too long.
    buffer: Box<[u8]>,
    validator: MessageValidator,
}

#[async_trait]
impl Socket for EncryptedSocket {
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let endpoint = &self.endpoint;
        match endpoint.seal(&mut self.validator, &message) {
            Err(reason) => endpoint.counters.dropped(reason),
            Ok(datagram) => match endpoint.socket.send_to(&datagram, to).await {
                Ok(_) => endpoint.counters.sent(),
                Err(error) => {
                    debug!(%to, %error, "gossip not sent");
                    endpoint.counters.dropped(Reason::Send);
                }
            },
        }
        Ok(())
    }

    /// Cancel-safe: there is no await between receiving a datagram and returning it.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        let mut drops = 0_u32;
        loop {
            let reason = match self.endpoint.socket.recv_from(&mut self.buffer).await {
                Ok((len, from)) => match self.endpoint.accept_datagram(&self.buffer[..len], from) {
                    Ok(message) => {
                        self.endpoint.counters.count_accepted();
                        return Ok((from, message));
                    }
                    Err(reason) => {
                        debug!(%from, len, reason = reason.name(), "gossip dropped");
                        reason
                    }
                },
                Err(error) => {
                    debug!(%error, "gossip not received");
                    tokio::time::sleep(ERROR_PAUSE).await;
                    Reason::Receive
                }
            };
            self.endpoint.counters.dropped(reason);
            drops += 1;
            if drops.is_multiple_of(DROPS_PER_TURN) {
                tokio::task::yield_now().await;
            }
        }
    }
}
