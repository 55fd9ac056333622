//! Frames of the Kafka protocol: a length of four bytes, then a request or a response.
//!
//! Invariants: memory for a frame grows with the bytes that have arrived, until it is large and has room in the
//! budget that all connections share; while there is none for the whole frame, its connection is not read; a
//! connection that has not sent a byte of a frame holds no buffer; [`Frames::fill`] may be dropped at any moment
//! without losing a byte.
//!
//! The first request of a connection may be large. A limit of 64 KiB until a valid ApiVersions request would be the
//! obvious guard against huge length prefixes (CVE-2022-34917). But kafkajs, @platformatic/kafka and kafka-python 2.0
//! send that request only on their first connection, and would retry a large one on the others forever. So the limit
//! applies only before a required login, which the invariants make safe.

use crate::env::DeferReads;
use crate::front::receiving::{Budget, BudgetPart};
use bytes::{BufMut, Bytes, BytesMut};
use std::future::poll_fn;
use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use strandline_limits::ClientName;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};

pub(super) const LENGTH_BYTES: usize = 4;
/// Size of the first read, enough for most requests.
const PIECE_MIN: usize = 2 << 10;
/// Size of the second read, enough for a batch of a client with Kafka's default `batch.size`.
const PIECE_SECOND: usize = 16 << 10;
/// Maximum size of a read.
const PIECE_MAX: usize = 1 << 20;

/// Reason why reading ended.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    #[error("the client closed the connection")]
    Closed,
    #[error("the request has {declared} bytes; {limit} are allowed")]
    TooLarge { declared: i64, limit: usize },
    #[error("{0}")]
    Io(#[from] io::Error),
}

/// Reads frames from a connection.
pub struct Frames<R> {
    io: R,
    buffer: BytesMut,
    limit: usize,
    budget: Budget,
    /// The part of the budget for `buffer`.
    held: BudgetPart,
}

impl<R: AsyncRead + Unpin> Frames<R> {
    /// Refuses frames of more than `limit` bytes.
    pub fn new(io: R, limit: usize, budget: Budget) -> Self {
        Frames { io, buffer: BytesMut::new(), limit, held: budget.part(Arc::default()), budget }
    }

    /// The client for which the memory of the next frames counts.
    pub fn client(&self) -> &Arc<ClientName> {
        self.held.client()
    }

    /// Names that client. A frame that has its room already keeps the earlier name.
    pub fn set_client(&mut self, client: ClientName) {
        if self.held.is_empty() {
            self.held = self.budget.part(Arc::new(client));
        }
    }

    pub fn set_limit(&mut self, limit: usize) {
        self.limit = limit;
    }

    /// See [`DeferReads::set_low_water_mark`].
    pub fn set_low_water_mark(&mut self, bytes: usize)
    where
        R: DeferReads,
    {
        self.io.set_low_water_mark(bytes);
    }

    /// Whether no byte of the next frame has arrived.
    pub fn is_empty(&self) -> bool {
        self.buffer.is_empty()
    }

    /// Whether a frame has arrived in part.
    pub fn is_inside(&self) -> bool {
        !self.buffer.is_empty() && !self.is_ready()
    }

    /// Whether [`Frames::take`] would return a frame.
    pub fn is_ready(&self) -> bool {
        self.declared().is_ok_and(|len| len.is_some_and(|len| self.buffer.len() >= LENGTH_BYTES + len))
    }

    fn declared(&self) -> Result<Option<usize>, FrameError> {
        let Some(length) = self.buffer.first_chunk::<LENGTH_BYTES>() else { return Ok(None) };
        let declared = i32::from_be_bytes(*length);
        match usize::try_from(declared) {
            Ok(len) if len <= self.limit => Ok(Some(len)),
            _ => Err(FrameError::TooLarge { declared: i64::from(declared), limit: self.limit }),
        }
    }

    /// Reads until a whole frame has arrived. Cancel safe.
    pub async fn fill(&mut self) -> Result<(), FrameError> {
        loop {
            self.make_room().await;
            if self.read_some().await? {
                return Ok(());
            }
        }
    }

    /// Waits until the next frame has taken too long, as [`BudgetPart::overdue`] does.
    pub fn overdue(&self, waited: Duration, patience: Duration) -> impl Future<Output = ()> + use<R> {
        self.held.overdue(waited, patience, self.buffer.len())
    }

