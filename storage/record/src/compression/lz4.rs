//! LZ4 frames.

use super::Codec;
use crate::BatchError;
use bytes::{BufMut, BytesMut};
use std::io::{Read, Write};

pub(super) struct Lz4;

impl Codec for Lz4 {
    fn compress(&self, _: Option<i32>, input: &[u8], out: &mut BytesMut) {
        let frame = lz4_flex::frame::FrameInfo::new()
            .block_size(lz4_flex::frame::BlockSize::Max64KB)
            .block_mode(lz4_flex::frame::BlockMode::Independent);
        let mut encoder = lz4_flex::frame::FrameEncoder::with_frame_info(frame, out.writer());
        encoder.write_all(input).expect("memory takes every write");
        encoder.finish().expect("memory takes every write");
    }

    fn reader<'a>(&self, input: &'a [u8], _: usize) -> Result<Box<dyn Read + 'a>, BatchError> {
        Ok(Box::new(lz4_flex::frame::FrameDecoder::new(input)))
    }
}
