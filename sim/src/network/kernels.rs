//! The kernels of all hosts, which `turmoil-net` simulates: sockets, buffers and the state machine of TCP.
//!
//! The crate keeps them in a thread-local variable, and each socket call acts on the kernel that is current.
//! This module hides both facts.
//!
//! The crate cannot add a kernel later, and each one costs time in every step, even without sockets. So there
//! are few, and the hosts of a large world share them. Addresses keep the hosts apart:
//!
//! | Address | Use |
//! |---|---|
//! | `192.168.x.y` | a host as processes see it |
//! | `10.0.x.y` | a host inside its kernel; its listeners are bound to it |
//! | `10.1.0.k` | the source of all connections that a kernel opens |
//! | `11.x.y.z` | a peer as a kernel sees it; it names the local host and the remote one |
//!
//! No kernel owns the address of a peer, so all segments pass the links, including those within one host.

use std::cell::{Cell, RefCell};
use std::mem::ManuallyDrop;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;
use turmoil_net::{EnterGuard, HostId, KernelConfig, Net, Packet, TcpFlags, TcpSegment, Transport};

/// Most hosts of a network.
pub const HOSTS_MAX: usize = 1024;

pub const KERNELS: usize = 16;

/// Most writes fit into one packet of this size, and large ones can still arrive in part.
const MTU: u32 = 9000;

/// Unread bytes that a kernel accepts for one socket.
pub const RECEIVE_BUFFER: usize = 256 << 10;

/// Time after which a kernel repeats a segment without acknowledgement: the minimum of Linux.
const RETRANSMISSION: Duration = Duration::from_millis(200);

const PUBLIC: Ipv4Addr = Ipv4Addr::new(192, 168, 0, 1);
const LISTENING: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 1);
const OPENING: Ipv4Addr = Ipv4Addr::new(10, 1, 0, 1);
const PEER: Ipv4Addr = Ipv4Addr::new(11, 0, 0, 0);

thread_local! {
    /// Number of the newest network of this thread.
    static NEWEST: Cell<u64> = const { Cell::new(0) };
    /// Not dropped with the thread, because the guard's destructor needs a variable that may be gone by then.
    static GUARD: ManuallyDrop<RefCell<Option<EnterGuard>>> = const { ManuallyDrop::new(RefCell::new(None)) };
}

/// A port of a host.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Endpoint {
    pub host: usize,
    pub port: u16,
}

impl Endpoint {
    /// The address by which processes know it.
    pub fn address(self) -> SocketAddr {
        SocketAddr::new(nth(PUBLIC, self.host), self.port)
    }

    /// The address to which its kernel binds a listener.
    pub fn listening_address(self) -> SocketAddr {
        SocketAddr::new(nth(LISTENING, self.host), self.port)
    }

    /// The address by which the kernel of `host` knows it.
    pub fn peer_address(self, host: usize) -> SocketAddr {
        SocketAddr::new(nth(PEER, host * HOSTS_MAX + self.host), self.port)
    }
}

fn nth(first: Ipv4Addr, number: usize) -> IpAddr {
    Ipv4Addr::from_bits(first.to_bits() + number as u32).into()
}

/// One direction of a connection. It also names the end that sends in this direction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Route {
    pub from: Endpoint,
    pub to: Endpoint,
}

impl Route {
    /// The route of a kernel's socket. `peer`: see [`Endpoint::peer_address`].
    pub fn of(local_port: u16, peer: SocketAddr) -> Route {
        let IpAddr::V4(ip) = peer.ip() else { unreachable!("hosts have IPv4 addresses") };
        let hosts = (ip.to_bits() - PEER.to_bits()) as usize;
        let from = Endpoint { host: hosts / HOSTS_MAX, port: local_port };
        Route { from, to: Endpoint { host: hosts % HOSTS_MAX, port: peer.port() } }
    }

    pub fn back(self) -> Route {
        Route { from: self.to, to: self.from }
    }
}

/// A TCP segment between two hosts.
pub struct Segment {
    pub route: Route,
    pub tcp: TcpSegment,
}

impl Segment {
    pub fn acknowledgement(route: Route, next: u32) -> Segment {
        Segment::empty(route, TcpFlags { ack: true, ..TcpFlags::default() }, next)
    }

    pub fn reset(route: Route) -> Segment {
        Segment::empty(route, TcpFlags { rst: true, ..TcpFlags::default() }, 0)
    }

    fn empty(route: Route, flags: TcpFlags, ack: u32) -> Segment {
        let src_port = route.from.port;
        let dst_port = route.to.port;
        let payload = bytes::Bytes::new();
        Segment {
            route,
            tcp: TcpSegment { src_port, dst_port, seq: 0, ack, flags, window: u16::MAX, payload },
        }
    }

    /// Number of sequence numbers that it takes: one for each byte, and one for SYN or FIN.
    pub fn length(&self) -> u32 {
        self.tcp.payload.len() as u32 + u32::from(self.tcp.flags.syn) + u32::from(self.tcp.flags.fin)
    }

