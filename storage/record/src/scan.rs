//! Iterates over the keys and headers of a batch's records without building the records: it reads lengths and
//! skips the rest. Meant for code that looks at every record of a log but needs little of each.
//!
//! Invariant: for an intact batch it yields the same as [`RecordIter`](crate::RecordIter). It ends at the
//! first record that it notices to be malformed.

use crate::records::DecodedBatch;
use crate::{Offset, varint};

/// A record whose offset and key have been read.
#[derive(Clone, Copy, Debug)]
pub struct ScannedRecord<'a> {
    pub offset: Offset,
    pub key: Option<&'a [u8]>,
    pub(crate) timestamp_delta: i64,
    /// The rest of the record, from the value's length on.
    fields: &'a [u8],
}

impl<'a> ScannedRecord<'a> {
    /// Returns the value of the first header with this name; `None` if there is no such header, it has no
    /// value, or the record is malformed.
    pub fn header(&self, name: &[u8]) -> Option<&'a [u8]> {
        self.headers().find(|(key, _)| *key == name)?.1
    }

    /// Number of headers that the record declares.
    pub fn header_count(&self) -> usize {
        let mut fields = self.fields;
        take(&mut fields).and_then(|_| usize::try_from(varint::take_i32(&mut fields)?).ok()).unwrap_or(0)
    }

    /// Bytes of the names of all headers.
    pub fn header_name_bytes(&self) -> usize {
        self.headers().map(|(name, _)| name.len()).sum()
    }

    /// Iterates over the names and values of the headers, up to the first malformed one.
    pub(crate) fn headers(&self) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let mut fields = self.fields;
        let count = take(&mut fields).and_then(|_| varint::take_i32(&mut fields)).unwrap_or(0);
        (0..count).map_while(move |_| Some((take(&mut fields)??, take(&mut fields)?)))
    }
}

/// Takes a length-prefixed field: `Some(None)` if it is absent, `None` if it is malformed.
fn take<'a>(fields: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    match varint::take_i32(fields)? {
        -1 => Some(None),
        length => {
            let (bytes, rest) = fields.split_at_checked(usize::try_from(length).ok()?)?;
            *fields = rest;
            Some(Some(bytes))
        }
    }
}

/// Iterator over [`ScannedRecord`]s.
#[derive(Clone, Debug)]
pub struct RecordScan<'a> {
    records: &'a [u8],
    base: Offset,
    left: i32,
    last_delta: i32,
    end_delta: i32,
}

impl DecodedBatch {
    /// Iterates over the offsets, keys and headers of the records.
    pub fn scan(&self) -> RecordScan<'_> {
        let header = self.header();
        RecordScan {
            records: self.bytes(),
            base: header.base_offset(),
            left: header.count(),
            last_delta: -1,
            end_delta: header.last_offset_delta(),
        }
    }
}

impl<'a> RecordScan<'a> {
    fn read(&mut self) -> Option<ScannedRecord<'a>> {
        let length = usize::try_from(varint::take_i32(&mut self.records)?).ok()?;
        let (body, rest) = self.records.split_at_checked(length)?;
        let (_attributes, mut fields) = body.split_first()?;
        let timestamp_delta = varint::take_i64(&mut fields)?;
        let delta = varint::take_i32(&mut fields)?;
        if delta <= self.last_delta || delta > self.end_delta {
            return None;
        }
        let key = take(&mut fields)?;
        (self.records, self.last_delta) = (rest, delta);
        Some(ScannedRecord { offset: self.base.plus(i64::from(delta)), key, timestamp_delta, fields })
    }
}

impl<'a> Iterator for RecordScan<'a> {
    type Item = ScannedRecord<'a>;

    fn next(&mut self) -> Option<ScannedRecord<'a>> {
        if self.left <= 0 {
            return None;
        }
        let scanned = self.read();
        self.left = if scanned.is_some() { self.left - 1 } else { 0 };
        scanned
    }
}

#[cfg(test)]
mod tests {
    use crate::{BatchBuilder, Compression, DecodeLimits, DecodedBatch, RecordHeader, decode_batch};
    use bytes::Bytes;
    use proptest::prelude::*;

    const LIMITS: DecodeLimits = DecodeLimits { max_decompressed_bytes: 1 << 20 };

    type Wanted = (Option<Vec<u8>>, Option<Vec<u8>>, Vec<(u8, Option<Vec<u8>>)>);

    fn some_bytes() -> impl Strategy<Value = Option<Vec<u8>>> {
        prop::option::of(prop::collection::vec(any::<u8>(), 0..200))
    }

    fn built(records: &[Wanted]) -> DecodedBatch {
        let mut builder = BatchBuilder::new(Compression::Lz4);
        for (n, (key, value, headers)) in records.iter().enumerate() {
            let header = |(name, value): &(u8, Option<Vec<u8>>)| {
                RecordHeader::new(vec![*name], value.clone().map(Bytes::from))
            };
            let headers: Vec<RecordHeader> = headers.iter().map(header).collect();
            builder.append(n as i64 * 1000, key.as_deref(), value.as_deref(), &headers);
        }
        decode_batch(builder.build(), LIMITS).unwrap()
    }

    proptest! {
        #[test]
        fn a_scan_returns_the_keys_and_headers_of_the_decoded_records(records in prop::collection::vec(
            (some_bytes(), some_bytes(), prop::collection::vec((0..4u8, some_bytes()), 0..5)), 1..20,
        )) {
            let batch = built(&records);
            let all = batch.records().unwrap();
            prop_assert_eq!(batch.scan().count(), all.len());
            for (scanned, record) in batch.scan().zip(&all) {
                prop_assert_eq!((scanned.offset, scanned.key), (record.offset, record.key.as_deref()));
                for name in 0..4u8 {
                    let header = record.headers.iter().find(|header| header.key == vec![name]);
                    prop_assert_eq!(scanned.header(&[name]), header.and_then(|header| header.value.as_deref()));
                }
            }
        }
    }
}
