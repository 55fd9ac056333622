//! LZ4 frames.

use super::Codec;
use crate::BatchError;
use bytes::{BufMut, BytesMut};
use lz4_flex::frame::FrameDecoder;
use std::io::{self, Read, Write};

// From "LZ4 Frame Format Description".
const LEGACY_MAGIC: [u8; 4] = 0x184C_2102_u32.to_le_bytes();
const HAS_CONTENT_SIZE: u8 = 1 << 3;
const HAS_BLOCK_CHECKSUMS: u8 = 1 << 4;
const UNCOMPRESSED_BLOCK: u32 = 1 << 31;
const END_MARK: u32 = 0;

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
        Ok(Box::new(FrameReader { frame: input, decoder: FrameDecoder::new(input), has_ended: false }))
    }
}

/// Also ends a frame at a missing end mark or at an empty block. Releases have accepted and stored such frames, and the
/// decoder refuses them. The check of a batch's records notices if any of them is left out.
struct FrameReader<'a> {
    frame: &'a [u8],
    decoder: FrameDecoder<&'a [u8]>,
    has_ended: bool,
}

impl Read for FrameReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.has_ended {
            return Ok(0);
        }
        match self.decoder.read(buffer) {
            Err(error) if is_end(&error, self.frame) => {
                self.has_ended = true;
                Ok(0)
            }
            read => read,
        }
    }
}

/// Returns whether the decoder has failed at a missing end mark or at an empty block.
fn is_end(error: &io::Error, frame: &[u8]) -> bool {
    if error.kind() == io::ErrorKind::UnexpectedEof {
        return lacks_end_mark(frame);
    }
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    matches!(cause, Some(lz4_flex::frame::Error::InvalidBlockInfo))
}

/// Returns whether a frame ends where the size of a block or the end mark should follow.
fn lacks_end_mark(frame: &[u8]) -> bool {
    let Some((header_bytes, checksum_bytes)) = layout(frame) else { return false };
    let mut rest = frame.get(header_bytes..);
    while let Some(blocks) = rest {
        let Some((size, block)) = blocks.split_first_chunk() else { return true };
        let size = u32::from_le_bytes(*size);
        if size == END_MARK {
            return false;
        }
        let data_bytes = (size & !UNCOMPRESSED_BLOCK) as usize;
        rest = block.get(data_bytes + checksum_bytes..);
    }
    false
}

/// Returns the size of a frame's header, and that of the checksum behind each block.
fn layout(frame: &[u8]) -> Option<(usize, usize)> {
    if frame.starts_with(&LEGACY_MAGIC) {
        return Some((LEGACY_MAGIC.len(), 0));
    }
    let flags = *frame.get(4)?;
    let header_bytes = if flags & HAS_CONTENT_SIZE == 0 { 7 } else { 15 };
    let checksum_bytes = if flags & HAS_BLOCK_CHECKSUMS == 0 { 0 } else { 4 };
    Some((header_bytes, checksum_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use lz4_flex::frame::{FrameEncoder, FrameInfo};

    const CONTENT: &[u8] = b"records";

    fn encode(info: FrameInfo) -> Vec<u8> {
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(CONTENT).unwrap();
        encoder.finish().unwrap()
    }

    fn is_read_whole(frame: &[u8]) -> bool {
        let mut read = Vec::new();
        let result = Lz4.reader(frame, 100).unwrap().read_to_end(&mut read);
        result.is_ok() && read == CONTENT
    }

    #[test]
    fn a_frame_may_be_cut_only_in_its_end_mark() {
        let with_checksums = FrameInfo::new().block_checksums(true).content_checksum(true);
        let with_size = FrameInfo::new().content_size(Some(CONTENT.len() as u64));
        for (info, trailer_bytes) in [(FrameInfo::new(), 0), (with_size, 0), (with_checksums, 4)] {
            let frame = encode(info);
            let mark_end = frame.len() - trailer_bytes;
            for length in 0..=frame.len() {
                let is_cut_in_mark = (mark_end - 4..mark_end).contains(&length);
                let expected = is_cut_in_mark || length == frame.len();
                assert_eq!(is_read_whole(&frame[..length]), expected, "{length} of {} bytes", frame.len());
            }
        }
    }

    #[test]
    fn a_frame_may_end_with_an_empty_block() {
        let mut frame = encode(FrameInfo::new());
        frame.truncate(frame.len() - 4);
        frame.extend(UNCOMPRESSED_BLOCK.to_le_bytes());
        frame.extend(END_MARK.to_le_bytes());
        assert!(is_read_whole(&frame));
    }

    #[test]
    fn a_frame_that_is_cut_in_a_further_block_is_refused() {
        let mut frame = encode(FrameInfo::new());
        frame.truncate(frame.len() - 4);
        frame.extend([9, 0, 0, 0, 1]);
        assert!(!is_read_whole(&frame));
    }
}