    /// Whether all its sequence numbers are before `next`. They wrap around (RFC 9293, section 3.4).
    pub fn ends_by(&self, next: u32) -> bool {
        next.wrapping_sub(self.end()).cast_signed() >= 0
    }

    /// The sequence number after its last one.
    pub fn end(&self) -> u32 {
        self.tcp.seq.wrapping_add(self.length())
    }

    pub fn is_reset(&self) -> bool {
        self.tcp.flags.rst
    }

    /// Whether it carries nothing but an acknowledgement.
    pub fn is_acknowledgement(&self) -> bool {
        self.length() == 0 && !self.is_reset()
    }
}

/// The kernels of one network. They exist until this value is dropped or the thread creates others.
pub struct Kernels {
    network: u64,
    ids: Vec<HostId>,
    packets: Vec<Packet>,
}

impl Kernels {
    /// `step`: usual time between two calls of [`Kernels::collect`], which are the only clock of a kernel.
    pub fn new(step: Duration) -> Kernels {
        let config = KernelConfig::default()
            .mtu(MTU)
            .recv_buf_cap(RECEIVE_BUFFER)
            .retx_threshold(RETRANSMISSION.div_duration_f64(step).max(3.0) as u32)
            // A kernel never gives up, so only a deadline of the process ends a silent connection.
            .retx_max(u32::MAX);
        let mut net = Net::with_config(config);
        let add_kernel = |kernel| {
            let hosts = (kernel..HOSTS_MAX).step_by(KERNELS).map(|host| nth(LISTENING, host));
            // A kernel opens connections from its first address.
            net.add_host([nth(OPENING, kernel)].into_iter().chain(hosts).collect::<Vec<_>>())
        };
        let ids = (0..KERNELS).map(add_kernel).collect();
        // A thread has room for one network, and a leaked socket may keep the last one alive.
        end_newest();
        GUARD.with(|guard| guard.replace(Some(net.enter())));
        Kernels { network: NEWEST.get(), ids, packets: Vec::new() }
    }

    pub fn exist(&self) -> bool {
        self.network == NEWEST.get()
    }

    /// Takes the segments that the kernels want to send.
    pub fn collect(&mut self) -> Vec<Segment> {
        with_guard(self.network, |guard| guard.egress_all(&mut self.packets));
        let segment = |Packet { dst, payload, .. }| {
            let Transport::Tcp(tcp) = payload else { unreachable!("hosts have only TCP sockets") };
            Segment { route: Route::of(tcp.src_port, SocketAddr::new(dst, tcp.dst_port)), tcp }
        };
        self.packets.drain(..).map(segment).collect()
    }

    /// Hands a segment to the kernel of its receiver. `to_opener`: the receiver has opened the connection.
    pub fn deliver(&self, Segment { route: Route { from, to }, tcp }: Segment, to_opener: bool) {
        let src = from.peer_address(to.host).ip();
        let dst = if to_opener { nth(OPENING, to.host % KERNELS) } else { nth(LISTENING, to.host) };
        let packet = Packet { src, dst, ttl: 64, payload: Transport::Tcp(tcp) };
        with_guard(self.network, |guard| guard.deliver(packet));
    }

    /// Ties a socket, or a future that creates one, to the kernel of `host`.
    pub fn own<T>(&self, host: usize, value: T) -> KernelHandle<T> {
        KernelHandle { value: Some(value), network: self.network, kernel: self.ids[host % KERNELS] }
    }

    /// Number of sockets in the kernel of `host`.
    #[cfg(test)]
    pub fn sockets(&self, host: usize) -> usize {
        turmoil_net::netstat(nth(LISTENING, host)).entries.len()
    }
}

impl Drop for Kernels {
    fn drop(&mut self) {
        if self.exist() {
            end_newest();
        }
    }
}

fn end_newest() {
    NEWEST.set(NEWEST.get() + 1);
    drop(GUARD.with(|guard| guard.take()));
}

fn with_guard(network: u64, call: impl FnOnce(&EnterGuard)) {
    assert!(
        network == NEWEST.get(),
        "this simulated world has ended, because its thread has created another one; give each world that is \
         still needed its own thread"
    );
    GUARD.with(|guard| call(guard.borrow().as_ref().expect("the newest network has a guard")));
}

/// A value of `turmoil-net` that acts on the kernel of its own host, whichever task uses or drops it.
pub struct KernelHandle<T> {
    /// `None` only in the destructor.
    value: Option<T>,
    network: u64,
    kernel: HostId,
}

impl<T> KernelHandle<T> {
    /// Makes its kernel the current one, and returns the value for a call.
    pub fn enter(&mut self) -> &mut T {
        with_guard(self.network, |guard| guard.set_current(self.kernel));
        self.value.as_mut().expect("it is not dropped")
    }
}

impl<T> Drop for KernelHandle<T> {
    fn drop(&mut self) {
        if self.network == NEWEST.get() {
            self.enter();
            self.value = None;
        } else {
            // Its destructor would close a socket of another network.
            std::mem::forget(self.value.take());
        }
    }
}
