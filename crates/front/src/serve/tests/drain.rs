//! Which connections a drain (a graceful shutdown) waits for, and which it reports as cut off.

use super::*;

async fn connections_cut_off(task: JoinHandle<usize>) -> usize {
    tokio::time::timeout(TIMEOUT, task).await.expect("it should end").unwrap()
}

#[tokio::test]
async fn a_drain_lets_what_is_in_flight_finish() {
    let (server, checks) = Server::holding_checks(ServerLimits::default()).await;
    let mut client = LimiterClient::new(server.grpc_channel().await);
    let mut http = server.connect().await;
    let mut idle = server.connect().await;
    http.write_all(http_check_request("").as_bytes()).await.unwrap();
    let check = tokio::spawn(async move { client.check(grpc_check_request()).await });
    checks.wait_for(2).await;
    server.shutdown.cancel();
    assert_eq!(read_until_closed(&mut idle).await, "");
    checks.release();
    assert_eq!(check.await.unwrap().unwrap().get_ref().verdict(), v1::Verdict::Allowed);
    assert_eq!(http_status(&read_until_closed(&mut http).await), "200");
    assert_eq!(connections_cut_off(server.serve_task).await, 0);
    assert!(TcpStream::connect(server.address).await.is_err());
}

#[tokio::test]
async fn a_drain_ends_at_its_timeout_and_says_that_it_cut_something() {
    let limits = ServerLimits { drain_timeout: Duration::from_millis(50), ..ServerLimits::default() };
    let (server, checks) = Server::holding_checks(limits).await;
    let mut http = server.connect().await;
    http.write_all(http_check_request("").as_bytes()).await.unwrap();
    checks.wait_for(1).await;
    server.shutdown.cancel();
    assert_eq!(connections_cut_off(server.serve_task).await, 1, "a request was cut off");
    assert_eq!(read_until_closed(&mut http).await, "");
}

/// A peer that has sent this and then keeps silent doesn't hold a drain.
async fn check_not_waited_for(sent: &[u8]) {
    let limits = ServerLimits { drain_timeout: TIMEOUT * 2, ..ServerLimits::default() };
    let server = Server::start(limits).await;
    let mut stream = server.connect().await;
    stream.write_all(sent).await.unwrap();
    tokio::time::sleep(Duration::from_millis(100)).await;
    server.shutdown.cancel();
    let sent_text = String::from_utf8_lossy(sent);
    let cut_off = tokio::time::timeout(TIMEOUT / 2, server.serve_task).await.expect(&sent_text).unwrap();
    assert_eq!(cut_off, 0, "{sent_text}");
}

#[tokio::test]
async fn a_connection_with_nothing_in_flight_does_not_hold_a_drain() {
    check_not_waited_for(b"GET /livez HTTP/1.1\r\nhost: a\r\nx-half").await;
    check_not_waited_for(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\n").await;
    check_not_waited_for(b"GET /livez HTTP/1.1\r\nhost: a\r\n\r\nGET /li").await;
    // An HTTP/2 peer that never answers the ping that would end its connection.
    check_not_waited_for(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await;
}

#[tokio::test]
async fn a_drain_that_leaves_a_response_unread_is_not_clean() {
    let limits = ServerLimits { drain_timeout: Duration::from_millis(50), ..ServerLimits::default() };
    let server = server_with_large_response(limits).await;
    let mut stream = server.connect().await;
    stream.write_all(get_request("/").as_bytes()).await.unwrap();
    tokio::time::timeout(TIMEOUT, stream.peek(&mut [0])).await.expect("the response should begin").unwrap();
    server.shutdown.cancel();
    assert_eq!(connections_cut_off(server.serve_task).await, 1);
}
