//! Reads the topics that a webhook reports on, and turns their records into messages.
//!
//! Invariant: the [cursors](Feed::cursors) never pass a message that is not [finished](Feed::finish). Memory holds
//! one poll; a backlog stays in the topics.
//!
//! A webhook on `rejected` also reads `ingest.events`, because the records of other programs are rejected only when
//! they are read.

use super::message::Message;
use super::outbox::{Cursor, Progress};
use super::rule::{Trigger, WebhookRule};
use crate::copies::existed_at;
use crate::normalise::RulesVersion;
use crate::pipeline::Ingest;
use crate::record::{DEAD_LETTERS, DeadLetter, EVENTS, REJECTED, header};
use crate::store::Source;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Consumer, ConsumerRecord, Error, ErrorKind, OffsetSpec, ReadOptions, TopicDescription,
    TopicPartition,
};

/// Records per poll.
const RECORDS: usize = 500;
/// Bytes that are fetched ahead.
const PREFETCH_BYTES: u32 = 1 << 20;
/// A fetch waits this long for [`FETCH_MIN_BYTES`], so that a busy topic costs few fetches.
const FETCH_WAIT: Duration = Duration::from_millis(200);
const FETCH_MIN_BYTES: u32 = 256 << 10;
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The position of a record.
pub(super) type RecordPosition = (TopicPartition, i64);

/// The events that one webhook has yet to report.
pub(super) struct Feed<'a> {
    ingest: &'a Ingest,
    rule: &'a WebhookRule,
    consumer: Consumer,
    topics: Vec<TopicDescription>,
    cursors: BTreeMap<String, Cursor>,
    ready: VecDeque<(Message, RecordPosition)>,
    /// Records of the messages that are ready or being sent.
    unfinished: BTreeSet<RecordPosition>,
}

/// The topics that a rule needs. Records that other programs write to [`EVENTS`] are rejected when they are read,
/// and appear in no other topic.
fn topics_of(rule: &WebhookRule) -> Vec<&'static str> {
    [(Trigger::Rejected, REJECTED), (Trigger::Rejected, EVENTS), (Trigger::Failed, DEAD_LETTERS)]
        .into_iter()
        .filter_map(|(trigger, topic)| rule.on.contains(&trigger).then_some(topic))
        .collect()
}

/// The offset from which each webhook still needs a partition, with its name. One that has not begun needs all of it.
pub(crate) async fn unread(
    ingest: &Ingest,
    rules: &[WebhookRule],
    topic: &TopicDescription,
    partition: i32,
) -> Result<Vec<(i64, String)>, Error> {
    let mut unread = Vec::new();
    for rule in rules.iter().filter(|rule| topics_of(rule).contains(&&*topic.name)) {
        if unread.is_empty() {
            ingest.webhooks.outbox.refresh().await?;
        }
        let offset = ingest.webhooks.outbox.inspect(&rule.name, |state| {
            let cursor = state.own_progress()?.cursors.get(&*topic.name)?;
            let offset = cursor.offsets.get(usize::try_from(partition).ok()?)?;
            (cursor.topic_id == topic.id.0.to_string()).then_some(*offset)
        });
        unread.push((offset.unwrap_or(0), rule.name.clone()));
    }
    Ok(unread)
}

