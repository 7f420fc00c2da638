//! Fuzzes gossip input, before and after decryption.

use leasehold_gossip::{Incarnation, Key, KeyRing, NONCE_LEN, Opener, Sealer, inspect};
use leasehold_model::NodeId;

use super::Target;

/// A raw datagram. Most mutations fail authentication.
pub(super) const DATAGRAM: Target = Target { name: "gossip-datagram", run: open, seeds: sealed };

/// A decrypted message, which only a holder of the cluster's key can send.
pub(super) const MESSAGE: Target = Target { name: "gossip-message", run: inspect_any, seeds: messages };

fn ring() -> KeyRing {
    KeyRing::new("fuzz", &Key::from_bytes([7; 32]), None)
}

fn open(bytes: &[u8]) {
    if let Ok(opened) = Opener::default().open(&ring(), bytes) {
        inspect_any(&opened.message);
    }
}

fn inspect_any(bytes: &[u8]) {
    let _ = inspect(bytes);
}

fn sealed() -> Vec<Vec<u8>> {
    let mut sealer = Sealer::new(NodeId(3), Incarnation(1));
    let seal =
        |message: Vec<u8>| sealer.seal(&ring(), [9; NONCE_LEN], &message).expect("a seed can be encrypted");
    messages().into_iter().map(seal).collect()
}

/// Encodes `magic (2 bytes) | version (1) | type (1)`, followed by an empty digest, a cluster name or a delta, as the
/// type requires.
fn messages() -> Vec<Vec<u8>> {
    let head = |kind| [&45_139_u16.to_le_bytes()[..], &[0, kind]].concat();
    let empty_digest = [0, 0];
    let name = [4, 0, b'f', b'u', b'z', b'z'];
    vec![
        [&head(0)[..], &empty_digest, &name].concat(),
        [&head(1)[..], &empty_digest, &[0]].concat(),
        [&head(2)[..], &[0]].concat(),
        [&head(2)[..], &[2, 1, 0, 0, 0]].concat(),
        head(3),
    ]
}
