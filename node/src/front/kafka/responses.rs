//! The responses of one connection, written in the order of their requests.
//!
//! The connection's task writes them itself while it waits for something else ([`Responses::during`]). A channel to a
//! writer in the same task would make the task wake itself, and tokio then wakes another worker thread for nothing.

use super::call::{DeferredResponse, PendingResponse};
use super::encoded_response::{EncodedResponse, Piece};
use crate::env::WritePinned;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::time::{Instant, Sleep};

/// While more responses than this are outstanding, no further request is read.
const MAX_OUTSTANDING: usize = 64;
/// While the client has more unread bytes than this, no further request is processed.
const MAX_UNSENT_BYTES: usize = 1 << 20;
/// Maximum slices passed to one write.
const SLICES: usize = 64;

/// Reason why no further response can be written.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    #[error("the client reads nothing")]
    Stalled,
    #[error("a request with acks=0 failed")]
    ProduceFailed,
    #[error("the responses could not be written: {0}")]
    Io(#[from] io::Error),
}

/// The outstanding responses of a connection, and its writing half.
pub struct Responses<W> {
    io: W,
    /// Responses that can be written. The first one may be written in part.
    ready: VecDeque<EncodedResponse>,
    /// The responses behind them, from the first produce request without a result on.
    waiting: VecDeque<PendingResponse>,
    /// Unwritten bytes of all complete responses.
    unsent_bytes: usize,
    /// TLS may still hold encrypted bytes that the socket has not taken.
    must_flush: bool,
    /// Whether the connection ends after `ready`.
    is_closing: bool,
    written_at: Option<Instant>,
    stall: Duration,
    /// Set while a write waits for the client.
    stalled: Option<Pin<Box<Sleep>>>,
}

impl<W: WritePinned> Responses<W> {
    /// Writing fails if the client reads nothing for `stall`.
    pub fn new(io: W, stall: Duration) -> Self {
        Responses {
            io,
            ready: VecDeque::new(),
            waiting: VecDeque::new(),
            unsent_bytes: 0,
            must_flush: false,
            is_closing: false,
            written_at: None,
            stall,
            stalled: None,
        }
    }

    /// Adds the response to the next request. It is written during the next wait.
    pub fn push(&mut self, response: PendingResponse) {
        if let PendingResponse::Ready(encoded) = &response {
            self.unsent_bytes += encoded.len();
        }
        self.waiting.push_back(response);
    }

    /// Writes responses while `work` runs. Fails at once if writing does.
    pub async fn during<F: Future>(&mut self, mut work: Pin<&mut F>) -> Result<F::Output, WriteError> {
        poll_fn(|cx| match self.poll_write_all(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            _ => work.as_mut().poll(cx).map(Ok),
        })
        .await
    }

    /// Writes until a further request may be read.
    pub async fn until_few_are_outstanding(&mut self) -> Result<(), WriteError> {
        poll_fn(|cx| self.poll_until(cx, |all| all.ready.len() + all.waiting.len() <= MAX_OUTSTANDING)).await
    }

    /// Writes until a further request may be processed.
    pub async fn until_little_is_unsent(&mut self) -> Result<(), WriteError> {
        poll_fn(|cx| self.poll_until(cx, |all| all.unsent_bytes <= MAX_UNSENT_BYTES)).await
    }

    /// Writes all outstanding responses.
    pub async fn finish(&mut self) -> Result<(), WriteError> {
        poll_fn(|cx| self.poll_write_all(cx)).await
    }

    /// Time for which nothing was written, at most that since `since`. Zero while the client reads a response.
    pub fn idle_time(&self, since: Instant) -> Duration {
        if self.unsent_bytes > 0 || self.must_flush {
            return Duration::ZERO;
        }
        self.written_at.map_or(since, |written_at| written_at.max(since)).elapsed()
    }

    /// `is_done` must hold when no response is outstanding.
    fn poll_until(
        &mut self,
        cx: &mut Context<'_>,
        is_done: fn(&Self) -> bool,
    ) -> Poll<Result<(), WriteError>> {
        if is_done(self) {
            return Poll::Ready(Ok(()));
        }
        match self.poll_write_all(cx) {
            Poll::Pending if is_done(self) => Poll::Ready(Ok(())),
            polled => polled,
        }
    }

    fn poll_write_all(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), WriteError>> {
        self.collect(cx);
        while !self.ready.is_empty() || self.must_flush {
            if self.poll_step(cx)?.is_pending() {
                let stall = self.stall;
                let stalled = self.stalled.get_or_insert_with(|| Box::pin(tokio::time::sleep(stall)));
                return stalled.as_mut().poll(cx).map(|()| Err(WriteError::Stalled));
            }
            self.stalled = None;
        }
        if self.is_closing {
            return Poll::Ready(Err(WriteError::ProduceFailed));
        }
        if self.waiting.is_empty() { Poll::Ready(Ok(())) } else { Poll::Pending }
    }

    /// Moves responses to `ready`, up to the first produce request without a result.
    fn collect(&mut self, cx: &mut Context<'_>) {
        while !self.is_closing {
            match self.waiting.pop_front() {
                None => return,
                Some(PendingResponse::Ready(response)) => self.ready.push_back(response),
                Some(PendingResponse::Later(mut result)) => match Pin::new(&mut result).poll(cx) {
                    Poll::Pending => return self.waiting.push_front(PendingResponse::Later(result)),
                    Poll::Ready(Ok(DeferredResponse::Encoded(response))) => {
                        self.unsent_bytes += response.len();
                        self.ready.push_back(response);
                    }
                    Poll::Ready(Ok(DeferredResponse::Nothing)) => {}
                    Poll::Ready(Ok(DeferredResponse::Close) | Err(_)) => self.is_closing = true,
                },
            }
        }
    }

