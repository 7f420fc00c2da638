//! The targets, by where their bytes come from.

mod archive;
mod gossip;
mod peers;
mod requests;
mod storage;

/// A decoder.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Also the name of its corpus file.
    pub name: &'static str,
    /// Decodes, and goes on with what is sound.
    pub run: fn(&[u8]),
    /// Inputs that are right, to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All of them.
pub const TARGETS: [Target; 13] = [
    gossip::DATAGRAM,
    gossip::MESSAGE,
    peers::FRAMES,
    peers::MESSAGES,
    peers::LEASES,
    requests::RLS,
    requests::HTTP,
    requests::RULES,
    storage::LOG,
    storage::ENTRY,
    storage::CONTROL,
    storage::SNAPSHOT,
    archive::ARCHIVE,
];
