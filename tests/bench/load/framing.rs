//! Just enough HTTP/2, HTTP/1.1 and RESP to send prepared requests and find their responses.
//!
//! The generator shares its cores with the servers. A full HTTP/2 client costs as much as the server that it measures, so
//! this one writes constant header blocks and never decodes any: a gRPC call without a message has failed.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use bytes::BufMut as _;

const FRAME_HEAD_BYTES: usize = 9;
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;

/// The window of a new connection (RFC 9113, 6.9.2).
const INITIAL_WINDOW_BYTES: usize = 65_535;
/// No request is larger: it fits one frame, and any stream's window.
const REQUEST_BYTES_MAX: usize = 16_384;
/// The flow control window advertised to the server.
const RECEIVE_WINDOW_BYTES: u32 = 1 << 28;
/// A gRPC message starts with a flag and its length.
const MESSAGE_HEAD_BYTES: usize = 5;

#[derive(Debug)]
pub(crate) enum Framing {
    Http2(Http2),
    /// Responses come in the order of the requests.
    Http1,
    /// The same, and each response is one line.
    Resp,
}

/// A complete response.
pub(crate) struct Response<'a> {
    /// The number of its request, from 0. `None`: the oldest one.
    pub(crate) request: Option<u32>,
    /// `None`: the call failed.
    pub(crate) body: Option<&'a [u8]>,
}

impl Framing {
    /// Whether flow control allows another request.
    pub(crate) const fn has_room(&self) -> bool {
        match self {
            Self::Http2(connection) => connection.send_window_bytes >= REQUEST_BYTES_MAX,
            Self::Http1 | Self::Resp => true,
        }
    }

    pub(crate) fn write(&mut self, number: u32, request: &[u8], output: &mut Vec<u8>) {
        match self {
            Self::Http2(connection) => connection.write(number, request, output),
            Self::Http1 | Self::Resp => output.extend_from_slice(request),
        }
    }

