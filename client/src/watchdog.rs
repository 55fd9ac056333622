//! Ends a connection on which the broker has fallen silent.
//!
//! hyper's own pings cover only connections that it regards as busy, and it miscounts after a GOAWAY: one remaining call
//! looks like none. If a stopping broker's last segments are then lost, that call waits for its whole timeout, which for a
//! join is over five minutes.
//!
//! A broker pings every connection after five quiet seconds, so a working connection is never silent for long. The
//! watchdog counts silent intervals, and not the time since the last byte: after a pause of this process, a timer can
//! fire before the runtime has seen what has arrived meanwhile. A pause of any length counts as one interval. hyper's
//! pings of idle connections lack that, and would end the connections of a paused process.

use crate::connection::Io;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Instant, Sleep, sleep};

const INTERVAL: Duration = Duration::from_secs(5);
/// The first one began before the last byte, so these are 15 to 20 s of silence: at least three of the broker's pings.
const SILENT_INTERVALS_MAX: u32 = 4;

/// A byte stream whose reads fail when [`SILENT_INTERVALS_MAX`] intervals have ended without data.
pub(crate) struct Watchdog {
    io: Box<dyn Io>,
    /// The intervals that have ended since the last read.
    silent_intervals: u32,
    interval: Pin<Box<Sleep>>,
}

impl Watchdog {
    pub(crate) fn new(io: Box<dyn Io>) -> Self {
        Watchdog { io, silent_intervals: 0, interval: Box::pin(sleep(INTERVAL)) }
    }

    fn poll_silence(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        while self.silent_intervals < SILENT_INTERVALS_MAX {
            ready!(self.interval.as_mut().poll(cx));
            self.silent_intervals += 1;
            self.interval.as_mut().reset(Instant::now() + INTERVAL);
        }
        Poll::Ready(())
    }
}

impl AsyncRead for Watchdog {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Poll::Ready(result) = Pin::new(&mut self.io).poll_read(cx, buffer) {
            self.silent_intervals = 0;
            return Poll::Ready(result);
        }
        ready!(self.poll_silence(cx));
        let silence = INTERVAL * (SILENT_INTERVALS_MAX - 1);
        let message = format!("the broker has sent nothing for {silence:?}");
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
    const SILENCE_MIN: Duration = Duration::from_secs(15);
    const SILENCE_MAX: Duration = Duration::from_secs(20);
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
            timeout(SILENCE_MIN - SECOND, watched.read_u8()).await.unwrap_err();
            broker.write_u8(7).await.unwrap();
            assert_eq!(watched.read_u8().await.unwrap(), 7);
        }

        let begun = Instant::now();
        assert_eq!(watched.read_u8().await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        assert!((SILENCE_MIN..=SILENCE_MAX).contains(&begun.elapsed()), "{:?}", begun.elapsed());
    }

    #[tokio::test(start_paused = true)]
    async fn a_paused_process_keeps_its_connection_although_its_timer_fires_before_it_sees_the_data() {
        let (near, mut broker) = duplex(16);
        let mut watched = Watchdog::new(Box::new(near));
        sleep(10 * SILENCE_MAX).await;
        timeout(SECOND, watched.read_u8()).await.expect_err("the read still waits");
        broker.write_u8(8).await.unwrap();
        assert_eq!(watched.read_u8().await.unwrap(), 8);
    }
}
