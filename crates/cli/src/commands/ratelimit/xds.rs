//! Follows the rules of an xDS server, such as Envoy Gateway.
//!
//! Invariant: each response replaces all rules, or is refused whole. The last accepted rules stay while the server is unreachable.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result};
use leasehold_wire::xds::{self, DiscoveryRequest, DiscoveryResponse};
use tokio::sync::mpsc;
use tokio::task::block_in_place;
use tokio::time::error::Elapsed;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::metadata::MetadataMap;
use tonic::transport::Endpoint;
use tonic::{Extensions, Request, Streaming};

use super::Server;
use super::tls::TlsFiles;

const CONNECT_WITHIN: Duration = Duration::from_secs(10);
/// A server that accepts the connection may never speak. A healthy one without a configuration is silent too.
const RESPONSE_WITHIN: Duration = Duration::from_secs(20);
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
    /// The failure mode of all domains. xDS has no field for it.
    pub(super) on_unavailable: Option<&'static str>,
}

impl Xds {
    pub(super) async fn follow(self, server: Arc<Server>) {
        let (mut backoff, address) = (BACKOFF_MIN, self.endpoint.uri());
        tracing::info!(%address, "waiting for rules over xDS");
        loop {
            match Box::pin(self.stream(&server, &mut backoff)).await {
                Ok(()) => tracing::info!(%address, "the xDS server ended the stream"),
                Err(error) => {
                    tracing::warn!(%address, error = format!("{error:#}"), "no xDS stream; the rules stay as they are");
                    if error.is::<Elapsed>() {
                        backoff = BACKOFF_MIN;
                    }
                }
            }
            tokio::time::sleep(rand::random_range(backoff / 2..=backoff)).await;
            backoff = BACKOFF_MAX.min(backoff * 2);
        }
    }

    /// Opens a stream, and returns the sender of its further requests.
    async fn subscribe(&self) -> Result<(mpsc::Sender<DiscoveryRequest>, Streaming<DiscoveryResponse>)> {
        let endpoint =
            self.endpoint.clone().connect_timeout(CONNECT_WITHIN).tcp_keepalive(Some(TCP_KEEPALIVE));
        let endpoint = endpoint.http2_keep_alive_interval(PING_EVERY);
        let channel = match &self.tls {
            Some(tls) => endpoint.connect_with_connector(block_in_place(|| tls.connector())?).await?,
            None => endpoint.connect().await?,
        };
        let (requests, queue) = mpsc::channel(1);
        requests.send(self.subscription.clone()).await?;
        let call = Request::from_parts(self.headers.clone(), Extensions::new(), ReceiverStream::new(queue));
        let opened = timeout(RESPONSE_WITHIN, xds::open(channel, call)).await;
        Ok((requests, opened.context("the server sent no configuration")??))
    }

    async fn stream(&self, server: &Server, backoff: &mut Duration) -> Result<()> {
        let (requests, mut responses) = self.subscribe().await?;
        let (mut request, mut last_error) = (self.subscription.clone(), None);
        while let Some(response) = responses.message().await? {
            *backoff = BACKOFF_MIN;
            let error = async { server.replace_rules(self.rule_files(&response)?).await }.await.err();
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

    fn rule_files(&self, response: &DiscoveryResponse) -> Result<Vec<(String, String)>, String> {
        let mode = self.on_unavailable.map(|mode| format!("on_unavailable: {mode}\n")).unwrap_or_default();
        Ok(response.rule_files()?.into_iter().map(|(name, text)| (name, text + &mode)).collect())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::super::environment::Settings;
    use super::*;

    #[tokio::test]
    async fn a_server_that_accepts_and_stays_silent_is_given_up() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let variables = [("CONFIG_TYPE", "GRPC_XDS_SOTW"), ("CONFIG_GRPC_XDS_SERVER_URL", &address)];
        let settings = Settings::read(variables.into_iter().map(|(name, value)| (name.into(), value.into())));
        let xds = settings.unwrap().xds.unwrap();
        let subscribing = tokio::spawn(async move { xds.subscribe().await.map(drop) });
        let (mut socket, _) = listener.accept().await.unwrap();
        socket.read_u8().await.unwrap();
        tokio::time::pause();
        let ended = timeout(2 * RESPONSE_WITHIN, subscribing).await.expect("it ends before a ping would");
        assert!(ended.unwrap().unwrap_err().is::<Elapsed>());
    }
}
