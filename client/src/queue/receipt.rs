//! Receipts and their text form.

use super::source::Source;
use crate::error::{Error, Reason, Result};
use crate::types::{TopicId, id_from};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use bytes::{Buf, BufMut};
use prost::Message;
use std::fmt;
use std::str::FromStr;
use strandline_record::crc32c;
use strandline_wire::v1;

/// First byte of a receipt. Topic id, checksum of the names, partition, the broker's receipt and a checksum
/// of all that follow.
const VERSION: u8 = 1;
const TEXT_BYTES_MAX: usize = 256;

/// Identifies one delivery of a record to a share group. It grants no permission.
///
/// `to_string` and `parse` convert it to and from an opaque text that is safe in URLs. Parsing any other text
/// fails with [`Reason::InvalidReceipt`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    pub(super) topic_id: TopicId,
    /// Checksum of the names of topic and group.
    names: u32,
    partition: i32,
    pub(super) wire: v1::Receipt,
}

impl Receipt {
    pub(super) fn new(source: &Source, topic_id: TopicId, partition: i32, wire: v1::Receipt) -> Self {
        Receipt { topic_id, names: names(source), partition, wire }
    }

    /// Returns the partition of the record.
    pub fn partition(&self) -> i32 {
        self.partition
    }

    /// Returns the offset of the record.
    pub fn offset(&self) -> i64 {
        self.wire.offset
    }

    /// Returns the epoch of the leader that delivered the record.
    pub fn leader_epoch(&self) -> i32 {
        self.wire.leader_epoch
    }

    /// Refuses a receipt of another queue, which could finish a record that nobody has processed.
    pub(super) fn check(&self, source: &Source) -> Result<()> {
        if self.names == names(source) {
            return Ok(());
        }
        let Source { topic, group, .. } = source;
        let message = format!(
            "the receipt is not from topic {topic} and group {group}; acknowledge it where it was received"
        );
        Err(Error::invalid(message).with_reason(Reason::InvalidReceipt))
    }

    fn decode(text: &str) -> Option<Receipt> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(text).ok()?;
        let (mut body, checksum) = bytes.split_last_chunk()?;
        if crc32c(body) != u32::from_be_bytes(*checksum) || body.try_get_u8().ok()? != VERSION {
            return None;
        }
        Some(Receipt {
            topic_id: id_from(body.split_off(..16)?)?,
            names: body.try_get_u32().ok()?,
            partition: body.try_get_i32().ok()?,
            wire: v1::Receipt::decode(body).ok()?,
        })
    }
}

fn names(source: &Source) -> u32 {
    crc32c([&*source.topic, &source.group].join("/").as_bytes())
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bytes = vec![VERSION];
        bytes.put_slice(self.topic_id.0.as_bytes());
        bytes.put_u32(self.names);
        bytes.put_i32(self.partition);
        self.wire.encode_raw(&mut bytes);
        bytes.put_u32(crc32c(&bytes));
        f.write_str(&BASE64_URL_SAFE_NO_PAD.encode(bytes))
    }
}

impl FromStr for Receipt {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Some(text).filter(|text| text.len() <= TEXT_BYTES_MAX).and_then(Receipt::decode).ok_or_else(|| {
            Error::invalid("the receipt is malformed; pass the text exactly as it came with the record")
                .with_reason(Reason::InvalidReceipt)
        })
    }
}
