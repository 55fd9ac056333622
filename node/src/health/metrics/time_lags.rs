//! The time lag of consumer groups, in the partitions that this node leads.

use super::cluster::topic_name;
use super::table::GROUP_TIME_LAG;
use crate::health::time_lag::{FirstUnread, LOOKUP_TIME};
use crate::partition::broker::Broker;
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use strandline_metadata::Image;
use strandline_metrics::Page;
use strandline_record::{LeaderEpoch, Offset, TopicId, TopicPartition};
use tokio::time::Instant;

/// Number of records that are looked up at the same time.
const CONCURRENCY: usize = 8;

/// The next offset of a group. In a later leader epoch, it may have another record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ReadPosition {
    tp: TopicPartition,
    epoch: LeaderEpoch,
    next: Offset,
}

/// The results of the last scrape, so that a group that stands still causes one read only.
#[derive(Debug, Default)]
pub(super) struct TimeLags {
    known: Mutex<BTreeMap<ReadPosition, FirstUnread>>,
}

impl TimeLags {
    pub async fn gather(&self, broker: &Broker, image: &Image, limit: usize, page: &mut Page) {
        let series = positions(broker, image, limit);
        let distinct: BTreeSet<ReadPosition> = series.values().flatten().copied().collect();
        let deadline = Instant::now() + LOOKUP_TIME;
        let lookups = stream::iter(distinct).map(|position| self.look_up(broker, position, deadline));
        let found: Vec<_> = lookups.buffer_unordered(CONCURRENCY).collect().await;
        let found: BTreeMap<ReadPosition, FirstUnread> = found.into_iter().flatten().collect();
        let wall_ms = broker.context().clock.wall_ms();
        for ((group, topic), positions) in &series {
            let ages: Option<Vec<u64>> = positions.iter().map(|at| found.get(at)?.age_ms(wall_ms)).collect();
            if let Some(oldest_ms) = ages.and_then(|ages| ages.into_iter().max())
                && let Some(topic) = topic_name(image, *topic)
            {
                page.add(&GROUP_TIME_LAG, &[group, &topic], oldest_ms as f64 / 1000.0);
            }
        }
        *self.known.lock() = found;
    }

    async fn look_up(
        &self,
        broker: &Broker,
        position: ReadPosition,
        deadline: Instant,
    ) -> Option<(ReadPosition, FirstUnread)> {
        let partition = broker.partition(position.tp)?;
        let known = self.known.lock().get(&position).copied();
        // Compaction or an abort may have removed the record since.
        let first = match known {
            Some(first @ FirstUnread::Record { is_committed: true, .. }) if !partition.compacts_records() => {
                first
            }
            _ => FirstUnread::find(broker.context(), &partition, position.next, deadline).await?,
        };
        Some((position, first))
    }
}

/// Returns the positions for the first `limit` pairs of a group and a topic.
fn positions(
    broker: &Broker,
    image: &Image,
    limit: usize,
) -> BTreeMap<(Arc<str>, TopicId), Vec<ReadPosition>> {
    let mut led = BTreeMap::new();
    for partition in broker.partitions() {
        if let Ok(epoch) = partition.leader_epoch() {
            led.insert(partition.tp(), (epoch, partition.offsets().log_start));
        }
    }
    let mut series = BTreeMap::<_, Vec<ReadPosition>>::new();
    for ((group, tp), committed) in image.offsets.iter().filter(|(_, committed)| committed.is_position()) {
        if let Some(&(epoch, log_start)) = led.get(tp) {
            let position = ReadPosition { tp: *tp, epoch, next: committed.offset.max(log_start) };
            series.entry((group.clone(), tp.topic)).or_default().push(position);
        }
    }
    series.into_iter().take(limit).collect()
}
