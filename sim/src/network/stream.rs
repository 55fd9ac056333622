//! The ends of a connection, as processes use them.

use super::Interface;
use super::kernels::{KernelHandle, Route};
use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use turmoil_net::shim::tokio::net::TcpStream;

/// One end of a connection. It is closed when both halves are dropped.
#[derive(Debug)]
pub struct Stream {
    // Dropped in this order, so that dropping the whole stream closes it without a shutdown first.
    pub read_half: ReadHalf,
    pub write_half: WriteHalf,
}

impl Stream {
    /// `tcp`: a socket of the interface's host.
    pub(super) fn new(interface: &Interface, tcp: TcpStream) -> Stream {
        let links = &mut interface.network.0.lock().links;
        let mut tcp = links.tcp.kernels.own(interface.host, tcp);
        let local = tcp.enter().local_addr();
        let peer = tcp.enter().peer_addr();
        let route = Route::of(local.expect("it is bound").port(), peer.expect("it is connected"));
        let socket = Arc::new(Mutex::new(Socket { tcp, saved: BytesMut::new(), saved_end: false }));
        links.tcp.claim(route, &socket);
        let descriptor = Arc::new(Descriptor { socket, route, interface: interface.clone() });
        Stream { read_half: ReadHalf(descriptor.clone()), write_half: WriteHalf(descriptor) }
    }

    pub(super) fn peer(&self) -> SocketAddr {
        self.read_half.0.route.to.address()
    }
}

/// A connected socket of a kernel.
pub(super) struct Socket {
    tcp: KernelHandle<TcpStream>,
    /// Data that arrived before a reset and was not read.
    saved: BytesMut,
    /// The peer's FIN arrived before the reset too.
    saved_end: bool,
}

impl Socket {
    /// Takes everything out of the kernel that a reset would delete there.
    pub(super) fn save_unread(&mut self) {
        let mut chunk = [0; 4096];
        while !self.saved_end
            && let Ok(count) = self.tcp.enter().try_read(&mut chunk)
        {
            self.saved.extend_from_slice(&chunk[..count]);
            self.saved_end = count == 0;
        }
    }

    fn has_unread(&mut self) -> bool {
        let peeked =
            self.tcp.enter().poll_peek(&mut Context::from_waker(Waker::noop()), &mut ReadBuf::new(&mut [0]));
        matches!(peeked, Poll::Ready(Ok(1)))
    }
}

/// A process's handle to a socket, shared by both halves of a stream.
struct Descriptor {
    socket: Arc<Mutex<Socket>>,
    route: Route,
    interface: Interface,
}

impl Drop for Descriptor {
    fn drop(&mut self) {
        let links = &mut self.interface.network.0.lock().links;
        if !links.tcp.kernels.exist() {
            return;
        }
        // Closing with unread data is a reset, which would overtake the last write.
        let has_unread = self.socket.lock().has_unread();
        if has_unread {
            links.flush();
        }
        links.tcp.close(self.route, &self.socket, links.now_us);
    }
}

impl fmt::Debug for Descriptor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Socket({} to {})", self.route.from.address(), self.route.to.address())
    }
}

/// The receiving half of a [`Stream`].
#[derive(Debug)]
pub struct ReadHalf(Arc<Descriptor>);

impl AsyncRead for ReadHalf {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut socket = self.0.socket.lock();
        if socket.saved.is_empty() && !socket.saved_end && buf.remaining() > 0 {
            return Pin::new(socket.tcp.enter()).poll_read(cx, buf);
        }
        let count = socket.saved.len().min(buf.remaining());
        buf.put_slice(&socket.saved[..count]);
        socket.saved.advance(count);
        Poll::Ready(Ok(()))
    }
}

/// The sending half of a [`Stream`]. Dropping it ends the data of its direction.
#[derive(Debug)]
pub struct WriteHalf(Arc<Descriptor>);

impl AsyncWrite for WriteHalf {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(self.0.socket.lock().tcp.enter()).poll_write(cx, bytes)
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(self.0.socket.lock().tcp.enter()).poll_shutdown(cx)
    }
}

impl Drop for WriteHalf {
    fn drop(&mut self) {
        let is_still_read = Arc::strong_count(&self.0) > 1;
        if is_still_read && self.0.interface.network.0.lock().links.tcp.kernels.exist() {
            // It never waits, and fails only after a reset.
            let _ = Pin::new(self).poll_shutdown(&mut Context::from_waker(Waker::noop()));
        }
    }
}
