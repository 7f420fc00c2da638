//! This crate's own framing of unary gRPC calls answers every request as tonic's generated server does.

use std::sync::Arc;

use futures_util::{FutureExt as _, stream};
use http::Request;
use http_body_util::StreamBody;
use leasehold_wire::proto::leasehold::v1;
use proptest::prelude::*;
use tonic::Code;
use tower::ServiceExt as _;

use super::*;
use crate::grpc::{LimiterService, limiter_server};
use crate::testing::FakeProcess;

fn framed() -> Vec<u8> {
    let attributes = vec![v1::Attribute { name: "ip".into(), value: b"a".as_slice().into() }];
    let message = v1::CheckRequest { domain: "api".into(), attributes, ..Default::default() }.encode_to_vec();
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat()
}

/// The status and the messages.
async fn outcome(response: Response<tonic::body::Body>) -> (Code, Bytes) {
    let (parts, body) = response.into_parts();
    assert_eq!(parts.headers[CONTENT_TYPE], GRPC);
    let body = body.collect().await.unwrap();
    (Status::from_header_map(body.trailers().unwrap_or(&parts.headers)).unwrap().code(), body.to_bytes())
}

/// Sends the bytes in chunks to both servers, and returns the status that they agree on.
fn check(bytes: &[u8], chunk_bytes: usize, encoding: &'static str) -> Code {
    let request = || {
        let chunks = bytes
            .chunks(chunk_bytes)
            .map(|chunk| Ok::<_, Infallible>(Frame::data(Bytes::copy_from_slice(chunk))));
        let body = StreamBody::new(stream::iter(chunks.collect::<Vec<_>>()));
        Request::post(LimiterService::<FakeProcess>::CHECK_PATH)
            .header(ENCODING, encoding)
            .body(body)
            .unwrap()
    };
    let (decider, allows_reset) = (Arc::new(FakeProcess::allowing()), true);
    let both = async {
        let (parts, body) = request().into_parts();
        let ours = LimiterService::new(Arc::clone(&decider), allows_reset).serve_check(parts, body).await;
        let tonics = limiter_server(decider, allows_reset).oneshot(request()).await.unwrap();
        (outcome(ours).await, outcome(tonics).await)
    };
    let (ours, tonics) = both.now_or_never().expect("nothing waits");
    assert_eq!(ours, tonics, "{bytes:?} in chunks of {chunk_bytes}");
    ours.0
}

#[test]
fn a_message_is_read_however_it_is_split() {
    for chunk_bytes in 1..=framed().len() {
        assert_eq!(check(&framed(), chunk_bytes, "identity"), Code::Ok);
        assert_eq!(check(&framed().repeat(2), chunk_bytes, "identity"), Code::Ok);
    }
}

#[test]
fn a_message_that_is_cut_short_is_not_decided() {
    for kept in 0..framed().len() {
        assert_eq!(check(&framed()[..kept], 3, "identity"), Code::Internal);
    }
}

#[test]
fn compression_and_excess_length_are_refused() {
    assert_eq!(check(&framed(), 64, "gzip"), Code::Unimplemented);
    assert_eq!(check(&[1, 0, 0, 0, 0], 64, "identity"), Code::Internal);
    assert_eq!(check(&[0, 0xff, 0xff, 0xff, 0xff], 64, "identity"), Code::OutOfRange);
}

proptest! {
    #[test]
    fn a_damaged_message_gets_tonics_answer(at in LENGTH_PREFIX_BYTES..framed().len(), byte: u8, chunk_bytes in 1..32_usize) {
        let mut bytes = framed();
        bytes[at] = byte;
        check(&bytes, chunk_bytes, "identity");
    }
}
