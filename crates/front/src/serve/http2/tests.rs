//! `Http2Stream` replaces an invalid `:authority` with a valid one of the same length, and finds the error codes in
//! the frames that the server sends. Both work for any encoding, and however the bytes are split.

use proptest::collection::vec;
use proptest::prelude::*;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

const DATA: u8 = 0;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const GOAWAY: u8 = 7;
const END_STREAM_AND_HEADERS: u8 = 0x05;
const PADDED_WITH_PRIORITY: u8 = 0x28;

fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    [
        &u32::try_from(payload.len()).unwrap().to_be_bytes()[1..],
        &[kind, flags],
        &stream.to_be_bytes(),
        payload,
    ]
    .concat()
}

fn literal(text: &str, is_huffman: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    if is_huffman {
        httlib_huffman::encode(text.as_bytes(), &mut bytes).unwrap();
    } else {
        bytes.extend(text.bytes());
    }
    let (length, flag) = (u8::try_from(bytes.len()).unwrap(), u8::from(is_huffman) << 7);
    [if length < 127 { vec![flag | length] } else { vec![flag | 127, length - 127] }, bytes].concat()
}

/// The authorities of the requests that h2 accepts, when it gets `sent` in pieces of `piece_bytes`.
#[tokio::main(flavor = "current_thread")]
async fn accepted(sent: Vec<u8>, piece_bytes: usize) -> Vec<String> {
    let (mut client, server) = tokio::io::duplex(piece_bytes);
    tokio::spawn(async move { client.write_all(&sent).await });
    let mut repaired = Vec::new();
    Http2Stream::new(server, ([127, 0, 0, 1], 1).into()).read_to_end(&mut repaired).await.unwrap();
    let (mut client, server) = tokio::io::duplex(1 << 16);
    client.write_all(&repaired).await.unwrap();
    let mut connection = h2::server::handshake(server).await.unwrap();
    let mut found = Vec::new();
    // The last request has no authority.
    while let Some(authority) = connection.accept().await.unwrap().unwrap().0.uri().authority() {
        found.push(authority.to_string());
    }
    found
}

proptest! {
    #[test]
    fn any_authority_is_served_and_a_valid_one_is_unchanged(
        authority in "[a-z.]{1,20}|[a-zA-Z0-9|%/:@ _.-]{1,170}",
        [is_huffman, spells_name, is_padded] in any::<[bool; 3]>(),
        piece_bytes in 1..300_usize,
    ) {
        // HPACK: 0x82, 0x86, 0x84 are GET, http and /. 0x40 and 0x41 add a table entry, which 0xbe refers to.
        let name = if spells_name { [vec![0x40], literal(":authority", is_huffman)].concat() } else { vec![0x41] };
        let block = [vec![0x82, 0x86, 0x84], name, literal(&authority, is_huffman)].concat();
        let padded_flags = END_STREAM_AND_HEADERS | PADDED_WITH_PRIORITY;
        let first = match is_padded {
            true => frame(HEADERS, padded_flags, 1, &[&[2, 0, 0, 0, 0, 1], &*block, &[0, 0]].concat()),
            false => frame(HEADERS, END_STREAM_AND_HEADERS, 1, &block),
        };
        let indexed = frame(HEADERS, END_STREAM_AND_HEADERS, 3, &[0x82, 0x86, 0x84, 0xbe]);
        let last = frame(HEADERS, END_STREAM_AND_HEADERS, 5, &[0x82, 0x86, 0x84]);
        let found = accepted([PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[]), first, indexed, last].concat(), piece_bytes);
        prop_assert_eq!(found.iter().map(String::len).collect::<Vec<_>>(), [authority.len(); 2]);
        prop_assert_eq!(found[0] == authority, authority.parse::<http::uri::Authority>().is_ok());
    }

    #[test]
    fn no_header_block_causes_a_panic(blocks in vec(vec(prop_oneof![any::<u8>(), Just(0xff)], 0..12), 100), flags: u8) {
        for mut block in blocks {
            authority::repair(&mut [&[0x41, 0x80 | u8::try_from(block.len()).unwrap()], &*block].concat(), 0);
            authority::repair(&mut block, flags);
        }
    }
}

#[test]
fn error_codes_are_found_however_the_writes_are_split() {
    let reset = frame(RST_STREAM, 0, 1, &[0, 0, 0, 1]);
    let go_away = frame(GOAWAY, 0, 0, &[0, 0, 0, 1, 0, 0, 0, 11, b'x']);
    let sent = [frame(SETTINGS, 1, 0, &[]), frame(DATA, 0, 1, &reset), go_away, reset].concat();
    for piece_bytes in 1..=sent.len() {
        let (mut frames, mut codes) = (ErrorCodeScanner::default(), Vec::new());
        sent.chunks(piece_bytes).for_each(|piece| frames.scan(piece, |code| codes.push(code)));
        assert_eq!(codes, [11, 1]);
    }
}
