//! Authenticated encryption (*seal*) and decryption (*open*) of datagrams, with replay protection.
//!
//! A datagram is `version 1 | sender 8 | boot 8 | counter 8 | nonce 24 | ciphertext | tag 16`, integers big-endian,
//! XChaCha20-Poly1305 with everything before the ciphertext and the cluster's name as associated data.
//!
//! Invariant: a datagram opens at most once for one [`Opener`] while it remembers the sender. Keys and nonces are
//! arguments; nothing here uses randomness or a clock. There is no freshness check, so a node that missed the original,
//! or has restarted since, accepts one replay. This is one reason why gossip is only a hint.

mod window;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use chacha20poly1305::aead::{Aead, Payload};
use chacha20poly1305::{KeyInit, XChaCha20Poly1305, XNonce};
use leasehold_model::NodeId;

use crate::counters::Reason;
use window::Window;

/// Bytes of a key.
pub const KEY_LEN: usize = 32;

/// The nonce size in bytes, large enough that random nonces do not collide.
pub const NONCE_LEN: usize = 24;

/// What sealing adds to a message, in bytes.
pub const OVERHEAD: usize = HEADER_LEN + TAG_LEN;

/// The maximum plaintext size in bytes, which fits the state versions of [`crate::IDS_MAX`] nodes and some
/// updates. Up to about 20 nodes, a message fits one Ethernet frame; larger ones are fragmented by IP.
pub const PLAIN_MAX: usize = 20 * 1024;

/// The maximum number of replay windows. The least recently used is evicted, after which that sender's datagrams can be
/// replayed once. Only holders of a key get a window.
pub const SENDERS_MAX: usize = 1_024;

const VERSION: u8 = 1;
const HEADER_LEN: usize = 1 + 8 + 8 + 8 + NONCE_LEN;
const TAG_LEN: usize = 16;

/// A node's incarnation number. It must increase with every start, even if the clock steps back: persist it, and use
/// the wall clock in ms if that is higher. Otherwise leave a gap after the previous number, because each restart of the
/// gossip task takes the next one. Peers ignore an incarnation below one that they have seen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Incarnation(pub u64);

/// The cluster's shared secret. `Debug` redacts it.
#[derive(Clone, PartialEq, Eq)]
pub struct Key([u8; KEY_LEN]);

impl Key {
    /// The key with these bytes, which must come from a source of cryptographic randomness.
    #[must_use]
    pub const fn from_bytes(bytes: [u8; KEY_LEN]) -> Self {
        Self(bytes)
    }
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// One or two keys of one cluster: seals with the first, opens with either.
///
/// A key is rotated in three rounds over all nodes: (old, new), then (new, old), then (new). Nodes in adjacent rounds
/// can communicate.
#[derive(Clone)]
pub struct KeyRing {
    cluster: Arc<str>,
    sealing: XChaCha20Poly1305,
    other: Option<XChaCha20Poly1305>,
}

impl KeyRing {
    /// Binds the keys to a cluster name, so that clusters that share a key stay separate.
    #[must_use]
    pub fn new(cluster: &str, sealing: &Key, other: Option<&Key>) -> Self {
        let cipher = |key: &Key| XChaCha20Poly1305::new((&key.0).into());
        Self { cluster: cluster.into(), sealing: cipher(sealing), other: other.map(cipher) }
    }

    /// The cluster's name.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    fn associated(&self, header: &[u8]) -> Vec<u8> {
        [header, self.cluster.as_bytes()].concat()
    }

    fn open(&self, header: &[u8], body: &[u8]) -> Option<Vec<u8>> {
        let nonce = XNonce::from_slice(&header[HEADER_LEN - NONCE_LEN..]);
        let aad = self.associated(header);
        [Some(&self.sealing), self.other.as_ref()]
            .into_iter()
            .flatten()
            .find_map(|cipher| cipher.decrypt(nonce, Payload { msg: body, aad: &aad }).ok())
    }
}

impl fmt::Debug for KeyRing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("KeyRing")
            .field("cluster", &self.cluster)
            .field("keys", &(1 + usize::from(self.other.is_some())))
            .finish_non_exhaustive()
    }
}

/// Why a message was not sealed. The caller drops it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SealError {
    /// It is longer than [`PLAIN_MAX`].
    #[error("a message of {len} bytes is longer than the {PLAIN_MAX} that are sealed")]
    TooLong {
        /// Its length in bytes.
        len: usize,
    },
    /// This incarnation has sealed 2⁶⁴ − 1 messages.
    #[error("every counter of this boot has been used")]
    Spent,
}

