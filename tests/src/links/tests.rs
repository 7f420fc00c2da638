//! Cuts and delays on proxied links, within one process and between processes.

use std::net::SocketAddr;
use std::process::Command;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::*;
use crate::clock::Deadline;
use crate::process::Process;
use crate::{own_port, require};

async fn echo() -> SocketAddr {
    let listener = TcpListener::bind(own_port()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                let (mut reads, mut writes) = stream.split();
                let _ = tokio::io::copy(&mut reads, &mut writes).await;
            });
        }
    });
    address
}

/// This process acts as node 0, whose listener is unused, and calls node 1.
async fn pair() -> (Links, TcpStream) {
    let mut links = Links::new();
    links.add(own_port()).await;
    let address = links.add(echo().await).await;
    links.set_process(0, Some(std::process::id()));
    let stream = TcpStream::connect(address).await.unwrap();
    (links, stream)
}

async fn check_answered(stream: &mut TcpStream) {
    assert!(answered(stream, Duration::from_secs(10)).await, "no answer");
}

async fn check_unanswered(stream: &mut TcpStream) {
    assert!(!answered(stream, Duration::from_millis(200)).await, "data crossed a cut link");
}

async fn answered(stream: &mut TcpStream, within: Duration) -> bool {
    let mut byte = [7];
    stream.write_all(&byte).await.unwrap();
    let read = tokio::time::timeout(within, stream.read_exact(&mut byte)).await;
    read.map(|read| read.expect("the connection stays open")).is_ok()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_link_buffers_data_until_it_is_healed() {
    let cuts: [fn(&Links); 4] = [
        |links| links.cut(0, 1),
        |links| links.cut_one_way(0, 1),
        |links| links.cut_one_way(1, 0),
        |links| links.isolate(&[1]),
    ];
    for cut in cuts {
        let (links, mut stream) = pair().await;
        check_answered(&mut stream).await;
        cut(&links);
        check_unanswered(&mut stream).await;
        links.heal();
        let mut late = [0];
        let read = tokio::time::timeout(Duration::from_secs(5), stream.read_exact(&mut late)).await;
        assert_eq!((read.unwrap().unwrap(), late), (1, [7]), "the buffered byte was not delivered");
        check_answered(&mut stream).await;
    }
}

// On one thread, the proxy sees a drop only after the step that follows it.
#[tokio::test]
async fn a_drop_ends_the_connections_that_are_cut_at_that_moment() {
    let (links, mut stream) = pair().await;
    check_answered(&mut stream).await;
    links.drop_cut();
    links.cut(0, 1);
    check_unanswered(&mut stream).await;
    links.drop_cut();
    links.heal();
    let mut late = Vec::new();
    let read = tokio::time::timeout(Duration::from_secs(5), stream.read_to_end(&mut late)).await;
    assert!(read.is_ok() && late.is_empty(), "{read:?}, {late:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_does_not_affect_other_links() {
    let (mut links, mut stream) = pair().await;
    links.add(own_port()).await;
    links.cut(0, 2);
    links.cut(1, 2);
    links.isolate(&[2]);
    check_answered(&mut stream).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cut_applies_only_to_the_registered_process() {
    let Some(bash) = require("bash") else { return };
    let mut links = Links::new();
    links.add(own_port()).await;
    let address = links.add(echo().await).await;
    let script = format!(
        "exec 3<>/dev/tcp/{}/{}; while echo x >&3 && read -r line <&3; do echo $line; sleep 0.02; done",
        address.ip(),
        address.port()
    );
    let mut other = Process::spawn("caller", Command::new(bash).args(["-c", &script]));
    links.set_process(0, Some(other.id()));
    other.wait_for_text("x\n", Duration::from_secs(10));
    let mut stream = TcpStream::connect(address).await.unwrap();
    links.cut(0, 1);
    // The test process is not registered as a node, so the cut does not affect it.
    check_answered(&mut stream).await;
    tokio::time::sleep(Duration::from_millis(200)).await;
    let printed = other.printed().len();
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(other.printed().len(), printed, "the cut did not block the child process");
    links.heal();
    let deadline = Deadline::after(Duration::from_secs(10));
    while other.printed().len() == printed {
        assert!(!deadline.passed(), "the child process did not resume");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_direction_adds_its_delay() {
    let (links, mut stream) = pair().await;
    links.delay(0, 1, Duration::from_millis(30));
    links.delay(1, 0, Duration::from_millis(70));
    let began = Deadline::after(Duration::ZERO);
    check_answered(&mut stream).await;
    assert!(began.elapsed() >= Duration::from_millis(100), "{:?}", began.elapsed());
}
