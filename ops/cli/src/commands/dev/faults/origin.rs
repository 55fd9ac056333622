//! Finds the node that has opened a connection, by the owner of its socket in `/proc`. That also works with TLS.

use super::socket_query;
use std::net::SocketAddr;

/// A table of sockets may skip a row if it changes while it is read.
const ATTEMPTS: usize = 3;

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
    let inode = if socket_query::is_available() {
        socket_query::inode(remote, local)
    } else {
        inode_in_tables(remote, local)
    };
    let Some(inode) = inode else { return Origin::Unknown };
    let socket = format!("socket:[{inode}]");
    let owns = |pid: u32| {
        let mut descriptors = std::fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
        descriptors
            .any(|entry| std::fs::read_link(entry.path()).is_ok_and(|to| to.as_os_str() == socket.as_str()))
    };
    nodes.iter().find(|(_, pid)| owns(*pid)).map_or(Origin::Other, |(id, _)| Origin::Node(*id))
}

fn inode_in_tables(from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let mut tables = ["/proc/self/net/tcp", "/proc/self/net/tcp6"].into_iter().cycle().take(2 * ATTEMPTS);
    tables.find_map(|table| inode_in(&std::fs::read_to_string(table).ok()?, from, to))
}

/// Finds an open socket in a table of proc_net(5), by its ports. A closed one has inode 0.
fn inode_in(table: &str, from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let from = format!(":{:04X}", from.port());
    let to = format!(":{:04X}", to.port());
    table.lines().find_map(|line| {
        let mut columns = line.split_whitespace().skip(1);
        let is_it = columns.next()?.ends_with(&from) && columns.next()?.ends_with(&to);
        columns.nth(6).filter(|_| is_it)?.parse().ok().filter(|inode| *inode != 0)
    })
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
        if socket_query::is_available() {
            assert_eq!(socket_query::inode(remote, local), inode_in_tables(remote, local));
        }
    }
}
