//! An end user of a proxy. It has its own loopback address and writes raw HTTP, which no library normalises.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::time::Duration;

use leasehold_tests::Deadline;
use leasehold_tests::upstream::REQUEST_NUMBER;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpSocket;

use super::proxy::Proxy;

/// A timeout that only a hang exceeds.
pub(super) const WAIT_MAX: Duration = Duration::from_secs(60);

#[derive(Clone)]
pub(super) struct Client<'a> {
    proxy: &'a Proxy,
    ingress: SocketAddr,
    source: Ipv4Addr,
    headers: Vec<u8>,
    half_closes: bool,
}

/// The result of one request. Times are on the application's clock.
#[derive(Debug)]
pub(super) struct Outcome {
    /// 0 if the proxy closed the connection without a response.
    pub(super) status: u16,
    /// The whole response, in lower case.
    pub(super) response: String,
    pub(super) sent_ns: u64,
    /// When it reached the application, if it did.
    pub(super) arrival_ns: Option<u64>,
    pub(super) answered_ns: u64,
}

impl<'a> Client<'a> {
    /// A client with an address that no limit has seen.
    pub(super) fn new(proxy: &'a Proxy) -> Self {
        static NEXT: AtomicU32 = AtomicU32::new(Ipv4Addr::new(127, 1, 0, 1).to_bits());
        let source = Ipv4Addr::from_bits(NEXT.fetch_add(1, Ordering::Relaxed));
        Self { proxy, ingress: proxy.ingresses[0], source, headers: Vec::new(), half_closes: false }
    }

    /// The same client at another process of the proxy; `instance` wraps around.
    pub(super) fn via(&self, instance: usize) -> Self {
        Self { ingress: self.proxy.ingresses[instance % self.proxy.ingresses.len()], ..self.clone() }
    }

    /// The same client with one more header.
    pub(super) fn with(&self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let headers = [&self.headers, name.as_bytes(), b": ", value.as_ref(), b"\r\n"].concat();
        Self { headers, ..self.clone() }
    }

    /// The same client, closing its side of the connection straight after each request.
    pub(super) fn half_closing(&self) -> Self {
        Self { half_closes: true, ..self.clone() }
    }

    /// The same client at a given address.
    pub(super) fn at(&self, source: Ipv4Addr) -> Self {
        Self { source, ..self.clone() }
    }

    pub(super) async fn get(&self, target: impl AsRef<[u8]>) -> Outcome {
        self.send("GET", target.as_ref(), b"").await
    }

    /// The caller adds the header that frames a body.
    pub(super) async fn send(&self, method: &str, target: &[u8], body: &[u8]) -> Outcome {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let (number, meter) = (NEXT.fetch_add(1, Ordering::Relaxed), &self.proxy.application);
        let head =
            format!(" HTTP/1.1\r\nhost: shop.test\r\nconnection: close\r\n{REQUEST_NUMBER}: {number}\r\n");
        let request =
            [method.as_bytes(), b" ", target, head.as_bytes(), &self.headers, b"\r\n", body].concat();
        let sent_ns = meter.now_ns();
        let response = tokio::time::timeout(WAIT_MAX, self.exchange(&request)).await;
        let response = response.unwrap_or_else(|_| panic!("{:?} does not respond", self.proxy.kind));
        let status = response.split(' ').nth(1).and_then(|status| status.parse().ok()).unwrap_or(0);
        Outcome {
            status,
            response,
            sent_ns,
            arrival_ns: meter.arrival_ns(number),
            answered_ns: meter.now_ns(),
        }
    }

    /// Sends `count` requests in turn and returns how many reached the application.
    pub(super) async fn admitted_of(&self, count: usize, target: &str) -> usize {
        let mut admitted = 0;
        for _ in 0..count {
            admitted += usize::from(self.get(target).await.admitted());
        }
        admitted
    }

    pub(super) async fn repeat_until(&self, target: &str, done: impl Fn(&Outcome) -> bool) -> Outcome {
        let deadline = Deadline::after(WAIT_MAX);
        loop {
            let outcome = self.get(target).await;
            if done(&outcome) {
                return outcome;
            }
            assert!(!deadline.passed(), "{:?} still answers {outcome:?}", self.proxy.kind);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn exchange(&self, request: &[u8]) -> String {
        let socket = TcpSocket::new_v4().expect("a socket can be opened");
        socket.bind((self.source, 0).into()).expect("all of 127.0.0.0/8 is loopback");
        let mut stream = socket.connect(self.ingress).await.expect("the proxy listens");
        // A proxy may reset the connection of a request that it rejects.
        if stream.write_all(request).await.is_ok() && self.half_closes {
            drop(stream.shutdown().await);
        }
        let mut response = String::new();
        let mut chunk = Vec::with_capacity(4096);
        // Envoy delays its close, so the end of the stream would come late.
        while !is_complete(&response) && matches!(stream.read_buf(&mut chunk).await, Ok(1..)) {
            response.push_str(&String::from_utf8_lossy(&chunk).to_ascii_lowercase());
            chunk.clear();
        }
        response
    }
}

impl Outcome {
    pub(super) const fn admitted(&self) -> bool {
        self.arrival_ns.is_some()
    }

    pub(super) fn header(&self, name: &str) -> Option<&str> {
        header(&self.response, name)
    }

    pub(super) fn retry_after_seconds(&self) -> u64 {
        let seconds = self.header("retry-after").and_then(|text| text.parse().ok());
        seconds.unwrap_or_else(|| panic!("no Retry-After in {self:?}"))
    }

    /// Asserts that the client got `status` and the application got nothing.
    #[track_caller]
    pub(super) fn assert_refused(&self, status: u16, context: impl std::fmt::Debug) {
        assert_eq!((self.status, self.admitted()), (status, false), "{context:?}: {}", self.response);
    }
}

fn header<'a>(response: &'a str, name: &str) -> Option<&'a str> {
    response.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

fn is_complete(response: &str) -> bool {
    let Some((head, body)) = response.split_once("\r\n\r\n") else { return false };
    header(head, "content-length").and_then(|length| length.parse().ok()) == Some(body.len())
}
