//! A connection wrapper for clients that do not wait for the response. After a refusal, it stops reading for a
//! while, so that TCP flow control holds the client back. Before closing, it reads the rest of a refused
//! body: closing a socket with unread bytes sends a reset, and the client would lose the response.

use crate::app::AppState;
use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use strandline_limits::{Disconnect, Recipient};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// Maximum time to drain a refused body. By then the client has read the response, or never will.
const LAST_READS: Duration = Duration::from_secs(5);

/// Shared flags with which the service of a connection controls how it is read.
#[derive(Clone, Debug, Default)]
pub(crate) struct ReadControl(Arc<ReadFlags>);

#[derive(Debug, Default)]
struct ReadFlags {
    /// Milliseconds to pause before the next read; 0 for no pause.
    pause: AtomicU32,
    /// Whether the last request has a long body, which may still be arriving and may never be read by a
    /// handler.
    long_body: AtomicBool,
    /// Whether bytes arrived since the connection began to wait for a request.
    heard: AtomicBool,
    /// Closes the connection.
    disconnect: Disconnect,
}

impl ReadControl {
    /// Returns the handle that closes the connection.
    pub(crate) fn disconnect(&self) -> &Disconnect {
        &self.0.disconnect
    }

    /// Pauses reading for `wait`.
    pub(crate) fn pause(&self, wait: Duration) {
        self.0.pause.store(u32::try_from(wait.as_millis()).unwrap_or(u32::MAX), Ordering::Relaxed);
    }

    /// Called when the connection begins to wait for the head of a request.
    pub(crate) fn wait_for_head(&self) {
        self.0.heard.store(false, Ordering::Relaxed);
    }

    /// Called when bytes arrive.
    pub(crate) fn heard(&self) {
        self.0.heard.store(true, Ordering::Relaxed);
    }

    /// Whether the head of a request has begun to arrive.
    pub(crate) fn head_has_begun(&self) -> bool {
        self.0.heard.load(Ordering::Relaxed)
    }

    /// Records whether the current request has a long body.
    pub(crate) fn long_body(&self, is_long: bool) {
        if self.0.long_body.load(Ordering::Relaxed) != is_long {
            self.0.long_body.store(is_long, Ordering::Relaxed);
        }
    }
}

/// A connection whose reads can be paused.
pub(crate) struct ThrottledConnection<C> {
    connection: C,
    app: AppState,
    control: ReadControl,
    recipient: Recipient,
    waiting: Option<Pin<Box<dyn Future<Output = ()> + Send>>>,
    /// Deadline for draining the connection, set once the last response was sent.
    closing: Option<Pin<Box<Sleep>>>,
}

impl<C> ThrottledConnection<C> {
    pub(crate) fn new(connection: C, app: AppState, control: ReadControl, recipient: Recipient) -> Self {
        ThrottledConnection { connection, app, control, recipient, waiting: None, closing: None }
    }

    /// Notes a write that has succeeded.
    fn progress(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if written.is_ready() {
            self.recipient.progressed();
        }
        written
    }
}

/// Reads and discards incoming bytes.
fn drain<C: AsyncRead + Unpin>(connection: &mut C, cx: &mut Context<'_>) -> Poll<()> {
    let mut scrap = [std::mem::MaybeUninit::uninit(); 16 << 10];
    loop {
        let mut buf = ReadBuf::uninit(&mut scrap);
        match ready!(Pin::new(&mut *connection).poll_read(cx, &mut buf)) {
            Ok(()) if !buf.filled().is_empty() => {}
            _ => return Poll::Ready(()),
        }
    }
}

impl<C: AsyncRead + Unpin> AsyncRead for ThrottledConnection<C> {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let pause = this.control.0.pause.load(Ordering::Relaxed);
        if pause > 0 {
            this.control.0.pause.store(0, Ordering::Relaxed);
            let app = this.app.clone();
            let wait = Duration::from_millis(pause.into());
            this.waiting = Some(Box::pin(async move { app.admission.room(wait).await }));
        }
        if let Some(waiting) = &mut this.waiting {
            ready!(waiting.as_mut().poll(cx));
            this.waiting = None;
        }
        let before = buf.filled().len();
        let read = Pin::new(&mut this.connection).poll_read(cx, buf);
        if buf.filled().len() > before {
            this.control.heard();
        }
        read
    }
}

impl<C: AsyncRead + AsyncWrite + Unpin> AsyncWrite for ThrottledConnection<C> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.connection).poll_write(cx, buf);
        self.progress(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.connection).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let closing = match &mut this.closing {
            Some(closing) => closing,
            None => {
                ready!(Pin::new(&mut this.connection).poll_shutdown(cx))?;
                if !this.control.0.long_body.load(Ordering::Relaxed) {
                    return Poll::Ready(Ok(()));
                }
                this.closing.insert(Box::pin(sleep(LAST_READS)))
            }
        };
        if closing.as_mut().poll(cx).is_pending() {
            ready!(drain(&mut this.connection, cx));
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.connection).poll_write_vectored(cx, bufs);
        self.progress(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.connection.is_write_vectored()
    }
}
