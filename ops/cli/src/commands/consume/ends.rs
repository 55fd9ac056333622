//! End offsets for `--exit-at-end`, as they were when the command started.

use crate::exit::Failure;
use std::collections::BTreeMap;
use std::sync::Arc;
use strandline_client::{
    Client, Consumer, ConsumerRecord, Isolation, OffsetSpec, TopicDescription, TopicPartition,
};

/// End offsets at the start of the command, and the partitions whose end has not been reached.
#[derive(Clone, Default)]
pub struct EndOffsets {
    snapshot: BTreeMap<TopicPartition, i64>,
    remaining: BTreeMap<TopicPartition, i64>,
    /// High watermarks of the partitions that end earlier, at an open transaction.
    held: BTreeMap<TopicPartition, i64>,
    /// The topic, as it was then.
    topic: Option<(Client, Arc<TopicDescription>)>,
}

impl EndOffsets {
    pub fn none() -> EndOffsets {
        EndOffsets::default()
    }

    pub async fn fetch(
        client: &Client,
        topic: Arc<TopicDescription>,
        partitions: &[TopicPartition],
    ) -> Result<EndOffsets, Failure> {
        // In this order, so that an end is below its high watermark only because of a transaction.
        let mut held = latest(&client.with_isolation(Isolation::Uncommitted), partitions).await?;
        let snapshot = latest(client, partitions).await?;
        held.retain(|tp, high_watermark| snapshot.get(tp).is_some_and(|end| end < high_watermark));
        let remaining =
            snapshot.iter().filter(|(_, end)| **end > 0).map(|(tp, end)| (tp.clone(), *end)).collect();
        Ok(EndOffsets { snapshot, remaining, held, topic: Some((client.clone(), topic)) })
    }

    pub fn offsets(&self) -> &BTreeMap<TopicPartition, i64> {
        &self.snapshot
    }

    /// Says where open transactions keep records from being read, if they do.
    pub fn held_back(&self) -> Option<String> {
        let tp = self.held.keys().next()?;
        let others = match self.held.len() - 1 {
            0 => String::new(),
            1 => " and of 1 other partition".to_owned(),
            others => format!(" and of {others} other partitions"),
        };
        Some(format!(
            "an open transaction hides the records from offset {} on of {tp}{others}; \
             --isolation uncommitted reads them",
            self.snapshot[tp]
        ))
    }

    /// Whether the topic was deleted and created again, as far as the client knows. Its partitions may never
    /// reach these ends.
    pub fn are_of_another_topic(&self) -> bool {
        self.topic.as_ref().is_some_and(|(client, topic)| {
            client.known_topic(&topic.name).is_some_and(|known| known.id != topic.id)
        })
    }

    /// Whether the record existed when the command started. Always true without `--exit-at-end`.
    pub fn includes(&self, record: &ConsumerRecord) -> bool {
        self.snapshot.is_empty()
            || self.snapshot.get(&record.topic_partition()).is_some_and(|end| record.offset < *end)
    }

    /// Returns a partition whose high watermark is before `offset`, with that high watermark.
    pub fn before(&self, offset: i64) -> Option<(&TopicPartition, i64)> {
        let mut ends = self.snapshot.iter().map(|(tp, end)| (tp, *self.held.get(tp).unwrap_or(end)));
        ends.find(|(_, end)| *end < offset)
    }

    /// Compares the ends with the consumer's positions. A partition may be empty, or have no record at its
    /// last offsets (after compaction or a transaction), and then no record reaches the end.
    pub fn update_from(&mut self, consumer: &Consumer) {
        self.remaining.retain(|tp, end| consumer.position(tp).is_none_or(|position| position < *end));
    }

    pub fn all_reached(&self) -> bool {
        self.remaining.is_empty()
    }

    pub fn all_reached_in(&self, partitions: &[TopicPartition]) -> bool {
        !partitions.iter().any(|tp| self.remaining.contains_key(tp))
    }
}

async fn latest(
    client: &Client,
    partitions: &[TopicPartition],
) -> Result<BTreeMap<TopicPartition, i64>, Failure> {
    let latest = partitions.iter().map(|tp| (tp.clone(), OffsetSpec::Latest)).collect::<Vec<_>>();
    let found = client.admin().list_offsets(latest).await?;
    Ok(found.into_iter().map(|(tp, listed)| (tp, listed.offset.unwrap_or(0))).collect())
}

#[cfg(test)]
mod tests {
    use super::super::writer::tests::record;
    use super::*;

    #[test]
    fn records_that_came_after_the_start_are_not_included() {
        let tp = |p| TopicPartition::new("t", p);
        let snapshot = BTreeMap::from([(tp(0), 10), (tp(1), 0), (tp(2), 5)]);
        let ends = EndOffsets { remaining: BTreeMap::from([(tp(0), 10)]), snapshot, ..EndOffsets::none() };
        assert!(
            ends.includes(&record(0, 9)) && !ends.includes(&record(0, 10)) && !ends.includes(&record(1, 0))
        );
        assert!(!ends.all_reached_in(&[tp(0), tp(1)]) && ends.all_reached_in(&[tp(1), tp(2)]));
        assert!(EndOffsets::none().includes(&record(0, 1)), "without ends every record is included");
    }

    #[test]
    fn a_start_after_the_end_of_a_partition_is_found() {
        let tp = |p| TopicPartition::new("t", p);
        let snapshot = BTreeMap::from([(tp(0), 10), (tp(1), 7)]);
        let ends = EndOffsets { remaining: snapshot.clone(), snapshot, ..EndOffsets::none() };
        assert_eq!(ends.before(7), None, "the next record");
        assert_eq!(ends.before(8), Some((&tp(1), 7)));
        assert_eq!(EndOffsets::none().before(8), None);
        let ends = EndOffsets { held: BTreeMap::from([(tp(1), 9)]), ..ends };
        assert_eq!(
            (ends.before(9), ends.before(10)),
            (None, Some((&tp(1), 9))),
            "an open transaction is in the log"
        );
    }
}
