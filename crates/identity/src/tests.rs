//! Handshakes over a pipe in memory, with certificates made on the spot.

use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

use super::issue::{Issued, Term, ca, issue};
use super::*;

#[expect(clippy::disallowed_methods, reason = "certificates are made for the clock that handshakes read")]
fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

const fn days(now: u64, days: u32) -> Term {
    Term { now, days }
}

fn make_ca() -> Issued {
    ca("prod", days(now(), 10)).unwrap()
}

fn pem(ca: &Issued, own: Issued) -> Pem {
    Pem { ca: ca.certificate.clone(), certificate: own.certificate, key: own.key }
}

fn issued(ca: &Issued, uri: &str) -> Pem {
    pem(ca, issue(ca, &uri.parse().unwrap(), &[], days(now(), 1)).unwrap())
}

fn holder(ca: &Issued, uri: &str) -> Credentials {
    Credentials::new(&issued(ca, uri)).unwrap()
}

fn stranger(ca: &Issued) -> Credentials {
    Credentials::new(&Pem { ca: ca.certificate.clone(), certificate: String::new(), key: String::new() })
        .unwrap()
}

/// Whom the door sees; or why either side broke off.
async fn meet(
    (client, callee): (&Credentials, Callee),
    (server, door): (&Credentials, Door),
) -> Result<Shown, String> {
    let (near, far) = duplex(16 << 10);
    let calling = async {
        let mut stream = client.connect(callee, near).await?;
        stream.write_all(b"?").await?;
        // TLS 1.3 tells a client that its certificate isn't taken after its own handshake is over.
        let mut answer = [0; 1];
        stream.read_exact(&mut answer).await?;
        Ok::<_, io::Error>(())
    };
    let answering = async {
        let mut accepted = server.accept(door, far).await.map_err(|error| error.to_string())?;
        accepted.stream.write_all(b"!").await.map_err(|error| error.to_string())?;
        Ok::<_, String>(accepted)
    };
    let (called, accepted) = tokio::join!(calling, answering);
    match (called, accepted) {
        (Ok(()), Ok(accepted)) => Ok(accepted.shown),
        (Err(called), Ok(_)) => Err(format!("client: {called}")),
        (Err(called), Err(accepted)) => Err(format!("server: {accepted}; client: {called}")),
        (Ok(()), Err(accepted)) => Err(format!("server: {accepted}")),
    }
}

const NODE: &str = "leasehold://prod/node/n1";
const EDGE: &str = "leasehold://prod/edge/e1?domain=api";

#[tokio::test]
async fn nodes_take_nodes_of_their_cluster_for_peers_and_nobody_else() {
    let ca = make_ca();
    let (one, two) = (holder(&ca, NODE), holder(&ca, "leasehold://prod/node/n2"));
    let Ok(Shown::Name(name)) = meet((&two, Callee::Peer), (&one, Door::Peers)).await else {
        panic!("a node is not taken for a peer");
    };
    assert_eq!(name.name, "n2");
    for other in [EDGE, "leasehold://prod/admin/a", "leasehold://prod/observer/o"] {
        let refused = meet((&holder(&ca, other), Callee::Peer), (&one, Door::Peers)).await.unwrap_err();
        assert!(refused.contains("meant for a node"), "{other}: {refused}");
    }
    let elsewhere = holder(&ca, "leasehold://staging/node/n2");
    let refused = meet((&elsewhere, Callee::Peer), (&one, Door::Peers)).await.unwrap_err();
    assert!(refused.contains("belongs to cluster"), "{refused}");
    assert!(meet((&stranger(&ca), Callee::Peer), (&one, Door::Peers)).await.is_err());
    assert!(meet((&holder(&make_ca(), NODE), Callee::Peer), (&one, Door::Peers)).await.is_err());
}

