//! The normal form of a URL path: RFC 3986, section 6.2.2, with repeated slashes merged.
//!
//! Invariant: normalizing twice changes nothing. Reserved characters stay encoded, and the query is kept.
//!
//! Servers disagree on `%2F`: nginx and WSGI applications route it as a slash, and others keep it within its segment. The
//! normal form keeps it, unless it hides a dot segment.

const UNRESERVED: &[u8] = b"-._~";
const UNRESERVED_AND_SLASH: &[u8] = b"-._~/";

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
    let kept = remove_dot_segments(&decode(path, UNRESERVED));
    let hides_dots =
        decode(&kept, b"/").split(|byte| *byte == b'/').any(|segment| matches!(segment, b"." | b".."));
    let normal = if hides_dots { resolve(target, UNRESERVED_AND_SLASH) } else { [&kept, query].concat() };
    (normal != target).then_some(normal)
}

/// Both readings of a path that contains `%2F`.
pub(super) fn readings(target: &[u8]) -> Option<[Vec<u8>; 2]> {
    let encoded = target.starts_with(b"/") && target.windows(3).any(|text| matches!(text, b"%2f" | b"%2F"));
    encoded.then(|| [UNRESERVED, UNRESERVED_AND_SLASH].map(|signs| resolve(target, signs)))
}

fn resolve(target: &[u8], signs: &[u8]) -> Vec<u8> {
    let (path, query) = split_query(target);
    [&remove_dot_segments(&decode(path, signs)), query].concat()
}

/// Decodes the escapes of letters, digits and `signs`.
fn decode(mut rest: &[u8], signs: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.first() {
        let escaped = escaped_byte(rest);
        match escaped {
            Some(byte) if byte.is_ascii_alphanumeric() || signs.contains(&byte) => decoded.push(byte),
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
