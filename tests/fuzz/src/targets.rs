//! The fuzz targets, grouped by the source of their input.

mod archive;
mod gossip;
mod peers;
mod requests;
mod storage;

/// A decoder to fuzz.
#[derive(Clone, Copy, Debug)]
pub struct Target {
    /// Also the name of its corpus file.
    pub name: &'static str,
    /// Decodes an input, and processes it if it is valid.
    pub run: fn(&[u8]),
    /// Returns valid inputs for the fuzzer to start from.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// Every fuzz target.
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
