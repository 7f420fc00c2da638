//! What real sites send through the examples: uploads, WebSockets, preflights and internal redirects. Each is charged once.

use futures_util::{SinkExt as _, StreamExt as _};
use tokio_tungstenite::connect_async;
use tokio_tungstenite::tungstenite::{Error, Message};

use super::backend::{KEY_BURST, LOGIN_BURST, node};
use super::client::Client;
use super::proxy::{Config, Kind, Proxy, Timeout};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn uploads_and_websockets_are_charged_once_and_preflights_can_be_exempt() {
    let node = node("unless: { method: OPTIONS }\n", "");
    for proxy in &Proxy::start_all(node.clients).await {
        check_uploads(proxy).await;
        check_websockets(proxy).await;
        let client = Client::new(proxy);
        for _ in 0..=LOGIN_BURST {
            assert!(client.send("OPTIONS", b"/login", b"").await.admitted(), "{:?}", proxy.kind);
        }
        assert_eq!(client.admitted_of(5, "/login").await, LOGIN_BURST, "{:?}", proxy.kind);
    }
}

async fn check_uploads(proxy: &Proxy) {
    let (client, body) = (Client::new(proxy), "x".repeat(3 << 20));
    let (length, chunked) = (body.len().to_string(), format!("{:x}\r\n{body}\r\n0\r\n\r\n", body.len()));
    for (header, value, body) in
        [("content-length", &*length, body), ("transfer-encoding", "chunked", chunked)]
    {
        let outcome = client.with(header, value).send("POST", b"/login", body.as_bytes()).await;
        assert_eq!(
            outcome.header("x-received-bytes"),
            Some(&*length),
            "{:?}, {header}: {outcome:?}",
            proxy.kind
        );
    }
    assert_eq!(client.admitted_of(3, "/login").await, LOGIN_BURST - 2, "{:?}", proxy.kind);
}

async fn check_websockets(proxy: &Proxy) {
    let (url, kind) = (format!("ws://{}/login", proxy.ingresses[0]), proxy.kind);
    for _ in 0..LOGIN_BURST {
        let (mut socket, _) = connect_async(&url).await.unwrap_or_else(|error| panic!("{kind:?}: {error}"));
        socket.send(Message::text("hello")).await.expect("the socket is open");
        assert_eq!(socket.next().await.and_then(Result::ok), Some(Message::text("hello")), "{kind:?}");
    }
    let refused = connect_async(&url).await.err();
    assert!(
        matches!(&refused, Some(Error::Http(response)) if response.status() == 429),
        "{kind:?}: {refused:?}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_internal_redirect_or_rewrite_is_charged_once() {
    let node = node("", "");
    let nginx = "location /old { try_files /none /old/; }\n location = /old/ { index /new; }\n location / {";
    let traefik = "    moved: { replacePath: { path: /new } }\n    leasehold:";
    let config = |kind| Config::new(kind, node.clients, Timeout::Long);
    for config in [
        config(Kind::Nginx).replace("location / {", nginx),
        config(Kind::Caddy)
            .replace("vars stage application", "vars stage application\ntry_files /none /Caddyfile"),
        config(Kind::Envoy).replace(
            "  cluster: application",
            "  cluster: application\n                  prefix_rewrite: /new/",
        ),
        config(Kind::Haproxy)
            .replace("server application", "http-request set-path /new\n server application"),
        config(Kind::Traefik).replace("    leasehold:", traefik).replace("[leasehold]", "[leasehold, moved]"),
    ] {
        let Some(proxy) = Proxy::start(vec![config]).await else { continue };
        let client = Client::new(&proxy).with("x-api-key", "a");
        let first = client.get("/old").await;
        if proxy.kind == Kind::Nginx {
            assert_eq!(first.response.matches("\"per-key\";r=9;").count(), 1, "{first:?}");
        }
        assert_eq!(client.admitted_of(12, "/old").await, KEY_BURST - 1, "{:?}", proxy.kind);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nginx_keeps_a_locations_own_upload_size_and_its_own_403() {
    let node = node("", "");
    let config = Config::new(Kind::Nginx, node.clients, Timeout::Long)
        .replace("client_max_body_size 100m;", "location /private { deny all; }")
        .replace("location / {", "location / { client_max_body_size 10m;");
    let Some(proxy) = Proxy::start(vec![config]).await else { return };
    check_uploads(&proxy).await;
    Client::new(&proxy).get("/private").await.assert_refused(403, "deny all");
}
