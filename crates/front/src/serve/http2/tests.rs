//! `Http2Stream` replaces an invalid `:authority` or `:path` with a valid one of the same length, and finds the error codes in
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

fn literal(text: impl AsRef<[u8]>, is_huffman: bool) -> Vec<u8> {
    let mut bytes = Vec::new();
    pseudo_headers::write_literal(&mut bytes, text.as_ref(), is_huffman).unwrap();
    bytes
}

/// The targets of the requests that h2 accepts, when it gets `sent` in pieces of `piece_bytes`.
#[tokio::main(flavor = "current_thread")]
async fn accepted(sent: Vec<u8>, piece_bytes: usize) -> Vec<http::Uri> {
    let (mut client, server) = tokio::io::duplex(piece_bytes);
    tokio::spawn(async move { client.write_all(&sent).await });
    let mut repaired = Vec::new();
    Http2Stream::new(server, ([127, 0, 0, 1], 1).into()).read_to_end(&mut repaired).await.unwrap();
    let (mut client, server) = tokio::io::duplex(1 << 20);
    client.write_all(&repaired).await.unwrap();
    let mut connection = h2::server::handshake(server).await.unwrap();
    let mut found = Vec::new();
    // The last request has no authority.
    while let uri = connection.accept().await.unwrap().unwrap().0.uri()
        && uri.authority().is_some()
    {
        found.push(uri.clone());
    }
    found
}

proptest! {
    #[test]
    fn any_authority_is_served_and_a_valid_one_is_unchanged(
        authority in r"[a-z.]{1,20}|[a-zA-Z0-9|%/:@ _.-]{1,170}|[a%:@.\[\]é]{1,6}",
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
        let found: Vec<_> = found.iter().map(|uri| uri.authority().unwrap().to_string()).collect();
        prop_assert_eq!(found.iter().map(String::len).collect::<Vec<_>>(), [authority.len(); 2]);
        prop_assert_eq!(found[0] == authority, authority.parse::<http::uri::Authority>().is_ok());
    }

    #[test]
    fn any_target_that_a_proxy_forwards_is_served(
        query in vec(any::<u8>(), 0..200),
        padding in prop_oneof![4 => 0..10_usize, 1 => 16_000..40_000_usize],
        [is_huffman, spells_name] in any::<[bool; 2]>(),
        (first_bytes, piece_bytes) in (0..100_usize, 50..3000_usize),
    ) {
        let path = format!("/v1/authorize/{}", "x".repeat(padding));
        let target = [path.as_bytes(), b"<?", &query].concat();
        // 0x44 adds a table entry for `:path`, unless it is too large.
        let name = if spells_name { [vec![0x40], literal(":path", is_huffman)].concat() } else { vec![0x44] };
        let authority = [vec![0x01], literal("a|b", is_huffman)].concat();
        let block = [&[0x82, 0x86], &*name, &literal(target, is_huffman), &authority].concat();
        let (first, rest) = block.split_at(first_bytes.min(block.len() - 1));
        let mut sent = [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[]), frame(HEADERS, 0x01, 1, first)].concat();
        let mut pieces = rest.chunks(header_frames::PAYLOAD_BYTES_MAX).peekable();
        while let Some(piece) = pieces.next() {
            sent.extend(frame(header_frames::CONTINUATION, if pieces.peek().is_none() { 0x04 } else { 0 }, 1, piece));
        }
        let is_indexed = padding < 10;
        if is_indexed {
            sent.extend(frame(HEADERS, END_STREAM_AND_HEADERS, 3, &[&[0x82, 0x86, 0xbe], &*authority].concat()));
        }
        sent.extend(frame(HEADERS, END_STREAM_AND_HEADERS, 5, &[0x82, 0x86, 0x84]));
        let found: Vec<_> = accepted(sent, piece_bytes).iter().map(|uri| uri.path().to_owned()).collect();
        prop_assert_eq!(found, vec![path + "_"; 1 + usize::from(is_indexed)]);
    }

    #[test]
    fn no_header_block_causes_a_panic(blocks in vec(vec(prop_oneof![any::<u8>(), Just(0xff)], 0..12), 100), flags: u8) {
        for block in blocks {
            pseudo_headers::repair(&[&[0x41, 0x80 | u8::try_from(block.len()).unwrap()], &*block].concat());
            scan(&frame(HEADERS, flags, 1, &block), &mut 0);
        }
    }
}

/// A request with these fields after its method, scheme and path, and then the last one.
fn requests(fields: &[u8]) -> Vec<u8> {
    let request = |stream, fields: &[u8]| {
        frame(HEADERS, END_STREAM_AND_HEADERS, stream, &[&[0x82, 0x86, 0x84], fields].concat())
    };
    [PREFACE.to_vec(), frame(SETTINGS, 0, 0, &[]), request(1, fields), request(3, &[])].concat()
}

#[test]
fn a_host_outlives_its_malformed_port() {
    for port in [":1:2", ":80%", ":["] {
        let found =
            accepted(requests(&[vec![0x41], literal(format!("a.example{port}"), true)].concat()), 100);
        assert_eq!(found[0].host(), Some("a.example"));
    }
    let found = accepted(requests(&[vec![0x41], literal("a|b.example", true)].concat()), 100);
    assert_eq!(found[0].host(), Some("a_b.example"));
}

#[test]
fn an_empty_authority_counts_as_none() {
    for field in [
        vec![0x81],
        vec![0x01, 0],
        vec![0x11, 0x80],
        [vec![0], literal(":authority", true), vec![0]].concat(),
    ] {
        let block = [&[0x82], &*field, &[0x86, 0x84]].concat();
        assert_eq!(pseudo_headers::repair(&block), Some(vec![0x82, 0x86, 0x84]));
    }
    // A request needs a frame to be reset.
    let only = frame(HEADERS, END_STREAM_AND_HEADERS, 1, &[0x81]);
    assert_eq!(scan(&only, &mut 0).0, only.len());
    // The same number as a table size, and an entry that the tables need.
    assert_eq!(pseudo_headers::repair(&[0x21, 0x41, 0]), None);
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
