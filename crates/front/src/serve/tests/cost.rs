//! What a check costs the listener: socket writes, allocations, and the size of its future.

use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use http_body_util::{BodyExt as _, Full};
use hyper::body::Body;
use leasehold_limit::check::{Descriptor, Request};
use leasehold_wire::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::*;
use crate::Decider as _;
use crate::grpc::LimiterService;
use crate::http::JsonApi;
use crate::rls::RlsService;

const ALLOWS_RESET: bool = true;

/// A listener or connection that counts writes.
struct Counting<T>(T, Arc<AtomicUsize>);

impl Listener for Counting<TcpListener> {
    type Connection = Counting<TcpStream>;

    async fn accept(&self) -> io::Result<(Self::Connection, SocketAddr)> {
        let (stream, peer) = self.0.accept().await?;
        Ok((Counting(stream, Arc::clone(&self.1)), peer))
    }
}

impl Connection for Counting<TcpStream> {
    fn set_options(&self) -> io::Result<()> {
        self.0.set_options()
    }

    async fn peek(&self, first: &mut [u8]) -> io::Result<usize> {
        self.0.peek(first).await
    }
}

impl AsyncRead for Counting<TcpStream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(cx, into)
    }
}

impl AsyncWrite for Counting<TcpStream> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.1.fetch_add(1, Ordering::Relaxed);
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}

#[tokio::test]
async fn requests_that_arrive_together_are_answered_in_few_writes() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (address, shutdown) = (listener.local_addr().unwrap(), CancellationToken::new());
    let writes = Arc::new(AtomicUsize::new(0));
    let handler = ClientHandler::new(Arc::new(FakeProcess::allowing()), HttpConfig::default());
    let listener = Counting(listener, Arc::clone(&writes));
    let serve_task = tokio::spawn(serve(
        listener,
        handler,
        Authenticator::open(),
        ServerLimits::default(),
        shutdown.clone(),
    ));
    let server = Server { address, shutdown, serve_task };

    let (requests, connection) = h2::client::handshake(server.connect().await).await.unwrap();
    tokio::spawn(connection);
    let mut responses = Vec::new();
    // The client writes when this task first waits, and then all at once.
    for _ in 0..64 {
        let request = http::Request::post(format!("http://a{}", RlsService::<FakeProcess>::PATH));
        let request = request.header("content-type", "application/grpc").body(()).unwrap();
        let (response, mut body) = requests.clone().send_request(request, false).unwrap();
        body.send_data(framed(&rls_message()), true).unwrap();
        responses.push(response);
    }
    for response in join_all(responses).await {
        assert!(response.unwrap().into_body().data().await.unwrap().unwrap().len() > 5);
    }
    let writes = writes.load(Ordering::Relaxed);
    assert!(writes <= 4, "{writes} writes, the handshake's included");
}

#[tokio::test(start_paused = true)]
async fn each_sleep_of_a_reused_timer_ends_at_its_own_deadline() {
    use hyper::rt::Timer as _;
    let (timer, started, second) = (timer::ReusedTimer::new(), Instant::now(), Duration::from_secs(1));
    assert!(tokio::time::timeout(second, timer.sleep(2 * second)).await.is_err());
    timer.sleep(2 * second).await;
    assert_eq!(started.elapsed(), 3 * second);
    timer.sleep(second).await;
    assert_eq!(started.elapsed(), 4 * second);
}

fn rls_message() -> RateLimitRequest {
    let entries = vec![Entry { key: "ip".into(), value: "a".into() }];
    let descriptors = vec![RateLimitDescriptor { entries, ..RateLimitDescriptor::default() }];
    RateLimitRequest { domain: "api".into(), descriptors, hits_addend: 0 }
}

fn framed(message: &impl Message) -> Bytes {
    let message = message.encode_to_vec();
    [&[0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), &message].concat().into()
}

/// Answers one request without waiting. Returns the allocations besides the decider's, and the bytes of the future.
fn cost<F, B>(
    fake: &FakeProcess,
    body: Bytes,
    serve: impl FnOnce(http::request::Parts, Full<Bytes>) -> F,
) -> (u64, usize)
where
    F: Future<Output = http::Response<B>>,
    B: Body<Error: std::fmt::Debug> + Unpin,
{
    let request = http::Request::post("/").header("content-type", "application/json").body(()).unwrap();
    let future = serve(request.into_parts().0, Full::new(body));
    let future_bytes = size_of_val(&future);
    fake.received_checks.lock().reserve(2);
    let served = allocation_counter::measure(|| {
        let mut response = future.now_or_never().expect("it does not wait");
        while let Some(frame) = response.body_mut().frame().now_or_never().expect("it does not wait") {
            frame.unwrap();
        }
    });
    assert_eq!(fake.received_checks.lock().len(), 1, "the request was decided");
    let descriptors = vec![Descriptor { attributes: Vec::new(), cost: 1, limit_override: None }];
    let request = Request { domain: "api", descriptors, request_id: None };
    let decided = allocation_counter::measure(|| drop(fake.check(&request, None).now_or_never()));
    fake.received_checks.lock().clear();
    (served.count_total - decided.count_total, future_bytes)
}

#[test]
fn a_check_of_one_attribute_takes_few_allocations_and_a_small_future() {
    let fake = Arc::new(FakeProcess::allowing());
    let rls = RlsService::new(Arc::clone(&fake), ALLOWS_RESET);
    let limiter = LimiterService::new(Arc::clone(&fake), ALLOWS_RESET);
    let json = JsonApi::new(Arc::clone(&fake), HttpConfig::default());
    let text = Bytes::from_static(br#"{"domain":"api","attributes":{"ip":"a"}}"#);
    let costs = [
        cost(&fake, framed(&rls_message()), |parts, body| rls.serve(parts, body)),
        cost(&fake, framed(&grpc_check_request()), |parts, body| limiter.serve_check(parts, body)),
        cost(&fake, text, async |parts, body| json.check(&parts, body).await),
    ];
    assert_eq!(costs.map(|(allocations, _)| allocations), [14, 11, 16], "over RLS, gRPC and HTTP");
    assert!(costs.iter().all(|(_, future_bytes)| *future_bytes <= 4096), "{costs:?}");
}
