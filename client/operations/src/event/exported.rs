//! Records that were exported, by `strandline consume --json` or as a download of the dashboard.
//!
//! A download has events of the HTTP API. The form of the command line differs, and is known by its `timestamp_ms`: a
//! string is the text of the value, other bytes are in `key_hex` and `value_hex`, and `topic` is the record's origin.

use super::{Event, UnencodedPart};
use crate::RecordDraft;
use bytes::Bytes;
use serde::Deserialize;
use std::sync::Arc;
use strandline_client::schemas::codec::{Codec, Part};

/// A line of an export, for `strandline produce --input records`.
#[derive(Debug)]
pub struct ExportedRecord {
    record: RecordDraft,
    unencoded: Vec<UnencodedPart>,
}

impl ExportedRecord {
    /// Reads a record for `topic`. A line without any timestamp has the form of the command line.
    ///
    /// # Errors
    /// The error in the line.
    pub fn parse(line: &Bytes, topic: &Arc<str>) -> Result<Self, String> {
        let mut event: Event<'_> = serde_json::from_slice(line).map_err(|error| {
            let text = error.to_string();
            text.rsplit_once(" at line ").map_or(text.as_str(), |(what, _)| what).to_owned()
        })?;
        if event.timestamp.is_none() {
            event.timestamp_ms.get_or_insert(-1);
        }
        let mut unencoded = Vec::new();
        for part in [Part::Key, Part::Value] {
            unencoded.extend(event.take_typed(part, topic, line)?);
        }
        Ok(ExportedRecord { record: event.record(topic, line)?, unencoded })
    }

    /// The partition that the line names.
    pub fn partition(&self) -> Option<i32> {
        self.record.partition
    }

    /// Returns the record, with the parts encoded again that were decoded for the export.
    ///
    /// # Errors
    /// If a schema cannot be looked up, or a part does not match it.
    pub async fn encode(self, codec: &Codec) -> Result<RecordDraft, String> {
        let mut record = self.record;
        for part in self.unencoded {
            record = Box::pin(part.add_to(record, codec)).await?;
        }
        Ok(record)
    }
}

impl Event<'_> {
    /// Whether the event has the form of the command line.
    pub fn is_exported(&self) -> bool {
        self.timestamp_ms.is_some()
    }
}

/// Bytes that were written as hexadecimal digits.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(super) struct Hex(pub(super) Bytes);

impl Hex {
    /// Returns the content of the member `name`, in whichever notation it has.
    pub(super) fn or(hex: Option<Hex>, plain: Option<Bytes>, name: &str) -> Result<Option<Bytes>, String> {
        match (hex, plain) {
            (Some(_), Some(_)) => Err(format!("with \"{name}_hex\", \"{name}\" must be null")),
            (hex, plain) => Ok(hex.map(|hex| hex.0).or(plain)),
        }
    }
}

impl TryFrom<String> for Hex {
    type Error = &'static str;

    fn try_from(digits: String) -> Result<Hex, &'static str> {
        let digit = |byte: u8| char::from(byte).to_digit(16);
        let byte = |pair: &[u8]| u8::try_from(16 * digit(pair[0])? + digit(*pair.get(1)?)?).ok();
        let bytes: Option<Vec<u8>> = digits.as_bytes().chunks(2).map(byte).collect();
        bytes.map(|bytes| Hex(bytes.into())).ok_or("expected two hexadecimal digits for each byte")
    }
}