    /// Number of missing bytes as far as they are known, and of those that the next read may take: after the first two
    /// pieces, at most as many as have already arrived.
    fn next_read(&self) -> Result<(usize, usize), FrameError> {
        let missing = match self.declared()? {
            None => PIECE_MIN,
            Some(len) => (LENGTH_BYTES + len).saturating_sub(self.buffer.len()),
        };
        let piece = match self.buffer.len() {
            ..PIECE_MIN => PIECE_MIN,
            arrived => arrived.clamp(PIECE_SECOND, PIECE_MAX),
        };
        Ok((missing, missing.min(piece)))
    }

    /// Reads the next frame as far as that takes no room in the budget. Cancel safe.
    pub async fn read_ahead(&mut self) -> Result<(), FrameError> {
        loop {
            let (_, next) = self.next_read()?;
            if !self.held.covers(self.buffer.len() + next) || self.read_some().await? {
                return Ok(());
            }
        }
    }

    /// Waits until the budget has room for the frame; the next read needs it. Cancel safe.
    pub async fn make_room(&mut self) {
        // The next read reports a frame that is refused.
        if let Ok((missing, next)) = self.next_read() {
            self.held.grow(self.buffer.len() + next, self.buffer.len() + missing).await;
        }
    }

    /// Reads once, unless a whole frame has arrived already, and returns whether that is now the case. Call
    /// [`Frames::make_room`] first. Cancel safe.
    pub async fn read_some(&mut self) -> Result<bool, FrameError> {
        let (missing, next) = self.next_read()?;
        if missing == 0 {
            return Ok(true);
        }
        let read = if self.buffer.is_empty() {
            poll_fn(|cx| self.poll_first_piece(cx)).await?
        } else if self.held.is_empty() {
            self.buffer.reserve(next);
            self.io.read_buf(&mut self.buffer).await?
        } else {
            // The whole frame has its room, so that it need not be moved while it grows. A byte of the next frame in the
            // same buffer would keep all of it.
            self.buffer.reserve(missing);
            self.io.read_buf(&mut (&mut self.buffer).limit(next)).await?
        };
        if read == 0 {
            return Err(FrameError::Closed);
        }
        Ok(self.declared()?.is_some_and(|len| self.buffer.len() >= LENGTH_BYTES + len))
    }

    /// Reads through the stack, so that a connection holds no buffer while it waits.
    fn poll_first_piece(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        let mut memory = [MaybeUninit::uninit(); PIECE_MIN];
        let mut piece = ReadBuf::uninit(&mut memory);
        ready!(Pin::new(&mut self.io).poll_read(cx, &mut piece))?;
        self.buffer.extend_from_slice(piece.filled());
        Poll::Ready(Ok(piece.filled().len()))
    }

    /// Waits until the client has closed the connection. That cannot be seen behind a further request. Cancel safe.
    pub async fn closed(&mut self) {
        if self.buffer.is_empty()
            && let Err(FrameError::Closed | FrameError::Io(_)) = self.read_some().await
        {
            return;
        }
        std::future::pending().await
    }

