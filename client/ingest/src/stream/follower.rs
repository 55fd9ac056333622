//! One stream: its position in every partition, and the messages that follow from it.
//!
//! Invariant: the id of a message is the position behind that message. Everything before the position has been sent,
//! does not match the filter, or was announced as a [gap](Message::Gap).

use super::cursor::{BEFORE_TOPIC, CursorError, Seal};
use super::feed::{CLUSTER_TIMEOUT, Entry, OffsetSample, Page, PageError, SAMPLE_INTERVAL};
use crate::pipeline::Ingest;
use crate::record::EVENTS;
use crate::store::{Position, Source, Status, Store, StoredEvent, Verdict, Write};
use crate::tenant::Tenant;
use futures::future::join_all;
use rand::SeedableRng;
use rand::rngs::StdRng;
use std::collections::VecDeque;
use std::sync::Arc;
use strandline_client::{ErrorKind, OffsetSpec, ReadOptions, TopicPartition};
use tokio::time::Instant;

/// Maximum number of pages that a stream reads at a time, and holds.
const PAGES_AT_ONCE: usize = 8;

/// The events that a stream sends.
#[derive(Clone, Debug)]
pub(crate) struct Filter {
    pub(crate) tenant: Tenant,
    pub(crate) client: Option<String>,
    pub(crate) metric: Option<String>,
}

/// A message of a stream.
#[derive(Debug)]
pub(crate) enum Message {
    /// A processed event, with its original.
    Event(Box<StoredEvent>),
    /// Events may be missing here.
    Gap { reason: &'static str, detail: &'static str },
}

const DELETED: Message = Message::Gap {
    reason: "deleted",
    detail: "the log no longer has the events at this position; the stream continues with the oldest that it has",
};
const RECREATED: Message = Message::Gap {
    reason: "recreated",
    detail: "the position belongs to a topic that no longer exists; the stream continues at the start of the new one",
};
const TRUNCATED: Message = Message::Gap {
    reason: "truncated",
    detail: "an unclean election replaced records before this position; their events are not sent",
};

/// Why a stream cannot begin.
#[derive(Debug)]
pub(crate) enum StartError {
    /// No gateway has written this id.
    InvalidId,
    /// The cluster or the store did not respond.
    Unavailable(String),
}

/// The next step in one partition.
enum Step {
    /// Sends the event of the entry with this index.
    Send(Arc<Page>, usize),
    /// Moves on, past records that are not sent.
    Move(usize, Position, Option<Message>),
}

/// The reader of one stream.
pub(crate) struct Follower {
    ingest: Arc<Ingest>,
    filter: Filter,
    /// `None` until the topic exists.
    topic: Option<([u8; 16], Seal)>,
    /// By partition. Missing ones are at their beginning.
    positions: Vec<Position>,
    steps: VecDeque<Step>,
    /// Set while the reader has to learn that its position was in another topic. Until then its id stays the same.
    lost_id: Option<String>,
    /// The partition with which the next round begins, so that each has its turn.
    turn: usize,
    began: Instant,
    rng: StdRng,
}

impl Filter {
    fn matches(&self, write: &Write) -> bool {
        let Verdict::Processed(event) = &write.verdict else { return false };
        write.tenant == self.tenant
            && self.client.as_ref().is_none_or(|client| *client == event.client)
            && self.metric.as_ref().is_none_or(|metric| *metric == event.metric)
    }
}

impl Follower {
    /// Begins behind the message with the id `from`, at the oldest record if that is `start`, and otherwise with the
    /// next event that the store processes.
    pub(crate) async fn start(
        ingest: Arc<Ingest>,
        store: Option<&dyn Store>,
        filter: Filter,
        from: Option<&str>,
    ) -> Result<Follower, StartError> {
        let began = Instant::now();
        let sample = OffsetSample::of_topic(&ingest).await.map_err(StartError::Unavailable)?;
        if sample.is_none() && store.is_some() {
            return Err(unavailable(format!("the topic {EVENTS} is being created again")));
        }
        let topic = sample.as_ref().map(|sample| (sample.topic_id, Seal::new(sample.topic_id)));
        let mut lost_id = None;
        let mut positions = match (from, &sample) {
            (Some(BEFORE_TOPIC), _) | (None | Some("start"), None) => Vec::new(),
            (Some("start"), Some(sample)) => oldest(&ingest, sample).await?,
            (None, Some(sample)) => newest(store, sample).await?,
            // Without a topic, every id is of another one.
            (Some(id), _) => match Seal::new(sample.as_ref().map_or([0; 16], |now| now.topic_id)).open(id) {
                Ok(positions) => positions,
                Err(CursorError::Invalid) => return Err(StartError::InvalidId),
                Err(CursorError::OtherTopic) => {
                    lost_id = Some(id.to_owned());
                    Vec::new()
                }
            },
        };
        positions
            .resize(positions.len().max(sample.map_or(0, |sample| sample.ends.len())), Position::default());
        let rng = StdRng::seed_from_u64(ingest.client.fork_seed());
        Ok(Follower {
            ingest,
            filter,
            topic,
            positions,
            steps: VecDeque::new(),
            lost_id,
            turn: 0,
            began,
            rng,
        })
    }

