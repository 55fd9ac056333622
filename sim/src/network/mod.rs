//! The simulated network: TCP between hosts, over links that delay, hold or lose segments.
//!
//! ```text
//!   process ─ stream ─ kernels (turmoil-net) ─ tcp (additions) ─ links (faults) ─ tcp ─ kernels ─ …
//! ```
//!
//! A kernel works while the process of its host is paused or dead: it accepts connections, acknowledges and
//! buffers data, and sends what was written. After a loss, nothing later of the same direction arrives and
//! neither end is told, unless [connections recover](Network::let_connections_recover).
//!
//! A network belongs to the thread that created it, and ends when that thread creates the next one.
//!
//! A segment has at most 9000 bytes, and is retransmitted after 200 ms. A connection has at most 64 KiB in flight. A
//! hold drops retransmissions, so a long one takes no more memory.

mod kernels;
mod links;
mod stream;
mod tcp;
#[cfg(test)]
mod tests;

pub use stream::{ReadHalf, Stream, WriteHalf};

use crate::seeds::Seed;
use futures::FutureExt;
use kernels::{Endpoint, HOSTS_MAX, KernelHandle, Kernels};
use links::{LinkQuality, LinkState, Links};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tcp::Tcp;
use turmoil_net::shim::tokio::net::{TcpListener, TcpStream};

/// Time after which a kernel gives up connecting to an address that no host has.
const VACANT_TIMEOUT: Duration = Duration::from_secs(60);

/// Clones share the same network.
#[derive(Clone)]
pub struct Network(Arc<Mutex<Inner>>);

struct Inner {
    links: Links,
    usual: LinkQuality,
    hosts: BTreeMap<String, usize>,
    /// By the host that resolves a name and the host with that name: the host that it reaches instead, if any.
    stale_names: BTreeMap<(usize, usize), Option<usize>>,
}

impl Network {
    /// Creates a network that advances in steps of a millisecond.
    ///
    /// `usual_latency`: shortest and longest latency without faults, in whole milliseconds.
    pub fn new(seed: Seed, usual_latency: (Duration, Duration)) -> Network {
        Network::with_step(seed, usual_latency, Duration::from_millis(1))
    }

    /// `step`: time between two calls of [`Network::advance`].
    pub fn with_step(seed: Seed, (shortest, longest): (Duration, Duration), step: Duration) -> Network {
        let links = Links::new(Tcp::new(Kernels::new(step)), seed.rng());
        let usual = LinkQuality::new(shortest, longest, 0.0);
        Network(Arc::new(Mutex::new(Inner {
            links,
            usual,
            hosts: BTreeMap::new(),
            stale_names: BTreeMap::new(),
        })))
    }

    /// Connects a new host with all others.
    ///
    /// # Panics
    /// If there is a host of this name, or there are 1024 hosts.
    pub fn add_host(&self, name: &str) -> Interface {
        let inner = &mut *self.0.lock();
        let host = inner.hosts.len();
        assert!(host < HOSTS_MAX, "cannot add {name}: a simulated network has at most {HOSTS_MAX} hosts");
        let before = inner.hosts.insert(name.to_owned(), host);
        assert!(before.is_none(), "there is a host {name} already");
        inner.links.add_host(inner.usual);
        Interface { network: self.clone(), host }
    }

    /// Sends what the hosts have written, advances the time, and delivers all segments that arrive until
    /// `now_us`.
    pub fn advance(&self, now_us: u64) {
        self.0.lock().links.advance(now_us);
    }

    /// Lets retransmission make up for the segments that are lost from now on. Data that was sent into a cut
    /// then arrives after the cut.
    pub fn let_connections_recover(&self) {
        self.0.lock().links.connections_recover = true;
    }

    /// Exempts what this host sends from [`Network::let_connections_recover`].
    pub fn keep_losses_final(&self, host: &str) {
        self.change(host, host, |links, host, _| links.final_losses.extend([host]));
    }

