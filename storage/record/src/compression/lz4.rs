//! LZ4 frames.

use super::Codec;
use crate::BatchError;
use bytes::{BufMut, BytesMut};
use std::io::{self, Read, Write};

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
        Ok(Box::new(UntilEndOfInput(lz4_flex::frame::FrameDecoder::new(input))))
    }
}

/// Ends a frame where its input ends. Releases have stored frames without an end mark, and those must stay readable.
/// The check of a batch's records notices if any of them is cut off.
struct UntilEndOfInput<R>(R);

impl<R: Read> Read for UntilEndOfInput<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Ok(0),
            read => read,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_without_an_end_mark_is_read_whole() {
        let mut frame = BytesMut::new();
        Lz4.compress(None, b"records", &mut frame);
        let without_mark = frame.strip_suffix(&[0; 4]).unwrap();
        let mut read = Vec::new();
        Lz4.reader(without_mark, 100).unwrap().read_to_end(&mut read).unwrap();
        assert_eq!(read, b"records");
    }
}
