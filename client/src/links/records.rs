//! The calls about a link's records: comparing both sides, and reading those that only one side has.

use super::{Links, service};
use crate::call::Effect;
use crate::error::{Error, Result};
use crate::read::{ReadOptions, page};
use crate::types::{ConsumerRecord, TopicPartition};
use bytes::Bytes;
use strandline_wire::v1;

/// The result of comparing a partition on both sides. Returned by [`Links::verify`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Verification {
    /// Number of records that were compared.
    pub records: u64,
    /// Their size.
    pub bytes: u64,
    /// The first difference, at which the comparison ended.
    pub difference: Option<Difference>,
}

/// A place at which the two sides differ.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Difference {
    /// Offset of the record.
    pub offset: i64,
    /// Description of the difference.
    pub message: String,
}

/// All records that were cut here. Returned by [`Links::lost`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRecords {
    /// One range for each cut, ordered by partition and offset.
    pub ranges: Vec<LostRange>,
    /// Nodes that did not respond, and may keep more.
    pub silent_nodes: Vec<u64>,
}

/// Records that were cut from a partition because the other side does not have them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LostRange {
    /// The partition.
    pub partition: TopicPartition,
    /// First offset.
    pub first_offset: i64,
    /// Offset after the last one.
    pub end_offset: i64,
    /// Size of the records.
    pub bytes: u64,
    /// The node that keeps them.
    pub node_id: u64,
    /// Name of the range on that node.
    pub id: String,
}

/// A part of the records that only one side has.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct LinkPage {
    /// The records. There may be none, although more follow.
    pub records: Vec<ConsumerRecord>,
    /// Offset from which to read the next page; `None` after the last one.
    pub next_offset: Option<i64>,
}

impl Links {
    /// Has the partition's leader read both sides again and compare them: everything, or else the newest 64 MiB and a
    /// random hundredth of the rest. A copy that ends before its original and does not catch up is a difference too.
    /// `progress` is called after each step.
    pub async fn verify(
        &self,
        link: &str,
        partition: &TopicPartition,
        all: bool,
        mut progress: impl FnMut(&Verification),
    ) -> Result<Verification> {
        let mut total = Verification::default();
        let mut cursor = Bytes::new();
        loop {
            let link = link.to_owned();
            let topic = partition.topic.to_string();
            let request = v1::VerifyLinkRequest { link, topic, partition: partition.partition, all, cursor };
            let step = call!(self, format!("verify {partition}"), Effect::ReadOnly, verify_link, request)?;
            total.records = total.records.saturating_add(step.records);
            total.bytes = total.bytes.saturating_add(step.bytes);
            total.difference =
                step.different_offset.map(|offset| Difference { offset, message: step.difference });
            progress(&total);
            if total.difference.is_some() || step.cursor.is_empty() {
                return Ok(total);
            }
            cursor = step.cursor;
        }
    }

    /// Lists the records that were cut here. They stay on the nodes after the link has ended; an empty `link` lists
    /// all of them.
    pub async fn lost(&self, link: &str) -> Result<LostRecords> {
        let request = v1::ListLostRequest { link: link.to_owned() };
        let listed = call!(self, "list lost records".to_owned(), Effect::ReadOnly, list_lost, request)?;
        let range = |range: v1::LostRange| LostRange {
            partition: TopicPartition::new(range.topic, range.partition),
            first_offset: range.first_offset,
            end_offset: range.end_offset,
            bytes: range.bytes,
            node_id: range.node_id,
            id: range.id,
        };
        let ranges = listed.ranges.into_iter().map(range).collect();
        Ok(LostRecords { ranges, silent_nodes: listed.silent_nodes })
    }

    /// Reads a page of a range from `offset` on, which is at first its [`first_offset`](LostRange::first_offset).
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may also `read` the topic.
    pub async fn read_lost(&self, range: &LostRange, offset: i64) -> Result<LinkPage> {
        let LostRange { partition, first_offset, end_offset, bytes, node_id, id } = range.clone();
        let topic = partition.topic.to_string();
        let number = partition.partition;
        let range = v1::LostRange { node_id, id, topic, partition: number, first_offset, end_offset, bytes };
        let request = v1::ReadLostRequest { range: Some(range), offset };
        let what = format!("read the lost records of {partition}");
        decode(&partition, Some(offset), call!(self, what, Effect::ReadOnly, read_lost, request)?)
    }

    /// Reads a page of the records that others wrote there after the cutover. `offset` is `None` for the first page.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may also `read` the topic.
    pub async fn read_strays(
        &self,
        link: &str,
        partition: &TopicPartition,
        offset: Option<i64>,
    ) -> Result<LinkPage> {
        let link = link.to_owned();
        let topic = partition.topic.to_string();
        let request = v1::ReadStraysRequest { link, topic, partition: partition.partition, offset };
        let what = format!("read the strays of {partition}");
        decode(partition, offset, call!(self, what, Effect::ReadOnly, read_strays, request)?)
    }

    /// Appends the strays of a partition here, as new records, and returns their number.
    ///
    /// # Errors
    /// `ACCESS_DENIED` unless this client may also `write` the topic.
    pub async fn add_strays(&self, link: &str, partition: &TopicPartition) -> Result<u64> {
        let link = link.to_owned();
        let topic = partition.topic.to_string();
        let request = v1::AddStraysRequest { link, topic, partition: partition.partition };
        let mut records = 0_u64;
        loop {
            let what = format!("add the strays of {partition}");
            let added = call!(self, what, Effect::NotIdempotent, add_strays, request)?;
            records = records.saturating_add(added.records);
            if !added.more {
                return Ok(records);
            }
        }
    }
}

fn decode(tp: &TopicPartition, offset: Option<i64>, response: v1::LinkRecordsResponse) -> Result<LinkPage> {
    if offset.zip(response.next_offset).is_some_and(|(asked, next)| next <= asked) {
        return Err(Error::protocol(format!("the node's response about {tp} does not advance")));
    }
    let fetched = v1::FetchPartitionResult { batches: response.batches, ..Default::default() };
    let options = ReadOptions { max_records: usize::MAX, ..ReadOptions::default() };
    let records = page(tp, offset.unwrap_or(0), options, fetched, &Default::default())?.records;
    Ok(LinkPage { records, next_offset: response.next_offset })
}
