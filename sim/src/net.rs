//! Simulated sockets for the node ([`strandline_node::env`]) and the SDK. A socket of a finished life neither
//! sends nor receives.

use crate::life::Life;
use crate::network::{Interface, Listener as NetworkListener, Stream};
use crate::trace::Trace;
use futures::future::BoxFuture;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use strandline_node::env::Listener;
use strandline_raft::io::BoxedIo;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The connections of a host, for faults. It has none before its first [`Net`]. Clones belong to the same host.
#[derive(Clone, Debug, Default)]
pub struct Connections(Arc<OnceLock<Interface>>);

impl Connections {
    /// Holds back everything that the host sends on connections that are open now.
    pub fn hold(&self) {
        if let Some(interface) = self.0.get() {
            interface.hold_connections();
        }
    }

    pub fn release(&self) {
        if let Some(interface) = self.0.get() {
            interface.release_connections();
        }
    }
}

/// A host's access to the network during one life.
#[derive(Clone, Debug)]
pub struct Net {
    host: Arc<str>,
    interface: Interface,
    life: Life,
    trace: Trace,
}

impl Net {
    pub fn new(
        host: Arc<str>,
        interface: Interface,
        life: Life,
        trace: Trace,
        connections: Connections,
    ) -> Net {
        connections.0.get_or_init(|| interface.clone());
        Net { host, interface, life, trace }
    }

    pub async fn connect(self, address: String) -> io::Result<SimIo> {
        if self.life.is_over() {
            return std::future::pending().await;
        }
        self.trace.detail(&self.host, format_args!("connects to {address}"));
        let stream = self.interface.connect(&address).await?;
        Ok(SimIo::new(stream, Arc::from(address), self))
    }

    /// Whether a name may lead this host to another one than it names.
    pub fn has_stale_names(&self) -> bool {
        self.interface.has_stale_names()
    }

    pub async fn listen(self, address: &str) -> io::Result<SimListener> {
        Ok(SimListener { listener: self.interface.listen(address)?, net: self })
    }

    /// Connector for [`strandline_client::ClientBuilder::connector`].
    pub fn connector(&self) -> strandline_client::Connector {
        let net = self.clone();
        Arc::new(move |address| {
            let net = net.clone();
            Box::pin(async move {
                let io = net.connect(address).await?;
                Ok(Box::new(io) as Box<dyn strandline_client::Io>)
            })
        })
    }
}

/// One end of a connection.
pub struct SimIo {
    stream: Stream,
    peer: Arc<str>,
    net: Net,
}

impl SimIo {
    fn new(stream: Stream, peer: Arc<str>, net: Net) -> SimIo {
        SimIo { stream, peer, net }
    }
}

impl AsyncRead for SimIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.net.life.is_over() {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream.read_half).poll_read(cx, buf)
    }
}

impl AsyncWrite for SimIo {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.net.life.is_over() {
            return Poll::Pending;
        }
        let written = Pin::new(&mut self.stream.write_half).poll_write(cx, bytes);
        if self.net.trace.wants_detail()
            && let Poll::Ready(Ok(count)) = written
        {
            let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, &bytes[..count]);
            self.net
                .trace
                .detail(&self.net.host, format_args!("sends {count} bytes {sum:08x} to {}", self.peer));
        }
        written
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream.write_half).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.net.life.is_over() {
            return Poll::Pending;
        }
        Pin::new(&mut self.stream.write_half).poll_shutdown(cx)
    }
}

pub struct SimListener {
    listener: NetworkListener,
    net: Net,
}

/// Listener of an HTTP gateway.
pub struct HttpListener(pub SimListener);

impl axum::serve::Listener for HttpListener {
    type Io = SimIo;
    type Addr = std::net::SocketAddr;

    async fn accept(&mut self) -> (SimIo, std::net::SocketAddr) {
        let SimListener { listener, net } = &self.0;
        let (stream, peer) = listener.accept().await;
        (SimIo::new(stream, Arc::from(peer.to_string()), net.clone()), peer)
    }

    fn local_addr(&self) -> io::Result<std::net::SocketAddr> {
        Ok(self.0.listener.local_addr())
    }
}

impl Listener for SimListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedIo, Arc<str>)>> {
        Box::pin(async move {
            let (stream, remote) = self.listener.accept().await;
            let remote: Arc<str> = Arc::from(remote.to_string());
            let io = SimIo::new(stream, remote.clone(), self.net.clone());
            Ok((Box::new(io) as BoxedIo, remote))
        })
    }

    fn local_addr(&self) -> io::Result<String> {
        Ok(self.listener.local_addr().to_string())
    }
}
