//! Handshakes over a pipe in memory, with certificates made on the spot.

use std::io;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use rcgen::ExtendedKeyUsagePurpose::{self, ClientAuth, ServerAuth};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::parse_x509_pem;

use super::issue::{Issued, Validity, ca, issue};
use super::*;

#[expect(clippy::disallowed_methods, reason = "certificates are made for the clock that handshakes read")]
fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

const fn days(now: u64, days: u32) -> Validity {
    Validity { now, days }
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

fn credentials_for(ca: &Issued, uri: &str) -> Credentials {
    Credentials::new(&issued(ca, uri)).unwrap()
}

fn anonymous(ca: &Issued) -> Credentials {
    Credentials::new(&Pem { ca: ca.certificate.clone(), certificate: String::new(), key: String::new() })
        .unwrap()
}

/// Returns the certificate that the listener saw, or the handshake error.
///
/// `callee` is what the client expects: `Peer` a node's peer listener, `Node` its client listener, and `Server` the client
/// or admin (`Operators`) listener of a node or sidecar.
async fn handshake(
    (client, callee): (&Credentials, Callee),
    (server, listener): (&Credentials, ListenerKind),
) -> Result<PeerCertificate, String> {
    let (client_end, server_end) = duplex(16 << 10);
    let calling = async {
        let mut stream = client.connect(callee, client_end).await?;
        stream.write_all(b"?").await?;
        // In TLS 1.3, a client learns that its certificate was rejected only after its side of the handshake.
        let mut answer = [0; 1];
        stream.read_exact(&mut answer).await?;
        Ok::<_, io::Error>(())
    };
    let answering = async {
        let mut accepted = server.accept(listener, server_end).await.map_err(|error| error.to_string())?;
        accepted.stream.write_all(b"!").await.map_err(|error| error.to_string())?;
        Ok::<_, String>(accepted)
    };
    let (called, accepted) = tokio::join!(calling, answering);
    match (called, accepted) {
        (Ok(()), Ok(accepted)) => {
            let client_certificate = accepted.shown;
            Ok(client_certificate)
        }
        (Err(called), Ok(_)) => Err(format!("client: {called}")),
        (Err(called), Err(accepted)) => Err(format!("server: {accepted}; client: {called}")),
        (Ok(()), Err(accepted)) => Err(format!("server: {accepted}")),
    }
}

const NODE: &str = "leasehold://prod/node/n1";
const EDGE: &str = "leasehold://prod/edge/e1?domain=api";

#[tokio::test]
async fn only_nodes_of_the_same_cluster_are_peers() {
    let ca = make_ca();
    let (one, two) = (credentials_for(&ca, NODE), credentials_for(&ca, "leasehold://prod/node/n2"));
    let Ok(PeerCertificate::Name(name)) = handshake((&two, Callee::Peer), (&one, ListenerKind::Peers)).await
    else {
        panic!("a node is not taken for a peer");
    };
    assert_eq!(name.name, "n2");
    for other in [EDGE, "leasehold://prod/admin/a", "leasehold://prod/observer/o"] {
        let refused = handshake((&credentials_for(&ca, other), Callee::Peer), (&one, ListenerKind::Peers))
            .await
            .unwrap_err();
        assert!(refused.contains("expected a node"), "{other}: {refused}");
    }
    let elsewhere = credentials_for(&ca, "leasehold://staging/node/n2");
    let refused = handshake((&elsewhere, Callee::Peer), (&one, ListenerKind::Peers)).await.unwrap_err();
    assert!(refused.contains("belongs to cluster"), "{refused}");
    assert!(handshake((&anonymous(&ca), Callee::Peer), (&one, ListenerKind::Peers)).await.is_err());
    assert!(
        handshake((&credentials_for(&make_ca(), NODE), Callee::Peer), (&one, ListenerKind::Peers))
            .await
            .is_err()
    );
}

#[tokio::test]
async fn a_client_rejects_a_server_with_the_wrong_role_or_cluster() {
    let ca = make_ca();
    let (node, edge) = (credentials_for(&ca, NODE), credentials_for(&ca, EDGE));
    let refused = handshake((&node, Callee::Peer), (&edge, ListenerKind::Peers)).await.unwrap_err();
    assert!(refused.contains("its role is edge, expected a node"), "{refused}");
    let refused = handshake((&edge, Callee::Node), (&edge, ListenerKind::Clients)).await.unwrap_err();
    assert!(refused.contains("its role is edge"), "{refused}");
    assert!(handshake((&anonymous(&ca), Callee::Server), (&edge, ListenerKind::Clients)).await.is_ok());
    let other = credentials_for(&ca, "leasehold://staging/node/n");
    assert!(handshake((&edge, Callee::Node), (&other, ListenerKind::Clients)).await.is_err());
    assert!(
        handshake((&anonymous(&make_ca()), Callee::Server), (&node, ListenerKind::Clients)).await.is_err()
    );
}

#[tokio::test]
async fn a_certificate_is_optional_for_clients_and_required_for_operators() {
    let ca = make_ca();
    let node = credentials_for(&ca, NODE);
    let (nobody, edge) = (anonymous(&ca), credentials_for(&ca, EDGE));
    assert_eq!(
        handshake((&nobody, Callee::Server), (&node, ListenerKind::Clients)).await,
        Ok(PeerCertificate::Nothing)
    );
    assert!(handshake((&nobody, Callee::Server), (&node, ListenerKind::Operators)).await.is_err());
    let Ok(PeerCertificate::Name(name)) =
        handshake((&edge, Callee::Node), (&node, ListenerKind::Clients)).await
    else {
        panic!("an edge is not seen");
    };
    assert_eq!(name.domains, Domains::of(["api"]).unwrap());
    let other_ca = make_ca();
    // It trusts the node's CA, and was issued by another.
    let mixed = Pem { ca: ca.certificate.clone(), ..issued(&other_ca, EDGE) };
    let mixed = Credentials::new(&mixed).unwrap();
    assert!(handshake((&mixed, Callee::Node), (&node, ListenerKind::Clients)).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn each_failed_handshake_is_reported_once_with_its_cause() {
    let (ca, other_ca) = (make_ca(), ca("other", days(now(), 10)).unwrap());
    let node = credentials_for(&ca, NODE);
    let (report, reports) = std::sync::mpsc::channel();
    node.on_failed_handshake(move |failure| report.send(failure.cause).unwrap());
    let reported = || reports.try_iter().collect::<Vec<_>>();

    let past = issue(&ca, &NODE.parse().unwrap(), &[], days(now() - 86_400 * 2, 1)).unwrap();
    let foreign = Pem { ca: ca.certificate.clone(), ..issued(&other_ca, NODE) };
    for (client, expected) in [
        (credentials_for(&ca, NODE), vec![]),
        (anonymous(&ca), vec![FailureCause::NoCertificate]),
        (anonymous(&other_ca), vec![FailureCause::RejectedByClient]),
        (credentials_for(&ca, EDGE), vec![FailureCause::BadCertificate]),
        (Credentials::new(&foreign).unwrap(), vec![FailureCause::UnknownCa]),
        (Credentials::new(&pem(&ca, past)).unwrap(), vec![FailureCause::Expired]),
    ] {
        let result = handshake((&client, Callee::Peer), (&node, ListenerKind::Peers)).await;
        assert_eq!(reported(), expected, "{result:?}");
    }
    for (sent, expected) in [("GET / HTTP/1.1\r\n\r\n", FailureCause::NotTls), ("", FailureCause::Incomplete)]
    {
        let (mut client_end, server_end) = duplex(1024);
        client_end.write_all(sent.as_bytes()).await.unwrap();
        let timeout = Duration::from_secs(5);
        drop(tokio::time::timeout(timeout, node.accept(ListenerKind::Clients, server_end)).await);
        assert_eq!(reported(), [expected]);
    }
}

#[tokio::test]
async fn an_untrusted_ca_with_the_name_of_a_trusted_one_is_reported_as_another_ca() {
    let (old, new) = (make_ca(), make_ca());
    let node = credentials_for(&old, NODE);
    let (report, reports) = std::sync::mpsc::channel();
    node.on_failed_handshake(move |failure| report.send(failure.cause).unwrap());
    let renewed = Credentials::new(&Pem { ca: old.certificate.clone(), ..issued(&new, NODE) }).unwrap();
    assert!(handshake((&renewed, Callee::Peer), (&node, ListenerKind::Peers)).await.is_err());
    assert_eq!(reports.try_iter().collect::<Vec<_>>(), [FailureCause::UnknownCa]);
    let refused = handshake((&node, Callee::Peer), (&renewed, ListenerKind::Peers)).await.unwrap_err();
    assert!(refused.contains("its certificate is of another CA"), "{refused}");
}

#[tokio::test]
async fn an_expired_certificate_is_rejected() {
    let ca = make_ca();
    let node = credentials_for(&ca, NODE);
    let past = issue(&ca, &EDGE.parse().unwrap(), &[], days(now() - 86_400 * 2, 1)).unwrap();
    let expired = Credentials::new(&pem(&ca, past)).unwrap();
    for listener in [ListenerKind::Operators, ListenerKind::Clients] {
        let refused = handshake((&expired, Callee::Server), (&node, listener)).await.unwrap_err();
        assert!(refused.to_lowercase().contains("expired"), "{refused}");
    }
    let served = issue(&ca, &NODE.parse().unwrap(), &[], days(now() - 86_400 * 2, 1)).unwrap();
    let served = Credentials::new(&pem(&ca, served)).unwrap();
    assert!(handshake((&anonymous(&ca), Callee::Server), (&served, ListenerKind::Clients)).await.is_err());
}

#[tokio::test]
async fn replaced_credentials_are_used_from_the_next_connection_on() {
    let ca = make_ca();
    let (node, edge) = (credentials_for(&ca, NODE), credentials_for(&ca, EDGE));
    edge.replace(&issued(&ca, "leasehold://prod/edge/e2?domain=*"), now()).unwrap();
    let Ok(PeerCertificate::Name(name)) =
        handshake((&edge, Callee::Node), (&node, ListenerKind::Clients)).await
    else {
        panic!("an edge is not seen");
    };
    assert_eq!(name.name, "e2");
}

#[tokio::test]
async fn bad_credentials_replace_nothing() {
    let ca = make_ca();
    let (node, edge) = (credentials_for(&ca, NODE), credentials_for(&ca, EDGE));
    let good = issued(&ca, EDGE);
    let check = |pem: Pem, invalid_file: Part, words: &str| {
        let refused = edge.replace(&pem, now()).unwrap_err();
        assert_eq!(refused.part, invalid_file, "{refused}");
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
    assert!(matches!(
        handshake((&edge, Callee::Node), (&node, ListenerKind::Clients)).await,
        Ok(PeerCertificate::Name(_))
    ));
}

/// A certificate for one purpose only, which expires in a day.
fn issued_only_for(purpose: ExtendedKeyUsagePurpose, ca: &Issued, uri: &str) -> Pem {
    let ca_key = rcgen::KeyPair::from_pem(&ca.key).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&ca.certificate, ca_key).unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.subject_alt_names.push(rcgen::SanType::URI(uri.try_into().unwrap()));
    params.extended_key_usages.push(purpose);
    params.not_after = (UNIX_EPOCH + Duration::from_secs(now() + 86_400)).into();
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &issuer).unwrap().pem();
    pem(ca, Issued { certificate, key: key.serialize_pem() })
}

#[tokio::test]
async fn a_node_keeps_its_certificate_if_the_new_one_lacks_a_purpose() {
    let ca = make_ca();
    let node = credentials_for(&ca, NODE);
    for (purpose, missing) in [(ClientAuth, "server authentication"), (ServerAuth, "client authentication")] {
        let refused = node.replace(&issued_only_for(purpose, &ca, NODE), now()).unwrap_err();
        assert!(refused.message.contains(missing), "{refused}");
    }
    assert!(handshake((&node, Callee::Peer), (&node, ListenerKind::Peers)).await.is_ok());
}

#[test]
fn a_certificate_for_one_purpose_is_renewed_only_by_a_valid_one() {
    let ca = make_ca();
    for (purpose, other, uri) in [(ServerAuth, ClientAuth, NODE), (ClientAuth, ServerAuth, EDGE)] {
        let credentials = Credentials::new(&issued_only_for(purpose.clone(), &ca, uri)).unwrap();
        let renewed = issued_only_for(purpose, &ca, uri);
        assert!(credentials.replace(&issued_only_for(other, &ca, uri), now()).is_err(), "{uri}");
        assert!(credentials.replace(&renewed, now() + 2 * 86_400).is_err(), "{uri}");
        credentials.replace(&renewed, now()).unwrap();
    }
}

/// A sidecar's certificate for 30 days, with an intermediate that expires in one.
fn issued_by_intermediate(root: &Issued) -> Pem {
    let root_key = rcgen::KeyPair::from_pem(&root.key).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&root.certificate, root_key).unwrap();
    let (key, mut params) = (rcgen::KeyPair::generate().unwrap(), rcgen::CertificateParams::default());
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = (UNIX_EPOCH + Duration::from_secs(now() + 86_400)).into();
    let intermediate = params.signed_by(&key, &issuer).unwrap().pem();
    let (issuer, key) = (rcgen::Issuer::new(params, key), rcgen::KeyPair::generate().unwrap());
    let mut params = rcgen::CertificateParams::default();
    params.distinguished_name.push(rcgen::DnType::CommonName, "e1");
    params.subject_alt_names.push(rcgen::SanType::URI(EDGE.try_into().unwrap()));
    params.not_after = (UNIX_EPOCH + Duration::from_secs(now() + 30 * 86_400)).into();
    let certificate = params.signed_by(&key, &issuer).unwrap().pem() + &intermediate;
    pem(root, Issued { certificate, key: key.serialize_pem() })
}

#[test]
fn a_renewal_is_checked_after_the_old_intermediate_has_expired() {
    let (root, later) = (make_ca(), now() + 2 * 86_400);
    let edge = Credentials::new(&issued_by_intermediate(&root)).unwrap();
    let renewed = |ca| pem(&root, issue(ca, &EDGE.parse().unwrap(), &[], days(now(), 5)).unwrap());
    let other = make_ca();
    assert!(edge.replace(&renewed(&other), later).is_err());
    edge.replace(&renewed(&root), later).unwrap();
}

#[test]
fn common_mistakes_in_pem_files_are_read_or_named() {
    let good = issued_by_intermediate(&make_ca());
    let (leaf, intermediate) = good.certificate.split_at(good.certificate.rfind("-----BEGIN").unwrap());
    let outcome = |pem: Pem| Credentials::new(&pem).and_then(|loaded| loaded.verify_as_client(now()));
    let [ca, certificate, key] =
        [&good.ca, &good.certificate, &good.key].map(|text| format!("\u{feff}{text}"));
    assert_eq!(outcome(Pem { ca, certificate, key }), Ok(()));
    let encrypted = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n";
    for (pem, words) in [
        (Pem { certificate: leaf.into(), ..good.clone() }, "append its intermediates"),
        (Pem { certificate: format!("{intermediate}{leaf}"), ..good.clone() }, "own certificate first"),
        (Pem { key: encrypted.into(), ..good.clone() }, "encrypted"),
    ] {
        let error = outcome(pem).unwrap_err();
        assert!(error.message.contains(words), "{error}");
    }
}

#[test]
fn a_sidecar_needs_server_authentication_only_if_it_serves_tls() {
    let ca = make_ca();
    let client_only = issued_only_for(ClientAuth, &ca, EDGE);
    credentials_for(&ca, EDGE).replace(&client_only, now()).unwrap();
    let serving = credentials_for(&ca, EDGE);
    serving.mark_as_server();
    assert!(serving.replace(&client_only, now()).is_err());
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
    let credentials = credentials_for(&ca, EDGE);
    let (own, roots) = (credentials.not_after().unwrap(), credentials.ca_not_after());
    assert!(own.abs_diff(now() + 86_400) < 60 && roots.abs_diff(now() + 864_000) < 60, "{own} {roots}");
}

#[test]
fn the_first_certificate_to_expire_is_warned_of() {
    let long = ca("prod", days(now(), 100)).unwrap();
    let own =
        Credentials::new(&pem(&long, issue(&long, &EDGE.parse().unwrap(), &[], days(now(), 20)).unwrap()));
    let own = own.unwrap();
    let after = |days: u64| own.expiry_warning(now() + days * 86_400 + 3_600);
    assert_eq!(after(5), None);
    assert_eq!(after(10).as_deref(), Some("its certificate expires in 9 days"));
    let edge = Credentials::new(&issued_by_intermediate(&long)).unwrap();
    assert!(edge.expiry_warning(now() + 2 * 86_400).unwrap().ends_with("tls.certificate has expired"));
}

#[test]
fn an_intermediate_counts_for_the_expiry_of_the_cas() {
    let root = make_ca();
    for (intermediate_days, expected_days) in [(3, 3), (20, 10)] {
        // Loading does not verify the chain, so the root need not have signed it.
        let intermediate = ca("intermediate", days(now(), intermediate_days)).unwrap();
        let mut files = Pem { ca: root.certificate.clone(), ..issued(&intermediate, NODE) };
        files.certificate.push_str(&intermediate.certificate);
        let expiry = Credentials::new(&files).unwrap().ca_not_after();
        assert!(expiry.abs_diff(now() + expected_days * 86_400) < 60, "{intermediate_days}: {expiry}");
    }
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
async fn the_peer_listener_rejects_other_protocols() {
    let ca = make_ca();
    let node = credentials_for(&ca, NODE);
    // The right certificate with the wrong protocol.
    assert!(
        handshake((&credentials_for(&ca, NODE), Callee::Node), (&node, ListenerKind::Peers)).await.is_err()
    );
    assert!(
        handshake((&credentials_for(&ca, NODE), Callee::Peer), (&node, ListenerKind::Clients)).await.is_err()
    );
}

/// The key identifiers of a certificate's subject and issuer. OpenSSL and BoringSSL find the CA by them; rustls does not.
fn key_ids(certificate: &str) -> (Option<Vec<u8>>, Option<Vec<u8>>) {
    let (_, block) = parse_x509_pem(certificate.as_bytes()).unwrap();
    let parsed = block.parse_x509().unwrap();
    let (mut subject, mut issuer) = (None, None);
    for extension in parsed.extensions() {
        if let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() {
            subject = Some(id.0.to_vec());
        } else if let ParsedExtension::AuthorityKeyIdentifier(authority) = extension.parsed_extension() {
            issuer = authority.key_identifier.as_ref().map(|id| id.0.to_vec());
        }
    }
    (subject, issuer)
}

#[test]
fn a_certificate_names_the_ca_whose_key_signed_it() {
    let (old, new) = (make_ca(), make_ca());
    let issue_with = |certificate: String, key: &str| {
        issue(&Issued { certificate, key: key.to_owned() }, &NODE.parse().unwrap(), &[], days(now(), 1))
    };
    for signer in [&old, &new] {
        let own = issue_with(format!("{}{}", old.certificate, new.certificate), &signer.key).unwrap();
        assert_eq!(key_ids(&own.certificate).1.unwrap(), key_ids(&signer.certificate).0.unwrap());
    }
    let refused = issue_with(old.certificate.clone(), &new.key).unwrap_err();
    assert!(refused.to_string().contains("belongs to none"), "{refused}");
}
