//! Follows the rules of an xDS server, such as Envoy Gateway.
//!
//! Invariant: each response replaces all rules, or is refused whole. The last accepted rules stay while the server is unreachable.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use leasehold_wire::xds::{self, DiscoveryRequest};
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Endpoint;
use tonic::{Extensions, Request};

use super::Server;
use super::tls::TlsFiles;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_millis(250);
const BACKOFF_MAX: Duration = Duration::from_secs(15);
/// Finds a server that has vanished. HTTP/2 pings this frequent would make grpc-go close the connection.
const TCP_KEEPALIVE: Duration = Duration::from_secs(15);
/// The same for connections whose socket options are not ours to set: just above what grpc-go allows by default.
const PING_EVERY: Duration = Duration::from_secs(310);
/// go-control-plane answers a NACK with the same response at once.
const REPEATED_NACK_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Debug)]
pub(super) struct Xds {
    pub(super) endpoint: Endpoint,
    pub(super) subscription: DiscoveryRequest,
    pub(super) headers: MetadataMap,
    pub(super) tls: Option<TlsFiles>,
    /// The listeners open before the first rules arrive.
    pub(super) starts_without_rules: bool,
}

impl Xds {
    pub(super) async fn follow(self, server: Arc<Server>) {
        let (mut backoff, address) = (BACKOFF_MIN, self.endpoint.uri());
        tracing::info!(%address, "waiting for rules over xDS");
        loop {
            match Box::pin(self.stream(&server, &mut backoff)).await {
                Ok(()) => tracing::info!(%address, "the xDS server ended the stream"),
                Err(error) => {
                    tracing::warn!(%address, error = format!("{error:#}"), "no xDS stream; the rules stay as they are")
                }
            }
            tokio::time::sleep(rand::random_range(backoff / 2..=backoff)).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    async fn stream(&self, server: &Server, backoff: &mut Duration) -> Result<()> {
        let endpoint =
            self.endpoint.clone().connect_timeout(CONNECT_WITHIN).tcp_keepalive(Some(TCP_KEEPALIVE));
        let endpoint = endpoint.http2_keep_alive_interval(PING_EVERY);
        let channel = match &self.tls {
            Some(tls) => endpoint.connect_with_connector(block_in_place(|| tls.connector())?).await?,
            None => endpoint.connect().await?,
        };
        let ((requests, queue), mut request) = (mpsc::channel(1), self.subscription.clone());
        requests.send(request.clone()).await?;
        let call = Request::from_parts(self.headers.clone(), Extensions::new(), ReceiverStream::new(queue));
        let (mut responses, mut last_error) = (xds::open(channel, call).await?, None);
        while let Some(response) = responses.message().await? {
            *backoff = BACKOFF_MIN;
            let error = async { server.replace_rules(response.rule_files()?).await }.await.err();
            match &error {
                Some(_) if error == last_error => tokio::time::sleep(REPEATED_NACK_PAUSE).await,
                Some(error) => tracing::warn!(error, "xDS response refused"),
                None => {}
            }
            last_error.clone_from(&error);
            request.reply_to(&response, error);
            requests.send(request.clone()).await?;
        }
        Ok(())
    }
}
