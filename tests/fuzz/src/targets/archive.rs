//! The cluster archive that `leasehold snapshot status` and `restore` read.

use std::io::Write as _;

use leasehold_cluster::archive::{ArchiveError, ArchiveSummary, read};
use sha2::{Digest as _, Sha256};

use super::Target;

/// An archive as given, and again with correct hashes, so that mutations reach the decoders behind them.
pub(super) const ARCHIVE: Target = Target { name: "archive", run, seeds };

const MAGIC_BYTES: usize = 8;
const TAG_HASH: u8 = 4;
const TAG_END: u8 = 5;

fn run(bytes: &[u8]) {
    let _ = open(bytes);
    let _ = open(&rehash(bytes));
}

fn open(bytes: &[u8]) -> Result<ArchiveSummary, ArchiveError> {
    let mut file = tempfile::NamedTempFile::new().expect("a temporary file can be made");
    file.write_all(bytes).expect("a temporary file can be written");
    read(file.path())
}

/// Recomputes the hash records, up to the first record that is cut off.
fn rehash(bytes: &[u8]) -> Vec<u8> {
    let (magic, mut rest) = bytes.split_at(MAGIC_BYTES.min(bytes.len()));
    let (mut out, mut part) = (magic.to_vec(), Sha256::new());
    while let Some((&head, after)) = rest.split_first_chunk::<5>()
        && let [tag, length @ ..] = head
        && let Some((payload, after)) = after.split_at_checked(u32::from_le_bytes(length) as usize)
    {
        let payload = match tag {
            TAG_HASH => part.finalize_reset().to_vec(),
            TAG_END => Sha256::digest(&out).to_vec(),
            _ => {
                part.update(payload);
                payload.to_vec()
            }
        };
        out.extend(head.into_iter().chain(payload));
        rest = after;
    }
    out.extend(rest);
    out
}

fn seeds() -> Vec<Vec<u8>> {
    let released = concat!(env!("CARGO_MANIFEST_DIR"), "/../compat/0.1.0/archive");
    let archive = std::fs::read(released).expect("the fixture exists");
    open(&rehash(&archive)).expect("rehashing keeps a valid archive valid");
    vec![archive]
}
