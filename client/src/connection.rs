//! One HTTP/2 channel for each broker address, opened through the connector.
//!
//! A name may lead to another node for a while, when nodes have restarted with other IP addresses. So each call names the
//! node that advertises the address. If another one responds, the channel is replaced, which resolves the name again.

use crate::error::{Error, Result};
use crate::login::{ConnectionDiagnosis, ExpectedCluster, Login};
use crate::tls::{self, TlsClient};
use crate::watchdog::Watchdog;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use strandline_wire::v1::strandline_client::StrandlineClient;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::runtime::{self, Handle};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::transport::{Endpoint, Uri};

/// A byte stream as a [`Connector`] returns it. Implemented for all suitable types.
pub trait Io: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Io for T {}

/// A function that opens a byte stream to an address of the form `host:port`. The default is
/// [`tcp_connector`]. Tests and simulations supply their own with
/// [`ClientBuilder::connector`](crate::ClientBuilder::connector).
pub type Connector = Arc<dyn Fn(String) -> BoxFuture<'static, io::Result<Box<dyn Io>>> + Send + Sync>;

/// Returns a connector for TCP connections with `TCP_NODELAY`.
pub fn tcp_connector() -> Connector {
    Arc::new(|address| {
        Box::pin(async move {
            // This is the only place where the client opens a socket; everything else uses a `Connector`.
            #[allow(clippy::disallowed_methods)]
            let stream = tokio::net::TcpStream::connect(&address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Io>)
        })
    })
}

/// The HTTP/2 channel to one broker, which adds the login to each call.
pub(crate) use crate::login::AuthorizedChannel as Channel;

pub(crate) type Wire = StrandlineClient<Channel>;

/// The gRPC client of a broker, and its channel.
#[derive(Clone)]
pub(crate) struct Connection {
    pub(crate) wire: Wire,
    pub(crate) channel: Channel,
}

impl Connection {
    pub(crate) fn new(channel: Channel) -> Self {
        let wire = StrandlineClient::new(channel.clone())
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        Connection { wire, channel }
    }
}

/// Number of bytes that a broker may send on one stream before the client has read any. The response to a fetch
/// should fit.
const STREAM_WINDOW_BYTES: u32 = 4 << 20;
const CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Fewer, larger DATA frames are cheaper than the default ones of 16 KiB.
const FRAME_BYTES: u32 = 1 << 20;
/// Interval between pings. They detect a broker that is gone although its socket does not show it.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum size of a response. A single batch may exceed a fetch's `max_bytes`.
pub(crate) const MAX_MESSAGE_BYTES: usize = 128 << 20;
/// Shortest life of a channel that leads to the wrong node. The address may stay wrong, or the metadata be outdated.
const MISDIRECTED_LIFETIME: Duration = Duration::from_millis(500);

/// The channels, by address. A channel reconnects when it is used after a loss.
pub(crate) struct Pool {
    connector: Connector,
    /// `None` for plain connections.
    tls: Option<Arc<TlsClient>>,
    login: Option<Arc<Login>>,
    cluster: ExpectedCluster,
    /// Whether the first connection to another machine is worth a warning: it carries the login, and nothing
    /// encrypts it.
    exposes_login: AtomicBool,
    connect_timeout: Duration,
    user_agent: String,
    /// One entry for each runtime that uses the client, which is rarely more than one.
    channels: Mutex<Vec<Channels>>,
}

/// The channels of one runtime. They work only while that runtime runs: it may have ended, or it may be a
/// current-thread runtime outside of `block_on`.
struct Channels {
    runtime: runtime::Id,
    /// The other end is held by a task of that runtime, and closes when the runtime ends.
    alive: oneshot::Sender<()>,
    by_address: BTreeMap<Arc<str>, PooledChannel>,
    /// Held during a lookup of metadata. Each runtime has its own, because the tasks of an idle one stand still.
    lookup_lock: Arc<tokio::sync::Mutex<()>>,
}

struct PooledChannel {
    channel: Channel,
    created: Instant,
}

impl PooledChannel {
    fn is_usable(&self) -> bool {
        !self.channel.is_misdirected() || self.created.elapsed() < MISDIRECTED_LIFETIME
    }
}

impl Channels {
    /// Returns the channels of the current runtime.
    fn current(all: &mut Vec<Channels>) -> Result<&mut Channels> {
        let runtime = current_runtime()?;
        // A new runtime may have the id of one that has ended.
        let is_current = |known: &Channels| known.runtime == runtime.id() && !known.alive.is_closed();
        let at = match all.iter().position(is_current) {
            Some(at) => at,
            None => {
                all.retain(|known| !known.alive.is_closed());
                let (alive, ended) = oneshot::channel();
                runtime.spawn(async move {
                    let _ = ended.await;
                });
                all.push(Channels {
                    runtime: runtime.id(),
                    alive,
                    by_address: BTreeMap::new(),
                    lookup_lock: Arc::default(),
                });
                all.len() - 1
            }
        };
        Ok(&mut all[at])
    }
}

/// Returns the runtime for background tasks.
pub(crate) fn current_runtime() -> Result<Handle> {
    Handle::try_current()
        .map_err(|_| Error::invalid("no Tokio runtime; call this from async code, or inside Runtime::enter"))
}

/// Whether `host:port` is on this machine.
pub(crate) fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.to_canonical().is_loopback())
}

