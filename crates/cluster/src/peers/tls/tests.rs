//! Peer connections with a certificate that is about to expire.

use leasehold_identity::Pem;
use leasehold_identity::issue::{Issued, Validity, ca, issue};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpListener;
use tokio::time::timeout;

use super::*;
use crate::clock::{Clock as _, SystemClock};

const DAY_SECONDS: u64 = 86_400;
/// Long enough for a handshake on a busy machine.
const EXPIRES_IN_SECONDS: u64 = 8;
/// Longer than anything here may take.
const TIMEOUT: Duration = Duration::from_secs(60);

fn now() -> u64 {
    SystemClock.wall().epoch_seconds()
}

/// A node with a one-day certificate issued at the given time.
fn node(ca: &Issued, issued: u64) -> Tls {
    let name = "leasehold://test/node/n".parse().unwrap();
    let own = issue(ca, &name, &["localhost".to_owned()], Validity { now: issued, days: 1 }).unwrap();
    let pem = Pem { ca: ca.certificate.clone(), certificate: own.certificate, key: own.key };
    Tls(Credentials::new(&pem).unwrap())
}

/// The caller's end of a connection, and the other one.
async fn connected(caller: &Tls, callee: &Tls) -> [SecureStream; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (accepted, _) = listener.accept().await.unwrap();
    let (calling, called) = tokio::join!(caller.connect(stream, None), callee.accept(accepted));
    [calling.unwrap(), called.unwrap()]
}

/// Checks that reads fail only on the side whose peer has the expiring certificate.
async fn check(mut ends: SecureStream, mut stays: SecureStream) {
    let ended =
        timeout(TIMEOUT, ends.reader.read_u8()).await.expect("it ends").expect_err("nothing was sent");
    assert_eq!(ended.to_string(), "the peer's certificate has expired");
    assert!(timeout(Duration::from_millis(20), stays.reader.read_u8()).await.is_err());
}

#[tokio::test]
async fn a_connection_ends_with_the_certificate_of_either_side() {
    let ca = ca("test", Validity { now: now(), days: 10 }).unwrap();
    let (lasting, expiring) = (node(&ca, now()), node(&ca, now() - DAY_SECONDS + EXPIRES_IN_SECONDS));
    let [calling, called] = connected(&expiring, &lasting).await;
    let [other_calling, other_called] = connected(&lasting, &expiring).await;
    tokio::join!(check(called, calling), check(other_calling, other_called));
}
