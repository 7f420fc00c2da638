//! The normal form of a URL path: RFC 3986, section 6.2.2, with repeated slashes merged.
//!
//! Invariant: normalizing twice changes nothing. Reserved characters stay encoded, and the query is kept.
//!
//! Servers disagree on the rest. nginx routes `%2F` as a slash, servlet containers drop
//! `;parameters`, WHATWG parsers take a backslash as a slash, and most frameworks do not resolve `..`.
//! A path that contains any of these has several *readings*, or interpretations. Callers disagree on
//! the query: Envoy sends it as part of `:path`. So the path alone is a reading too.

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

/// The scheme and host of an HTTP URL, if `target` is one, and the rest. `None` if it has no path.
pub(super) fn split_origin(target: &[u8]) -> Option<(&[u8], &[u8])> {
    if target.starts_with(b"/") {
        return Some((&[], target));
    }
    let has_scheme =
        |scheme: &&[u8]| target.get(..scheme.len()).is_some_and(|start| start.eq_ignore_ascii_case(scheme));
    let host = [b"https://".as_slice(), b"http://"].into_iter().find(has_scheme)?.len();
    Some(target.split_at(host + split_query(&target[host..]).0.iter().position(|byte| *byte == b'/')?))
}

/// The normal form of `target`. `None` if it is normal already, or has no path.
pub(super) fn normalize(target: &[u8]) -> Option<Vec<u8>> {
    let suspect = |pair: &[u8]| matches!(pair, [b'/', b'/' | b'.'] | [b'%', _]);
    let (origin, rest) = split_origin(target).filter(|(_, rest)| rest.windows(2).any(suspect))?;
    let (path, query) = split_query(rest);
    let normal = [origin, &remove_dot_segments(&decode(path, is_unreserved)), query].concat();
    (normal != target).then_some(normal)
}

/// The ways in which servers may interpret an ambiguous path.
pub(super) struct Readings {
    /// The paths that a server may route it to.
    pub(super) destinations: Vec<Vec<u8>>,
    /// Its destination at a server that does not resolve `..`. It only rules out exemptions, and selects no counter.
    pub(super) unresolved: Option<Vec<u8>>,
    /// Each destination in two spellings: with its escapes decoded, and with only spaces, control and non-ASCII bytes
    /// escaped again. Spellings without the query come first, starting with the decoded normal form without
    /// `;parameters`, from which parts are captured.
    pub(super) spellings: Vec<Vec<u8>>,
}

/// The readings of `target`. `None` if it has no query and all servers agree on it.
pub(super) fn readings(target: &[u8]) -> Option<Readings> {
    let (origin, rest) = split_origin(target)?;
    let mut readings = readings_of_path(rest)?;
    for reading in
        readings.destinations.iter_mut().chain(&mut readings.unresolved).chain(&mut readings.spellings)
    {
        reading.splice(..0, origin.iter().copied());
    }
    Some(readings)
}

fn readings_of_path(target: &[u8]) -> Option<Readings> {
    let (path, query) = split_query(target);
    let ambiguous = |pair: &[u8]| matches!(pair, [_, b'%' | b';' | b'\\' | 0x80..] | b"..");
    if !path.windows(2).any(ambiguous) && !path.ends_with(b"/.") {
        let alone = || Readings {
            destinations: Vec::new(),
            unresolved: None,
            spellings: vec![remove_dot_segments(path)],
        };
        return (!query.is_empty()).then(alone);
    }
    let plain = decode(path, is_unreserved);
    let slashed = decode(&plain, |byte| byte == b'/');
    let (servlet, whatwg) = (without_parameters(&plain), resolve_as_whatwg(&plain));
    let mut destinations =
        [&servlet, &plain, &slashed, &whatwg].map(|path| remove_dot_segments(path)).to_vec();
    destinations.dedup();
    // File servers take `a/.` for `a`.
    let ends_in_dots = slashed.ends_with(b"/.") || slashed.ends_with(b"/..");
    let files = destinations.iter().filter_map(|path| path.strip_suffix(b"/"));
    let files = files.filter(|file| ends_in_dots && !file.is_empty());
    let decoded = destinations.iter().map(Vec::as_slice).chain(files).map(decode_segments);
    let mut spellings: Vec<_> = decoded.flat_map(|path| [path.clone(), encode(&path)]).collect();
    spellings.dedup();
    let unresolved =
        plain.split(|byte| *byte == b'/').any(|segment| segment == b"..").then(|| [&plain, query].concat());
    if !query.is_empty() {
        let with_query =
            |paths: &[Vec<u8>]| paths.iter().map(|path| [path, query].concat()).collect::<Vec<_>>();
        let whole = with_query(&spellings);
        spellings.extend(destinations.iter().cloned().chain(whole));
        destinations = with_query(&destinations);
    }
    Some(Readings { destinations, unresolved, spellings })
}

