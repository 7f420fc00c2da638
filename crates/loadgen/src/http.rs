//! A minimal HTTP/1.1 client with one request at a time per connection. It parses only the status and the length, because a
//! full client would cost as much CPU as the server that it measures.

use anyhow::Result;
use bytes::Bytes;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::plan::Plan;
use super::tally::{CallError, VerdictCounts};
use super::worker::Caller;

/// A longer response, including its headers, is an error.
const ANSWER_BYTES_MAX: usize = 1024 * 1024;
/// Marks a response to which no rule applied.
const NO_RULE: &[u8] = b"\"matched\":[]";

pub(super) struct HttpCaller {
    stream: TcpStream,
    answer: Vec<u8>,
}

/// Opens one connection.
pub(super) async fn connect(plan: &Plan) -> Result<Vec<HttpCaller>> {
    let stream = TcpStream::connect(plan.address).await?;
    stream.set_nodelay(true)?;
    Ok(vec![HttpCaller { stream, answer: Vec::with_capacity(4096) }])
}

/// The request line and headers for a body of `length` bytes.
pub(super) fn head(authority: &str, length: usize) -> String {
    format!(
        "POST /v1/check HTTP/1.1\r\nhost: {authority}\r\ncontent-type: application/json\r\ncontent-length: {length}\r\n\r\n"
    )
}

impl Caller for HttpCaller {
    async fn call(&mut self, request: Bytes) -> Result<VerdictCounts, CallError> {
        let lost = |_| fatal("connection lost");
        self.stream.write_all(&request).await.map_err(lost)?;
        self.answer.clear();
        loop {
            if self.stream.read_buf(&mut self.answer).await.map_err(lost)? == 0 {
                return Err(fatal("connection lost"));
            }
            if let Some((status, body)) = complete(&self.answer)? {
                return count(status, body);
            }
        }
    }
}

/// The status and body, once the response is complete.
fn complete(answer: &[u8]) -> Result<Option<(u16, &[u8])>, CallError> {
    if answer.len() > ANSWER_BYTES_MAX {
        return Err(fatal("an answer that is too long"));
    }
    let Some(end) = answer.windows(4).position(|window| window == b"\r\n\r\n") else { return Ok(None) };
    let unreadable = || fatal("an answer that can't be read");
    let head = std::str::from_utf8(&answer[..end]).map_err(|_| unreadable())?;
    let mut lines = head.split("\r\n");
    let status = lines.next().and_then(|line| line.split(' ').nth(1)).and_then(|status| status.parse().ok());
    let fields = lines.filter_map(|line| line.split_once(':'));
    let length = fields
        .filter(|(name, _)| name.eq_ignore_ascii_case("content-length"))
        .find_map(|(_, value)| value.trim().parse::<usize>().ok());
    let (Some(status), Some(length)) = (status, length) else { return Err(unreadable()) };
    let body = &answer[end + 4..];
    match body.len().cmp(&length) {
        std::cmp::Ordering::Less => Ok(None),
        std::cmp::Ordering::Equal => Ok(Some((status, body))),
        std::cmp::Ordering::Greater => Err(unreadable()),
    }
}

fn count(status: u16, body: &[u8]) -> Result<VerdictCounts, CallError> {
    match status {
        200 => {
            let unmatched = body.windows(NO_RULE.len()).any(|window| window == NO_RULE);
            Ok(VerdictCounts { allowed: 1, unmatched: u64::from(unmatched), ..VerdictCounts::default() })
        }
        429 => Ok(VerdictCounts { denied: 1, ..VerdictCounts::default() }),
        other => Err(CallError { kind: format!("HTTP status {other}"), connection_unusable: false }),
    }
}

fn fatal(kind: &str) -> CallError {
    CallError { kind: kind.to_owned(), connection_unusable: true }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_complete(answer: &str, expected: Option<(u16, &str)>) {
        let found = complete(answer.as_bytes()).map_err(|error| error.kind).unwrap();
        assert_eq!(found, expected.map(|(status, body)| (status, body.as_bytes())), "{answer}");
    }

    #[test]
    fn an_answer_is_complete_when_its_whole_body_is_there() {
        let whole = "HTTP/1.1 429 Too Many Requests\r\nA: b\r\nContent-Length: 2\r\n\r\n{}";
        check_complete(whole, Some((429, "{}")));
        for cut in 0..whole.len() {
            check_complete(&whole[..cut], None);
        }
    }

    #[test]
    fn a_malformed_response_is_an_error() {
        for answer in ["\r\n\r\n", "HTTP/1.1 200 OK\r\n\r\n", "HTTP/1.1 x\r\ncontent-length: 0\r\n\r\n"] {
            assert!(complete(answer.as_bytes()).is_err(), "{answer}");
        }
        assert!(complete(b"HTTP/1.1 200 OK\r\ncontent-length: 1\r\n\r\n{}").is_err());
        assert!(complete(&vec![b'x'; ANSWER_BYTES_MAX + 1]).is_err());
        assert!(complete(b"HTTP/1.1 200 OK\r\n\xff: 1\r\n\r\n").is_err());
    }
}
