//! Writes records to standard output, and knows which of them a failed write still wrote.

use super::ConsumeArgs;
use super::decode::{Decoding, SchemaName};
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::record_format::RecordFormat;
use bytes::Bytes;
use serde::Serialize;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd;
use strandline_client::{ConsumerRecord, OffsetAndMetadata, TopicPartition};
use strandline_operations::decoder::PartDecoder;

/// Standard output as a file. The standard library's handle buffers lines and cannot tell what was written.
pub fn standard_output() -> Result<File, Failure> {
    let own = io::stdout().as_fd().try_clone_to_owned();
    own.map(File::from)
        .map_err(|error| Failure::new(Exit::Failure, format_args!("cannot open standard output: {error}")))
}

/// Whether the reader of standard output has ended, as `head` does. A write would tell too, but there may be none.
pub fn is_output_closed() -> bool {
    let mut output = libc::pollfd { fd: libc::STDOUT_FILENO, events: libc::POLLOUT, revents: 0 };
    // SAFETY: the pointer leads to one `pollfd`, and the call does not wait.
    let ready = unsafe { libc::poll(&raw mut output, 1, 0) };
    ready > 0 && (output.revents & (libc::POLLERR | libc::POLLHUP)) != 0
}

/// End of a record in the buffer, and the offset to commit once it is written.
struct BufferedRecord {
    end: usize,
    partition: TopicPartition,
    next_offset: i64,
    leader_epoch: i32,
}

/// Buffers formatted records and writes them together.
pub struct Writer<W> {
    out: W,
    /// `None`: JSON.
    format: Option<RecordFormat>,
    buffer: Vec<u8>,
    /// Records in the buffer. Empty without a group, where nothing is committed.
    records: Vec<BufferedRecord>,
    tracks_offsets: bool,
    /// Bytes of the buffer that were written before a write failed; 0 from [`Writer::begin`] until the write.
    failed_at: Option<usize>,
}

impl<W: Write> Writer<W> {
    pub fn new(args: &ConsumeArgs, output: Output, out: W) -> Result<Writer<W>, Failure> {
        let writer = Writer::with_format(args.format.as_ref(), "%v", output, out)?;
        Ok(Writer { tracks_offsets: args.group.is_some(), ..writer })
    }

    /// Creates a writer that tracks no offsets. `default` is the format without `--format` and `--json`.
    pub fn with_format(
        format: Option<&RecordFormat>,
        default: &str,
        output: Output,
        out: W,
    ) -> Result<Writer<W>, Failure> {
        let format = match (format, output.json) {
            (Some(_), true) => return Err(Failure::usage("--format cannot be used with --json")),
            (None, true) => None,
            (Some(format), false) => Some(format.clone()),
            (None, false) => Some(default.parse().expect("the default is right")),
        };
        let buffer = Vec::with_capacity(256 << 10);
        Ok(Writer { out, format, buffer, records: Vec::new(), tracks_offsets: false, failed_at: None })
    }

    /// Notes that the consumer has returned records. None of them counts as written before the next
    /// [`flush`](Self::flush).
    pub fn begin(&mut self) {
        self.failed_at = Some(0);
    }

    pub fn add(&mut self, record: &ConsumerRecord) {
        self.add_decoded(record, &Default::default());
    }

    /// Adds a record with the results of decoding its key and its value.
    pub fn add_decoded(&mut self, record: &ConsumerRecord, decoded: &[Decoding; 2]) {
        self.push(record, decoded, None);
    }

    /// Adds a record of a queue. Only JSON has the number of its deliveries.
    pub fn add_delivered(&mut self, record: &ConsumerRecord, deliveries: u32) {
        self.push(record, &Default::default(), Some(deliveries));
    }