impl<'a> Feed<'a> {
    /// Continues at the `saved` cursors. A topic without one is read from `since_ms` on.
    pub(super) async fn open(
        ingest: &'a Ingest,
        rule: &'a WebhookRule,
        saved: &Progress,
        since_ms: i64,
    ) -> Result<Feed<'a>, Error> {
        let mut topics = Vec::new();
        let mut cursors = BTreeMap::new();
        let mut places = Vec::new();
        for name in topics_of(rule) {
            let topic = ingest.client.admin().describe_topic(name).await?;
            let cursor = saved.cursors.get(name).cloned().unwrap_or(Cursor { since_ms, ..Cursor::default() });
            let cursor = locate(ingest, &topic, cursor, saved.written_ms).await?;
            places.extend(partitions(&topic).zip(cursor.offsets.clone()));
            cursors.insert(name.to_owned(), cursor);
            topics.push(topic);
        }
        let consumer = ingest
            .client
            .consumer()
            .auto_offset_reset(AutoOffsetReset::Earliest)
            .fetch_max_wait(FETCH_WAIT)
            .fetch_min_bytes(FETCH_MIN_BYTES)
            .fetch_max_bytes(PREFETCH_BYTES)
            .prefetch_bytes(PREFETCH_BYTES as usize)
            .build()?;
        consumer.assign(places.iter().map(|(partition, _)| partition.clone()))?;
        for (partition, offset) in &places {
            consumer.seek(partition, OffsetSpec::Offset(*offset))?;
        }
        Ok(Feed {
            ingest,
            rule,
            consumer,
            topics,
            cursors,
            ready: VecDeque::new(),
            unfinished: BTreeSet::new(),
        })
    }

    /// Takes the next message that was read.
    pub(super) fn take(&mut self) -> Option<(Message, RecordPosition)> {
        self.ready.pop_front()
    }

    /// Notes that a message was delivered or is in the outbox.
    pub(super) fn finish(&mut self, record_position: &RecordPosition) {
        self.unfinished.remove(record_position);
    }

    /// Waits for records, which must be passed to [`add`](Self::add). Never returns while messages are ready. The
    /// future can be dropped without losing a record.
    pub(super) async fn poll(&mut self) -> Result<Vec<ConsumerRecord>, Error> {
        if !self.ready.is_empty() {
            return std::future::pending().await;
        }
        self.consumer.poll(RECORDS, POLL_TIMEOUT).await.or_else(|error| match error.kind() {
            ErrorKind::Truncated { partition, end_offset, .. } => {
                self.consumer.seek(partition, OffsetSpec::Offset(*end_offset)).map(|()| Vec::new())
            }
            _ => Err(error),
        })
    }

    /// Turns records into messages. After an error the cursors are invalid.
    pub(super) async fn add(&mut self, records: Vec<ConsumerRecord>) -> Result<(), String> {
        let name = &self.rule.name;
        let mut found = Vec::new();
        let mut events = Vec::new();
        for record in &records {
            let Some(topic) = self.topics.iter().find(|topic| *topic.name == *record.topic) else { continue };
            if &*record.topic == DEAD_LETTERS {
                let letter = DeadLetter::read(record);
                found.extend(
                    letter.map(|letter| (Message::failed(name, &letter, record.timestamp_ms), record)),
                );
            } else if &*record.topic == REJECTED || !is_accepted(record) {
                events
                    .push((Source { topic_id: *topic.id.0.as_bytes(), partition: record.partition }, record));
            }
        }
        if !events.is_empty() {
            let writes = self.ingest.writes_of(&events).await.map_err(|error| error.to_string())?;
            for (write, (_, record)) in writes.iter().zip(events) {
                found.extend(Message::rejected(name, write).map(|message| (message, record)));
            }
        }
        for (message, record) in found.into_iter().filter(|(message, _)| self.rule.covers(&message.tenant)) {
            let record_position = (record.topic_partition(), record.offset);
            self.unfinished.insert(record_position.clone());
            self.ready.push_back((message, record_position));
        }
        Ok(())
    }

    /// The positions at which another gateway would have to continue.
    pub(super) fn cursors(&mut self) -> BTreeMap<String, Cursor> {
        for topic in &self.topics {
            let Some(cursor) = self.cursors.get_mut(&*topic.name) else { continue };
            for (partition, offset) in partitions(topic).zip(&mut cursor.offsets) {
                let mut open = self.unfinished.range((partition.clone(), 0)..=(partition.clone(), i64::MAX));
                let next =
                    open.next().map(|(_, offset)| *offset).or_else(|| self.consumer.position(&partition));
                *offset = next.unwrap_or(*offset);
            }
        }
        self.cursors.clone()
    }

    /// Whether a topic has more partitions than before, or was created again.
    pub(super) async fn is_outdated(&mut self) -> bool {
        self.has_changed(|known, now| known.id != now.id || known.partitions.len() != now.partitions.len())
            .await
    }

    /// Whether a topic was created again.
    pub(super) async fn is_replaced(&mut self) -> bool {
        self.has_changed(|known, now| known.id != now.id).await
    }

    async fn has_changed(&mut self, differs: fn(&TopicDescription, &TopicDescription) -> bool) -> bool {
        for known in &self.topics {
            if let Ok(topic) = self.ingest.client.admin().describe_topic(&known.name).await
                && differs(known, &topic)
            {
                return true;
            }
        }
        false
    }
}

