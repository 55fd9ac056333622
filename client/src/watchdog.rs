//! Ends a connection on which the broker has fallen silent.
//!
//! hyper's own pings cover only connections that it regards as busy, and it miscounts after a GOAWAY: one remaining call
//! looks like none. If a stopping broker's last segments are then lost, that call waits for its whole timeout, which for a
//! join is over five minutes. hyper can ping idle connections too, but it checks its timer before it reads the answer, so
//! it would end the connections of a runtime that stands still between two calls.
//!
//! A broker pings every connection after five quiet seconds, so a working connection is never silent for long.

use crate::connection::Io;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

/// Longest time without a byte from the broker: three of its pings.
const SILENCE_MAX: Duration = Duration::from_secs(15);

/// A byte stream whose reads fail after [`SILENCE_MAX`] without data.
pub(crate) struct Watchdog {
    io: Box<dyn Io>,
    last_read: Instant,
    /// Moved only when it fires, which is cheaper than at each read.
    timer: Pin<Box<Sleep>>,
}

impl Watchdog {
    pub(crate) fn new(io: Box<dyn Io>) -> Self {
        Watchdog { io, last_read: Instant::now(), timer: Box::pin(sleep(SILENCE_MAX)) }
    }

    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            ready!(self.timer.as_mut().poll(cx));
            let deadline = self.last_read + SILENCE_MAX;
            if deadline <= self.timer.deadline() {
                return Poll::Ready(());
            }
            self.timer.as_mut().reset(deadline);
        }
    }
}

impl AsyncRead for Watchdog {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(result) = Pin::new(&mut self.io).poll_read(cx, buffer) {
            self.last_read = Instant::now();
            return Poll::Ready(result);
        }
        ready!(self.poll_silence(cx));
        let message = format!("the broker has sent nothing for {SILENCE_MAX:?}");
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, message)))
    }
}

impl AsyncWrite for Watchdog {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::{Connection, Connector, Pool};
    use parking_lot::Mutex;
    use std::sync::Arc;
    use strandline_wire::v1;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
    use tokio::time::timeout;

    const SECOND: Duration = Duration::from_secs(1);
    /// An HTTP/2 SETTINGS frame without settings.
    const SETTINGS: [u8; 9] = [0, 0, 0, 4, 0, 0, 0, 0, 0];
    /// The GOAWAY frame that begins a graceful shutdown: all streams go on, and there is no error (RFC 9113, 6.8).
    const GOAWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 0, 0, 0];

    #[tokio::test(start_paused = true)]
    async fn the_last_call_to_a_broker_that_stops_and_then_vanishes_ends() {
        let (near, mut broker) = duplex(1 << 20);
        let only_connection = Mutex::new(Some(Box::new(near) as Box<dyn Io>));
        let connector: Connector = Arc::new(move |_| {
            let connected = only_connection.lock().take().ok_or(io::ErrorKind::ConnectionRefused.into());
            Box::pin(async move { connected })
        });
        let pool = Pool::new(Some(connector), None, None, SECOND, "test");
        let mut wire = Connection::new(pool.get("broker:1").unwrap()).wire;
        let join = tokio::spawn(wire.join_group(v1::JoinGroupRequest::default()));
        broker.write_all(&SETTINGS).await.unwrap();
        sleep(SECOND).await;
        broker.write_all(&GOAWAY).await.unwrap();
        sleep(SECOND).await;
        // hyper stops its pings when a further call meets the GOAWAY.
        wire.metadata(v1::MetadataRequest::default()).await.unwrap_err();
        assert!(!join.is_finished(), "a stopping broker still finishes its calls");

        let ended = timeout(SILENCE_MAX, join).await.expect("the join must not wait for ever");
        ended.unwrap().unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn only_silence_ends_a_connection() {
        let (near, mut broker) = duplex(16);
        let mut watched = Watchdog::new(Box::new(near));
        for _ in 0..3 {
            timeout(SILENCE_MAX - SECOND, watched.read_u8()).await.unwrap_err();
            broker.write_u8(7).await.unwrap();
            assert_eq!(watched.read_u8().await.unwrap(), 7);
        }

        broker.write_u8(8).await.unwrap();
        sleep(10 * SILENCE_MAX).await;
        assert_eq!(watched.read_u8().await.unwrap(), 8, "a client that has stood still reads what has come");

        let begun = Instant::now();
        assert_eq!(watched.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert_eq!(begun.elapsed(), SILENCE_MAX);
    }
}
