//! Splits the text formats of proxies and load balancers into named fields.

use std::borrow::Cow;
use std::net::{IpAddr, SocketAddr};

/// Names and values, in the order of the line.
type Pairs<'a> = Vec<(&'a str, &'a str)>;

/// The fields of a line in any of these formats.
pub(super) fn split(line: &str) -> Option<Vec<(&str, Cow<'_, str>)>> {
    let message = without_prefix(line);
    let found =
        access_log(message).or_else(|| haproxy(line)).or_else(|| aws(line)).or_else(|| logfmt(line))?;
    Some(found.into_iter().map(|(name, value)| (name, unescaped(value))).collect())
}

/// Decodes `\xHH`, `\"` and `\\`, as nginx and Apache write them. A value that would not be UTF-8 stays as it is.
fn unescaped(value: &str) -> Cow<'_, str> {
    if !value.contains('\\') {
        return value.into();
    }
    let digit = |byte: &u8| u8::try_from(char::from(*byte).to_digit(16)?).ok();
    let (mut rest, mut bytes) = (value.as_bytes(), Vec::new());
    while let [first, after @ ..] = rest {
        let escape = match rest {
            [b'\\', b'x', high, low, after @ ..] => {
                digit(high).zip(digit(low)).map(|(high, low)| (high << 4 | low, after))
            }
            [b'\\', byte @ (b'"' | b'\\'), after @ ..] => Some((*byte, after)),
            _ => None,
        };
        let (byte, after) = escape.unwrap_or((*first, after));
        bytes.push(byte);
        rest = after;
    }
    String::from_utf8(bytes).map_or(value.into(), Cow::Owned)
}

/// Removes what Docker Compose, kubectl, a CRI runtime or syslog puts before a program's output.
pub(super) fn without_prefix(line: &str) -> &str {
    let line = after_syslog_header(line).unwrap_or(line);
    let head = line.split(['"', '{']).next().unwrap_or(line);
    // An IPv6 address can end in `::`.
    let tag = head.split_once(" | ").map(|(service, _)| service.len() + 3).or_else(|| {
        head.match_indices(": ").find(|(at, _)| !head[..*at].ends_with(':')).map(|(at, _)| at + 2)
    });
    let mut rest = line[tag.unwrap_or(0)..].trim_start();
    // A CRI runtime marks a full line with `F`.
    while let Some((word, after)) = rest.split_once(' ')
        && (is_iso_time(word) || word.starts_with("[pod/") || matches!(word, "stdout" | "stderr" | "F"))
    {
        rest = after.trim_start();
    }
    rest
}

/// RFC 5424: `<PRIORITY>1 TIME HOST PROGRAM PID MESSAGE-ID`, and then `-` or structured data in brackets.
fn after_syslog_header(line: &str) -> Option<&str> {
    let (_priority, header) = line.strip_prefix('<')?.split_once(">1 ")?;
    let data = header.splitn(6, ' ').nth(5)?;
    let message = data.strip_prefix("- ").or_else(|| Some(data.strip_prefix('[')?.split_once("] ")?.1))?;
    Some(message.trim_start_matches('\u{feff}'))
}

fn is_iso_time(word: &str) -> bool {
    matches!(word.as_bytes(), [b'1' | b'2', _, _, _, b'-', _, _, b'-', _, _, b'T', ..])
}

fn is_address(word: &str) -> bool {
    word.parse::<IpAddr>().is_ok() || word.parse::<SocketAddr>().is_ok()
}

/// nginx, Apache and Envoy have `[time] "request" status`, and quoted fields later. Only Envoy begins with the time.
fn access_log(line: &str) -> Option<Pairs<'_>> {
    let (before, rest) = line.split_once("] \"")?;
    let (client, time) = before.rsplit_once('[')?;
    let (request, mut rest) = until_quote(rest)?;
    let mut found = vec![("time", time), ("status", rest.split_whitespace().next()?)];
    found.extend(request_line(request));
    let mut quoted = Vec::new();
    while let Some((_, open)) = rest.split_once('"') {
        let (value, after) = until_quote(open)?;
        quoted.push((value, after));
        rest = after;
    }
    if client.trim().is_empty() {
        found.extend(envoy(&quoted)?);
    } else {
        found.extend(client_fields(client)?);
        let values = quoted.iter().map(|(value, _)| *value);
        found.extend(["referer", "user_agent", "x_forwarded_for"].into_iter().zip(values));
    }
    Some(found)
}

/// `quoted` has each quoted field after the request, with the rest of the line.
fn envoy<'a>(quoted: &[(&'a str, &'a str)]) -> Option<Pairs<'a>> {
    // Istio has one more quoted field before these, and the downstream address as the fourth word after them.
    let &[(forwarded, _), (agent, _), _request_id, (host, _), (_upstream, rest)] =
        quoted.get(usize::from(quoted.len() == 6)..)?.first_chunk()?;
    let downstream = rest.split_whitespace().nth(3).filter(|word| is_address(word));
    let mut found =
        vec![("ip", forwarded), ("x_forwarded_for", forwarded), ("user_agent", agent), ("host", host)];
    found.extend(downstream.map(|address| ("downstream_remote_address", address)));
    Some(found)
}