    /// Loses everything that `from` has in flight to `to`, and everything that it sends there from now on.
    pub fn cut(&self, from: &str, to: &str) {
        self.change(from, to, |links, from, to| links.set_state(from, to, LinkState::Cut));
    }

    /// Loses everything that `from` sends to `to` on connections that it has opened, from now on.
    pub fn filter(&self, from: &str, to: &str) {
        self.change(from, to, |links, from, to| links.set_state(from, to, LinkState::Filtered));
    }

    /// Delays all segments between the two hosts until the link is [open](Network::open).
    pub fn hold(&self, one: &str, other: &str) {
        self.change_both(one, other, |links, from, to| links.set_state(from, to, LinkState::Held));
    }

    /// Ends [`Network::cut`], [`Network::filter`] and [`Network::hold`] in both directions. Held segments
    /// arrive in the next step.
    pub fn open(&self, one: &str, other: &str) {
        self.change_both(one, other, |links, from, to| links.set_state(from, to, LinkState::Open));
    }

    /// Sets the latency between two hosts, in whole milliseconds, and the share of segments that are lost.
    pub fn set_link(&self, one: &str, other: &str, shortest: Duration, longest: Duration, loss: f64) {
        let quality = LinkQuality::new(shortest, longest, loss);
        self.change_both(one, other, |links, from, to| links.set_quality(from, to, quality));
    }

    /// Lets the connections that `resolver` opens to `name` reach the host `instead`, as with a stale entry in its DNS
    /// cache. `None`: they get no response. Open connections stay as they are.
    pub fn misdirect(&self, resolver: &str, name: &str, instead: Option<&str>) {
        let inner = &mut *self.0.lock();
        let entry = (inner.hosts[resolver], inner.hosts[name]);
        inner.stale_names.insert(entry, instead.map(|host| inner.hosts[host]));
    }

    /// Ends [`Network::misdirect`] for all names.
    pub fn refresh_names(&self, resolver: &str) {
        let inner = &mut *self.0.lock();
        let resolver = inner.hosts[resolver];
        inner.stale_names.retain(|(host, _), _| *host != resolver);
    }

    fn change(&self, from: &str, to: &str, change: impl FnOnce(&mut Links, usize, usize)) {
        let mut inner = self.0.lock();
        let index = |name: &str| inner.hosts.get(name).copied().unwrap_or_else(|| panic!("no host {name}"));
        let from = index(from);
        let to = index(to);
        change(inner.links.flushed(), from, to);
    }

    fn change_both(&self, one: &str, other: &str, change: impl Fn(&mut Links, usize, usize)) {
        self.change(one, other, |links, one, other| {
            change(links, one, other);
            change(links, other, one);
        });
    }
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Network")
    }
}

/// A host's access to the network. Clones belong to the same host.
#[derive(Clone, Debug)]
pub struct Interface {
    network: Network,
    host: usize,
}

impl Interface {
    /// Opens a connection to `host:port`. Waits for a minute if the link is cut, so callers need a deadline.
    ///
    /// # Errors
    /// `NotFound` if there is no such host, `ConnectionRefused` if it does not listen on this port.
    pub async fn connect(&self, address: &str) -> io::Result<Stream> {
        let Some(mut target) = self.resolve(address) else {
            // A name lookup takes time. Without this, a caller that retries at once would stop the clock.
            tokio::time::sleep(Duration::from_millis(1)).await;
            let unknown = format!("no host has the address {address}");
            return Err(io::Error::new(io::ErrorKind::NotFound, unknown));
        };
        let stale = self.network.0.lock().stale_names.get(&(self.host, target.host)).copied();
        match stale {
            Some(Some(host)) => target.host = host,
            Some(None) => {
                tokio::time::sleep(VACANT_TIMEOUT).await;
                return Err(io::Error::new(io::ErrorKind::TimedOut, format!("cannot connect to {address}")));
            }
            None => {}
        }
        let mut connecting = self.own(Box::pin(TcpStream::connect(target.peer_address(self.host))));
        match poll_fn(|cx| connecting.enter().poll_unpin(cx)).await {
            Ok(tcp) => Ok(Stream::new(self, tcp)),
            Err(error) => Err(io::Error::new(error.kind(), format!("cannot connect to {address}: {error}"))),
        }
    }

