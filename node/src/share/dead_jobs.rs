//! The count of a group's dead jobs, for its description and for the metrics.
//!
//! A dead job counts at the leader of its partition until its letter is written, and then at the leader of the
//! letter until a redrive has sent it. The sum over these leaders is the group's figure.

use super::Shares;
use super::scan::LogScan;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::sync::Arc;
use std::time::Duration;
use strandline_metadata::Image;
use strandline_metadata::share::{OpenState, ShareProgress};
use strandline_record::{BrokerId, Isolation, Offset, PartitionId, TopicPartition};
use strandline_wire::letters::{HEADER_PREFIX, redrive_group};
use strandline_wire::peer::LedDeadJobs;
use tokio::time::{Instant, timeout_at};

/// Time for all reads of shared dead-letter topics in one request or scrape.
const SCAN_TIME: Duration = Duration::from_millis(500);

/// Counts dead jobs in the partitions that this node leads.
pub struct DeadJobCounter<'a> {
    shares: &'a Shares,
    image: &'a Image,
    /// The number of groups that write to each dead-letter topic.
    writers: BTreeMap<Arc<str>, usize>,
    deadline: Instant,
}

impl<'a> DeadJobCounter<'a> {
    pub fn new(shares: &'a Shares, image: &'a Image) -> Self {
        let mut writers = BTreeMap::<Arc<str>, usize>::new();
        for group in image.group_configs.keys() {
            if let Some(topic) = image.share_settings(group).dead_letter_topic {
                *writers.entry(topic).or_default() += 1;
            }
        }
        DeadJobCounter { shares, image, writers, deadline: Instant::now() + SCAN_TIME }
    }

    /// Returns this node's part of a group's figure, or `None` if it does not serve one of its partitions yet.
    pub async fn count(&self, group: &str) -> Option<LedDeadJobs> {
        let topic = self.image.share_settings(group).dead_letter_topic;
        let is_shared = topic.as_ref().is_some_and(|topic| self.writers[topic] > 1);
        let mut dead = LedDeadJobs::default();
        for tp in letter_partitions(self.image, group) {
            if !self.leads(tp) {
                continue;
            }
            let partition = self.shares.broker.partition(tp)?;
            let scan = LogScan::new(self.shares.broker.context(), &partition, Isolation::Uncommitted).await?;
            let unsent = unsent(self.image.share_progress(&redrive_group(group), tp), scan.visible());
            let mut letters: u64 = unsent.iter().map(length).sum();
            if is_shared && letters > 0 {
                match self.count_own_letters(&scan, group, &unsent).await {
                    Some(own) => letters = own,
                    None => dead.is_upper_bound = true,
                }
            }
            dead.letters += letters;
        }
        dead.count = dead.letters + self.count_without_letter(group, topic.is_some());
        Some(dead)
    }

    /// Counts the dead jobs that wait for their letters or, in a group that writes none, that were dropped.
    fn count_without_letter(&self, group: &str, writes_letters: bool) -> u64 {
        let mut count = 0;
        for (tp, progress) in self.image.progress.of_group(group).filter(|(tp, _)| self.leads(*tp)) {
            let loaded = self.shares.queues.lock().get(&(tp, group.into())).cloned();
            count += match loaded.filter(|queue| !queue.has_ended()) {
                Some(queue) if writes_letters => queue.status().dead,
                Some(queue) => queue.status().counters.died,
                None => {
                    let dead = progress.open().filter(|(_, state)| state.dead.is_some());
                    dead.map(|(offsets, _)| length(&offsets)).sum::<u64>()
                }
            };
        }
        count
    }

    /// Reads the letters at these offsets, and counts those of the group. Returns `None` if they are too many.
    async fn count_own_letters(
        &self,
        scan: &LogScan<'_>,
        group: &str,
        unsent: &[Range<Offset>],
    ) -> Option<u64> {
        if Instant::now() >= self.deadline {
            return None;
        }
        let name = format!("{HEADER_PREFIX}group");
        let mut count = 0;
        timeout_at(
            self.deadline,
            scan.visit(unsent.first()?.start, &mut |letter| {
                let nearest = unsent.get(unsent.partition_point(|offsets| offsets.end <= letter.offset));
                let is_unsent = nearest.is_some_and(|offsets| offsets.contains(&letter.offset));
                let header = letter.headers.iter().find(|header| header.key == name.as_bytes());
                let is_own = header.is_some_and(|header| header.value.as_deref() == Some(group.as_bytes()));
                count += u64::from(is_unsent && is_own);
                ControlFlow::Continue(())
            }),
        )
        .await
        .ok()??;
        Some(count)
    }

    fn leads(&self, tp: TopicPartition) -> bool {
        self.image.partition(tp).is_some_and(|agreed| agreed.leader == Some(self.shares.broker.context().id))
    }
}

/// Returns the leaders of a group's partitions and of its letters, with `None` if a partition has no leader.
pub fn leaders(image: &Image, group: &str) -> BTreeSet<Option<BrokerId>> {
    let read = image.progress.of_group(group).map(|(tp, _)| tp);
    let partitions = read.chain(letter_partitions(image, group));
    partitions.filter_map(|tp| image.partition(tp)).map(|agreed| agreed.leader).collect()
}

fn letter_partitions(image: &Image, group: &str) -> Vec<TopicPartition> {
    let name = image.share_settings(group).dead_letter_topic;
    let Some(topic) = name.and_then(|name| image.topic_by_name(&name)) else { return Vec::new() };
    (0..topic.partitions)
        .map(|number| TopicPartition { topic: topic.id, partition: PartitionId(number) })
        .collect()
}

/// Returns the offsets of a log that redrives have not finished, in ascending order.
fn unsent(redriven: Option<&ShareProgress>, log: Range<Offset>) -> Vec<Range<Offset>> {
    let mut ranges = Vec::new();
    let mut next = log.start;
    if let Some(progress) = redriven {
        let open = progress.open().filter(|(_, state)| **state != OpenState::FINISHED_EARLY);
        ranges.extend(open.map(|(offsets, _)| offsets.start.max(log.start)..offsets.end.min(log.end)));
        next = next.max(progress.cursor.next);
    }
    ranges.push(next..log.end);
    ranges.retain(|offsets| !offsets.is_empty());
    ranges
}

fn length(offsets: &Range<Offset>) -> u64 {
    offsets.end.0.abs_diff(offsets.start.0)
}