/// Decodes all escapes that leave the segments as they are.
pub(super) fn decode_segments(path: &[u8]) -> Vec<u8> {
    decode(path, |byte| !b"%/?#".contains(&byte))
}

/// Undoes [`encode`].
pub(super) fn decode_text(path: &[u8]) -> Vec<u8> {
    decode(path, |byte| !byte.is_ascii_graphic())
}

/// The query of `target`, which may be empty, if its path has `;parameters`.
pub(super) fn query_after_parameters(target: &[u8]) -> Option<&[u8]> {
    let (path, query) = split_query(target);
    path.contains(&b';').then_some(query)
}

/// Whether any server finds a `..` segment in it.
pub(super) fn has_parent_segment(target: &[u8]) -> bool {
    let slashed = decode(split_query(target).0, |byte| b"/.".contains(&byte));
    slashed.split(|byte| b"/\\".contains(byte)).any(|one| matches!(one, b".." | [b'.', b'.', b';', ..]))
}

/// [`decode_segments`] for a captured part. If `%2F` and backslashes only pad one segment, they are dropped, as by a server that
/// takes them for slashes.
pub(super) fn decode_part(part: &[u8]) -> Vec<u8> {
    let decoded = decode_segments(part);
    let slashed = decode(&decoded, |byte| byte == b'/');
    let mut segments = slashed.split(|byte| b"/\\".contains(byte)).filter(|one| !matches!(*one, b"" | b"."));
    match (segments.next(), segments.next()) {
        (Some(only), None) if !part.contains(&b'/') => only.to_vec(),
        (_, _) => decoded,
    }
}

/// Escapes what would end a segment.
pub(super) fn encode_segment(text: &[u8]) -> Vec<u8> {
    escape(text, |byte| b"/?#".contains(&byte))
}

fn without_parameters(path: &[u8]) -> Vec<u8> {
    let segments =
        path.split(|byte| *byte == b'/').filter_map(|segment| segment.split(|byte| *byte == b';').next());
    segments.collect::<Vec<_>>().join(&b'/')
}

/// A backslash separates segments, and `..` removes an empty segment like any other.
fn resolve_as_whatwg(path: &[u8]) -> Vec<u8> {
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|byte| matches!(byte, b'/' | b'\\')) {
        segments.pop_if(|last| *last == b".");
        if segment == b".." {
            segments.pop();
        }
        // A dot keeps the trailing slash if nothing follows.
        segments.push(if segment == b".." { b".".as_slice() } else { segment });
    }
    segments.join(&b'/')
}

const fn is_unreserved(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~')
}

/// Escapes spaces, control and non-ASCII bytes, as browsers do.
pub(super) fn encode(path: &[u8]) -> Vec<u8> {
    escape(path, |byte| !byte.is_ascii_graphic())
}

fn escape(path: &[u8], wanted: impl Fn(u8) -> bool) -> Vec<u8> {
    let digit = |nibble: u8| b"0123456789ABCDEF"[usize::from(nibble)];
    let mut encoded = Vec::with_capacity(path.len());
    for &byte in path {
        match wanted(byte) {
            true => encoded.extend([b'%', digit(byte >> 4), digit(byte & 15)]),
            false => encoded.push(byte),
        }
    }
    encoded
}

/// Decodes the escapes of the `wanted` bytes.
fn decode(mut rest: &[u8], wanted: impl Fn(u8) -> bool) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(rest.len());
    while let Some(&first) = rest.first() {
        let escaped = escaped_byte(rest);
        match escaped {
            Some(byte) if wanted(byte) => decoded.push(byte),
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
