//! The systemd notifications (`sd_notify`) that `Supervisor` sends, received by a fake service manager.

use super::*;

fn receive(socket: &UnixDatagram) -> String {
    let mut bytes = [0; 256];
    let length = socket.recv(&mut bytes).expect("a notification");
    String::from_utf8_lossy(&bytes[..length]).into_owned()
}

fn manager() -> (tempfile::TempDir, UnixDatagram, std::path::PathBuf) {
    let folder = tempfile::tempdir().expect("a temporary folder can be made");
    let path = folder.path().join("notify");
    let socket = UnixDatagram::bind(&path).expect("it can be bound");
    socket.set_read_timeout(Some(Duration::from_secs(10))).expect("it takes a timeout");
    (folder, socket, path)
}

#[test]
fn the_manager_is_notified_of_readiness_and_shutdown() {
    let (_folder, socket, path) = manager();
    let supervisor = Supervisor::with_socket(path.as_os_str(), None).expect("a socket");
    supervisor.ready();
    assert!(receive(&socket).starts_with("READY=1\n"));
    supervisor.stopping();
    assert!(receive(&socket).starts_with("STOPPING=1\n"));
}

#[tokio::test]
async fn watchdog_pings_arrive_in_time() {
    let (_folder, socket, path) = manager();
    let supervisor =
        Supervisor::with_socket(path.as_os_str(), Some(Duration::from_millis(30))).expect("a socket");
    let _ = tokio::time::timeout(Duration::from_millis(200), supervisor.keep_alive()).await;
    for _ in 0..3 {
        assert_eq!(receive(&socket), "WATCHDOG=1");
    }
}

#[cfg(target_os = "linux")]
#[test]
fn an_abstract_socket_is_notified_too() {
    let name = format!("leasehold-test-{}", std::process::id());
    let addr = leasehold_platform::abstract_socket(name.as_bytes()).expect("a name");
    let socket = UnixDatagram::bind_addr(&addr).expect("it can be bound");
    Supervisor::with_socket(OsStr::new(&format!("@{name}")), None).expect("a socket").ready();
    assert!(receive(&socket).starts_with("READY=1\n"));
}

#[test]
fn a_missing_manager_is_ignored() {
    let (_folder, socket, path) = manager();
    let supervisor = Supervisor::with_socket(path.as_os_str(), None).expect("a socket");
    drop(socket);
    supervisor.ready();
}

/// The arguments are `WATCHDOG_USEC`, `WATCHDOG_PID` and the process's own id.
#[test]
fn the_watchdog_applies_only_to_the_named_process() {
    assert_eq!(watchdog_timeout(Some("20000000"), Some("7"), 7), Some(Duration::from_secs(20)));
    assert_eq!(watchdog_timeout(Some("20000000"), None, 7), Some(Duration::from_secs(20)));
    assert_eq!(watchdog_timeout(Some("20000000"), Some("8"), 7), None);
    assert_eq!(watchdog_timeout(Some("0"), None, 7), None);
    assert_eq!(watchdog_timeout(Some("soon"), None, 7), None);
    assert_eq!(watchdog_timeout(None, None, 7), None);
}
