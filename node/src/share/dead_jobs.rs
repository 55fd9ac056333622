//! The count of a group's dead jobs, for its description and for the metrics.
//!
//! A dead job counts at the leader of its partition until its letter is written, and then at the leader of the
//! letter until a redrive has sent it. The sum over these leaders is the group's figure.

use super::Shares;
use super::scan::LogScan;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, Range};
use std::time::Duration;
use strandline_metadata::Image;
use strandline_metadata::share::{OpenState, ShareProgress};
use strandline_record::{BrokerId, Isolation, LeaderEpoch, Offset, PartitionId, TopicPartition};
use strandline_wire::letters::{HEADER_PREFIX, redrive_group};
use strandline_wire::peer::LedDeadJobs;
use tokio::time::{Instant, timeout_at};

/// Time for all reads of dead-letter topics in one request or scrape.
const SCAN_TIME: Duration = Duration::from_millis(500);

/// For each partition of a group's dead-letter topic, offsets that are known to hold only its letters. So a topic
/// with one writer is read only once.
#[derive(Debug, Default)]
pub struct KnownDeadLetters(Mutex<BTreeMap<DeadLetterKey, Range<Offset>>>);

/// A partition, the epoch in which this node leads it, and a group.
type DeadLetterKey = (TopicPartition, LeaderEpoch, String);

/// Counts dead jobs in the partitions that this node leads.
pub struct DeadJobCounter<'a> {
    shares: &'a Shares,
    image: &'a Image,
    deadline: Instant,
}

impl<'a> DeadJobCounter<'a> {
    pub fn new(shares: &'a Shares, image: &'a Image) -> Self {
        shares.known_letters.0.lock().retain(|(tp, epoch, group), _| {
            let is_current = image.partition(*tp).is_some_and(|agreed| agreed.leader_epoch == *epoch);
            is_current && image.share_settings(group).dead_letter_topic.is_some()
        });
        DeadJobCounter { shares, image, deadline: Instant::now() + SCAN_TIME }
    }

    /// Returns this node's part of a group's figure, or `None` if it does not serve one of its partitions yet.
    pub async fn count(&self, group: &str) -> Option<LedDeadJobs> {
        let topic = self.image.share_settings(group).dead_letter_topic;
        let mut dead = LedDeadJobs::default();
        for tp in letter_partitions(self.image, group) {
            if !self.leads(tp) {
                continue;
            }
            let partition = self.shares.broker.partition(tp)?;
            let scan = LogScan::new(self.shares.broker.context(), &partition, Isolation::Uncommitted).await?;
            let unsent = unsent(self.image.share_progress(&redrive_group(group), tp), scan.visible());
            let mut letters: u64 = unsent.iter().map(length).sum();
            // Today's settings do not tell which groups have written to the topic.
            if letters > 0 {
                let key = (tp, partition.leader_epoch().ok()?, group.to_owned());
                match self.count_own_letters(&scan, key, &unsent).await {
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
        key: DeadLetterKey,
        unsent: &[Range<Offset>],
    ) -> Option<u64> {
        let start = unsent.first()?.start;
        let known = self.shares.known_letters.0.lock().get(&key).cloned();
        let mut own = known.filter(|own| own.contains(&start)).unwrap_or(start..start);
        let from = own.end;
        let mut count: u64 =
            unsent.iter().map(|offsets| length(&(offsets.start.min(from)..offsets.end.min(from)))).sum();
        if from >= unsent.last()?.end {
            return Some(count);
        }
        if Instant::now() >= self.deadline {
            return None;
        }
        let (_, _, group) = &key;
        let name = format!("{HEADER_PREFIX}group");
        let scanned = timeout_at(
            self.deadline,
            scan.visit(from, &mut |letter| {
                let nearest = unsent.get(unsent.partition_point(|offsets| offsets.end <= letter.offset));
                let is_unsent = nearest.is_some_and(|offsets| offsets.contains(&letter.offset));
                let header = letter.headers.iter().find(|header| header.key == name.as_bytes());
                let is_own = header.is_some_and(|header| header.value.as_deref() == Some(group.as_bytes()));
                count += u64::from(is_unsent && is_own);
                if is_own && letter.offset == own.end {
                    own.end = Offset(letter.offset.0 + 1);
                }
                ControlFlow::Continue(())
            }),
        )
        .await;
        self.shares.known_letters.0.lock().insert(key, own);
        scanned.ok()??;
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
