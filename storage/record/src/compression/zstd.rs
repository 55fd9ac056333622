//! zstd frames (RFC 8878).

use super::{Codec, Compression};
use crate::BatchError;
use bytes::BytesMut;
use std::cell::RefCell;
use std::io::Read;

/// Largest output that is allocated at once because a zstd frame declares it, per byte of input.
const ZSTD_TRUSTED_RATIO: usize = 64;
/// Range of window sizes (log2) allowed for zstd frames: 8 MiB is enough for every level but the "ultra"
/// ones.
const ZSTD_WINDOW_LOG_MIN: u32 = 23;
const ZSTD_WINDOW_LOG_MAX: u32 = 27;

thread_local! {
    // Creating a context costs more than decoding a small batch.
    static ZSTD_COMPRESSOR: RefCell<zstd::bulk::Compressor<'static>> = RefCell::default();
    static ZSTD_DECOMPRESSOR: RefCell<zstd::bulk::Decompressor<'static>> = RefCell::default();
}

pub(super) struct Zstd;

impl Codec for Zstd {
    fn compress(&self, level: Option<i32>, input: &[u8], out: &mut BytesMut) {
        let range = zstd::compression_level_range();
        let level = level.unwrap_or(zstd::DEFAULT_COMPRESSION_LEVEL).clamp(*range.start(), *range.end());
        let start = out.len();
        out.resize(start + zstd::zstd_safe::compress_bound(input.len()), 0);
        let written = ZSTD_COMPRESSOR
            .with_borrow_mut(|compressor| {
                compressor.set_compression_level(level)?;
                compressor.compress_to_buffer(input, &mut out[start..])
            })
            .expect("the level is in range and the buffer has the codec's bound");
        out.truncate(start + written);
    }

    fn reader<'a>(&self, input: &'a [u8], limit: usize) -> Result<Box<dyn Read + 'a>, BatchError> {
        let mut decoder = zstd::stream::read::Decoder::with_buffer(input)
            .map_err(|error| Compression::Zstd.damaged(error))?;
        let window = limit.checked_next_power_of_two().map_or(ZSTD_WINDOW_LOG_MAX, usize::ilog2);
        decoder
            .window_log_max(window.clamp(ZSTD_WINDOW_LOG_MIN, ZSTD_WINDOW_LOG_MAX))
            .map_err(|error| Compression::Zstd.damaged(error))?;
        Ok(Box::new(decoder))
    }

    fn decompress_at_once(&self, input: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<bool, BatchError> {
        // Fast path: one frame that declares its size is decoded in one go into a buffer of that size.
        if let Ok(Some(len)) = zstd::zstd_safe::get_frame_content_size(input)
            && len <= limit as u64
            && len <= (input.len() as u64).saturating_mul(ZSTD_TRUSTED_RATIO as u64)
        {
            out.reserve(len as usize);
            if ZSTD_DECOMPRESSOR.with_borrow_mut(|zstd| zstd.decompress_to_buffer(input, out)).is_ok() {
                return Ok(true);
            }
            out.clear();
        }
        Ok(false)
    }
}