/// Encrypts the datagrams of one incarnation of a node.
#[derive(Debug)]
pub struct Sealer {
    sender: NodeId,
    boot: Incarnation,
    sent: u64,
}

impl Sealer {
    /// Create only one per incarnation, because receivers refuse a repeated counter.
    #[must_use]
    pub const fn new(sender: NodeId, boot: Incarnation) -> Self {
        Self { sender, boot, sent: 0 }
    }

    /// The datagram that carries `message`. The nonce must be random each time.
    ///
    /// # Errors
    /// [`SealError`]: too long, or out of counters.
    pub fn seal(
        &mut self,
        ring: &KeyRing,
        nonce: [u8; NONCE_LEN],
        message: &[u8],
    ) -> Result<Vec<u8>, SealError> {
        if message.len() > PLAIN_MAX {
            return Err(SealError::TooLong { len: message.len() });
        }
        self.sent = self.sent.checked_add(1).ok_or(SealError::Spent)?;
        let mut datagram = Vec::with_capacity(message.len() + OVERHEAD);
        datagram.push(VERSION);
        datagram.extend(self.sender.0.to_be_bytes());
        datagram.extend(self.boot.0.to_be_bytes());
        datagram.extend(self.sent.to_be_bytes());
        datagram.extend(nonce);
        let aad = ring.associated(&datagram);
        let sealed = ring
            .sealing
            .encrypt(XNonce::from_slice(&nonce), Payload { msg: message, aad: &aad })
            .expect("the cipher takes far longer messages than the bound checked above");
        datagram.extend(sealed);
        Ok(datagram)
    }
}

/// A decrypted datagram that is authentic and not a replay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Opened {
    /// Who sealed it.
    pub sender: NodeId,
    /// The sender's incarnation.
    pub boot: Incarnation,
    /// The sender's count of datagrams in that incarnation, from 1.
    pub counter: u64,
    /// The message.
    pub message: Vec<u8>,
}

/// Decrypts datagrams and rejects replays.
#[derive(Debug, Default)]
pub struct Opener {
    senders: BTreeMap<NodeId, SenderState>,
    opened: u64,
}

#[derive(Debug)]
struct SenderState {
    boot: Incarnation,
    window: Window,
    last_used: u64,
}

impl Opener {
    /// Authenticates and decrypts a datagram.
    ///
    /// # Errors
    /// The [`Reason`] to drop it: a wrong length, version or key, an old incarnation, or a replay. The replay windows
    /// are then unchanged.
    pub fn open(&mut self, ring: &KeyRing, datagram: &[u8]) -> Result<Opened, Reason> {
        let (header, body) = datagram.split_at_checked(HEADER_LEN).ok_or(Reason::Short)?;
        if body.len() < TAG_LEN {
            return Err(Reason::Short);
        }
        if body.len() > PLAIN_MAX + TAG_LEN {
            return Err(Reason::Long);
        }
        if header[0] != VERSION {
            return Err(Reason::Version);
        }
        let message = ring.open(header, body).ok_or(Reason::Forged)?;
        let (sender, boot, counter) =
            (NodeId(u64_at(header, 1)), Incarnation(u64_at(header, 9)), u64_at(header, 17));
        self.admit(sender, boot, counter)?;
        Ok(Opened { sender, boot, counter, message })
    }

    /// How many senders are remembered.
    #[must_use]
    pub fn senders(&self) -> usize {
        self.senders.len()
    }

    fn admit(&mut self, sender: NodeId, boot: Incarnation, counter: u64) -> Result<(), Reason> {
        self.opened += 1;
        let last_used = self.opened;
        match self.senders.get_mut(&sender) {
            Some(state) if boot < state.boot => return Err(Reason::OldBoot),
            Some(state) if boot == state.boot => {
                if !state.window.admit(counter) {
                    return Err(Reason::Replayed);
                }
                state.last_used = last_used;
            }
            Some(_) | None => {
                self.evict_for(sender);
                self.senders
                    .insert(sender, SenderState { boot, window: Window::starting_at(counter), last_used });
            }
        }
        Ok(())
    }

    fn evict_for(&mut self, sender: NodeId) {
        if self.senders.len() < SENDERS_MAX || self.senders.contains_key(&sender) {
            return;
        }
        if let Some(silent) = self.senders.iter().min_by_key(|(_, state)| state.last_used).map(|(id, _)| *id)
        {
            self.senders.remove(&silent);
        }
    }
}

fn u64_at(header: &[u8], at: usize) -> u64 {
    header[at..at + 8].iter().fold(0, |number, byte| (number << 8) | u64::from(*byte))
}
