//! Envoy's `ext_authz` filter calls `/v1/authorize` with the client's own URL, and fails open on any error.

use std::net::SocketAddr;

use leasehold_tests::TestNode;
use leasehold_tests::example::{example, with_addresses};

use super::backend::{LOGIN_BURST, slow_rules};
use super::client::Client;
use super::proxy::{Config, Kind, Proxy};

const FILTER: &str = r#"          - name: envoy.filters.http.ext_authz
            typed_config:
              "@type": type.googleapis.com/envoy.extensions.filters.http.ext_authz.v3.ExtAuthz
              transport_api_version: V3
              failure_mode_allow: true
              with_request_body: { max_request_bytes: 100000, allow_partial_message: true }
              allowed_headers: { patterns: [{ exact: x-forwarded-for }] }
              http_service:
                path_prefix: /v1/authorize
                server_uri: { uri: leasehold, cluster: leasehold, timeout: 10s }
"#;

/// Envoy forwards these, although a URL cannot hold them.
const ODD_LOGINS: [&[u8]; 5] =
    [b"/login?q=\"", b"/login?q=<b>", b"/login?q={`|^}", b"/login?%", b"/login?cost=0"];

/// The Envoy example, with `ext_authz` in place of its rate limit filter.
fn config(leasehold: SocketAddr, protocol_options: &str) -> Config {
    let mut text =
        with_addresses(&example("envoy/envoy.yaml"), ", port_value: ", &[("127.0.0.1:7600", leasehold)]);
    let filter = |name| {
        text.find(&format!("          - name: envoy.filters.http.{name}")).expect("the example has it")
    };
    text.replace_range(filter("ratelimit")..filter("router"), FILTER);
    Config::envoy_as_is(text).replace("0.25s", "10s").replace("http2_protocol_options", protocol_options)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn odd_urls_and_bodies_are_neither_refused_early_nor_admitted_past_a_limit() {
    // The nginx example's rules name the attributes of `/v1/authorize`.
    let settings = "authorize: { domain: nginx, timeout_ms: 10000 }\n";
    let node = TestNode::start_with_domains(&[&slow_rules(Kind::Nginx)], settings);
    for protocol in ["http_protocol_options", "http2_protocol_options"] {
        let Some(proxy) = Proxy::start(vec![config(node.clients, protocol)]).await else { return };
        let requests =
            ODD_LOGINS.map(|target| (target, 0)).into_iter().chain([(b"/login".as_slice(), 80_000)]);
        for (target, body_bytes) in requests {
            let client = Client::new(&proxy).with("content-length", body_bytes.to_string());
            let (case, body) = ((protocol, target.escape_ascii().to_string()), vec![b'b'; body_bytes]);
            // The application rejects some of these URLs itself, so only the refusal shows that they were counted.
            for _ in 0..LOGIN_BURST {
                let outcome = client.send("POST", target, &body).await;
                assert_ne!(outcome.status, 429, "{case:?}");
            }
            client.send("POST", target, &body).await.assert_refused(429, &case);
        }
    }
}
