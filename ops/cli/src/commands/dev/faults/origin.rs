//! Finds the node that has opened a connection, by the owner of its socket in `/proc`. That also works with TLS.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

/// A table of sockets may skip a row if it changes while it is read.
const ATTEMPTS: usize = 3;

/// The latest reading of the tables. A reading takes tens of milliseconds, so all lookups that wait for it share it.
/// Otherwise the nodes' attempts to reach an isolated one would delay every new connection on a busy machine.
static SOCKETS: Mutex<Option<Sockets>> = Mutex::new(None);

/// The open sockets of this machine.
struct Sockets {
    /// The time at which their reading began.
    began: Instant,
    /// Their inodes by local and remote port.
    inodes: BTreeMap<(u16, u16), u64>,
}

/// The process at the other end of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    Node(u64),
    /// Another process of this machine.
    Other,
    /// A process of another machine, or one that has closed its socket.
    Unknown,
}

/// Whether this system shows the owners of sockets.
pub fn is_available() -> bool {
    std::path::Path::new("/proc/self/net/tcp").exists()
}

/// Returns the owner of the connection from `remote` to `local`. `nodes` are ids and pids. Blocks for milliseconds.
pub fn find(remote: SocketAddr, local: SocketAddr, nodes: &[(u64, u32)]) -> Origin {
    let ports = (remote.port(), local.port());
    let Some(inode) = (0..ATTEMPTS).find_map(|_| current_inode(ports)) else { return Origin::Unknown };
    let socket = format!("socket:[{inode}]");
    let owns = |pid: u32| {
        let mut descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors
            .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|to| to.as_os_str() == socket.as_str()))
    };
    nodes.iter().find(|(_, pid)| owns(*pid)).map_or(Origin::Other, |(id, _)| Origin::Node(*id))
}

/// Finds a socket in a reading that begins after this call.
fn current_inode(ports: (u16, u16)) -> Option<u64> {
    let asked = Instant::now();
    let mut sockets = SOCKETS.lock().unwrap_or_else(PoisonError::into_inner);
    sockets.take_if(|sockets| sockets.began < asked);
    sockets.get_or_insert_with(Sockets::read).inodes.get(&ports).copied()
}

impl Sockets {
    fn read() -> Sockets {
        let began = Instant::now();
        let mut inodes = BTreeMap::new();
        for path in ["/proc/self/net/tcp", "/proc/self/net/tcp6"] {
            let table = std::fs::read_to_string(path).unwrap_or_default();
            inodes.extend(table.lines().filter_map(open_socket));
        }
        Sockets { began, inodes }
    }
}

/// Returns the ports and the inode in a row of proc_net(5). A closed socket has inode 0.
fn open_socket(row: &str) -> Option<((u16, u16), u64)> {
    let mut columns = row.split_ascii_whitespace().skip(1);
    let local = port_in(columns.next()?)?;
    let remote = port_in(columns.next()?)?;
    let inode = columns.nth(6)?.parse().ok().filter(|inode| *inode != 0)?;
    Some(((local, remote), inode))
}

fn port_in(address: &str) -> Option<u16> {
    let (_, port) = address.rsplit_once(':')?;
    u16::from_str_radix(port, 16).ok()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;
    use std::net::{TcpListener, TcpStream};

    #[test]
    fn a_connection_belongs_to_the_process_that_has_its_socket() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let remote = client.local_addr().unwrap();
        let local = client.peer_addr().unwrap();
        assert_eq!(find(remote, local, &[(7, std::process::id())]), Origin::Node(7));
        assert_eq!(find(remote, local, &[]), Origin::Other);
        assert_eq!(find(local, local, &[(7, std::process::id())]), Origin::Unknown);
    }
}
