//! A gRPC transport that leaves deadlines to the server.

use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioExecutor;
use tonic::body::Body;

/// For a generated client's `with_origin`. A tonic channel would enforce a request's timeout too, and so fail if the answer at the
/// server's deadline is a little late.
#[must_use]
pub fn without_client_timeouts() -> Client<HttpConnector, Body> {
    Client::builder(TokioExecutor::new()).http2_only(true).build_http()
}
