//! Frames of the replication stream, in both directions. Connections to the peer listener that begin with
//! [`PREFACE`] carry them; all others are HTTP/2 (`crate::front::peer_listener`).
//!
//! ```text
//!  offset size
//!       0    4  length of the head, big-endian
//!       4    4  length of the body, big-endian
//!       8       head: a protobuf message, `ReplicaFetch` to the leader, `ReplicaData` to the follower
//!               body: the batches that the head names, back to back in its order
//! ```
//!
//! The batches follow the protobuf message instead of being part of it, which saves a copy on both sides: the
//! writer passes the log's own bytes to one vectored write, and the reader receives a body into its own
//! memory and slices the batches from it.
//!
//! Invariants: a length is checked against its limit before it is used; [`FrameReader::next`] may be dropped
//! at any await without losing data; a read buffer holds at most one frame.
//!
//! A tonic stream would cost a quarter of a node's processor time under `bench produce`. tonic gathers each message in
//! a new buffer before it decodes it, HTTP/2 cuts and windows what the kernel cuts and windows as well, and a message
//! passes three tasks on its way. The frames keep what HTTP/2 would provide: limits before memory is reserved,
//! deadlines for the preface, the first request and the opening, a bound on streams, and keep-alive messages.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// First bytes of a connection that carries replication frames. HTTP/2 connections begin with `PRI `.
pub const PREFACE: [u8; 8] = *b"SLREPL\0\x01";

const LENGTHS: usize = 8;
/// Bytes read at a time while looking for the head of a frame. Few after a large body, because the start of
/// the next body would have to be copied to its own memory; many if bodies are small.
const HEAD_READ: usize = 2 << 10;
const SMALL_READ: usize = 16 << 10;
const LARGE_BODY: usize = 32 << 10;

/// Maximum lengths that a reader accepts.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    pub head: usize,
    pub body: usize,
}

/// A received frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    pub head: Bytes,
    pub body: Bytes,
}

enum State {
    /// At the start of a frame.
    Lengths,
    Head {
        head: usize,
        body: usize,
    },
    Body {
        head: Bytes,
        received: BytesMut,
        body: usize,
    },
}

/// Reads frames from a connection.
pub struct FrameReader<R> {
    io: R,
    limits: Limits,
    /// Received bytes that do not belong to a frame yet.
    buffer: BytesMut,
    state: State,
    last_body: usize,
}

fn invalid(what: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}

impl<R: AsyncRead + Unpin> FrameReader<R> {
    pub fn new(io: R, limits: Limits) -> Self {
        FrameReader { io, limits, buffer: BytesMut::new(), state: State::Lengths, last_body: 0 }
    }

    /// Returns the next frame, or `None` if the stream ended between frames. Cancel safe.
    pub async fn next(&mut self) -> io::Result<Option<Frame>> {
        loop {
            if let Some(frame) = self.take()? {
                self.last_body = frame.body.len();
                return Ok(Some(frame));
            }
            let read = match &mut self.state {
                State::Body { received, body, .. } => {
                    let missing = *body - received.len();
                    self.io.read_buf(&mut received.limit(missing)).await?
                }
                State::Lengths | State::Head { .. } => {
                    let wanted = if self.last_body >= LARGE_BODY { HEAD_READ } else { SMALL_READ };
                    self.buffer.reserve(wanted);
                    self.io.read_buf(&mut (&mut self.buffer).limit(wanted)).await?
                }
            };
            if read == 0 {
                let between = matches!(self.state, State::Lengths) && self.buffer.is_empty();
                return if between { Ok(None) } else { Err(io::ErrorKind::UnexpectedEof.into()) };
            }
        }
    }

