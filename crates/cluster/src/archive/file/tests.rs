//! Round trips and corruption checks of a backup file. It has a header (`head`), then one *part* per Raft
//! group, which holds that group's state in *pieces* of bounded size.

use leasehold_control::ClusterId;
use leasehold_model::{NodeId, WallTime};

use super::*;

fn head(shards: u32) -> ArchiveHead {
    ArchiveHead {
        format: ARCHIVE_FORMAT,
        cluster: ClusterId(7),
        name: "test".to_owned(),
        saved_at: WallTime(9),
        shards,
        feature_level: 1,
        program: "0.1.0".to_owned(),
    }
}

/// An archive of these states, in the file's order.
pub(in crate::archive) fn archive_of(states: &[Vec<u8>]) -> Vec<u8> {
    let shards = u32::try_from(states.len() - 1).unwrap();
    let mut encoder = Encoder::default();
    let mut file = encoder.head(&head(shards)).to_vec();
    for (group, state) in groups(shards).zip(states) {
        let bytes = u64::try_from(state.len()).unwrap();
        let part = ArchivePart { group: group.0, node: NodeId(3), applied: Some(5), bytes };
        file.extend(encoder.part(&part));
        for piece in state.chunks(PIECE_BYTES_MAX) {
            file.extend(encoder.data(piece));
        }
        file.extend(encoder.hash());
    }
    file.extend(encoder.end());
    file
}

fn states() -> Vec<Vec<u8>> {
    vec![b"shard zero".to_vec(), Vec::new(), b"control".to_vec()]
}

fn read(file: &[u8]) -> Result<Vec<Vec<u8>>, ArchiveError> {
    let mut reader = Reader::open(file)?;
    let mut states = Vec::new();
    while let Some((_, state)) = reader.next()? {
        states.push(state);
    }
    let whole = reader.end()?;
    assert_eq!(whole.bytes, u64::try_from(file.len()).unwrap());
    Ok(states)
}

#[test]
fn what_was_written_is_read_back_part_by_part() {
    assert_eq!(read(&archive_of(&states())).unwrap(), states());
}

#[test]
fn a_state_of_many_pieces_is_read_back_whole() {
    let large: Vec<u8> = (0..PIECE_BYTES_MAX * 2 + 17).map(|at| u8::try_from(at % 251).unwrap()).collect();
    let states = vec![large, b"control".to_vec()];
    assert_eq!(read(&archive_of(&states)).unwrap(), states);
}

#[test]
fn every_flipped_byte_is_refused_and_so_is_every_missing_one() {
    let good = archive_of(&states());
    for at in 0..good.len() {
        let mut bad = good.clone();
        bad[at] ^= 1;
        assert!(read(&bad).is_err(), "flipped at {at}");
        assert!(read(&good[..at]).is_err(), "cut off at {at}");
    }
    let longer = [good, vec![0]].concat();
    assert!(matches!(read(&longer), Err(ArchiveError::Damaged { section: Section::End, .. })));
}

#[test]
fn an_error_names_the_damaged_part() {
    let good = archive_of(&states());
    let at = |text: &[u8]| good.windows(text.len()).position(|window| window == text).unwrap();
    let reported = |at: usize| {
        let mut bad = good.clone();
        bad[at] ^= 1;
        read(&bad).unwrap_err().to_string()
    };
    assert!(reported(at(b"shard zero")).starts_with("the part of shard 0 is damaged"));
    assert!(reported(at(b"control")).starts_with("the part of the control group is damaged"));
    assert!(reported(at(b"test")).starts_with("its head is damaged"));
    assert!(reported(good.len() - 1).starts_with("its end is damaged"));
}

#[test]
fn other_files_and_newer_formats_get_their_own_errors() {
    assert!(matches!(read(b"#!/bin/sh\n"), Err(ArchiveError::NotAnArchive)));
    assert!(matches!(read(b""), Err(ArchiveError::NotAnArchive)));
    let later = Encoder::default().head(&ArchiveHead { format: ARCHIVE_FORMAT + 1, ..head(1) });
    assert!(matches!(read(&later), Err(ArchiveError::Format { .. })));
}
