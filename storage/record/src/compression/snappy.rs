//! Snappy, in xerial framing or as one raw block.

use super::{Codec, Compression};
use crate::BatchError;
use bytes::{BufMut, BytesMut};
use std::io::{Cursor, Read};

const XERIAL_MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
const XERIAL_HEADER_BYTES: usize = 16;
const XERIAL_BLOCK_BYTES: usize = 32 * 1024;
/// Generous upper bound of snappy's ratio of output to input (3 bytes can stand for 64).
const SNAPPY_RATIO_MAX: usize = 64;

pub(super) struct Snappy;

impl Codec for Snappy {
    fn compress(&self, _: Option<i32>, input: &[u8], out: &mut BytesMut) {
        out.put_slice(&XERIAL_MAGIC);
        out.put_i32(1);
        out.put_i32(1);
        let mut encoder = snap::raw::Encoder::new();
        for block in input.chunks(XERIAL_BLOCK_BYTES) {
            let start = out.len();
            out.resize(start + 4 + snap::raw::max_compress_len(block.len()), 0);
            let written =
                encoder.compress(block, &mut out[start + 4..]).expect("the buffer has the codec's bound");
            out[start..start + 4].copy_from_slice(&(written as i32).to_be_bytes());
            out.truncate(start + 4 + written);
        }
    }

    fn reader<'a>(&self, input: &'a [u8], limit: usize) -> Result<Box<dyn Read + 'a>, BatchError> {
        // Snappy's output is bounded by its input, so it is decompressed as a whole.
        let mut out = Vec::new();
        self.decompress_at_once(input, &mut out, limit)?;
        Ok(Box::new(Cursor::new(out)))
    }

    fn decompress_at_once(&self, input: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<bool, BatchError> {
        if input.starts_with(&XERIAL_MAGIC) {
            decompress_xerial(input, out, limit)?;
        } else {
            decompress_block(input, out, limit)?;
        }
        Ok(true)
    }
}

fn decompress_block(block: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), BatchError> {
    let len = snap::raw::decompress_len(block).map_err(|error| Compression::Snappy.damaged(error))?;
    if len > limit.saturating_sub(out.len()) {
        return Err(BatchError::DecompressedTooLarge { limit });
    }
    if len > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(Compression::Snappy.damaged("the declared length is impossible"));
    }
    let start = out.len();
    out.resize(start + len, 0);
    let written = snap::raw::Decoder::new()
        .decompress(block, &mut out[start..])
        .map_err(|error| Compression::Snappy.damaged(error))?;
    out.truncate(start + written);
    Ok(())
}

fn decompress_xerial(input: &[u8], out: &mut Vec<u8>, limit: usize) -> Result<(), BatchError> {
    let mut rest = input
        .get(XERIAL_HEADER_BYTES..)
        .ok_or_else(|| Compression::Snappy.damaged("the frame header ends early"))?;
    while let Some((len, tail)) = rest.split_first_chunk() {
        let block = usize::try_from(i32::from_be_bytes(*len)).ok().and_then(|len| tail.split_at_checked(len));
        let (block, tail) = block.ok_or_else(|| Compression::Snappy.damaged("a block ends early"))?;
        decompress_block(block, out, limit)?;
        rest = tail;
    }
    if rest.is_empty() { Ok(()) } else { Err(Compression::Snappy.damaged("a block length ends early")) }
}
