//! Asks Linux for one TCP socket by its addresses, with sock_diag(7).
//!
//! That takes microseconds. Reading the table of all sockets in `/proc` takes a thousand times as long, so on a busy
//! machine the nodes' attempts to reach an isolated one would starve the connections of clients.

use socket2::{Domain, Protocol, Socket, Type};
use std::io::Read;
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::sync::LazyLock;

// The numbers of Linux's headers. `libc` has them only on that system, and elsewhere the socket cannot be opened.
const AF_INET: u8 = 2;
const AF_INET6: u8 = 10;
const AF_NETLINK: i32 = 16;
const IPPROTO_TCP: u8 = 6;
const NETLINK_SOCK_DIAG: i32 = 4;
const NLM_F_REQUEST: u16 = 1;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const TCP_LISTEN: u8 = 10;
const INET_DIAG_NOCOOKIE: u32 = u32::MAX;

/// Size of `nlmsghdr`.
const HEADER_BYTES: usize = 16;
/// Position of `nlmsg_type` in a response.
const TYPE_AT: usize = 4;
/// Position of `idiag_state` in a response.
const STATE_AT: usize = HEADER_BYTES + 1;
/// Position of `idiag_inode` in a response.
const INODE_AT: usize = HEADER_BYTES + 68;

/// Whether the kernel supports such queries. Some sandboxes do not.
pub fn is_available() -> bool {
    static IS_AVAILABLE: LazyLock<bool> = LazyLock::new(|| own_inode().is_some());
    *IS_AVAILABLE
}

fn own_inode() -> Option<u64> {
    let listener = TcpListener::bind("127.0.0.1:0").ok()?;
    let stream = TcpStream::connect(listener.local_addr().ok()?).ok()?;
    inode(stream.local_addr().ok()?, stream.peer_addr().ok()?)
}

/// Returns the inode of the socket at `from` that is connected to `to`, if it is open and on this machine.
pub fn inode(from: SocketAddr, to: SocketAddr) -> Option<u64> {
    let protocol = Protocol::from(NETLINK_SOCK_DIAG);
    let mut socket = Socket::new(Domain::from(AF_NETLINK), Type::DGRAM, Some(protocol)).ok()?;
    // The kernel has responded when `send` returns.
    socket.set_nonblocking(true).ok()?;
    socket.send(&request(from, to)).ok()?;
    let mut buffer = [0; 1024];
    let length = socket.read(&mut buffer).ok()?;
    let response = &buffer[..length];
    let kind = u16::from_ne_bytes(*response.get(TYPE_AT..)?.first_chunk()?);
    // Without such a connection, the kernel reports an error, or a listener at `from`.
    if kind != SOCK_DIAG_BY_FAMILY || *response.get(STATE_AT)? == TCP_LISTEN {
        return None;
    }
    let inode = u32::from_ne_bytes(*response.get(INODE_AT..)?.first_chunk()?);
    // A closed socket has inode 0.
    Some(u64::from(inode)).filter(|inode| *inode != 0)
}

/// Encodes `nlmsghdr` and `inet_diag_req_v2`.
fn request(from: SocketAddr, to: SocketAddr) -> Vec<u8> {
    let family = if from.ip().to_canonical().is_ipv4() { AF_INET } else { AF_INET6 };
    let all_states = u32::MAX;
    let any_interface = 0u32;
    let mut body = vec![family, IPPROTO_TCP, 0, 0];
    body.extend(all_states.to_ne_bytes());
    body.extend(from.port().to_be_bytes());
    body.extend(to.port().to_be_bytes());
    body.extend(padded(from.ip()));
    body.extend(padded(to.ip()));
    body.extend(any_interface.to_ne_bytes());
    body.extend([INET_DIAG_NOCOOKIE.to_ne_bytes(); 2].as_flattened());

    let length = (HEADER_BYTES + body.len()) as u32;
    let mut request = Vec::from(length.to_ne_bytes());
    request.extend(SOCK_DIAG_BY_FAMILY.to_ne_bytes());
    request.extend(NLM_F_REQUEST.to_ne_bytes());
    // The sequence number and the sender's id stay 0.
    request.resize(HEADER_BYTES, 0);
    request.extend(body);
    request
}

fn padded(address: IpAddr) -> [u8; 16] {
    match address.to_canonical() {
        IpAddr::V4(address) => {
            let mut bytes = [0; 16];
            bytes[..4].copy_from_slice(&address.octets());
            bytes
        }
        IpAddr::V6(address) => address.octets(),
    }
}
