//! Makes the record for a line of the input, and recognizes input of the wrong kind.

use super::encode::Encoder;
use super::retention::Retention;
use super::{Input, ProduceArgs};
use crate::exit::{Exit, Failure};
use bytes::Bytes;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::Header;
use strandline_client::schemas::codec::Codec;
use strandline_operations::RecordDraft;
use strandline_operations::event::ExportedRecord;

/// The first bytes of files that have no lines, what they are, and how to read them.
const PACKED: [(&[u8], &str, &str); 5] = [
    (b"\x1f\x8b", "compressed with gzip", "pipe it through gunzip, or use --input events or --input records"),
    (b"PK\x03\x04", "a workbook or a zip archive", "--input events reads the rows of a workbook"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "pipe it through unzstd"),
    (b"\xfd7zXZ", "compressed with xz", "pipe it through unxz"),
    (b"BZh91AY&SY", "compressed with bzip2", "pipe it through bunzip2"),
];

/// The topic that gets the records.
#[derive(Clone)]
pub struct Destination {
    pub topic: Arc<str>,
    /// Its number of partitions, if exported records keep their partition.
    pub partitions: Option<usize>,
}

impl Destination {
    /// Reads an exported record, and checks that the topic has its partition.
    pub fn read(&self, line: &Bytes) -> Result<ExportedRecord, String> {
        let record = ExportedRecord::parse(line, &self.topic)?;
        match record.partition().zip(self.partitions) {
            Some((partition, count)) if partition as usize >= count => Err(format!(
                "topic {} has no partition {partition}; with --repartition, the keys decide",
                self.topic
            )),
            _ => Ok(record),
        }
    }
}

/// Applies the options of the command to each line.
pub struct RecordMaker<'a> {
    pub args: &'a ProduceArgs,
    pub kind: Input,
    pub destination: Destination,
    pub retention: Option<Retention>,
    pub encoder: Encoder,
    pub codec: Codec,
}

impl RecordMaker<'_> {
    /// Returns the record for a line, which was split at the key separator.
    pub async fn make(&self, key: Option<Bytes>, value: Bytes) -> Result<RecordDraft, Failure> {
        let mut record = if self.kind == Input::Records {
            let invalid = |why: String| Failure::new(Exit::Failure, why);
            self.destination.read(&value).map_err(invalid)?.encode(&self.codec).await.map_err(invalid)?
        } else {
            let is_tombstone = self.args.tombstones && key.is_some() && value.is_empty();
            let topic = self.destination.topic.clone();
            let value = (!is_tombstone).then_some(value);
            RecordDraft {
                topic,
                partition: None,
                key,
                value,
                decoded: None,
                headers: Vec::new(),
                timestamp_ms: None,
            }
        };
        if self.destination.partitions.is_none() {
            record.partition = self.args.partition;
        }
        (record.key, record.value) = self.encoder.encode(record.key.take(), record.value.take())?;
        record.headers.extend_from_slice(&self.args.headers);
        Ok(record)
    }

    /// Returns a warning if the first block looks like a packed file or an export. Neither is refused, because a
    /// value may have any bytes.
    pub fn warning(&self, block: &[u8]) -> Option<String> {
        if matches!(self.args.input, Some(Input::Lines | Input::Records)) {
            return None;
        }
        if let Some((_, what, remedy)) = PACKED.iter().find(|(magic, ..)| block.starts_with(magic)) {
            return Some(format!(
                "warning: the input seems to be {what}, and its bytes are cut into records at each line feed; {remedy}"
            ));
        }
        let line = block.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let members: BTreeMap<String, IgnoredAny> = serde_json::from_slice(line).unwrap_or_default();
        let is_export =
            ["partition", "offset", "key", "value"].iter().all(|name| members.contains_key(*name));
        is_export.then(|| {
            "warning: each line becomes a value, but looks like an exported record; --input records restores those"
                .to_owned()
        })
    }
}

/// Parses the value of `--header`.
pub fn parse_header(text: &str) -> Result<Header, String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => {
            Ok(Header::new(Bytes::from(name.to_owned()), Some(Bytes::from(value.to_owned()))))
        }
        _ => Err(format!("`{text}` is not NAME=VALUE")),
    }
}
