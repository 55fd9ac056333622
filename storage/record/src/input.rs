//! Readers of decompressed records for [`crate::check_records`]: from memory, or as a stream.

use crate::{BatchError, Compression, varint};
use bytes::BytesMut;
use std::io::BufRead;

/// Length of the longest variable-length integer.
const VARINT_BYTES_MAX: usize = 10;
/// Bytes of a field that [`RecordInput::look_at_bytes`] shows at least: more than a schema guid or the name of its
/// header has.
const PREFIX_BYTES: usize = 32;

/// Source of decompressed records, read in order. Methods return `None` where the bytes end too early.
pub trait RecordInput {
    /// Number of bytes read, counted from an arbitrary origin.
    fn taken(&self) -> usize;
    fn number(&mut self) -> Option<i64>;
    fn skip(&mut self, bytes: usize) -> Option<()>;
    fn is_at_end(&mut self) -> bool;

    /// Skips a length-prefixed field, and shows `look` all of it or at least its first [`PREFIX_BYTES`].
    /// `Some(None)`: the field is absent.
    fn look_at_bytes<T>(&mut self, look: impl FnOnce(&[u8]) -> T) -> Option<Option<T>>;

    /// Skips a length-prefixed field. `false`: the field is absent.
    #[inline]
    fn skip_bytes(&mut self) -> Option<bool> {
        match self.number()? {
            -1 => Some(false),
            length => self.skip(usize::try_from(length).ok()?).map(|()| true),
        }
    }
}

pub struct InMemory<'a> {
    pub rest: &'a [u8],
}

impl RecordInput for InMemory<'_> {
    #[inline]
    fn taken(&self) -> usize {
        // Only differences between two calls matter.
        (isize::MAX as usize) - self.rest.len()
    }

    #[inline]
    fn number(&mut self) -> Option<i64> {
        match self.rest.split_first() {
            // Most numbers have one byte.
            Some((&byte, rest)) if byte < 0x80 => {
                self.rest = rest;
                Some(i64::from(byte >> 1) ^ -i64::from(byte & 1))
            }
            _ => varint::take_i64(&mut self.rest),
        }
    }

    #[inline]
    fn skip(&mut self, bytes: usize) -> Option<()> {
        self.rest = self.rest.get(bytes..)?;
        Some(())
    }

    fn is_at_end(&mut self) -> bool {
        self.rest.is_empty()
    }

    #[inline]
    fn look_at_bytes<T>(&mut self, look: impl FnOnce(&[u8]) -> T) -> Option<Option<T>> {
        let length = match self.number()? {
            -1 => return Some(None),
            length => usize::try_from(length).ok()?,
        };
        let (field, rest) = self.rest.split_at_checked(length)?;
        self.rest = rest;
        Some(Some(look(field)))
    }
}

/// Records that are too large to hold in memory at once.
pub struct Stream<R> {
    pub reader: R,
    pub codec: Compression,
    /// Number of bytes that `reader` may yield.
    pub limit: usize,
    pub taken: usize,
    /// Set when the reader failed or yielded too much; the input ends there.
    pub error: Option<BatchError>,
}

impl<R: BufRead> Stream<R> {
    /// The next bytes; empty at the end.
    fn window(&mut self) -> &[u8] {
        if self.taken > self.limit {
            self.error = Some(BatchError::DecompressedTooLarge { limit: self.limit });
        }
        if self.error.is_some() {
            return &[];
        }
        match self.reader.fill_buf() {
            Ok(window) => window,
            Err(error) => {
                self.error = Some(BatchError::Decompression { codec: self.codec, reason: error.to_string() });
                &[]
            }
        }
    }

    /// Appends the next `bytes` to `out`.
    pub fn copy(&mut self, mut bytes: usize, out: &mut BytesMut) -> Option<()> {
        while bytes > 0 {
            let window = self.window();
            let there = window.len().min(bytes);
            if there == 0 {
                return None;
            }
            out.extend_from_slice(&window[..there]);
            self.take(there);
            bytes -= there;
        }
        Some(())
    }

    fn take(&mut self, bytes: usize) {
        self.reader.consume(bytes);
        self.taken += bytes;
    }
}

impl<R: BufRead> RecordInput for Stream<R> {
    fn taken(&self) -> usize {
        self.taken
    }

    fn number(&mut self) -> Option<i64> {
        let mut bytes = [0; VARINT_BYTES_MAX];
        for at in 0..VARINT_BYTES_MAX {
            bytes[at] = *self.window().first()?;
            self.take(1);
            if bytes[at] < 0x80 {
                return varint::take_i64(&mut &bytes[..=at]);
            }
        }
        None
    }

    fn skip(&mut self, mut bytes: usize) -> Option<()> {
        while bytes > 0 {
            let there = self.window().len().min(bytes);
            if there == 0 {
                return None;
            }
            self.take(there);
            bytes -= there;
        }
        Some(())
    }

    fn is_at_end(&mut self) -> bool {
        self.window().is_empty()
    }

    fn look_at_bytes<T>(&mut self, look: impl FnOnce(&[u8]) -> T) -> Option<Option<T>> {
        let length = match self.number()? {
            -1 => return Some(None),
            length => usize::try_from(length).ok()?,
        };
        let mut prefix = [0; PREFIX_BYTES];
        let prefix = &mut prefix[..length.min(PREFIX_BYTES)];
        let mut filled = 0;
        while filled < prefix.len() {
            let window = self.window();
            let there = window.len().min(prefix.len() - filled);
            if there == 0 {
                return None;
            }
            prefix[filled..filled + there].copy_from_slice(&window[..there]);
            self.take(there);
            filled += there;
        }
        self.skip(length - filled)?;
        Some(Some(look(prefix)))
    }
}
