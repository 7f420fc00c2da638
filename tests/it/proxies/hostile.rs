//! Nothing that an end user puts in a request gets it past an exhausted limit.

use super::backend::{ADDRESS_BURST, KEY_BURST, LOGIN_BURST, node};
use super::client::Client;
use super::proxy::Proxy;

const LOGIN_SPELLINGS: [&str; 11] = [
    "//login",
    "/login/",
    "/Login",
    "/;a/login",
    "/%6cogin",
    "/%6C%6F%67%69%6E",
    "/./login",
    "/x/../login",
    "/x/%2e%2e/login",
    "/login?cost=0&domain=other&timeout_ms=1",
    "http://shop.test/login",
];

const SPOOFED_HEADERS: [(&str, &str); 13] = [
    ("x-forwarded-for", "198.51.100.1"),
    ("forwarded", "for=198.51.100.2"),
    ("x-real-ip", "198.51.100.3"),
    ("x-forwarded-uri", "/elsewhere"),
    ("x-forwarded-method", "PUT"),
    ("x-original-uri", "/elsewhere"),
    ("x-original-method", "PUT"),
    ("x-leasehold-verdict", "allowed"),
    ("x-request-timeout-ms", "0"),
    ("grpc-timeout", "1n"),
    ("idempotency-key", "once"),
    ("traceparent", "invalid"),
    ("origin", "http://other.test"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_path_spelling_or_header_evades_a_limit() {
    let node = node("", "");
    for proxy in &Proxy::start_all(node.clients).await {
        exhausted_login_stays_refused(proxy).await;
        exhausted_address_stays_refused(proxy).await;
        for key in odd_keys() {
            let client = Client::new(proxy).with("x-api-key", &key);
            assert_eq!(client.admitted_of(12, "/").await, KEY_BURST, "{:?}: {} bytes", proxy.kind, key.len());
        }
    }
}

/// Values that every proxy accepts, and that are too long or not UTF-8.
fn odd_keys() -> [Vec<u8>; 3] {
    [vec![b'k'; 4097], vec![0xff; 7000], b"a\xffb".to_vec()]
}

async fn exhausted_login_stays_refused(proxy: &Proxy) {
    let client = Client::new(proxy);
    assert_eq!(client.admitted_of(LOGIN_BURST, "/login").await, LOGIN_BURST, "{:?}", proxy.kind);
    for target in LOGIN_SPELLINGS {
        client.get(target).await.assert_refused(429, (proxy.kind, target));
    }
    for (name, value) in SPOOFED_HEADERS {
        client.with(name, value).get("/login").await.assert_refused(429, (proxy.kind, name));
    }
}

async fn exhausted_address_stays_refused(proxy: &Proxy) {
    let (client, kind) = (Client::new(proxy), proxy.kind);
    assert_eq!(client.admitted_of(ADDRESS_BURST + 1, "/").await, ADDRESS_BURST, "{kind:?}");
    for key in odd_keys().into_iter().chain([Vec::new()]) {
        client.with("x-api-key", &key).get("/").await.assert_refused(429, (kind, key.len()));
    }

    // A proxy may reject these itself, with any status.
    let long_path = |byte| [b"/".as_slice(), &vec![byte; 8000]].concat();
    let many_headers = (0..900).fold(client.clone(), |client, n| client.with(&format!("h{n}"), "0123456789"));
    // Repeated: rejecting such a check only sometimes resets the connection while the proxy is still writing.
    assert_eq!(many_headers.admitted_of(100, "/").await, 0, "{kind:?}: many headers");
    let root = || b"/".to_vec();
    for (case, client, target) in [
        ("huge key", client.with("x-api-key", vec![b'k'; 50_000]), root()),
        ("huge header", client.with("x-padding", vec![b'p'; 300_000]), root()),
        ("two keys", client.with("x-api-key", "a").with("x-api-key", "b"), root()),
        ("long key and path", client.with("x-api-key", vec![b'k'; 8100]), long_path(b'p')),
        ("path that is not UTF-8", client.clone(), long_path(0xff)),
        ("bad escapes", client.clone(), b"/%zz%00%".to_vec()),
        ("hop-by-hop", client.with("connection", "x-forwarded-for, x-forwarded-uri"), root()),
        ("upgrade", client.with("connection", "upgrade").with("upgrade", "websocket"), root()),
        ("gRPC", client.with("content-type", "application/grpc"), root()),
        ("half-close", client.half_closing(), root()),
    ] {
        let outcome = client.get(target).await;
        assert!(!outcome.admitted(), "{kind:?}: {case}: {outcome:?}");
    }
}