    /// The id of the present position.
    pub(crate) fn id(&mut self) -> String {
        match (&self.lost_id, &self.topic) {
            (Some(id), _) => id.clone(),
            (None, Some((_, seal))) => seal.close(&self.positions, &mut self.rng),
            (None, None) => BEFORE_TOPIC.to_owned(),
        }
    }

    /// The next message among the records that have been read. The position moves behind it.
    pub(crate) fn next_message(&mut self) -> Option<Message> {
        if self.lost_id.take().is_some() {
            return Some(RECREATED);
        }
        loop {
            let (partition, position, message) = match self.steps.pop_front()? {
                Step::Move(partition, position, gap) => (partition, position, gap),
                Step::Send(page, index) => {
                    let entry = &page.entries[index];
                    (page.source.partition as usize, behind(entry), event(page.source, &entry.write))
                }
            };
            self.positions[partition] = position;
            if message.is_some() {
                return message;
            }
        }
    }

    /// Reads more records, or waits a moment if there are none. Call it when there is no message left. It may be
    /// cancelled. Failures are retried by the next call.
    pub(crate) async fn read(&mut self) {
        let sample = self.ingest.streams.feed.sample(&self.ingest, self.began).await;
        if let Some(sample) = &sample {
            self.adopt(sample);
            if self.lost_id.is_some() {
                return;
            }
            let count = sample.ends.len();
            let in_turn = (0..count).map(|at| (self.turn + at) % count);
            let behind = in_turn.filter(|at| self.positions[*at].next < sample.ends[*at]);
            let partitions: Vec<usize> = behind.take(PAGES_AT_ONCE).collect();
            self.turn = partitions.last().map_or(0, |last| last + 1);
            let reads: Vec<_> = partitions.iter().map(|at| self.steps_in(sample, *at)).collect();
            let mut steps: Vec<(i64, Step)> = join_all(reads).await.into_iter().flatten().collect();
            // The sort is stable, and the times of one partition never fall.
            steps.sort_by_key(|(received_ms, _)| *received_ms);
            self.steps.extend(steps.into_iter().map(|(_, step)| step));
        }
        if self.steps.is_empty() {
            tokio::time::sleep(SAMPLE_INTERVAL / 2).await;
        } else {
            // Pages that other streams have read are there at once.
            tokio::task::yield_now().await;
        }
    }

    /// Follows a topic that has been created, or has gained partitions.
    fn adopt(&mut self, sample: &OffsetSample) {
        if self.topic.as_ref().is_none_or(|(id, _)| *id != sample.topic_id) {
            self.lost_id = self.topic.is_some().then(|| self.id());
            self.topic = Some((sample.topic_id, Seal::new(sample.topic_id)));
            self.positions.clear();
        }
        self.positions.resize(self.positions.len().max(sample.ends.len()), Position::default());
    }

    /// The steps through the next page of a partition, each with a time of arrival.
    async fn steps_in(&self, sample: &OffsetSample, partition: usize) -> Vec<(i64, Step)> {
        match self.try_steps_in(sample, partition).await {
            Ok(steps) => steps,
            Err(PageError::Deleted(next)) => {
                vec![(i64::MIN, Step::Move(partition, Position { next, epoch: -1 }, Some(DELETED)))]
            }
            Err(PageError::Failed(error)) => {
                tracing::debug!(partition, error, "an event stream could not read; retrying");
                Vec::new()
            }
        }
    }

