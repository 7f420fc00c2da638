//! Repairs a request target below `/v1/authorize/`, whose rest a proxy copies from its client.
//!
//! hyper rejects bytes that proxies let through, such as `"` in a query. The proxy would then refuse a legal request, or fail
//! open. Invariant: the length stays the same, and no byte gets a longer Huffman code (RFC 7541).

use http::uri::PathAndQuery;

pub(super) const PREFIX: &[u8] = b"/v1/authorize/";

pub(super) fn needs_repair(target: &[u8]) -> bool {
    target.starts_with(PREFIX) && (str::from_utf8(target).is_err() || PathAndQuery::try_from(target).is_err())
}

/// Replaces each invalid byte of the path with `_`, and overwrites the query, which that route ignores.
pub(super) fn repair(target: &mut [u8]) {
    let query_start =
        target.iter().position(|byte| matches!(byte, b'?' | b'#')).map_or(target.len(), |at| at + 1);
    let (mut path, query) = target.split_at_mut(query_start);
    query.fill(b'a');
    path.iter_mut()
        .filter(|byte| matches!(byte, 0..=b' ' | b'<' | b'>' | b'`' | 0x7f))
        .for_each(|byte| *byte = b'_');
    while let Err(error) = str::from_utf8(path) {
        path = &mut path[error.valid_up_to()..];
        path[0] = b'_';
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn repaired(rest: &[u8]) -> Vec<u8> {
        let mut target = [PREFIX, rest].concat();
        if needs_repair(&target) {
            repair(&mut target);
        }
        assert!(!needs_repair(&target), "{rest:?}");
        target.split_off(PREFIX.len())
    }

    #[test]
    fn only_the_bytes_that_are_rejected_change_the_path() {
        for byte in 0..=u8::MAX {
            let is_valid = !needs_repair(&[PREFIX, &[byte]].concat());
            assert_eq!(repaired(&[byte, b'?', b'"'])[0], if is_valid { byte } else { b'_' });
            for separator in *b"?#" {
                assert_eq!(repaired(&[b'x', separator, byte])[..2], [b'x', separator]);
            }
        }
        assert_eq!(repaired(b"caf\xc3\xa9/\xe9\xc3/<\"?\""), b"caf\xc3\xa9/__/_\"?a");
    }

    #[test]
    fn other_routes_are_left_to_be_rejected() {
        assert!(!needs_repair(b"/v1/authorize?domain=\""));
        assert!(!needs_repair(b"/v1/check/<"));
    }
}
