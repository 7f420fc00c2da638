//! State-of-the-world xDS, as far as a client of `RateLimitConfig` resources needs it.
//!
//! The messages are declared here rather than in `proto/`, so that reflection does not publish partial copies of Envoy's.

mod config;

use prost::Message;
use prost_types::{Any, Struct};
use tonic::codegen::http::uri::PathAndQuery;
use tonic::codegen::tokio_stream::Stream;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::proto::google::rpc;

const PATH: &str = "/envoy.service.discovery.v3.AggregatedDiscoveryService/StreamAggregatedResources";
const TYPE_URL: &str = "type.googleapis.com/ratelimit.config.ratelimit.v3.RateLimitConfig";

/// Bytes of one response. A larger one ends the stream.
const RESPONSE_BYTES_MAX: usize = 64 << 20;

/// A subscription, or the reply to a response.
#[derive(Clone, Message)]
pub struct DiscoveryRequest {
    #[prost(string, tag = "1")]
    version_info: String,
    #[prost(message, optional, tag = "2")]
    node: Option<Node>,
    #[prost(string, tag = "4")]
    type_url: String,
    #[prost(string, tag = "5")]
    response_nonce: String,
    #[prost(message, optional, tag = "6")]
    error_detail: Option<rpc::Status>,
}

#[derive(Clone, Message)]
struct Node {
    #[prost(string, tag = "1")]
    id: String,
    #[prost(message, optional, tag = "3")]
    metadata: Option<Struct>,
}

/// All resources of one type.
#[derive(Message)]
pub struct DiscoveryResponse {
    #[prost(string, tag = "1")]
    version_info: String,
    #[prost(message, repeated, tag = "2")]
    resources: Vec<Any>,
    #[prost(string, tag = "4")]
    type_url: String,
    #[prost(string, tag = "5")]
    nonce: String,
}

impl DiscoveryRequest {
    /// The first request of a stream. It names no version, because a restarted server may reuse one for other rules.
    #[must_use]
    pub fn subscription(node_id: &str, metadata: &[(String, String)]) -> Self {
        let fields = metadata.iter().map(|(name, value)| (name.clone(), value.clone().into())).collect();
        let node = Node { id: node_id.to_owned(), metadata: Some(Struct { fields }) };
        Self { node: Some(node), type_url: TYPE_URL.to_owned(), ..Self::default() }
    }

    /// Turns the last request into the ACK of `response`, or with an `error` into its NACK.
    pub fn reply_to(&mut self, response: &DiscoveryResponse, error: Option<String>) {
        if error.is_none() {
            self.version_info.clone_from(&response.version_info);
        }
        self.response_nonce.clone_from(&response.nonce);
        self.error_detail = error.map(|message| rpc::Status {
            code: Code::InvalidArgument.into(),
            message,
            details: Vec::new(),
        });
    }
}

impl DiscoveryResponse {
    /// Each resource as the name and text of an envoyproxy/ratelimit file, sorted.
    ///
    /// # Errors
    /// A resource is not a `RateLimitConfig`.
    pub fn rule_files(&self) -> Result<Vec<(String, String)>, String> {
        let mut types = self.resources.iter().map(|resource| &resource.type_url).chain([&self.type_url]);
        if let Some(other) = types.find(|url| *url != TYPE_URL) {
            return Err(format!("type_url is {other:?}; send {TYPE_URL}"));
        }
        let files: Result<Vec<_>, _> =
            self.resources.iter().map(|resource| config::rule_file(&resource.value)).collect();
        let mut files = files.map_err(|error| format!("resources: {error}"))?;
        files.sort();
        Ok(files)
    }
}

/// Opens an aggregated discovery stream.
///
/// # Errors
/// The server is unreachable, or refuses the call.
pub async fn open(
    channel: Channel,
    requests: Request<impl Stream<Item = DiscoveryRequest> + Send + 'static>,
) -> Result<Streaming<DiscoveryResponse>, Status> {
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let call =
        client.streaming(requests, PathAndQuery::from_static(PATH), tonic_prost::ProstCodec::default());
    Ok(call.await?.into_inner())
}
