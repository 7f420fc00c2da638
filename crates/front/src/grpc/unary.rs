//! gRPC framing for the unary calls that carry checks.
//!
//! Tonic's server takes two 8 KiB buffers and several boxed streams for each call, which cost more than the check. This
//! answers with the same statuses.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use axum::BoxError;
use bytes::{Buf as _, Bytes};
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use http_body_util::BodyExt as _;
use hyper::body::{Body, Frame};
use leasehold_wire::Message;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::bounds::MESSAGE_BYTES_MAX;
use crate::request::chunks::Chunks;

/// A message starts with a compression flag and its length.
const LENGTH_PREFIX_BYTES: usize = 5;
const ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const STATUS: HeaderName = HeaderName::from_static("grpc-status");
const OK: HeaderValue = HeaderValue::from_static("0");
const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");

/// Reads a request to its end, and returns its first message.
///
/// # Errors
/// `OUT_OF_RANGE` as soon as the message is known to exceed [`MESSAGE_BYTES_MAX`], `UNIMPLEMENTED` for compression, and
/// `INTERNAL` for broken framing.
pub(crate) async fn read<B>(headers: &HeaderMap, mut body: B) -> Result<Bytes, Status>
where
    B: Body<Data = Bytes, Error: Into<BoxError>> + Unpin,
{
    if headers.get(ENCODING).is_some_and(|encoding| encoding != "identity") {
        let mut status = Status::unimplemented("compression is not supported; send the message as it is");
        status.metadata_mut().insert("grpc-accept-encoding", MetadataValue::from_static("identity"));
        return Err(status);
    }
    let (mut chunks, mut end) = (Chunks::new(), None);
    while !body.is_end_stream()
        && let Some(frame) = body.frame().await
    {
        if let Ok(data) = frame.map_err(|error| Status::from_error(error.into()))?.into_data()
            && end.is_none_or(|end| chunks.len() < end)
        {
            chunks.push(data);
            end = message_end(&chunks)?;
        }
    }
    let Some(end) = end.filter(|end| *end <= chunks.len()) else {
        return Err(Status::internal("the request has no complete message"));
    };
    let mut message = chunks.into_bytes();
    message.truncate(end);
    message.advance(LENGTH_PREFIX_BYTES);
    Ok(message)
}

/// Where the first message ends, once its prefix has arrived.
fn message_end(received: &[u8]) -> Result<Option<usize>, Status> {
    let Some(&[flag, length @ ..]) = received.first_chunk::<LENGTH_PREFIX_BYTES>() else { return Ok(None) };
    if flag != 0 {
        return Err(Status::internal("the message is marked as compressed, but the call names no encoding"));
    }
    match usize::try_from(u32::from_be_bytes(length)) {
        Ok(length) if length <= MESSAGE_BYTES_MAX => Ok(Some(LENGTH_PREFIX_BYTES + length)),
        Ok(_) | Err(_) => Err(Status::out_of_range(format!(
            "the message is larger than {MESSAGE_BYTES_MAX} bytes; send less at once"
        ))),
    }
}

/// The status of a message that cannot be decoded.
pub(crate) fn undecodable(error: impl ToString) -> Status {
    Status::internal(error.to_string())
}

/// The response to a call. It reuses the memory of the request's `headers`.
pub(crate) fn respond(
    headers: HeaderMap,
    result: Result<impl Message, Status>,
) -> Response<tonic::body::Body> {
    respond_with_fields(headers, result, &[])
}

/// The same, with encoded `fields` that the message's type lacks.
pub(crate) fn respond_with_fields(
    mut headers: HeaderMap,
    result: Result<impl Message, Status>,
    fields: &[u8],
) -> Response<tonic::body::Body> {
    let message = match result {
        Ok(message) => message,
        Err(status) => return status.into_http(),
    };
    let length = message.encoded_len() + fields.len();
    let mut framed = Vec::with_capacity(LENGTH_PREFIX_BYTES + length);
    framed.push(0);
    framed.extend(u32::try_from(length).expect("bounds keep a response far below 4 GiB").to_be_bytes());
    message.encode(&mut framed).expect("a vector grows");
    framed.extend(fields);
    let mut response = Response::new(tonic::body::Body::new(Reply::Message(framed.into())));
    headers.clear();
    headers.insert(CONTENT_TYPE, GRPC);
    *response.headers_mut() = headers;
    response
}

/// The body of a successful call, by what it sends next.
enum Reply {
    Message(Bytes),
    Trailers,
    Nothing,
}

impl Body for Reply {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let frame = match std::mem::replace(&mut *self, Self::Nothing) {
            Self::Message(message) => {
                *self = Self::Trailers;
                Frame::data(message)
            }
            Self::Trailers => {
                let mut trailers = HeaderMap::with_capacity(1);
                trailers.insert(STATUS, OK);
                Frame::trailers(trailers)
            }
            Self::Nothing => return Poll::Ready(None),
        };
        Poll::Ready(Some(Ok(frame)))
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Nothing)
    }
}

#[cfg(test)]
mod tests;
