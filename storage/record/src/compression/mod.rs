//! The codecs for a batch's records.
//!
//! Layouts, each what Kafka's Java client writes and reads:
//!
//! ```text
//! gzip    RFC 1952, any number of members
//! lz4     LZ4 frames, 64 KiB independent blocks
//! zstd    RFC 8878, any number of frames
//! snappy  xerial framing: 82 "SNAPPY" 00, version i32 = 1, compatible i32 = 1,
//!         then blocks of at most 32 KiB of input: length i32, raw snappy
//!         (a single raw snappy block, as librdkafka may write, is read too)
//! ```
//!
//! Decompression trusts no declared length: nothing is allocated for a length that the input cannot hold
//! (CVE-2023-34455 is what happens otherwise). The output is bounded by the caller's limit and, where it is
//! large, by its ratio to the input: a zstd block of four bytes may stand for 128 KiB.

#[cfg(feature = "gzip")]
mod gzip;
#[cfg(feature = "lz4")]
mod lz4;
#[cfg(feature = "snappy")]
mod snappy;
#[cfg(feature = "zstd")]
mod zstd;

use crate::BatchError;
use bytes::{BufMut, Bytes, BytesMut};
use std::fmt;
use std::io::{BufRead, BufReader, Read};

/// Largest ratio of output to input for outputs above [`ANY_RATIO_BYTES`], whatever the codec. DEFLATE's
/// densest stream reaches 1032; anything above this limit is a decompression bomb.
const RATIO_MAX: usize = 2048;
/// Outputs up to this size may have any ratio, because small batches of equal records do.
const ANY_RATIO_BYTES: usize = 16 << 20;
/// A larger output is measured first, because a buffer that grows needs up to three times its size.
const GROWING_BYTES_MAX: usize = 15 << 20;
/// Buffer size of a decompressing stream.
const STREAM_BUFFER_BYTES: usize = 64 << 10;

/// Codec of a batch's records. The discriminant is the value in the batch's attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, Default)]
pub enum Compression {
    #[default]
    None = 0,
    Gzip = 1,
    Snappy = 2,
    Lz4 = 3,
    Zstd = 4,
}

impl Compression {
    pub const ALL: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    /// The codec with this number in the attributes.
    pub fn from_id(id: u8) -> Option<Compression> {
        Self::ALL.get(usize::from(id)).copied()
    }

    /// The number in the attributes.
    pub fn id(self) -> u8 {
        self as u8
    }

    /// The name in configuration (`compression.type`).
    pub fn name(self) -> &'static str {
        match self {
            Compression::None => "none",
            Compression::Gzip => "gzip",
            Compression::Snappy => "snappy",
            Compression::Lz4 => "lz4",
            Compression::Zstd => "zstd",
        }
    }
}

impl Compression {
    /// Appends `input`, compressed, to `out`. `level` is the codec's own (gzip 1-9; zstd up to 22, negative
    /// ones are faster), clamped to its range; `None` is the codec's default. Snappy and lz4 have no levels.
    ///
    /// # Panics
    /// If the codec is not [available](Self::is_available).
    pub fn compress(self, level: Option<i32>, input: &[u8], out: &mut BytesMut) {
        self.codec().expect("the caller has checked the codec").compress(level, input, out);
    }

    /// Whether the program was built with this codec's Cargo feature, as it is by default.
    pub fn is_available(self) -> bool {
        self.codec().is_ok()
    }

