//! gzip members (RFC 1952).

use super::Codec;
use crate::BatchError;
use bytes::{BufMut, BytesMut};
use std::io::{Read, Write};

pub(super) struct Gzip;

impl Codec for Gzip {
    fn compress(&self, level: Option<i32>, input: &[u8], out: &mut BytesMut) {
        let level = level.map_or(flate2::Compression::default(), |level| {
            flate2::Compression::new(level.clamp(1, 9) as u32)
        });
        let mut encoder = flate2::write::GzEncoder::new(out.writer(), level);
        encoder.write_all(input).and_then(|()| encoder.finish()).expect("memory takes every write");
    }

    fn reader<'a>(&self, input: &'a [u8], _: usize) -> Result<Box<dyn Read + 'a>, BatchError> {
        Ok(Box::new(flate2::bufread::MultiGzDecoder::new(input)))
    }
}
