//! How a [`NodeStream`](super::NodeStream) reaches nodes and gets its randomness. The simulator replaces both.

use std::error::Error;
use std::fmt::Debug;

use futures_util::StreamExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::BoxStream;
use leasehold_identity::Credentials;
use leasehold_task::Resolver;
use leasehold_wire::lease::{REGION_HEADER, RESPONSE_BYTES_MAX};
use leasehold_wire::proto::leasehold::v1 as proto;
use leasehold_wire::proto::leasehold::v1::lease_service_client::LeaseServiceClient;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataValue;
use tonic::{Request, Response, Status};

use super::{Address, StreamConfig};

/// The messages to a node.
pub type Requests = ReceiverStream<proto::LeaseRequest>;
/// The messages from a node.
pub type Responses = BoxStream<'static, Result<proto::LeaseResponse, Status>>;

/// Opens the streams of `leasehold.v1.LeaseService`.
pub trait Network: Debug + Send + Sync {
    /// Opens a stream on a new connection.
    fn open<'a>(
        &'a self,
        address: &'a Address,
        requests: Requests,
    ) -> BoxFuture<'a, Result<Response<Responses>, OpenError>>;

    /// Random bits, for ids, jitter and the choice of a node.
    fn random(&self) -> u128;
}

/// Why no stream was opened.
#[derive(Debug)]
pub enum OpenError {
    /// There is no connection.
    Connect(Box<dyn Error + Send + Sync>),
    /// The call failed.
    Status(Status),
}

/// gRPC over sockets, with the credentials for `https://` addresses.
#[derive(Debug)]
pub(super) struct Grpc {
    credentials: Option<Credentials>,
    region: Option<String>,
    resolver: Resolver,
}

impl Grpc {
    pub(super) fn new(config: &StreamConfig) -> Self {
        Self {
            credentials: config.credentials.clone(),
            region: config.region.clone(),
            resolver: Resolver::default(),
        }
    }
}

impl Network for Grpc {
    fn open<'a>(
        &'a self,
        address: &'a Address,
        requests: Requests,
    ) -> BoxFuture<'a, Result<Response<Responses>, OpenError>> {
        Box::pin(async move {
            let channel = address.channel(&self.resolver, self.credentials.as_ref()).await;
            let channel = channel.map_err(|error| OpenError::Connect(error.into()))?;
            let mut client = LeaseServiceClient::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
            let mut request = Request::new(requests);
            if let Some(region) = &self.region {
                request
                    .metadata_mut()
                    .insert_bin(REGION_HEADER, MetadataValue::from_bytes(region.as_bytes()));
            }
            Ok(client.lease(request).await.map_err(OpenError::Status)?.map(|responses| responses.boxed()))
        })
    }

    fn random(&self) -> u128 {
        rand::random()
    }
}