    fn codec(self) -> Result<&'static dyn Codec, BatchError> {
        match self {
            Compression::None => Ok(&Uncompressed),
            #[cfg(feature = "gzip")]
            Compression::Gzip => Ok(&gzip::Gzip),
            #[cfg(feature = "snappy")]
            Compression::Snappy => Ok(&snappy::Snappy),
            #[cfg(feature = "lz4")]
            Compression::Lz4 => Ok(&lz4::Lz4),
            #[cfg(feature = "zstd")]
            Compression::Zstd => Ok(&zstd::Zstd),
            #[allow(unreachable_patterns, reason = "the features decide")]
            codec => Err(BatchError::CodecUnavailable { codec }),
        }
    }

    /// Decompresses `input`. The output is limited to `limit` bytes and, beyond 16 MiB, to 2048 bytes for
    /// each byte of `input`.
    pub fn decompress(self, input: &Bytes, limit: usize) -> Result<Bytes, BatchError> {
        if self == Compression::None {
            let limit = output_limit(input, limit);
            return match input.len() > limit {
                true => Err(BatchError::DecompressedTooLarge { limit }),
                false => Ok(input.clone()),
            };
        }
        let mut out = Vec::new();
        self.decompress_into(input, &mut out, limit)?;
        Ok(Bytes::from(out))
    }

    /// Like [`Compression::decompress`], but writes to `out`, which must be empty.
    pub(crate) fn decompress_into(
        self,
        input: &[u8],
        out: &mut Vec<u8>,
        limit: usize,
    ) -> Result<(), BatchError> {
        let codec = self.codec()?;
        let limit = output_limit(input, limit);
        if codec.decompress_at_once(input, out, limit)? {
            return Ok(());
        }
        let mut reader = codec.reader(input, limit)?;
        match self.read_bounded(&mut reader, out, limit.min(GROWING_BYTES_MAX)) {
            Err(BatchError::DecompressedTooLarge { .. }) if limit > GROWING_BYTES_MAX => {}
            result => return result,
        }
        let mut rest = reader.take((limit - GROWING_BYTES_MAX) as u64);
        let more = std::io::copy(&mut rest, &mut std::io::sink()).map_err(|error| self.damaged(error))?;
        let size = out.len() + more as usize;
        if size > limit {
            return Err(BatchError::DecompressedTooLarge { limit });
        }
        drop(rest);
        *out = Vec::with_capacity(size);
        self.read_bounded(codec.reader(input, limit)?, out, limit)
    }

    /// Decompresses `input` as a stream, where [`Compression::decompress`] would need too much memory.
    /// Returns the reader and the number of bytes that the caller may take from it; the caller must enforce
    /// that limit.
    pub(crate) fn decompress_stream<'a>(
        self,
        input: &'a [u8],
        limit: usize,
    ) -> Result<(Box<dyn BufRead + 'a>, usize), BatchError> {
        let limit = output_limit(input, limit);
        if self == Compression::None {
            return Ok((Box::new(input), limit));
        }
        let reader = self.codec()?.reader(input, limit)?;
        Ok((Box::new(BufReader::with_capacity(STREAM_BUFFER_BYTES, reader)), limit))
    }

    fn damaged(self, reason: impl fmt::Display) -> BatchError {
        BatchError::Decompression { codec: self, reason: reason.to_string() }
    }

    fn read_bounded(self, reader: impl Read, out: &mut Vec<u8>, limit: usize) -> Result<(), BatchError> {
        // Reading one byte more than the limit distinguishes "exactly the limit" from "more". Memory grows
        // only with the decoded bytes.
        reader
            .take((limit as u64).saturating_add(1))
            .read_to_end(out)
            .map_err(|error| self.damaged(error))?;
        if out.len() > limit { Err(BatchError::DecompressedTooLarge { limit }) } else { Ok(()) }
    }
}

/// One compression library. `limit` is the largest output, in bytes.
trait Codec {
    fn compress(&self, level: Option<i32>, input: &[u8], out: &mut BytesMut);

    /// Returns the decompressed bytes as a stream. The caller enforces `limit`.
    fn reader<'a>(&self, input: &'a [u8], limit: usize) -> Result<Box<dyn Read + 'a>, BatchError>;

    /// Fills the empty `out` if that is faster than reading the stream, and returns whether it has.
    fn decompress_at_once(
        &self,
        _input: &[u8],
        _out: &mut Vec<u8>,
        _limit: usize,
    ) -> Result<bool, BatchError> {
        Ok(false)
    }
}

struct Uncompressed;

impl Codec for Uncompressed {
    fn compress(&self, _: Option<i32>, input: &[u8], out: &mut BytesMut) {
        out.put_slice(input);
    }

    fn reader<'a>(&self, input: &'a [u8], _: usize) -> Result<Box<dyn Read + 'a>, BatchError> {
        Ok(Box::new(input))
    }
}

/// Largest size that `input` may decompress to.
fn output_limit(input: &[u8], limit: usize) -> usize {
    limit.min(input.len().saturating_mul(RATIO_MAX).max(ANY_RATIO_BYTES))
}

impl fmt::Display for Compression {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A name other than `none`, `gzip`, `snappy`, `lz4` and `zstd`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown compression {0:?}: use none, gzip, snappy, lz4 or zstd")]
pub struct UnknownCompression(pub String);

impl std::str::FromStr for Compression {
    type Err = UnknownCompression;

    fn from_str(name: &str) -> Result<Self, Self::Err> {
        Self::ALL
            .into_iter()
            .find(|codec| codec.name() == name)
            .ok_or_else(|| UnknownCompression(name.to_owned()))
    }
}
