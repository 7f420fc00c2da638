//! Which process has a connection, by the system's own tables (Linux).

use std::fs;
use std::net::{IpAddr, SocketAddr};

/// The place of the process that has the TCP connection from `local` to `remote`. Blocks: after other tests the table has
/// tens of thousands of closed connections.
pub(super) fn owner(processes: &[Option<u32>], local: SocketAddr, remote: SocketAddr) -> Option<usize> {
    let inode = inode_of(&fs::read_to_string("/proc/net/tcp").ok()?, local, remote)?;
    processes.iter().position(|process| process.is_some_and(|process| holds(process, inode)))
}

/// The inode of the connection's socket, in the text of `/proc/net/tcp`. Connections to different ends share a local port, and
/// closed ones stay in the table for a minute: both ends have to be the ones that are looked for.
fn inode_of(table: &str, local: SocketAddr, remote: SocketAddr) -> Option<u64> {
    let ends = format!("{} {} ", written(local)?, written(remote)?);
    let inodes = table.split(&ends).skip(1).map(|rest| rest.split_whitespace().nth(6)?.parse().ok());
    inodes.flatten().find(|inode| *inode != 0)
}

/// As the machine's own number, which on every machine that Linux tests run on has the last byte first.
fn written(address: SocketAddr) -> Option<String> {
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