#[tokio::test]
async fn a_caller_gives_up_a_server_that_is_not_whom_it_means() {
    let ca = make_ca();
    let (node, edge) = (holder(&ca, NODE), holder(&ca, EDGE));
    let refused = meet((&node, Callee::Peer), (&edge, Door::Peers)).await.unwrap_err();
    assert!(refused.contains("it is edge, and this is meant for a node"), "{refused}");
    let refused = meet((&edge, Callee::Node), (&edge, Door::Clients)).await.unwrap_err();
    assert!(refused.contains("it is edge"), "{refused}");
    assert!(meet((&stranger(&ca), Callee::Server), (&edge, Door::Clients)).await.is_ok());
    let other = holder(&ca, "leasehold://staging/node/n");
    assert!(meet((&edge, Callee::Node), (&other, Door::Clients)).await.is_err());
    assert!(meet((&stranger(&make_ca()), Callee::Server), (&node, Door::Clients)).await.is_err());
}

#[tokio::test]
async fn clients_may_show_nothing_and_operators_may_not() {
    let ca = make_ca();
    let node = holder(&ca, NODE);
    let (nobody, edge) = (stranger(&ca), holder(&ca, EDGE));
    assert_eq!(meet((&nobody, Callee::Server), (&node, Door::Clients)).await, Ok(Shown::Nothing));
    assert!(meet((&nobody, Callee::Server), (&node, Door::Operators)).await.is_err());
    let Ok(Shown::Name(name)) = meet((&edge, Callee::Node), (&node, Door::Clients)).await else {
        panic!("an edge is not seen");
    };
    assert_eq!(name.domains, Domains::of(["api"]).unwrap());
    let other_ca = make_ca();
    // It trusts the node's CA, and was issued by another.
    let mixed = Pem { ca: ca.certificate.clone(), ..issued(&other_ca, EDGE) };
    let mixed = Credentials::new(&mixed).unwrap();
    assert!(meet((&mixed, Callee::Node), (&node, Door::Clients)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn each_failed_handshake_is_reported_once_with_its_cause() {
    let (ca, other_ca) = (make_ca(), ca("other", days(now(), 10)).unwrap());
    let node = holder(&ca, NODE);
    let (report, reports) = std::sync::mpsc::channel();
    node.on_failed_handshake(move |failure| report.send(failure.cause).unwrap());
    let reported = || reports.try_iter().collect::<Vec<_>>();

    let past = issue(&ca, &NODE.parse().unwrap(), &[], days(now() - 86_400 * 2, 1)).unwrap();
    let foreign = Pem { ca: ca.certificate.clone(), ..issued(&other_ca, NODE) };
    for (client, expected) in [
        (holder(&ca, NODE), vec![]),
        (stranger(&ca), vec![FailureCause::NoCertificate]),
        (stranger(&other_ca), vec![FailureCause::RejectedByClient]),
        (holder(&ca, EDGE), vec![FailureCause::BadCertificate]),
        (Credentials::new(&foreign).unwrap(), vec![FailureCause::UnknownCa]),
        (Credentials::new(&pem(&ca, past)).unwrap(), vec![FailureCause::Expired]),
    ] {
        let result = meet((&client, Callee::Peer), (&node, Door::Peers)).await;
        assert_eq!(reported(), expected, "{result:?}");
    }
    for (sent, expected) in [("GET / HTTP/1.1\r\n\r\n", FailureCause::NotTls), ("", FailureCause::Incomplete)]
    {
        let (mut near, far) = duplex(1024);
        near.write_all(sent.as_bytes()).await.unwrap();
        let timeout = std::time::Duration::from_secs(5);
        drop(tokio::time::timeout(timeout, node.accept(Door::Clients, far)).await);
        assert_eq!(reported(), [expected]);
    }
}

#[tokio::test]
async fn an_expired_certificate_opens_no_door() {
    let ca = make_ca();
    let node = holder(&ca, NODE);
    let past = issue(&ca, &EDGE.parse().unwrap(), &[], days(now() - 86_400 * 2, 1)).unwrap();
    let expired = Credentials::new(&pem(&ca, past)).unwrap();
    for door in [Door::Operators, Door::Clients] {
        let refused = meet((&expired, Callee::Server), (&node, door)).await.unwrap_err();
        assert!(refused.to_lowercase().contains("expired"), "{refused}");
    }
    let served = issue(&ca, &NODE.parse().unwrap(), &[], days(now() - 86_400 * 2, 1)).unwrap();
    let served = Credentials::new(&pem(&ca, served)).unwrap();
    assert!(meet((&stranger(&ca), Callee::Server), (&served, Door::Clients)).await.is_err());
}

#[tokio::test]
async fn replaced_credentials_are_used_from_the_next_connection_on() {
    let ca = make_ca();
    let (node, edge) = (holder(&ca, NODE), holder(&ca, EDGE));
    edge.replace(&issued(&ca, "leasehold://prod/edge/e2?domain=*"), now()).unwrap();
    let Ok(Shown::Name(name)) = meet((&edge, Callee::Node), (&node, Door::Clients)).await else {
        panic!("an edge is not seen");
    };
    assert_eq!(name.name, "e2");
}

#[tokio::test]
async fn bad_credentials_replace_nothing() {
    let ca = make_ca();
    let (node, edge) = (holder(&ca, NODE), holder(&ca, EDGE));
    let good = issued(&ca, EDGE);
    let check = |pem: Pem, part: Part, words: &str| {
        let refused = edge.replace(&pem, now()).unwrap_err();
        assert_eq!(refused.part, part, "{refused}");
        assert!(refused.message.contains(words), "{refused}");
    };
    check(Pem { key: issued(&ca, EDGE).key, ..good.clone() }, Part::Key, "not the key of the certificate");
    check(Pem { certificate: "nothing".into(), ..good.clone() }, Part::Certificate, "no certificate");
    check(Pem { ca: String::new(), ..good.clone() }, Part::Ca, "no certificate");
    check(Pem { key: String::new(), ..good.clone() }, Part::Key, "no private key");
    check(
        Pem { key: "-----BEGIN ENCRYPTED PRIVATE KEY-----".into(), ..good.clone() },
        Part::Key,
        "encrypted",
    );
    check(Pem { certificate: ca.certificate.clone(), ..good.clone() }, Part::Certificate, "no URI");
    check(issued(&ca, NODE), Part::Certificate, "another role");
    let from = |begin| pem(&ca, issue(&ca, &EDGE.parse().unwrap(), &[], days(begin, 1)).unwrap());
    check(from(now() - 86_400 * 2), Part::Certificate, "expired");
    check(from(now() + 86_400 * 2), Part::Certificate, "not valid yet");
    check(Pem { ca: good.ca, ..issued(&make_ca(), EDGE) }, Part::Certificate, "others would refuse it");
    assert!(matches!(meet((&edge, Callee::Node), (&node, Door::Clients)).await, Ok(Shown::Name(_))));
}

#[test]
fn nothing_secret_is_shown() {
    let ca = make_ca();
    let pem = issued(&ca, EDGE);
    let credentials = Credentials::new(&pem).unwrap();
    let shown = format!("{ca:?} {pem:?} {credentials:?}");
    for line in pem.key.lines().chain(ca.key.lines()).filter(|line| !line.starts_with('-')) {
        assert!(!shown.contains(line), "{shown}");
    }
    assert!(shown.contains("e1"));
}

#[test]
fn a_certificate_says_when_it_ends() {
    let ca = make_ca();
    let credentials = holder(&ca, EDGE);
    let (own, roots) = (credentials.not_after().unwrap(), credentials.ca_not_after());
    assert!(own.abs_diff(now() + 86_400) < 60 && roots.abs_diff(now() + 864_000) < 60, "{own} {roots}");
}

#[test]
fn names_and_addresses_are_checked() {
    let ca = make_ca();
    let name: Name = NODE.parse().unwrap();
    let issued = |address: &str| issue(&ca, &name, &[address.to_owned()], days(now(), 1)).map(drop);
    for good in ["10.0.0.1", "::1", "n1.example", "*.leasehold.svc", "localhost"] {
        assert!(issued(good).is_ok(), "{good}");
    }
    for bad in ["", "a b", "http://x", "n1..example", "n1:7600"] {
        assert!(matches!(issued(bad), Err(issue::IssueError::Address(_))), "{bad}");
    }
}

#[tokio::test]
async fn a_peers_door_speaks_to_nobody_else() {
    let ca = make_ca();
    let node = holder(&ca, NODE);
    // The right certificate with the wrong protocol.
    assert!(meet((&holder(&ca, NODE), Callee::Node), (&node, Door::Peers)).await.is_err());
    assert!(meet((&holder(&ca, NODE), Callee::Peer), (&node, Door::Clients)).await.is_err());
}
