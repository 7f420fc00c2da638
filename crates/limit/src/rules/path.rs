//! The normal form of a URL path: RFC 3986, section 6.2.2, with repeated slashes merged.
//!
//! Invariant: normalizing twice changes nothing. Reserved characters such as `%2F` stay encoded, and the query is kept.

/// Whether an attribute holds a URL path, going by the end of its name: `path`, `:path`, `request_uri`, `fullUrl`.
pub(super) fn is_path_name(name: &str) -> bool {
    ["path", "uri", "url"].into_iter().any(|word| ends_with_word(name, word))
}

pub(super) fn ends_with_word(name: &str, word: &str) -> bool {
    let start = name.len().saturating_sub(word.len());
    name.as_bytes()[start..].eq_ignore_ascii_case(word.as_bytes())
}

/// The path, and the query or fragment with its delimiter.
pub(super) fn split_query(target: &[u8]) -> (&[u8], &[u8]) {
    target.split_at(target.iter().position(|byte| matches!(byte, b'?' | b'#')).unwrap_or(target.len()))
}

/// The normal form of `target`. `None` if it is normal already, or does not start with a slash.
pub(super) fn normalize(target: &[u8]) -> Option<Vec<u8>> {
    let suspect = |pair: &[u8]| matches!(pair, [b'/', b'/' | b'.'] | [b'%', _]);
    if !target.starts_with(b"/") || !target.windows(2).any(suspect) {
        return None;
    }
    let (path, query) = split_query(target);
    let mut normal = remove_dot_segments(&decode_unreserved(path));
    normal.extend_from_slice(query);
    (normal != target).then_some(normal)
}

fn decode_unreserved(mut rest: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.first() {
        let escaped = escaped_byte(rest);
        match escaped {
            Some(byte) if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) => decoded.push(byte),
            Some(_) => decoded.extend(rest[..3].iter().map(u8::to_ascii_uppercase)),
            // Left alone, a stray percent sign could form a new escape with the digits decoded after it.
            None if first == b'%' => decoded.extend_from_slice(b"%25"),
            None => decoded.push(first),
        }
        rest = &rest[if escaped.is_some() { 3 } else { 1 }..];
    }
    decoded
}

fn escaped_byte(text: &[u8]) -> Option<u8> {
    let [b'%', high, low, ..] = *text else { return None };
    u8::try_from(char::from(high).to_digit(16)? * 16 + char::from(low).to_digit(16)?).ok()
}

fn remove_dot_segments(path: &[u8]) -> Vec<u8> {
    let mut normal = Vec::with_capacity(path.len());
    let mut directory = false;
    for segment in path.split(|byte| *byte == b'/') {
        directory = matches!(segment, b"" | b"." | b"..");
        if segment == b".." {
            normal.truncate(normal.iter().rposition(|byte| *byte == b'/').unwrap_or(0));
        } else if !directory {
            normal.push(b'/');
            normal.extend_from_slice(segment);
        }
    }
    if directory {
        normal.push(b'/');
    }
    normal
}