    /// Listens on the port of `address`, for connections to any name of this host. Port 0 selects a free one.
    ///
    /// # Errors
    /// `AddrInUse` if a process of this host uses the port, `InvalidInput` if there is no port in `address`.
    pub fn listen(&self, address: &str) -> io::Result<Listener> {
        let port = address.rsplit_once(':').and_then(|(_, port)| port.parse().ok());
        let port: u16 = port.ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidInput, format!("{address} is not HOST:PORT"))
        })?;
        let local = Endpoint { host: self.host, port };
        let bind = || {
            let mut binding = self.own(Box::pin(TcpListener::bind(local.listening_address())));
            binding.enter().now_or_never().expect("binding does not wait")
        };
        let bound = bind().or_else(|_| {
            self.free_port(local);
            bind()
        });
        let mut tcp =
            self.own(bound.map_err(|error| io::Error::new(error.kind(), format!("port {port} is in use")))?);
        let address = SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), tcp.enter().local_addr()?.port());
        Ok(Listener { tcp: Mutex::new(tcp), address, interface: self.clone() })
    }

    /// Holds back everything that this host sends on the connections that it has open now, even after it has
    /// closed them. New connections work.
    pub fn hold_connections(&self) {
        self.network.0.lock().links.flushed().hold_connections(self.host);
    }

    /// Sends what [`Interface::hold_connections`] has held back.
    pub fn release_connections(&self) {
        self.network.0.lock().links.flushed().release_connections(self.host);
    }

    /// Makes the kernel forget all connections without a FIN, as a power loss does; call it before the process
    /// is dropped. A peer learns of it from the reset in response to its next segment.
    pub fn forget_connections(&self) {
        let mut inner = self.network.0.lock();
        let tcp = &mut inner.links.flushed().tcp;
        for route in tcp.ends_of(self.host).map(|(route, _)| route).collect::<Vec<_>>() {
            tcp.reset(route);
        }
    }

    /// Whether [`Network::misdirect`] applies to this host.
    pub fn has_stale_names(&self) -> bool {
        self.network.0.lock().stale_names.keys().any(|(resolver, _)| *resolver == self.host)
    }

    fn free_port(&self, port: Endpoint) {
        let links = &mut self.network.0.lock().links;
        links.flush();
        links.tcp.free_port(port);
        links.flush();
    }

    fn resolve(&self, address: &str) -> Option<Endpoint> {
        let (name, port) = address.rsplit_once(':')?;
        let port = port.parse().ok()?;
        let hosts = &self.network.0.lock().hosts;
        let host = match (hosts.get(name), name.parse::<IpAddr>()) {
            (Some(host), _) => *host,
            (None, Ok(ip)) if ip.is_loopback() => self.host,
            (None, Ok(ip)) => (0..hosts.len()).find(|&host| Endpoint { host, port }.address().ip() == ip)?,
            (None, Err(_)) => (name == "localhost").then_some(self.host)?,
        };
        Some(Endpoint { host, port })
    }

    fn own<T>(&self, value: T) -> KernelHandle<T> {
        self.network.0.lock().links.tcp.kernels.own(self.host, value)
    }
}

/// A port on which a host accepts connections. Dropping it closes the port.
pub struct Listener {
    tcp: Mutex<KernelHandle<TcpListener>>,
    address: SocketAddr,
    interface: Interface,
}

impl Listener {
    /// Returns the next connection and its remote address.
    pub async fn accept(&self) -> (Stream, SocketAddr) {
        let accepted = poll_fn(|cx| self.tcp.lock().enter().poll_accept(cx)).await;
        let (tcp, _) = accepted.expect("the socket listens as long as this value exists");
        let stream = Stream::new(&self.interface, tcp);
        let remote = stream.peer();
        (stream, remote)
    }

    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }
}

impl fmt::Debug for Listener {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Listener({})", self.address)
    }
}