    /// Returns the next frame without its length, if it has arrived, with its part of the budget.
    pub fn take(&mut self) -> Option<(Bytes, BudgetPart)> {
        if !self.is_ready() {
            return None;
        }
        let len = self.declared().ok().flatten()?;
        let mut frame = self.buffer.split_to(LENGTH_BYTES + len);
        if self.buffer.is_empty() {
            self.buffer = BytesMut::new();
        }
        let next = self.budget.part(self.client().clone());
        let held = std::mem::replace(&mut self.held, next);
        Some((frame.split_off(LENGTH_BYTES).freeze(), held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    fn runtime() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap()
    }

    #[test]
    fn frames_are_complete_however_their_bytes_arrive() {
        runtime().block_on(async {
            let (mut client, server) = tokio::io::duplex(7);
            let mut frames = Frames::new(server, 100, Budget::new(4 << 10, Default::default()));
            let sent = tokio::spawn(async move {
                for body in [&b"first"[..], b"", b"the third one"] {
                    client.write_all(&(body.len() as u32).to_be_bytes()).await.unwrap();
                    client.write_all(body).await.unwrap();
                }
            });
            for body in [&b"first"[..], b"", b"the third one"] {
                frames.fill().await.unwrap();
                assert_eq!(frames.take().unwrap().0, body);
            }
            sent.await.unwrap();
            assert!(matches!(frames.fill().await, Err(FrameError::Closed)));
        });
    }

    #[test]
    fn a_frame_above_the_limit_is_refused_without_allocating_memory() {
        runtime().block_on(async {
            for declared in [101i32, i32::MAX, -1] {
                let (mut client, server) = tokio::io::duplex(64);
                let mut frames = Frames::new(server, 100, Budget::new(4 << 10, Default::default()));
                client.write_all(&declared.to_be_bytes()).await.unwrap();
                assert!(matches!(frames.fill().await, Err(FrameError::TooLarge { .. })));
                assert!(frames.buffer.capacity() <= 2 * PIECE_MIN);
            }
        });
    }

    #[test]
    fn a_connection_holds_no_buffer_while_it_waits_for_a_frame() {
        let (_client, server) = tokio::io::duplex(64);
        let mut frames = Frames::new(server, 100, Budget::new(4 << 10, Default::default()));
        assert!(futures::FutureExt::now_or_never(frames.fill()).is_none());
        assert_eq!(frames.buffer.capacity(), 0);
    }

    #[test]
    fn memory_grows_with_received_bytes_and_not_with_the_declared_length() {
        runtime().block_on(async {
            let (mut client, server) = tokio::io::duplex(1 << 20);
            let mut frames = Frames::new(server, 1 << 30, Budget::new(4 << 10, Default::default()));
            client.write_all(&(1i32 << 29).to_be_bytes()).await.unwrap();
            client.write_all(&[1; 10_000]).await.unwrap();
            let wait = frames.fill();
            assert!(tokio::time::timeout(Duration::from_millis(20), wait).await.is_err());
            assert!(frames.is_inside());
            assert!(frames.buffer.capacity() < 64 << 10, "{}", frames.buffer.capacity());
        });
    }

    #[test]
    fn large_frames_share_a_budget_and_wait_for_it() {
        runtime().block_on(async {
            let budget = Budget::new(200 << 10, Default::default());
            let large = async |budget: &Budget| {
                let (mut client, server) = tokio::io::duplex(1 << 20);
                client.write_all(&(200i32 << 10).to_be_bytes()).await.unwrap();
                client.write_all(&vec![1; 200 << 10]).await.unwrap();
                (client, Frames::new(server, 1 << 20, budget.clone()))
            };
            let (_a, mut first) = large(&budget).await;
            let (_b, mut second) = large(&budget).await;
            first.fill().await.unwrap();
            let held = first.take().unwrap();
            let waits = tokio::time::timeout(Duration::from_millis(20), second.fill()).await;
            assert!(waits.is_err() && second.is_inside());
            drop(held);
            second.fill().await.unwrap();
            assert_eq!(second.take().unwrap().0.len(), 200 << 10);
        });
    }

    /// Regression test: each frame took room as it arrived, until none was left for the rest of any.
    #[test]
    fn large_frames_that_arrive_at_the_same_time_all_become_whole() {
        const LEN: usize = 300 << 10;
        runtime().block_on(async {
            let budget = Budget::new(512 << 10, Default::default());
            let receive = async || {
                let (mut client, server) = tokio::io::duplex(8 << 10);
                let mut frames = Frames::new(server, 1 << 20, budget.clone());
                let frame = [&(LEN as u32).to_be_bytes()[..], &vec![1; LEN]].concat();
                let (sent, filled) = tokio::join!(client.write_all(&frame), async {
                    frames.fill().await.unwrap();
                    frames.take().unwrap().0.len()
                });
                sent.unwrap();
                filled
            };
            let all = futures::future::join_all((0..5).map(|_| receive()));
            let received = tokio::time::timeout(Duration::from_secs(60), all).await;
            assert_eq!(received.expect("they do not wait for each other"), [LEN; 5]);
        });
    }

    #[test]
    fn the_memory_of_a_large_frame_is_not_kept_by_the_next_one() {
        runtime().block_on(async {
            let (mut client, server) = tokio::io::duplex(1 << 20);
            for len in [300 << 10, 5] {
                client.write_all(&(len as u32).to_be_bytes()).await.unwrap();
                client.write_all(&vec![1; len]).await.unwrap();
            }
            let mut frames = Frames::new(server, 1 << 20, Budget::new(1 << 20, Default::default()));
            frames.fill().await.unwrap();
            assert_eq!(frames.take().unwrap().0.len(), 300 << 10);
            assert_eq!(frames.buffer.capacity(), 0);
            frames.fill().await.unwrap();
            assert_eq!(frames.take().unwrap().0.len(), 5);
        });
    }
}