impl Pool {
    /// Creates a pool without channels. `connector` is `None` for real TCP.
    pub(crate) fn new(
        connector: Option<Connector>,
        tls: Option<TlsClient>,
        login: Option<Login>,
        connect_timeout: Duration,
        client_id: &str,
    ) -> Self {
        let printable: String = client_id.chars().filter(|c| c.is_ascii_graphic()).collect();
        // A connector of the program's own may encrypt.
        let exposes_login = login.is_some() && tls.is_none() && connector.is_none();
        Pool {
            connector: connector.unwrap_or_else(tcp_connector),
            exposes_login: AtomicBool::new(exposes_login),
            tls: tls.map(Arc::new),
            login: login.map(Arc::new),
            cluster: ExpectedCluster::default(),
            connect_timeout,
            user_agent: format!("strandline/{} {printable}", env!("CARGO_PKG_VERSION")),
            channels: Mutex::default(),
        }
    }

    pub(crate) fn get(&self, address: &str) -> Result<Channel> {
        let mut all = self.channels.lock();
        let channels = Channels::current(&mut all)?;
        if let Some(known) = channels.by_address.get(address).filter(|known| known.is_usable()) {
            return Ok(known.channel.clone());
        }
        let invalid = |e: &dyn std::fmt::Display| {
            Error::invalid(format!("{address:?} is not an address of the form host:port: {e}"))
        };
        if !is_loopback(address) && self.exposes_login.swap(false, Ordering::Relaxed) {
            tracing::warn!(
                %address,
                "the credentials go over the network without encryption; turn TLS on (tls, STRANDLINE_CA_FILE)"
            );
        }
        let endpoint = Endpoint::from_shared(format!("http://{address}"))
            .map_err(|e| invalid(&e))?
            .user_agent(self.user_agent.clone())
            .map_err(|e| invalid(&e))?
            .initial_stream_window_size(STREAM_WINDOW_BYTES)
            .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
            .max_frame_size(FRAME_BYTES)
            .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL)
            .keep_alive_timeout(KEEP_ALIVE_TIMEOUT)
            .tcp_nodelay(true);
        let connector = self.connector.clone();
        let tls = self.tls.clone();
        let diagnosis = ConnectionDiagnosis::default();
        let timeout = self.connect_timeout;
        let target = address.to_owned();
        let found = diagnosis.clone();
        let service = tower::service_fn(move |_: Uri| {
            let connector = connector.clone();
            let tls = tls.clone();
            let target = target.clone();
            let found = found.clone();
            async move {
                let connect = tls::open(&connector, tls.as_deref(), target, found);
                match tokio::time::timeout(timeout, connect).await {
                    Ok(stream) => stream.map(Watchdog::new).map(TokioIo::new),
                    Err(_) => Err(io::Error::new(
                        io::ErrorKind::TimedOut,
                        "the broker did not accept the connection in time",
                    )),
                }
            }
        });
        let channel = endpoint.connect_with_connector_lazy(service);
        let channel = Channel::new(channel, self.login.clone(), self.cluster.clone(), diagnosis);
        let pooled = PooledChannel { channel: channel.clone(), created: Instant::now() };
        channels.by_address.insert(address.into(), pooled);
        Ok(channel)
    }

    /// Returns the lock for lookups of metadata in the current runtime.
    pub(crate) fn lookup_lock(&self) -> Result<Arc<tokio::sync::Mutex<()>>> {
        Ok(Channels::current(&mut self.channels.lock())?.lookup_lock.clone())
    }

    /// Opens a byte stream without TLS and without a login.
    pub(crate) async fn open_plain(&self, address: &str) -> io::Result<Box<dyn Io>> {
        (self.connector)(address.to_owned()).await
    }

    /// Names this cluster in all further calls, so that a node of another one refuses them. The first id stays.
    pub(crate) fn expect_cluster(&self, id: &str) {
        if !id.is_empty()
            && let Ok(id) = id.parse()
        {
            self.cluster.get_or_init(|| id);
        }
    }

    /// Returns a copy without channels.
    pub(crate) fn for_new_runtime(&self) -> Self {
        Pool {
            connector: self.connector.clone(),
            tls: self.tls.clone(),
            login: self.login.as_ref().map(|login| Arc::new(login.fresh())),
            cluster: self.cluster.clone(),
            exposes_login: AtomicBool::new(self.exposes_login.load(Ordering::Relaxed)),
            connect_timeout: self.connect_timeout,
            user_agent: self.user_agent.clone(),
            channels: Mutex::default(),
        }
    }

    /// Drops channels to addresses for which `keep` is false.
    pub(crate) fn retain(&self, keep: impl Fn(&str) -> bool) {
        for channels in &mut *self.channels.lock() {
            channels.by_address.retain(|address, _| keep(address));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::login::Credentials;

    #[test]
    fn only_addresses_of_this_machine_are_loopback() {
        for own in ["127.0.0.1:7070", "127.9.9.9:1", "[::1]:7070", "[::ffff:127.0.0.1]:1", "LocalHost:7070"] {
            assert!(is_loopback(own), "{own}");
        }
        for other in
            ["10.0.0.1:7070", "node-1:7070", "[2001:db8::1]:7070", "127.0.0.1.example:1", "0.0.0.0:1"]
        {
            assert!(!is_loopback(other), "{other}");
        }
    }

    #[tokio::test]
    async fn a_login_without_encryption_is_worth_one_warning() {
        let pool = |connector| {
            let login = Login::new(Credentials::password("alice", "x")).unwrap();
            Pool::new(connector, None, Some(login), Duration::from_secs(1), "test")
        };
        let is_armed = |pool: &Pool| pool.exposes_login.load(Ordering::Relaxed);
        // A channel connects when it is first used, which it never is here.
        let real = pool(None);
        real.get("127.0.0.1:7070").unwrap();
        assert!(is_armed(&real));
        real.get("node-1:7070").unwrap();
        assert!(!is_armed(&real));
        assert!(!is_armed(&pool(Some(tcp_connector()))));
    }
}