    /// Consumes one frame or response, and returns its length. `None`: it is incomplete.
    pub(crate) fn read(
        &mut self,
        input: &[u8],
        output: &mut Vec<u8>,
        respond: impl FnOnce(Response<'_>) -> Result<()>,
    ) -> Result<Option<usize>> {
        let found = match self {
            Self::Http2(connection) => return connection.read(input, output, respond),
            Self::Http1 => http1(input)?,
            Self::Resp => input.windows(2).position(|end| end == b"\r\n").map(|end| (&input[..end], end + 2)),
        };
        let Some((body, length)) = found else { return Ok(None) };
        respond(Response { request: None, body: Some(body) })?;
        Ok(Some(length))
    }
}

/// The body of the first response, and where it ends.
fn http1(input: &[u8]) -> Result<Option<(&[u8], usize)>> {
    let Some(head_end) = input.windows(4).position(|end| end == b"\r\n\r\n") else { return Ok(None) };
    let head = str::from_utf8(&input[..head_end])?;
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
    let end = head_end + 4 + length.context("a response has no content-length")?.parse::<usize>()?;
    Ok(input.get(head_end + 4..end).map(|body| (body, end)))
}

/// The client's side of a connection with unary gRPC calls to one method.
#[derive(Debug)]
pub(crate) struct Http2 {
    first_headers: Vec<u8>,
    later_headers: Vec<u8>,
    send_window_bytes: usize,
    unacknowledged_bytes: u32,
    /// The messages of the streams that have not ended.
    received: BTreeMap<u32, Vec<u8>>,
}

impl Http2 {
    pub(crate) fn new(path: &str, timeout_ms: Option<u16>, output: &mut Vec<u8>) -> Self {
        output.extend_from_slice(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n");
        // SETTINGS_INITIAL_WINDOW_SIZE.
        frame(SETTINGS, 0, 0, &[&[0, 4], &RECEIVE_WINDOW_BYTES.to_be_bytes()], output);
        frame(WINDOW_UPDATE, 0, 0, &[&RECEIVE_WINDOW_BYTES.to_be_bytes()], output);
        // HPACK (RFC 7541): POST, http, and a literal path. The first request adds the rest to the dynamic table.
        let start = [&[0x83, 0x86, 0x04][..], &literal(path)].concat();
        let indexed = [
            [vec![0x41], literal("localhost")].concat(),
            [vec![0x5f], literal("application/grpc")].concat(),
            [vec![0x40], literal("te"), literal("trailers")].concat(),
        ];
        let timeout = timeout_ms.map_or_else(Vec::new, |ms| {
            [vec![0], literal("grpc-timeout"), literal(&format!("{ms}m"))].concat()
        });
        Self {
            first_headers: [start.clone(), indexed.concat(), timeout.clone()].concat(),
            later_headers: [start, vec![0xc0, 0xbf, 0xbe], timeout].concat(),
            send_window_bytes: INITIAL_WINDOW_BYTES,
            unacknowledged_bytes: 0,
            received: BTreeMap::new(),
        }
    }

    fn write(&mut self, number: u32, message: &[u8], output: &mut Vec<u8>) {
        let stream = 2 * number + 1;
        let headers = if number == 0 { &self.first_headers } else { &self.later_headers };
        frame(HEADERS, END_HEADERS, stream, &[headers], output);
        let length = u32::try_from(message.len()).expect("a request is small");
        frame(DATA, END_STREAM, stream, &[&[0], &length.to_be_bytes(), message], output);
        self.send_window_bytes -= MESSAGE_HEAD_BYTES + message.len();
    }

    fn read(
        &mut self,
        input: &[u8],
        output: &mut Vec<u8>,
        respond: impl FnOnce(Response<'_>) -> Result<()>,
    ) -> Result<Option<usize>> {
        let Some(&[a, b, c, kind, flags, stream @ ..]) = input.first_chunk::<FRAME_HEAD_BYTES>() else {
            return Ok(None);
        };
        let (length, stream) = (u32::from_be_bytes([0, a, b, c]), u32::from_be_bytes(stream));
        let end = FRAME_HEAD_BYTES + length as usize;
        let Some(payload) = input.get(FRAME_HEAD_BYTES..end) else { return Ok(None) };
        match kind {
            DATA => {
                self.received.entry(stream).or_default().extend_from_slice(payload);
                self.unacknowledged_bytes += length;
                if self.unacknowledged_bytes > RECEIVE_WINDOW_BYTES / 2 {
                    let increment = std::mem::take(&mut self.unacknowledged_bytes);
                    frame(WINDOW_UPDATE, 0, 0, &[&increment.to_be_bytes()], output);
                }
            }
            HEADERS if flags & END_STREAM != 0 => {
                let message = self.received.remove(&stream).unwrap_or_default();
                respond(Response { request: Some(stream / 2), body: message.get(MESSAGE_HEAD_BYTES..) })?;
            }
            RST_STREAM => {
                self.received.remove(&stream);
                respond(Response { request: Some(stream / 2), body: None })?;
            }
            SETTINGS if flags & ACK == 0 => frame(SETTINGS, ACK, 0, &[], output),
            PING if flags & ACK == 0 => frame(PING, ACK, 0, &[payload], output),
            WINDOW_UPDATE if stream == 0 => {
                self.send_window_bytes += u32::from_be_bytes(payload.try_into()?) as usize;
            }
            GOAWAY => bail!("the server sent GOAWAY: {}", payload.escape_ascii()),
            _ => {}
        }
        Ok(Some(end))
    }
}

fn frame(kind: u8, flags: u8, stream: u32, payload: &[&[u8]], output: &mut Vec<u8>) {
    output.put_uint(payload.iter().map(|part| part.len() as u64).sum(), 3);
    output.extend_from_slice(&[kind, flags]);
    output.put_u32(stream);
    payload.iter().for_each(|part| output.extend_from_slice(part));
}

fn literal(text: &str) -> Vec<u8> {
    let length = u8::try_from(text.len()).ok().filter(|length| *length < 0x7f);
    [&[length.expect("the length fits HPACK's seven-bit prefix")], text.as_bytes()].concat()
}
