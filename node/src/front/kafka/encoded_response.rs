//! An encoded response, and the part of it that is still to be written.

use super::frame::LENGTH_BYTES;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::VecDeque;
use strandline_limits::InFlight;
use strandline_storage::disk::PinnedBytes;

/// Initial size of the buffer for a response, enough for one about a single partition.
const RESPONSE_BYTES: usize = 128;

/// A response, as pieces that are written one after the other. Record batches are separate pieces, so that
/// they are not copied.
#[derive(Debug, Default)]
pub struct EncodedResponse {
    /// The unwritten pieces. None is empty.
    pieces: VecDeque<Piece>,
    /// The part of `fetch.inflight.max.bytes` for its records.
    memory: Option<InFlight>,
}

impl EncodedResponse {
    /// Creates a response. `first` begins with four bytes for the length, which is filled in here.
    pub fn new(mut first: BytesMut, others: Vec<Piece>) -> Self {
        let total = first.len() - LENGTH_BYTES + others.iter().map(Piece::len).sum::<usize>();
        let total = u32::try_from(total).expect("answers are bounded");
        first[..LENGTH_BYTES].copy_from_slice(&total.to_be_bytes());
        let mut pieces = VecDeque::from(others);
        pieces.retain(|piece| piece.len() > 0);
        pieces.push_front(Piece::Memory(first.freeze()));
        EncodedResponse { pieces, memory: None }
    }

    /// Holds `memory` until the response is written.
    pub fn holding(self, memory: Option<InFlight>) -> Self {
        EncodedResponse { memory, ..self }
    }

    /// Returns a buffer with room for the length.
    pub fn begin() -> BytesMut {
        let mut bytes = BytesMut::with_capacity(RESPONSE_BYTES);
        bytes.put_bytes(0, LENGTH_BYTES);
        bytes
    }

    /// Number of unwritten bytes.
    pub fn len(&self) -> usize {
        self.pieces.iter().map(Piece::len).sum()
    }

    /// Whether all of it is written.
    pub fn is_empty(&self) -> bool {
        self.pieces.is_empty()
    }

    /// The unwritten pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &Piece> {
        self.pieces.iter()
    }

    /// Returns the first pinned piece with the bytes before it, if at most one piece is before it.
    pub fn next_pinned(&mut self) -> Option<(&[u8], &mut PinnedBytes)> {
        let mut pieces = self.pieces.iter_mut();
        match (pieces.next()?, pieces.next()) {
            (Piece::Pinned(pinned), _) => Some((&[], pinned)),
            (Piece::Memory(head), Some(Piece::Pinned(pinned))) => Some((&head[..], pinned)),
            _ => None,
        }
    }

    /// Drops up to `written` bytes from the front, and returns their number.
    pub fn advance(&mut self, written: usize) -> usize {
        if let Some(memory) = &self.memory {
            memory.progressed();
        }
        let mut left = written;
        while let Some(first) = self.pieces.front_mut() {
            if left < first.len() {
                first.advance(left);
                return written;
            }
            left -= first.len();
            self.pieces.pop_front();
        }
        written - left
    }
}

/// A part of a response.
#[derive(Debug)]
pub enum Piece {
    Memory(Bytes),
    Pinned(PinnedBytes),
}

impl Piece {
    /// The bytes, unless they are pinned.
    pub fn in_memory(&self) -> Option<&[u8]> {
        match self {
            Piece::Memory(bytes) => Some(bytes),
            Piece::Pinned(_) => None,
        }
    }

    fn len(&self) -> usize {
        match self {
            Piece::Memory(bytes) => bytes.len(),
            Piece::Pinned(pinned) => pinned.len(),
        }
    }

    fn advance(&mut self, written: usize) {
        match self {
            Piece::Memory(bytes) => bytes.advance(written),
            Piece::Pinned(pinned) => pinned.advance(written),
        }
    }
}
