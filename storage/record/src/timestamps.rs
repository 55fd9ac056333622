//! The timestamps of a batch's records. They are read as a stream, so a lookup needs little memory for any batch.

use crate::input::{RecordInput, Stream};
use crate::{BatchError, BatchHeader, DecodeLimits, HEADER_BYTES, Offset, TimestampType};

/// Passes the offset and timestamp of each record of a verified batch to `visit`, until that returns `false` or a record
/// is malformed.
///
/// # Errors
/// If the records cannot be decompressed.
pub fn visit_timestamps(
    batch: &[u8],
    limits: DecodeLimits,
    visit: &mut dyn FnMut(Offset, i64) -> bool,
) -> Result<(), BatchError> {
    let header = BatchHeader::parse(batch)?;
    let needed = header.size_in_bytes();
    let codec = header.compression();
    let payload =
        batch.get(HEADER_BYTES..needed).ok_or(BatchError::Truncated { needed, available: batch.len() })?;
    let (reader, limit) = codec.decompress_stream(payload, limits.max_decompressed_bytes)?;
    let mut stream = Stream { reader, codec, limit, taken: 0, error: None };
    for _ in 0..header.count() {
        if visit_record(&mut stream, &header, visit).is_none() {
            break;
        }
    }
    stream.error.map_or(Ok(()), Err)
}

fn visit_record(
    records: &mut impl RecordInput,
    header: &BatchHeader,
    visit: &mut dyn FnMut(Offset, i64) -> bool,
) -> Option<()> {
    let length = usize::try_from(records.number()?).ok()?;
    let end = records.taken().checked_add(length)?;
    records.skip(1)?; // attributes
    let timestamp_delta = records.number()?;
    let delta =
        records.number().filter(|delta| (0..=i64::from(header.last_offset_delta())).contains(delta))?;
    let timestamp = match header.timestamp_type() {
        TimestampType::LogAppendTime => header.max_timestamp(),
        TimestampType::CreateTime => header.base_timestamp().wrapping_add(timestamp_delta),
    };
    visit(header.base_offset().plus(delta), timestamp).then_some(())?;
    records.skip(end.checked_sub(records.taken())?)
}
