//! The newest events of a topic, for a dry run.

use crate::normalise::Rules;
use crate::record;
use crate::store::Write;
use std::collections::BTreeMap;
use strandline_client::{Client, Error, OffsetSpec, ReadOptions, TopicDescription, TopicPartition};

/// Maximum number of events.
const MAX_EVENTS: usize = 1_000;
/// Maximum size of their texts, in bytes.
const MAX_BYTES: usize = 16 << 20;

/// The newest of the events that were added.
#[derive(Default)]
pub(super) struct Sample {
    /// By time of arrival, partition and offset.
    events: BTreeMap<(i64, i32, i64), Write>,
    bytes: usize,
}

impl Sample {
    /// Adds the events at the end of each partition. If the call is cancelled, those that were read stay.
    pub(super) async fn read(
        &mut self,
        client: &Client,
        topic: &TopicDescription,
        rules: &Rules,
    ) -> Result<(), Error> {
        for partition in &topic.partitions {
            let partition = TopicPartition::new(topic.name.clone(), partition.partition);
            let (mut next, end) = tail(client, &partition, MAX_EVENTS as i64).await?;
            while next < end {
                let options = ReadOptions { max_records: MAX_EVENTS, ..ReadOptions::default() };
                let page = client.read(&partition, OffsetSpec::Offset(next), options).await?;
                for record in page.records.iter().filter(|record| record.offset < end) {
                    self.add(partition.partition, record::read(record, rules));
                }
                if page.next_offset <= next {
                    break;
                }
                next = page.next_offset;
            }
        }
        Ok(())
    }

    fn add(&mut self, partition: i32, event: Write) {
        // The first record of a redriven event is in the topic too.
        if event.redriven {
            return;
        }
        let size = |event: &Write| event.original.as_ref().map_or(0, String::len);
        self.bytes += size(&event);
        self.events.insert((event.received_ms, partition, event.offset), event);
        while (self.events.len() > MAX_EVENTS || self.bytes > MAX_BYTES)
            && let Some((_, oldest)) = self.events.pop_first()
        {
            self.bytes -= size(&oldest);
        }
    }

    /// The events, newest first.
    pub(super) fn into_events(self) -> impl Iterator<Item = Write> {
        self.events.into_values().rev()
    }
}

/// The first and the end offset of the last `count` offsets of a partition.
pub(super) async fn tail(
    client: &Client,
    partition: &TopicPartition,
    count: i64,
) -> Result<(i64, i64), Error> {
    let nothing = ReadOptions { max_records: 0, ..ReadOptions::default() };
    let bounds = client.read(partition, OffsetSpec::Latest, nothing).await?;
    Ok(((bounds.high_watermark - count).max(bounds.log_start_offset), bounds.high_watermark))
}
