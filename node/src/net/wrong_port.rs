//! Clients at the port of another protocol, and proxies that send a PROXY protocol header. Their first bytes identify
//! them. The log then names the mismatch, and the client gets a response that it can show, if its protocol allows one.
//!
//! Invariants: only bytes that are invalid for the listener lead to a refusal, and all others pass unchanged; a
//! connection without bytes, such as a health check, leaves no trace.

use super::first_bytes::send_and_close;
use super::tls::Cause;
use crate::config::TlsListener;
use crate::env::{DeferReads, Socket, WritePinned};
use futures::future::BoxFuture;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use strandline_storage::disk::PinnedBytes;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Most bytes that a server may write before the client's first ones without their being sent. An HTTP/2 server begins
/// with its settings, which a client of another protocol would take for the response.
const EARLY_BYTES_MAX: usize = 1024;
/// The beginning of a PROXY protocol header of version 1 and of version 2.
const PROXY: [&[u8]; 2] = [b"PROXY ", b"\r\n\r\n\0\r\nQ"];
const HTTP_1: [&[u8]; 6] = [b"GET ", b"HEAD ", b"POST ", b"PUT ", b"DELETE ", b"OPTIONS "];
const HTTP_2: &[u8] = b"PRI * HT";

/// The reason why a connection in another protocol is not served.
struct ProtocolMismatch {
    cause: Cause,
    /// Whether to give the cause as an HTTP response.
    respond: bool,
}

/// `listener` is `None` before a TLS handshake, which explains other protocols itself.
fn mismatch(listener: Option<TlsListener>, first: &[u8]) -> Option<ProtocolMismatch> {
    let begins = |prefixes: &[&[u8]]| prefixes.iter().any(|prefix| first.starts_with(prefix));
    // The SDK recognises an HTTP listener by its response to a Kafka request.
    let respond = listener == Some(TlsListener::Http) && !begins(&[HTTP_2]) || begins(&HTTP_1);
    if begins(&PROXY) {
        let text = "it begins with a PROXY protocol header, which Strandline does not support; turn that off in the load \
            balancer (send-proxy, proxy_protocol)";
        return Some(ProtocolMismatch { cause: Cause::new("proxy protocol", text), respond });
    }
    let listener = listener?;
    let (client, speaks, advice) = match first {
        _ if begins(&HTTP_1) => (TlsListener::Http, "HTTP/1", "listen.http (port 8080 by default)"),
        _ if begins(&[HTTP_2]) && listener == TlsListener::Peer => return None,
        _ if begins(&[HTTP_2]) => (TlsListener::Grpc, "gRPC or HTTP/2", "listen.grpc (port 7070 by default)"),
        // A length below 16 MiB, an API key and a version.
        [0, _, _, _, 0, 0..128, 0, 0..32, ..] => {
            (TlsListener::Kafka, "Kafka's protocol", "listen.kafka (usually port 9092)")
        }
        _ => return None,
    };
    let serves = match listener {
        _ if client == listener => return None,
        TlsListener::Grpc => "the SDK and the command line (gRPC)",
        TlsListener::Kafka => "Kafka clients",
        TlsListener::Http => "HTTP/1.1",
        TlsListener::Peer => "other nodes",
    };
    let text =
        format!("the client speaks {speaks}, but this port is for {serves}; use the address of {advice}");
    Some(ProtocolMismatch { cause: Cause::new(speaks, text), respond })
}

/// Wraps a new connection of a listener for this protocol. After a mismatch, `report` is called and the reader sees the
/// end of the connection.
pub fn screen(
    io: Box<dyn Socket>,
    listener: Option<TlsListener>,
    report: impl FnOnce(&Cause) + Send + 'static,
) -> Box<dyn Socket> {
    Box::new(ScreenedIo { io, listener, report: Some(Box::new(report)), early: Vec::new(), refusal: None })
}

type Report = Box<dyn FnOnce(&Cause) + Send>;

struct ScreenedIo {
    io: Box<dyn Socket>,
    listener: Option<TlsListener>,
    /// `None` once the first bytes have arrived.
    report: Option<Report>,
    /// Bytes that were written before that, and are not yet sent.
    early: Vec<u8>,
    /// Sends the response to a mismatch.
    refusal: Option<BoxFuture<'static, ()>>,
}

impl ScreenedIo {
    fn refuse(&mut self, ProtocolMismatch { cause, respond }: ProtocolMismatch) {
        let io = std::mem::replace(&mut self.io, Box::new(tokio::io::empty()));
        let text = cause.text + "\n";
        let response = format!(
            "HTTP/1.1 400 Bad Request\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}",
            text.len()
        );
        self.refusal = Some(Box::pin(async move {
            if respond {
                send_and_close(io, response.as_bytes()).await;
            }
        }));
    }

    fn poll_send_early(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.early.is_empty() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.early))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent => self.early = self.early.split_off(sent),
            }
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for ScreenedIo {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.refusal.is_none() {
            let before = buf.filled().len();
            ready!(Pin::new(&mut self.io).poll_read(cx, buf))?;
            let Some(report) = self.report.take() else { return Poll::Ready(Ok(())) };
            let Some(mismatch) = mismatch(self.listener, &buf.filled()[before..]) else {
                return Poll::Ready(Ok(()));
            };
            buf.set_filled(before);
            report(&mismatch.cause);
            self.refuse(mismatch);
        }
        if let Some(refusal) = &mut self.refusal {
            ready!(refusal.as_mut().poll(cx));
        }
        self.refusal = None;
        Poll::Ready(Ok(()))
    }
}

impl DeferReads for ScreenedIo {
    fn set_low_water_mark(&mut self, bytes: usize) {
        self.io.set_low_water_mark(bytes);
    }
}

impl WritePinned for ScreenedIo {
    fn poll_write_pinned(
        &mut self,
        cx: &mut Context<'_>,
        head: &[u8],
        pinned: &mut PinnedBytes,
    ) -> Poll<io::Result<usize>> {
        ready!(self.poll_send_early(cx))?;
        self.io.poll_write_pinned(cx, head, pinned)
    }
}

impl AsyncWrite for ScreenedIo {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.report.is_some() {
            let length: usize = bufs.iter().map(|buf| buf.len()).sum();
            if self.early.len() + length <= EARLY_BYTES_MAX {
                bufs.iter().for_each(|buf| self.early.extend_from_slice(buf));
                return Poll::Ready(Ok(length));
            }
        }
        ready!(self.poll_send_early(cx))?;
        Pin::new(&mut self.io).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.report.is_none() {
            ready!(self.poll_send_early(cx))?;
        }
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send_early(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