    fn push(&mut self, record: &ConsumerRecord, decoded: &[Decoding; 2], delivery_count: Option<u32>) {
        match (&self.format, decoded) {
            (Some(format), [Decoding::Unchanged, Decoding::Unchanged]) => {
                format.write(record, &mut self.buffer)
            }
            (Some(format), [key, value]) => {
                let shown = |stored: &Option<Bytes>, decoding: &Decoding| match decoding {
                    Decoding::Chosen(json, PartDecoder::Uuid) => {
                        Some(Bytes::copy_from_slice(json.get().trim_matches('"').as_bytes()))
                    }
                    Decoding::Decoded(json, _) | Decoding::Chosen(json, _) => {
                        Some(Bytes::copy_from_slice(json.get().as_bytes()))
                    }
                    Decoding::Unchanged | Decoding::Failed(_) => stored.clone(),
                };
                let key = shown(&record.key, key);
                let value = shown(&record.value, value);
                format.write(&ConsumerRecord { key, value, ..record.clone() }, &mut self.buffer);
            }
            (None, _) => {
                let record = JsonRecord { delivery_count, ..JsonRecord::new(record, decoded) };
                serde_json::to_writer(&mut self.buffer, &record).expect("our own type serialises");
            }
        }
        self.buffer.push(b'\n');
        if self.tracks_offsets {
            self.records.push(BufferedRecord {
                end: self.buffer.len(),
                partition: record.topic_partition(),
                next_offset: record.offset + 1,
                leader_epoch: record.leader_epoch,
            });
        }
    }

    /// Writes the buffer. After an error the writer must not be used for more records.
    pub fn flush(&mut self) -> Result<(), Failure> {
        let mut written = 0;
        let error = loop {
            match self.buffer.get(written..) {
                None | Some([]) => break None,
                Some(rest) => match self.out.write(rest) {
                    Ok(0) => break Some(io::ErrorKind::WriteZero.into()),
                    Ok(count) => written += count,
                    Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                    Err(error) => break Some(error),
                },
            }
        };
        if let Some(error) = error.or_else(|| self.out.flush().err()) {
            self.failed_at = Some(written);
            return Err(Failure::output(&error));
        }
        self.buffer.clear();
        self.records.clear();
        self.failed_at = None;
        Ok(())
    }

    /// After a failed or missing [`flush`](Self::flush), the next offset of each partition after the records that
    /// it wrote completely. `None` if every record that was added is written.
    pub fn offsets_after_failure(&self) -> Option<BTreeMap<TopicPartition, OffsetAndMetadata>> {
        let written_bytes = self.failed_at?;
        let next = |record: &BufferedRecord| OffsetAndMetadata {
            leader_epoch: (record.leader_epoch >= 0).then_some(record.leader_epoch),
            ..OffsetAndMetadata::new(record.next_offset)
        };
        let written = self.records.iter().take_while(|record| record.end <= written_bytes);
        Some(written.map(|record| (record.partition.clone(), next(record))).collect())
    }
}

/// The JSON form of a record. Keys, values and header values that are not UTF-8 become hexadecimal digits in
/// a field with the suffix `_hex`. Decoded keys and values are JSON values, with their schema in `_schema` or
/// their decoder in `_decoder`; if decoding failed, `_error` has the reason.
#[derive(Serialize)]
struct JsonRecord<'a> {
    topic: &'a str,
    partition: i32,
    offset: i64,
    timestamp_ms: i64,
    key: Option<Content<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_schema: Option<&'a SchemaName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_decoder: Option<PartDecoder>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_error: Option<&'a str>,
    value: Option<Content<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_schema: Option<&'a SchemaName>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_decoder: Option<PartDecoder>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_error: Option<&'a str>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    headers: Vec<JsonHeader<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    delivery_count: Option<u32>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Content<'a> {
    Text(&'a str),
    Decoded(&'a RawValue),
}

#[derive(Serialize)]
struct JsonHeader<'a> {
    key: Cow<'a, str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_hex: Option<String>,
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_hex: Option<String>,
}

impl<'a> JsonRecord<'a> {
    fn new(record: &'a ConsumerRecord, decoded: &'a [Decoding; 2]) -> Self {
        let fields = |stored: &'a Option<Bytes>, decoding: &'a Decoding| {
            let error = match decoding {
                Decoding::Decoded(json, schema) => {
                    return (Some(Content::Decoded(json)), None, Some(schema), None);
                }
                Decoding::Chosen(json, _) => return (Some(Content::Decoded(json)), None, None, None),
                Decoding::Failed(reason) => Some(reason.as_str()),
                Decoding::Unchanged => None,
            };
            let (text, hex) = text_or_hex(stored.as_deref());
            (text.map(Content::Text), hex, None, error)
        };
        let (key, key_hex, key_schema, key_error) = fields(&record.key, &decoded[0]);
        let (value, value_hex, value_schema, value_error) = fields(&record.value, &decoded[1]);
        let header = |header: &'a strandline_client::Header| {
            let (value, value_hex) = text_or_hex(header.value.as_deref());
            let (_, key_hex) = text_or_hex(Some(&header.key[..]));
            JsonHeader { key: String::from_utf8_lossy(&header.key), key_hex, value, value_hex }
        };
        JsonRecord {
            topic: &record.topic,
            partition: record.partition,
            offset: record.offset,
            timestamp_ms: record.timestamp_ms,
            key,
            key_hex,
            key_schema,
            key_decoder: decoded[0].chosen_decoder(),
            key_error,
            value,
            value_hex,
            value_schema,
            value_decoder: decoded[1].chosen_decoder(),
            value_error,
            headers: record.headers.iter().map(header).collect(),
            delivery_count: None,
        }
    }
}

