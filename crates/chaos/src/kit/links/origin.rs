//! Finds the process that owns a TCP connection, on Linux.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use rustix::net::{
    AddressFamily, Protocol, RawProtocol, RecvFlags, SendFlags, SocketType, recv, send, socket,
};

/// The numbers and layout of `sock_diag(7)`.
const AF_NETLINK: AddressFamily = AddressFamily::from_raw(16);
const NETLINK_SOCK_DIAG: Protocol = Protocol::from_raw(RawProtocol::new(4).expect("not zero"));
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const REQUEST_BYTES: u32 = 72;
const INODE_OFFSET: usize = 84;

/// The index of the process that has the TCP connection from `local` to `remote`. May block.
pub(super) fn owner(processes: &[Option<u32>], local: SocketAddr, remote: SocketAddr) -> Option<usize> {
    let in_table = || inode_of(&fs::read_to_string("/proc/net/tcp").ok()?, local, remote);
    let inode = look_up(local, remote).or_else(in_table)?;
    processes.iter().position(|process| process.is_some_and(|process| holds(process, inode)))
}

/// The inode of the connection's socket, from the kernel's index. Under load the whole table has tens of thousands of closed
/// connections, and reading it for each reconnect during a cut would starve the nodes.
fn look_up(local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let (SocketAddr::V4(local), SocketAddr::V4(remote)) = (local, remote) else { return None };
    let request = [
        // The header: length, type, NLM_F_REQUEST, sequence number and port.
        &REQUEST_BYTES.to_ne_bytes()[..],
        &SOCK_DIAG_BY_FAMILY.to_ne_bytes(),
        &1_u16.to_ne_bytes(),
        &[0; 8],
        // IPv4, TCP, no extensions, any state.
        &[2, 6, 0, 0, 0xff, 0xff, 0xff, 0xff],
        &local.port().to_be_bytes(),
        &remote.port().to_be_bytes(),
        &local.ip().octets(),
        &[0; 12],
        &remote.ip().octets(),
        &[0; 12],
        // Any interface, no cookie.
        &[0; 4],
        &[0xff; 8],
    ];
    let diag = socket(AF_NETLINK, SocketType::DGRAM, Some(NETLINK_SOCK_DIAG)).ok()?;
    send(&diag, &request.concat(), SendFlags::empty()).ok()?;
    let mut reply = [0; 512];
    recv(&diag, &mut reply, RecvFlags::DONTWAIT).ok()?;
    let inode = u32::from_ne_bytes(*reply[INODE_OFFSET..].first_chunk()?);
    (reply[4..6] == SOCK_DIAG_BY_FAMILY.to_ne_bytes() && inode != 0).then_some(inode.into())
}

/// The inode of the connection's socket, in the text of `/proc/net/tcp`. Connections to different ends share
/// a local port, and closed ones stay in the table for a minute: both addresses must match.
fn inode_of(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let ends = format!("{} {} ", proc_net_address(local)?, proc_net_address(remote)?);
    let inodes = table.split(&ends).skip(1).map(|rest| rest.split_whitespace().nth(6)?.parse().ok());
    inodes.flatten().find(|inode| *inode != 0)
}

/// Formats an address as `/proc/net/tcp` does on a little-endian machine.
fn proc_net_address(address: SocketAddr) -> Option<String> {
    let IpAddr::V4(ip) = address.ip() else { return None };
    Some(format!("{:08X}:{:04X}", u32::from_le_bytes(ip.octets()), address.port()))
}

/// Whether the process has the socket among its open files.
fn holds(process: u32, inode: u64) -> bool {
    let name = format!("socket:[{inode}]");
    let Ok(files) = fs::read_dir(format!("/proc/{process}/fd")) else { return false };
    files
        .flatten()
        .any(|file| fs::read_link(file.path()).is_ok_and(|target| target.as_os_str() == name.as_str()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[test]
    fn the_owner_of_a_real_connection_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let stream = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (local, remote) = (stream.local_addr().unwrap(), stream.peer_addr().unwrap());
        assert_eq!(owner(&[None, Some(std::process::id())], local, remote), Some(1));
    }

    #[test]
    fn a_connection_is_found_by_both_its_ends() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n   \
             0: 0100007F:9C40 0100007F:1DB0 06 00000000:00000000 03:00000000 00000000     0        0 0 3 0\n   \
             1: 0100007F:9C41 0100007F:1DB0 01 00000000:00000000 00:00000000 00000000     0        0 4711 1 0 100 0 0\n   \
             2: 0100007F:9C41 0100007F:1DB2 01 00000000:00000000 00:00000000 00000000     0        0 4712 1 0 100 0 0\n";
        let local = |port| SocketAddr::from(([127, 0, 0, 1], port));
        let of = |from, to| inode_of(table, local(from), local(to));
        assert_eq!(of(40_000, 7_600), None, "one that is closed already is nobody's");
        assert_eq!(of(40_001, 7_600), Some(4_711));
        assert_eq!(of(40_001, 7_602), Some(4_712), "another connection has the same port at this end");
        assert_eq!(of(40_001, 7_603), None);
    }
}