/// `[HOST] CLIENT IDENT USER`. The client may be an `X-Forwarded-For` list, which the peer's address may follow.
fn client_fields(text: &str) -> Option<Pairs<'_>> {
    let mut previous = ' ';
    let words =
        text.split(|next: char| std::mem::replace(&mut previous, next) != ',' && next.is_whitespace());
    let words: Vec<_> = words.filter(|word| !word.is_empty()).map(unwrapped).collect();
    let is_forwarded = |word: &str| word.contains(',') || word.parse::<IpAddr>().is_ok();
    Some(match *words {
        [peer, forwarded, "-", user]
            if is_forwarded(peer) && (forwarded.contains(',') || forwarded == "-") =>
        {
            vec![("ip", forwarded), ("remote_addr", peer), ("user", user)]
        }
        // A virtual host can be an address too, so only a list is surely not one.
        [forwarded, peer, "-", user] if forwarded.contains(',') => {
            vec![("ip", forwarded), ("remote_addr", peer), ("user", user)]
        }
        [host, ip, "-", user] => vec![("host", host), ("ip", ip), ("user", user)],
        [.., ip, "-", user] | [ip, _, user, ..] => vec![("ip", ip), ("user", user)],
        _ => return None,
    })
}

/// A word without the quotes or brackets around it.
fn unwrapped(word: &str) -> &str {
    let inside = |(open, close): (char, char)| word.strip_prefix(open)?.strip_suffix(close);
    [('"', '"'), ('[', ']'), ('(', ')')].into_iter().find_map(inside).unwrap_or(word)
}

/// `option httplog` and `httpslog`: `CLIENT:PORT [time] frontend backend/server timers status ... "request"`.
fn haproxy(line: &str) -> Option<Pairs<'_>> {
    let (head, request) = line.split_once(" \"")?;
    let words: Vec<_> = head.split_whitespace().collect();
    let &[client, time, frontend, server, _, status] = words
        .array_windows::<6>()
        .find(|[_, time, _, _, timers, _]| time.starts_with('[') && timers.matches('/').count() == 4)?;
    let mut found = vec![
        ("time", unwrapped(time)),
        ("ip", without_port(client)?),
        ("frontend", frontend.trim_end_matches('~')),
        ("backend", server.split_once('/')?.0),
        ("status", status),
    ];
    // HAProxy cuts long lines off, with their closing quote.
    found.extend(request_line(request.split('"').next()?));
    Some(found)
}

/// AWS Application and Classic Load Balancers. Only the former begins with the protocol.
fn aws(line: &str) -> Option<Pairs<'_>> {
    let (head, rest) = line.split_once(" \"")?;
    let words: Vec<_> = head.split_whitespace().collect();
    let &[time, _balancer, client, _target, _, _, _, status, _, _, _] =
        words.last_chunk().filter(|[time, ..]: &&[&str; 11]| is_iso_time(time))?;
    let (request, rest) = until_quote(rest)?;
    let mut found = vec![("time", time), ("ip", without_port(client)?), ("status", status)];
    found.extend(request_line(request));
    found.extend(rest.strip_prefix(" \"").and_then(until_quote).map(|(agent, _)| ("user_agent", agent)));
    Some(found)
}

/// These formats always write a port, and may write IPv6 without brackets.
fn without_port(client: &str) -> Option<&str> {
    client.rsplit_once(':').map(|(address, _)| unwrapped(address))
}

/// `name=value name="quoted value"`, as Heroku's router writes it. The time may come before the pairs.
fn logfmt(line: &str) -> Option<Pairs<'_>> {
    let (mut found, mut rest) = (Vec::new(), without_prefix(line));
    while !rest.is_empty() {
        let (name, value) = rest.split_once('=').filter(|(name, _)| !name.contains([' ', ',', '"']))?;
        let (value, after) = match value.strip_prefix('"') {
            Some(open) => until_quote(open)?,
            None => value.split_once(char::is_whitespace).unwrap_or((value, "")),
        };
        found.push((name, value));
        found.extend(request_line(value).filter(|_| name == "request"));
        rest = after.trim_start();
    }
    let time = line.split(' ').take(2).find(|word| is_iso_time(word));
    (found.len() > 1).then(|| found.into_iter().chain(time.map(|time| ("log.time", time))).collect())
}

/// The method and the target of `GET /path HTTP/1.1`, and the host if the target is a whole URL.
pub(super) fn request_line(line: &str) -> impl Iterator<Item = (&str, &str)> {
    // API Gateway logs the method and then the route key, which repeats the method or has `ANY`.
    let mut words = line.split(' ');
    let method = words.next();
    let target = words.find(|word| Some(*word) != method && *word != "ANY");
    let url = target.filter(|target| !target.starts_with('/'));
    let host = url.and_then(|url| url.split('/').nth(2)).map(|host| ("authority", host));
    ["method", "path"]
        .into_iter()
        .zip(method.into_iter().chain(target))
        .filter(move |_| line.contains(' '))
        .chain(host)
}

/// Splits at the first quote that no backslash escapes.
fn until_quote(text: &str) -> Option<(&str, &str)> {
    let is_escaped = |at: usize| text[..at].bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1;
    let (end, _) = text.match_indices('"').find(|(at, _)| !is_escaped(*at))?;
    Some((&text[..end], &text[end + 1..]))
}