fn text_or_hex(bytes: Option<&[u8]>) -> (Option<&str>, Option<String>) {
    match bytes.map(|bytes| (std::str::from_utf8(bytes), bytes)) {
        None => (None, None),
        Some((Ok(text), _)) => (Some(text), None),
        Some((Err(_), bytes)) => (None, Some(bytes.iter().map(|byte| format!("{byte:02x}")).collect())),
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use strandline_client::Header;

    pub fn record(partition: i32, offset: i64) -> ConsumerRecord {
        ConsumerRecord {
            topic: "t".into(),
            partition,
            offset,
            timestamp_ms: 7,
            leader_epoch: 0,
            key: Some(Bytes::from_static(b"k\xff")),
            value: Some(Bytes::from_static("v\n\"é".as_bytes())),
            headers: vec![Header { key: "h".into(), value: None }],
        }
    }

    #[test]
    fn a_record_is_one_line_of_json_and_loses_no_byte() {
        let mut writer = writer(false, Vec::new());
        writer.add(&record(3, 42));
        assert_eq!(writer.buffer.iter().filter(|b| **b == b'\n').count(), 1);
        let json: serde_json::Value = serde_json::from_slice(&writer.buffer).unwrap();
        let expected = serde_json::json!({
            "topic": "t", "partition": 3, "offset": 42, "timestamp_ms": 7, "key": null, "key_hex": "6bff",
            "value": "v\n\"é", "headers": [{ "key": "h", "value": null }],
        });
        assert_eq!(json, expected);
    }

    fn writer<W: Write>(tracks_offsets: bool, out: W) -> Writer<W> {
        Writer { out, format: None, buffer: Vec::new(), records: Vec::new(), tracks_offsets, failed_at: None }
    }

    /// Accepts this many bytes in small pieces, then fails.
    struct Pipe(usize);

    impl Write for Pipe {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let taken = bytes.len().min(self.0).min(7);
            self.0 -= taken;
            if taken == 0 { Err(io::ErrorKind::BrokenPipe.into()) } else { Ok(taken) }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn after_a_failed_write_only_complete_records_count_as_written() {
        let records = [record(0, 5), record(1, 9), record(0, 6), record(0, 7)];
        let mut measured = writer(true, Vec::new());
        records.iter().for_each(|record| measured.add(record));
        let ends: Vec<usize> = measured.records.iter().map(|record| record.end).collect();
        for taken in 0..ends[3] {
            let mut writer = writer(true, Pipe(taken));
            records.iter().for_each(|record| writer.add(record));
            writer.flush().unwrap_err();
            let written = writer.offsets_after_failure().unwrap();
            let next = |partition| written.get(&TopicPartition::new("t", partition)).map(|next| next.offset);
            let expected = match ends.iter().filter(|end| **end <= taken).count() {
                0 => (None, None),
                1 => (Some(6), None),
                2 => (Some(6), Some(10)),
                _ => (Some(7), Some(10)),
            };
            assert_eq!((next(0), next(1)), expected, "{taken} bytes");
        }
    }

    #[test]
    fn records_do_not_count_as_written_if_decoding_ends_before_the_write() {
        let mut writer = writer(true, Vec::new());
        writer.begin();
        writer.add(&record(0, 5));
        assert_eq!(writer.offsets_after_failure().map(|written| written.len()), Some(0));
        writer.flush().unwrap();
        assert!(writer.offsets_after_failure().is_none());
    }

    #[test]
    fn after_a_successful_write_there_is_nothing_to_track() {
        let mut writer = writer(true, Vec::new());
        writer.add(&record(0, 5));
        writer.flush().unwrap();
        assert!(writer.offsets_after_failure().is_none());
        assert!(writer.records.is_empty() && !writer.out.is_empty());
    }
}