/// Whether a gateway has accepted the event of a record of [`EVENTS`].
fn is_accepted(record: &ConsumerRecord) -> bool {
    RulesVersion::ALL.into_iter().any(|version| header(&record.headers, version.header()).is_some())
}

fn partitions(topic: &TopicDescription) -> impl Iterator<Item = TopicPartition> {
    (0..).take(topic.partitions.len()).map(|partition| TopicPartition::new(topic.name.clone(), partition))
}

/// Completes a cursor with an offset for each partition that the topic has now.
async fn locate(
    ingest: &Ingest,
    topic: &TopicDescription,
    saved: Cursor,
    saved_ms: i64,
) -> Result<Cursor, Error> {
    let topic_id = topic.id.0.to_string();
    let mut known = saved.offsets;
    if saved.topic_id != topic_id {
        for (partition, offset) in partitions(topic).zip(&mut known) {
            *offset = carry_over(ingest, partition, *offset, saved_ms).await?;
        }
    }
    // The start may lie behind an open transaction.
    let admin = ingest.client.admin().with_isolation(strandline_client::Isolation::Uncommitted);
    let all =
        |spec, skip| partitions(topic).skip(skip).map(|partition| (partition, spec)).collect::<Vec<_>>();
    // The ends are asked for first, so that a record that arrives between the two calls is not skipped.
    let ends = admin.list_offsets(all(OffsetSpec::Latest, 0)).await?;
    let starts = admin.list_offsets(all(OffsetSpec::Timestamp(saved.since_ms), known.len())).await?;
    let offsets = partitions(topic).enumerate().map(|(at, partition)| {
        let end = ends.get(&partition).and_then(|listed| listed.offset).unwrap_or(0);
        let start = known.get(at).copied().or_else(|| starts.get(&partition)?.offset);
        start.unwrap_or(end).min(end).max(0)
    });
    Ok(Cursor { since_ms: saved.since_ms, topic_id, offsets: offsets.collect() })
}

/// Translates an offset that was saved for a topic with another id. It stays in a copy of that topic. In a new topic, or
/// in a copy that ended before it, it goes back to the first newer record.
async fn carry_over(
    ingest: &Ingest,
    partition: TopicPartition,
    offset: i64,
    saved_ms: i64,
) -> Result<i64, Error> {
    if offset <= 0 {
        return Ok(0);
    }
    let one = ReadOptions { max_records: 1, max_bytes: 1 << 10, ..ReadOptions::default() };
    let last = match ingest.client.read(&partition, OffsetSpec::Offset(offset - 1), one).await {
        Ok(page) => page.records.into_iter().next(),
        Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => None,
        Err(error) => return Err(error),
    };
    if last.is_some_and(|last| existed_at(saved_ms, false, last.timestamp_ms)) {
        return Ok(offset);
    }
    let admin = ingest.client.admin().with_isolation(strandline_client::Isolation::Uncommitted);
    let mut next = offset;
    // The end is asked for first, so that a record that arrives between the two calls is not skipped.
    for spec in [OffsetSpec::Latest, OffsetSpec::Timestamp(saved_ms.saturating_add(1))] {
        let listed = admin.list_offsets([(partition.clone(), spec)]).await?;
        next = listed.values().filter_map(|listed| listed.offset).fold(next, i64::min);
    }
    Ok(next)
}