    /// Returns a frame if all of it has been received.
    fn take(&mut self) -> io::Result<Option<Frame>> {
        loop {
            match std::mem::replace(&mut self.state, State::Lengths) {
                State::Lengths => {
                    if self.buffer.len() < LENGTHS {
                        return Ok(None);
                    }
                    let head = self.buffer.get_u32() as usize;
                    let body = self.buffer.get_u32() as usize;
                    if head > self.limits.head || body > self.limits.body {
                        return Err(invalid(format!(
                            "a frame of {head} and {body} bytes, at most {} and {} are taken",
                            self.limits.head, self.limits.body
                        )));
                    }
                    self.state = State::Head { head, body };
                }
                State::Head { head, body } => {
                    if self.buffer.len() < head {
                        self.state = State::Head { head, body };
                        return Ok(None);
                    }
                    let head = self.buffer.split_to(head).freeze();
                    if self.buffer.len() >= body {
                        let body = self.buffer.split_to(body).freeze();
                        return Ok(Some(Frame { head, body }));
                    }
                    // The rest of the body is received directly into its final memory.
                    let mut received = BytesMut::with_capacity(body);
                    received.extend_from_slice(&self.buffer);
                    self.buffer.clear();
                    self.state = State::Body { head, received, body };
                }
                State::Body { head, received, body } => {
                    if received.len() < body {
                        self.state = State::Body { head, received, body };
                        return Ok(None);
                    }
                    return Ok(Some(Frame { head, body: received.freeze() }));
                }
            }
        }
    }
}

/// Writes frames to a connection.
pub struct FrameWriter<W> {
    io: W,
    unsent: Rope,
    is_flushed: bool,
}

impl<W: AsyncWrite + Unpin> FrameWriter<W> {
    pub fn new(io: W) -> Self {
        FrameWriter { io, unsent: Rope(VecDeque::new()), is_flushed: true }
    }

    /// Writes one frame, after those that are queued.
    pub async fn send(&mut self, head: &impl prost::Message, body: Vec<Bytes>) -> io::Result<()> {
        self.queue(head, body);
        self.flush().await
    }

    /// Adds a frame to those that [`FrameWriter::flush`] writes.
    ///
    /// # Panics
    /// If the head or the body is 4 GiB or longer. Callers stay far below.
    pub fn queue(&mut self, head: &impl prost::Message, body: Vec<Bytes>) {
        let length = |bytes: usize| u32::try_from(bytes).expect("a frame stays below 4 GiB");
        let head_bytes = head.encoded_len();
        let mut first = BytesMut::with_capacity(LENGTHS + head_bytes);
        first.put_u32(length(head_bytes));
        first.put_u32(length(body.iter().map(Bytes::len).sum()));
        head.encode_raw(&mut first);
        self.unsent.0.push_back(first.freeze());
        self.unsent.0.extend(body.into_iter().filter(|bytes| !bytes.is_empty()));
        self.is_flushed = false;
    }

    /// Writes the queued frames. Cancel safe.
    pub async fn flush(&mut self) -> io::Result<()> {
        self.io.write_all_buf(&mut self.unsent).await?;
        self.io.flush().await?;
        self.is_flushed = true;
        Ok(())
    }

    /// Whether the connection has taken all frames.
    pub fn is_flushed(&self) -> bool {
        self.is_flushed
    }
}

/// Slices that are written as one. None of them is empty.
struct Rope(VecDeque<Bytes>);

impl Buf for Rope {
    fn remaining(&self) -> usize {
        self.0.iter().map(Bytes::len).sum()
    }

    fn has_remaining(&self) -> bool {
        !self.0.is_empty()
    }

    fn chunk(&self) -> &[u8] {
        self.0.front().map_or(&[], |bytes| bytes)
    }

    fn chunks_vectored<'a>(&'a self, slices: &mut [IoSlice<'a>]) -> usize {
        let filled = self.0.iter().zip(slices.iter_mut());
        filled.map(|(bytes, slice)| *slice = IoSlice::new(bytes)).count()
    }

    fn advance(&mut self, mut count: usize) {
        while count > 0 {
            let first = self.0.front_mut().expect("no more than there is");
            if first.len() > count {
                first.advance(count);
                return;
            }
            count -= first.len();
            self.0.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