    /// Writes as much of `ready` as one call takes, or flushes if it is empty.
    fn poll_step(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.ready.is_empty() {
            ready!(Pin::new(&mut self.io).poll_flush(cx))?;
            (self.must_flush, self.written_at) = (false, Some(Instant::now()));
            return Poll::Ready(Ok(()));
        }
        let mut written = ready!(self.poll_write_some(cx))?;
        if written == 0 {
            return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
        }
        self.unsent_bytes -= written;
        self.must_flush = true;
        while written > 0
            && let Some(response) = self.ready.front_mut()
        {
            written -= response.advance(written);
            if response.is_empty() {
                self.ready.pop_front();
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_write_some(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if let Some((head, pinned)) = self.ready.front_mut().and_then(EncodedResponse::next_pinned) {
            return self.io.poll_write_pinned(cx, head, pinned);
        }
        let pieces = self.ready.iter().flat_map(EncodedResponse::pieces).take(SLICES);
        let mut slices = [IoSlice::new(&[]); SLICES];
        let mut count = 0;
        for bytes in pieces.map_while(Piece::in_memory) {
            slices[count] = IoSlice::new(bytes);
            count += 1;
        }
        Pin::new(&mut self.io).poll_write_vectored(cx, &slices[..count])
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures::FutureExt;
    use std::pin::pin;
    use strandline_raft::io::BoxedIo;
    use tokio::io::{AsyncReadExt, BufWriter, duplex};
    use tokio::sync::oneshot;

    const STALL: Duration = Duration::from_secs(60);

    fn encoded(records: &[u8]) -> EncodedResponse {
        EncodedResponse::new(
            EncodedResponse::begin(),
            [Bytes::copy_from_slice(records), Bytes::new()].map(Piece::Memory).into(),
        )
    }

    fn later<W: WritePinned>(responses: &mut Responses<W>) -> oneshot::Sender<DeferredResponse> {
        let (sender, result) = oneshot::channel();
        responses.push(PendingResponse::Later(result));
        sender
    }

    #[tokio::test(start_paused = true)]
    async fn responses_are_written_whole_and_in_order_up_to_a_close() {
        let (mut client, server) = duplex(3);
        let mut responses = Responses::new(Box::new(server) as BoxedIo, STALL);
        let first = later(&mut responses);
        let silent = later(&mut responses);
        responses.push(PendingResponse::Ready(encoded(b"second")));
        let failed = later(&mut responses);
        responses.push(PendingResponse::Ready(encoded(b"never")));
        assert!(
            silent.send(DeferredResponse::Nothing).is_ok() && failed.send(DeferredResponse::Close).is_ok()
        );
        responses.during(pin!(tokio::time::sleep(2 * STALL))).await.expect("a slow produce is no stall");
        assert!(client.read_u8().now_or_never().is_none());

        assert!(first.send(DeferredResponse::Encoded(encoded(b"first"))).is_ok());
        let mut received = Vec::new();
        let (ended, read) = tokio::join!(
            async move {
                let ended = responses.finish().await;
                drop(responses);
                ended
            },
            client.read_to_end(&mut received)
        );
        read.unwrap();
        assert!(matches!(ended, Err(WriteError::ProduceFailed)));
        assert_eq!(received, b"\0\0\0\x05first\0\0\0\x06second");
    }

    #[tokio::test(start_paused = true)]
    async fn a_client_that_does_not_read_its_response_times_out() {
        let (_first, plain) = duplex(3);
        let (_second, buffered) = duplex(3);
        // As with TLS, the second accepts the bytes at once and sends them with the flush.
        let both: [BoxedIo; 2] = [Box::new(plain), Box::new(BufWriter::new(buffered))];
        for io in both {
            let mut responses = Responses::new(io, STALL);
            let began = Instant::now();
            responses.push(PendingResponse::Ready(encoded(b"records")));
            let ended = responses.during(pin!(std::future::pending::<()>())).await;
            assert!(matches!(ended, Err(WriteError::Stalled)));
            assert_eq!((began.elapsed(), responses.idle_time(began)), (STALL, Duration::ZERO));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn outstanding_responses_and_unsent_bytes_are_bounded() {
        let (mut client, server) = duplex(16);
        let mut responses = Responses::new(Box::new(server) as BoxedIo, STALL);
        let mut results: Vec<_> = (0..=MAX_OUTSTANDING).map(|_| later(&mut responses)).collect();
        assert!(responses.until_few_are_outstanding().now_or_never().is_none());
        let large = encoded(&vec![1; MAX_UNSENT_BYTES + 16]);
        assert!(results.remove(0).send(DeferredResponse::Nothing).is_ok());
        responses.until_few_are_outstanding().await.unwrap();

        responses.push(PendingResponse::Ready(large));
        assert!(results.into_iter().all(|result| result.send(DeferredResponse::Nothing).is_ok()));
        assert!(tokio::time::timeout(STALL / 2, responses.until_little_is_unsent()).await.is_err());
        client.read_u64().await.unwrap();
        responses.until_little_is_unsent().await.unwrap();
    }
}