    async fn try_steps_in(
        &self,
        sample: &OffsetSample,
        partition: usize,
    ) -> Result<Vec<(i64, Step)>, PageError> {
        let ingest = &*self.ingest;
        let at = self.positions[partition];
        let page = ingest
            .streams
            .feed
            .page(ingest, sample.source(partition), at.next..sample.ends[partition])
            .await?;
        let first = page.entries.partition_point(|entry| entry.write.offset < at.next);
        let entries = &page.entries[first..];
        if entries.first().is_some_and(|entry| entry.epoch != at.epoch)
            && self.was_replaced(partition, at).await?
        {
            let position = Position { epoch: -1, ..at };
            return Ok(vec![(i64::MIN, Step::Move(partition, position, Some(TRUNCATED)))]);
        }
        let wanted: Vec<&Entry> = entries.iter().filter(|entry| self.filter.matches(&entry.write)).collect();
        page.decide(ingest, &wanted).await?;
        let mut steps = Vec::with_capacity(wanted.len() + 1);
        let mut received_ms = i64::MIN;
        for (index, entry) in (first..).zip(entries) {
            if entry.is_counted.get() == Some(&true) && self.filter.matches(&entry.write) {
                received_ms = received_ms.max(entry.write.received_ms);
                steps.push((received_ms, Step::Send(page.clone(), index)));
            }
        }
        let end =
            Position { next: page.offsets.end, epoch: entries.last().map_or(at.epoch, |last| last.epoch) };
        steps.push((received_ms, Step::Move(partition, end, None)));
        Ok(steps)
    }

    /// Whether the record before a position is now that of a later leader than the one that this stream has seen.
    async fn was_replaced(&self, partition: usize, at: Position) -> Result<bool, PageError> {
        if at.epoch < 0 || at.next == 0 {
            return Ok(false);
        }
        let partition = TopicPartition::new(EVENTS, partition as i32);
        let one = ReadOptions { max_records: 1, max_bytes: 1 << 10, ..ReadOptions::default() };
        let read = self.ingest.client.read(&partition, OffsetSpec::Offset(at.next - 1), one);
        match tokio::time::timeout(CLUSTER_TIMEOUT, read).await {
            Ok(Ok(page)) => Ok(page
                .records
                .first()
                .is_some_and(|last| last.offset < at.next && last.leader_epoch > at.epoch)),
            // The log starts at the position.
            Ok(Err(error)) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => Ok(false),
            Ok(Err(error)) => Err(PageError::Failed(error.to_string())),
            Err(late) => Err(PageError::Failed(late.to_string())),
        }
    }
}

fn behind(entry: &Entry) -> Position {
    Position { next: entry.write.offset + 1, epoch: entry.epoch }
}

fn event(source: Source, write: &Write) -> Option<Message> {
    let Verdict::Processed(event) = &write.verdict else { return None };
    Some(Message::Event(Box::new(StoredEvent {
        id: write.id,
        tenant: write.tenant.clone(),
        status: Status::Processed,
        expired: false,
        client: Some(event.client.clone()),
        metric: Some(event.metric.clone()),
        amount: Some(event.amount.clone()),
        time_ms: event.time_ms,
        received_ms: write.received_ms,
        reason: None,
        attempts: None,
        original: write.original.clone(),
        topic: EVENTS.to_owned(),
        partition: source.partition,
        offset: write.offset,
    })))
}

fn unavailable(error: impl ToString) -> StartError {
    StartError::Unavailable(error.to_string())
}

/// The positions of the store.
async fn newest(store: Option<&dyn Store>, sample: &OffsetSample) -> Result<Vec<Position>, StartError> {
    let Some(store) = store else { return Ok(Vec::new()) };
    let known = store.positions().await.map_err(unavailable)?;
    Ok((0..sample.ends.len()).map(|at| known.get(&sample.source(at)).copied().unwrap_or_default()).collect())
}

/// The log start offsets.
async fn oldest(ingest: &Ingest, sample: &OffsetSample) -> Result<Vec<Position>, StartError> {
    let partitions =
        (0..sample.ends.len()).map(|at| (TopicPartition::new(EVENTS, at as i32), OffsetSpec::Earliest));
    let admin = ingest.client.admin();
    let partitions = partitions.collect::<Vec<_>>();
    let listed = tokio::time::timeout(CLUSTER_TIMEOUT, admin.list_offsets(partitions)).await;
    let listed = listed.map_err(|_| unavailable("a partition has no leader"))?.map_err(unavailable)?;
    // The map is in the order of the partitions.
    Ok(listed.values().map(|listed| Position { next: listed.offset.unwrap_or(0), epoch: -1 }).collect())
}
