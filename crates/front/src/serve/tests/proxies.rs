//! What a proxy passes on from its client: odd targets, bodies that no handler reads, and HEAD.

use axum::routing::any;

use super::*;

/// Answers `<path>` without reading the body, and echoes the body of `/echo` and the header of `/key`.
async fn server() -> Server {
    let router = axum::Router::new()
        .route("/echo", any(async |body: String| format!("<{body}>")))
        .route(
            "/key",
            any(async |headers: http::HeaderMap| format!("<{}>", headers["key"].to_str().unwrap())),
        )
        .fallback(async |uri: http::Uri| format!("<{}>", uri.path()));
    Server::with_handler(router, ServerLimits::default()).await
}

async fn exchange(stream: &mut TcpStream, sent: &[u8]) -> String {
    stream.write_all(sent).await.unwrap();
    let mut response = Vec::new();
    while !response.ends_with(b">") {
        let read = tokio::time::timeout(TIMEOUT, stream.read_buf(&mut response)).await.unwrap().unwrap();
        assert!(read > 0, "closed after {}", String::from_utf8_lossy(&response));
    }
    String::from_utf8(response).unwrap()
}

fn post_head(path: &str, body_bytes: usize) -> String {
    format!("POST {path} HTTP/1.1\r\nhost: a\r\ncontent-length: {body_bytes}\r\n\r\n")
}

#[tokio::test]
async fn a_forwarded_target_is_served_with_any_bytes() {
    let server = server().await;
    let mut stream = server.connect().await;
    for (rest, path) in [(&b"login?a=\"<\xff>\""[..], "login"), (b"a`\xe9/b", "a__/b"), (b"a\"?<", "a\"")] {
        let sent = [b"GET /v1/authorize/", rest, b" HTTP/1.1\r\nhost: a\r\n\r\n"].concat();
        assert!(exchange(&mut stream, &sent).await.ends_with(&format!("</v1/authorize/{path}>")), "{path}");
    }
}

#[tokio::test]
async fn such_a_target_may_take_several_reads() {
    let server = server().await;
    let mut stream = server.connect().await;
    let long = format!("GET /v1/authorize/a?\"{} HTTP/1.1\r\nhost: a\r\n\r\n", "x".repeat(15_000));
    assert!(exchange(&mut stream, long.as_bytes()).await.ends_with("</v1/authorize/a>"));
    stream.set_nodelay(true).unwrap();
    for piece in [&b"GET /v1/authorize/b`"[..], b"?\"", b" "] {
        stream.write_all(piece).await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    assert!(exchange(&mut stream, b"HTTP/1.1\r\nhost: a\r\n\r\n").await.ends_with("</v1/authorize/b_>"));
}

#[tokio::test]
async fn a_body_that_looks_like_such_a_request_is_not_changed() {
    let (server, body) = (server().await, "GET /v1/authorize/a` HTTP/1.1");
    let mut stream = server.connect().await;
    let head = post_head("/echo", body.len()).replace("host", "expect: 100-continue\r\nhost");
    stream.write_all(head.as_bytes()).await.unwrap();
    assert!(stream.read(&mut [0; 100]).await.unwrap() > 0);
    assert!(exchange(&mut stream, body.as_bytes()).await.ends_with(&format!("<{body}>")));
}

#[tokio::test]
async fn a_header_at_the_start_of_a_read_is_not_changed() {
    let server = server().await;
    let mut stream = server.connect().await;
    stream.write_all(b"GET /key HTTP/1.1\r\nhost: a\r\n").await.unwrap();
    tokio::time::sleep(Duration::from_millis(20)).await;
    assert!(exchange(&mut stream, b"key: /v1/authorize/a`\r\n\r\n").await.ends_with("</v1/authorize/a`>"));
}

#[tokio::test]
async fn an_unread_body_leaves_the_connection_open_unless_the_response_says_otherwise() {
    let server = server().await;
    let mut stream = server.connect().await;
    for body_bytes in [7, 50_000].repeat(20) {
        stream.write_all(post_head("/a", body_bytes).as_bytes()).await.unwrap();
        tokio::task::yield_now().await;
        if exchange(&mut stream, &vec![b'x'; body_bytes]).await.contains("connection: close") {
            stream = server.connect().await;
        }
    }
    let whole = post_head("/a", 1) + "x";
    assert!(!exchange(&mut stream, whole.as_bytes()).await.contains("connection: close"));
}

#[tokio::test]
async fn a_body_that_is_announced_and_never_sent_does_not_swallow_the_next_request() {
    let server = server().await;
    let response = exchange(&mut server.connect().await, post_head("/a", 100).as_bytes()).await;
    assert!(response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn a_client_is_not_asked_for_a_body_that_no_handler_reads() {
    let server = server().await;
    let head = post_head("/a", 100).replace("host", "expect: 100-continue\r\nhost");
    let response = exchange(&mut server.connect().await, head.as_bytes()).await;
    assert!(response.starts_with("HTTP/1.1 200") && response.contains("connection: close"), "{response}");
}

#[tokio::test]
async fn an_http2_stream_stays_open_for_a_body_that_no_handler_reads() {
    let server = server().await;
    let (mut requests, _connection) = http2::connect(&server).await;
    let request = http::Request::post("http://a/b").body(()).unwrap();
    let (response, mut body) = requests.send_request(request, false).unwrap();
    assert_eq!(response.await.unwrap().status(), 200);
    // A reset would precede the response on a later stream.
    assert_eq!(http2::livez(&requests).await, 200);
    body.send_data(Bytes::from_static(b"{}"), true).expect("the stream is open");
}

#[tokio::test]
async fn no_response_to_head_has_a_body_over_http2() {
    let server = Server::start(ServerLimits { in_flight_max: 0, ..ServerLimits::default() }).await;
    let (mut requests, _connection) = http2::connect(&server).await;
    let request = http::Request::head("http://a/v1/authorize/b").body(()).unwrap();
    let response = requests.send_request(request, true).unwrap().0.await.unwrap();
    assert_eq!(response.status(), 503);
    assert!(response.into_body().data().await.is_none());
}
