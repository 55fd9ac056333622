//! A redrive sends the records of dead letters to their topics again.
//!
//! It is a worker of its own share group on the dead-letter topic. It accepts a letter only after
//! the record is in its topic, and gives all others back. Its locks keep two runs from sending one letter.
//!
//! A run for one letter is the same worker. A worker cannot choose its records, so it also locks the letters before
//! that one for a moment.
//!
//! Any writer of the dead-letter topic can make up a letter, so its headers alone do not choose a topic.

use super::{RECORDS_AT_ONCE, acknowledge, await_progress, owned};
use crate::OperationCause::{Refused, Unfinished};
use crate::OperationError;
use crate::preview::usage::partitions;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;
use strandline_client::letters::{HEADER_PREFIX, letter_checksum, redrive_group};
use strandline_client::queue::{LockedRecord, Outcome, Receipt, ReceiveOptions};
use strandline_client::{
    Admin, Client, Compression, ConsumerRecord, DeliveryHandle, Error, ErrorCode, ErrorKind, Isolation,
    OffsetSpec, Producer, ReadOptions, Reason, Record, TopicDescription, TopicPartition,
};
use tokio::time::Instant;

/// Pause before a run for one letter tries again, because another run holds it.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Partition and offset of a letter.
pub type LetterPosition = (i32, i64);

/// The letters to send.
#[derive(Debug)]
pub struct RedrivePlan {
    /// The group whose jobs became dead letters.
    pub group: String,
    /// The topic with its letters.
    pub dead_letter_topic: String,
    /// The topics to which records may go.
    pub targets: Vec<TopicDescription>,
    /// Name of a header that gets the letter's id, for topics that drop duplicates.
    pub id_header: Option<String>,
    /// Time for the start, and for the delivery of each record.
    pub timeout: Duration,
}

/// The result of a redrive that has begun.
#[derive(Debug)]
pub struct RedriveReport {
    /// Number of records that were sent, by topic.
    pub sent: BTreeMap<String, u64>,
    /// Number of letters that were finished without being sent.
    pub discarded: u64,
    /// Records of the dead-letter topic that are no letters of this group.
    pub of_other_groups: u64,
    /// The letters that stay, with the reasons.
    pub not_sent: BTreeMap<LetterPosition, String>,
    /// Those of `not_sent` that name a topic outside the plan's targets.
    pub of_other_topics: BTreeSet<LetterPosition>,
    /// Number of letters that were not tried.
    pub not_reached: u64,
    /// The error that has ended the run.
    pub error: Option<OperationError>,
}

/// The decision about one letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LetterAction {
    /// Its record is sent again.
    Redrive,
    /// It counts as finished, and its record is not sent. The letter stays in its topic.
    Discard,
}

/// The offsets of a dead-letter topic that no run for a group has finished. They include letters of other groups.
#[derive(Debug)]
pub struct WaitingLetters(BTreeMap<i32, Vec<Range<i64>>>);

impl WaitingLetters {
    /// Reads the progress of a group's redrives, and changes nothing.
    pub async fn fetch(admin: &Admin, group: &str, dead_letter_topic: &str) -> Result<Self, OperationError> {
        let partitions = partitions(&admin.describe_topic(dead_letter_topic).await?);
        let mut unfinished = match admin.unfinished_offsets(&redrive_group(group)).await {
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => BTreeMap::new(),
            unfinished => unfinished?,
        };
        let starts = admin.reset_targets(&partitions, OffsetSpec::Earliest).await?;
        let ends = admin.reset_targets(&partitions, OffsetSpec::Latest).await?;
        let mut waiting = BTreeMap::new();
        for ((tp, start), end) in starts.into_iter().zip(ends.into_values()) {
            let ranges = unfinished.remove(&tp).unwrap_or_else(|| Vec::from_iter(Some(start..end)));
            let in_log = ranges.into_iter().map(|range| range.start.max(start)..range.end.min(end));
            waiting.insert(tp.partition, in_log.filter(|range| !range.is_empty()).collect());
        }
        Ok(WaitingLetters(waiting))
    }

    /// Returns the first waiting position at or after `from`, in the order of partitions and offsets.
    pub fn first_from(&self, from: LetterPosition) -> Option<LetterPosition> {
        self.0.range(from.0..).find_map(|(partition, ranges)| {
            let lowest = if *partition == from.0 { from.1 } else { 0 };
            let range = ranges.get(ranges.partition_point(|range| range.end <= lowest))?;
            Some((*partition, range.start.max(lowest)))
        })
    }

    /// Whether the letter at a position waits.
    pub fn contains(&self, position: LetterPosition) -> bool {
        self.first_from(position) == Some(position)
    }
}

/// Whether a record is a dead letter of this queue. A letter of the group that names no record belongs to each of
/// the group's queues, so that it can be discarded.
pub fn is_of_queue(letter: &ConsumerRecord, topic: &str, group: &str) -> bool {
    header(letter, "group") == Some(group) && source(letter).is_none_or(|(tp, _)| *tp.topic == *topic)
}

/// Fails unless a position has a waiting letter of one of the plan's queues, which this cluster may settle. Changes
/// nothing.
pub async fn check_letter(
    client: &Client,
    plan: &RedrivePlan,
    position: LetterPosition,
) -> Result<(), OperationError> {
    let RedrivePlan { group, dead_letter_topic, targets, .. } = plan;
    let (partition, offset) = position;
    let tp = TopicPartition::new(dead_letter_topic.as_str(), partition);
    let admin = client.admin();
    if !WaitingLetters::fetch(&admin, group, dead_letter_topic).await?.contains(position) {
        let message =
            format!("no letter waits at offset {offset} of {tp}; it may be redriven or discarded already");
        return Err(OperationError::new(Refused, message));
    }
    let letter = read_one(client, &tp, offset).await?;
    if !letter.is_some_and(|letter| targets.iter().any(|topic| is_of_queue(&letter, &topic.name, group))) {
        let message = format!("offset {offset} of {tp} has no dead letter of this queue");
        return Err(OperationError::new(Refused, message));
    }
    // A link stops copying progress that has advanced here, so a promotion would repeat the primary's redrives.
    if admin.is_copied_topic(dead_letter_topic).await? {
        let message = format!("topic {dead_letter_topic} is a read-only copy of another cluster's");
        return Err(
            OperationError::new(Refused, message).hint("redrive or discard the letter in that cluster")
        );
    }
    Ok(())
}

/// Redrives or discards one letter, which no later run sends. Of several calls for one letter, only one succeeds.
pub fn settle_letter<'a>(
    client: &'a Client,
    plan: &'a RedrivePlan,
    position: LetterPosition,
    action: LetterAction,
) -> BoxFuture<'a, Result<(), OperationError>> {
    Box::pin(async move {
        let deadline = Instant::now() + plan.timeout;
        loop {
            check_letter(client, plan, position).await?;
            if Instant::now() >= deadline {
                let hint = "another redrive holds it for up to 5 minutes, or 10 000 letters wait before it";
                return Err(OperationError::new(Refused, "the letter was not reached".to_owned()).hint(hint));
            }
            let mut is_late = || Instant::now() >= deadline;
            let mut report = run_for(client, plan, Some((position, action)), &mut is_late).await?;
            if let Some(error) = report.error {
                if report.sent.is_empty() {
                    return Err(error);
                }
                let message = format!("the job was sent, but its letter may still wait: {error}");
                return Err(OperationError::new(Unfinished, message));
            }
            if let Some(why) = report.not_sent.remove(&position) {
                return Err(OperationError::new(Refused, format!("the letter was not sent: {why}")));
            }
            if !report.sent.is_empty() || report.discarded > 0 {
                return Ok(());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    })
}

/// Sends the letters that no earlier run has sent. `must_stop` is asked between two batches, so a stop repeats
/// nothing. If the future is dropped instead, its letters stay locked for five minutes.
pub fn run<'a>(
    client: &'a Client,
    plan: &'a RedrivePlan,
    must_stop: &'a mut (dyn FnMut() -> bool + Send),
) -> BoxFuture<'a, Result<RedriveReport, OperationError>> {
    run_for(client, plan, None, must_stop)
}

/// Runs for the `only` letter, or else for all.
fn run_for<'a>(
    client: &'a Client,
    plan: &'a RedrivePlan,
    only: Option<(LetterPosition, LetterAction)>,
    must_stop: &'a mut (dyn FnMut() -> bool + Send),
) -> BoxFuture<'a, Result<RedriveReport, OperationError>> {
    Box::pin(async move {
        let admin = client.admin();
        let topic = &plan.dead_letter_topic;
        let progress_group = redrive_group(&plan.group);
        let partitions = partitions(&admin.describe_topic(topic).await?);
        let defaults = owned(&[
            ("share.auto.offset.reset", "earliest"),
            ("share.delivery.count.limit", "1000"),
            ("share.partition.max.record.locks", "10000"),
            ("share.record.lock.duration.ms", "300000"),
        ]);
        admin.create_queue(&progress_group, defaults).await?;
        let waiting = await_progress(client, topic, &progress_group, plan.timeout).await?;
        let ends = admin.reset_targets(&partitions, OffsetSpec::Latest).await?;
        let builder = || client.producer().auto_create_topics(false).delivery_timeout(plan.timeout);
        let mut redrive = Redrive {
            plan,
            only,
            client,
            producer: builder().build()?,
            compressing: builder().compression(Compression::Gzip).build()?,
            progress_group,
            ends,
            sent: BTreeMap::new(),
            discarded: 0,
            foreign: 0,
            not_sent: BTreeMap::new(),
            of_other_topics: BTreeSet::new(),
            held: BTreeMap::new(),
        };
        let ended = redrive.send_all(must_stop).await;
        let Redrive { progress_group, sent, discarded, foreign, not_sent, of_other_topics, held, .. } =
            redrive;
        let returned =
            acknowledge(client, topic, &progress_group, held.into_values().collect(), &Outcome::Return).await;
        let not_reached =
            waiting.saturating_sub(sent.values().sum::<u64>() + foreign + not_sent.len() as u64);
        Ok(RedriveReport {
            sent,
            discarded,
            of_other_groups: foreign,
            not_sent,
            of_other_topics,
            not_reached,
            error: ended.and(returned).err(),
        })
    })
}

struct Redrive<'a> {
    plan: &'a RedrivePlan,
    only: Option<(LetterPosition, LetterAction)>,
    client: &'a Client,
    producer: Producer,
    /// For records that fit their topic only when compressed. Every client can read gzip.
    compressing: Producer,
    /// The share group that remembers the letters that were sent.
    progress_group: String,
    /// The ends of the topic at the start. A record that becomes a dead letter again must not be redriven for ever.
    ends: BTreeMap<TopicPartition, i64>,
    /// Number of records by topic.
    sent: BTreeMap<String, u64>,
    discarded: u64,
    /// Records of the topic that are no letters of this group.
    foreign: u64,
    not_sent: BTreeMap<LetterPosition, String>,
    of_other_topics: BTreeSet<LetterPosition>,
    /// Letters that are given back at the end.
    held: BTreeMap<LetterPosition, Receipt>,
}

/// Reason why a letter was not sent.
enum SendFailure {
    /// Other letters may succeed.
    Letter(String),
    /// Like `Letter`, for a letter whose topic is not among the targets.
    OtherTopic(String),
    /// The run ends, because each further letter could take as long to fail.
    Cluster(Error),
}

impl From<Error> for SendFailure {
    fn from(error: Error) -> Self {
        if error.may_have_happened() || matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::Connection) {
            return SendFailure::Cluster(error);
        }
        SendFailure::Letter(error.to_string())
    }
}

impl Redrive<'_> {
    /// Sends letters until none is available, or until `must_stop`.
    async fn send_all(&mut self, must_stop: &mut (dyn FnMut() -> bool + Send)) -> Result<(), OperationError> {
        let options = ReceiveOptions::default().max_records(RECORDS_AT_ONCE);
        loop {
            match self.client.receive(&self.plan.dead_letter_topic, &self.progress_group, options).await {
                Err(error) if error.reason() == Some(Reason::QueueFull) => return Ok(()),
                Ok(letters) if letters.is_empty() => return Ok(()),
                letters => self.send_batch(letters?).await?,
            }
            if self.has_tried_its_letter() || must_stop() {
                return Ok(());
            }
        }
    }

    fn has_tried_its_letter(&self) -> bool {
        self.only.is_some() && (self.discarded > 0 || !self.sent.is_empty() || !self.not_sent.is_empty())
    }

    /// Returns the action for a letter of the group, or `None` if the run gives it back.
    fn action(&self, position: LetterPosition) -> Option<LetterAction> {
        match self.only {
            None => Some(LetterAction::Redrive),
            Some((chosen, action)) => (chosen == position).then_some(action),
        }
    }

    async fn send_batch(&mut self, letters: Vec<LockedRecord>) -> Result<(), OperationError> {
        let mut started = Vec::new();
        let mut finished = Vec::new();
        let mut ended = Ok(());
        for LockedRecord { record: letter, receipt, .. } in letters {
            let place = (letter.partition, letter.offset);
            let is_again = self.held.insert(place, receipt).is_some();
            let is_new = self.ends.get(&letter.topic_partition()).is_none_or(|end| letter.offset >= *end);
            if is_again || is_new || matches!(started.last(), Some((_, Err(SendFailure::Cluster(_))))) {
                continue;
            }
            if header(&letter, "group") != Some(self.plan.group.as_str()) {
                self.foreign += 1;
                finished.extend(self.held.remove(&place));
                continue;
            }
            match self.action(place) {
                Some(LetterAction::Redrive) => started.push((place, self.start(&letter).await)),
                Some(LetterAction::Discard) => {
                    self.discarded += 1;
                    finished.extend(self.held.remove(&place));
                }
                None => {}
            }
        }
        for (place, pending) in started {
            match async { self.finish(pending?).await }.await {
                Ok(topic) => {
                    *self.sent.entry(topic).or_default() += 1;
                    finished.extend(self.held.remove(&place));
                }
                Err(SendFailure::Letter(why)) => drop(self.not_sent.insert(place, why)),
                Err(SendFailure::OtherTopic(why)) => {
                    self.not_sent.insert(place, why);
                    self.of_other_topics.insert(place);
                }
                Err(SendFailure::Cluster(error)) => {
                    self.not_sent.insert(place, error.to_string());
                    if ended.is_ok() || error.may_have_happened() {
                        ended = Err(OperationError::from(error));
                    }
                }
            }
        }
        acknowledge(
            self.client,
            &self.plan.dead_letter_topic,
            &self.progress_group,
            finished,
            &Outcome::Accept,
        )
        .await
        .and(ended)
    }

    /// Gives a letter's record to the producer.
    async fn start(&self, letter: &ConsumerRecord) -> Result<PendingSend, SendFailure> {
        let unfit = || SendFailure::Letter("its headers do not name a record".to_owned());
        let (tp, offset) = source(letter).ok_or_else(unfit)?;
        let unknown = || {
            SendFailure::OtherTopic(format!(
                "it names topic {:?}, which is missing, hidden from this user, or not among the group's topics \
                 that were chosen; `strandline queue redrive TOPIC GROUP` chooses one",
                tp.topic
            ))
        };
        let topic = self.plan.targets.iter().find(|topic| topic.name == tp.topic).ok_or_else(unknown)?;
        let id = header(letter, "id");
        let mut copy = letter.clone();
        // Kafka's letters have no id, and do not say whether they have a copy.
        let is_bare = id.is_none() && letter.key.is_none() && letter.value.is_none();
        if let Some(why) = header(letter, "no.copy").or(is_bare.then_some("no key and no value")) {
            let gone =
                || SendFailure::Letter(format!("it has no copy ({why}), and {tp} no longer has the record"));
            copy = read_one(self.client, &tp, offset).await?.ok_or_else(gone)?;
            // The offset has another record if the topic was created again, or after an unclean election.
            let expected = format!("{}/{}/{offset}/{}/", topic.id.0, tp.partition, copy.leader_epoch);
            let checksum = letter_checksum(copy.timestamp_ms, copy.key.as_deref(), copy.value.as_deref());
            if id.is_none_or(|id| !id.starts_with(&expected))
                && header(letter, "checksum") != Some(checksum.as_str())
            {
                return Err(SendFailure::Letter(format!(
                    "it has no copy ({why}), and offset {offset} of {tp} may have another record by now; look at it \
                     with `strandline consume`"
                )));
            }
        }
        let mut record = Record::to(tp.topic).partition(tp.partition % topic.partitions.len() as i32);
        if let Some(name) = self.plan.id_header.clone() {
            let place = || format!("{}/{}/{}", letter.topic, letter.partition, letter.offset);
            record = record.header(name, id.map_or_else(place, str::to_owned));
        }
        record = copy.key.into_iter().fold(record, Record::key);
        record = copy.value.into_iter().fold(record, Record::value);
        record = copy
            .headers
            .into_iter()
            .filter(|it| !it.key.starts_with(HEADER_PREFIX.as_bytes()))
            .fold(record, Record::with_header);
        Ok(PendingSend { handle: self.producer.send(record.clone()).await?, record })
    }

    /// Waits until a record is in its topic, and returns the topic's name.
    async fn finish(&self, pending: PendingSend) -> Result<String, SendFailure> {
        let delivery = match pending.handle.await {
            // The fault may be that of another record in the batch.
            Err(error) if error.code() == Some(ErrorCode::InvalidRecord) && !error.may_have_happened() => {
                self.producer.send(pending.record).await?.await?
            }
            Err(error) if is_too_large(&error) && !error.may_have_happened() => {
                self.compressing.send(pending.record).await?.await?
            }
            delivery => delivery?,
        };
        if delivery.key_deduplicated() && !self.compares_ids(&delivery.topic).await? {
            return Err(SendFailure::Letter(format!(
                "topic {} drops the record as a duplicate; wait for its dedup.window.ms, or use \
                 --id-header NAME with dedup.key=header:NAME",
                delivery.topic
            )));
        }
        Ok(delivery.topic.to_string())
    }

    /// Whether a topic's `dedup.key` is the letter's id. Only then is a duplicate the same job, from a run that
    /// was killed.
    async fn compares_ids(&self, topic: &str) -> Result<bool, Error> {
        let Some(name) = &self.plan.id_header else { return Ok(false) };
        let configs = self.client.admin().topic_configs(topic).await?;
        Ok(configs
            .iter()
            .any(|it| it.name == "dedup.key" && it.value.strip_prefix("header:") == Some(name.as_str())))
    }
}

/// Reads the record at an offset, if the log still has it.
async fn read_one(
    client: &Client,
    tp: &TopicPartition,
    offset: i64,
) -> Result<Option<ConsumerRecord>, Error> {
    let one = ReadOptions { max_records: 1, max_bytes: 1, max_wait: Duration::ZERO };
    match client.with_isolation(Isolation::Uncommitted).read(tp, OffsetSpec::Offset(offset), one).await {
        Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => Ok(None),
        page => Ok(page?.records.iter().find(|it| it.offset == offset).map(ConsumerRecord::detached)),
    }
}

/// A record that the producer has accepted, and whose result is pending.
struct PendingSend {
    handle: DeliveryHandle,
    record: Record,
}

fn is_too_large(error: &Error) -> bool {
    *error.kind() == ErrorKind::RecordTooLarge || error.code() == Some(ErrorCode::RecordTooLarge)
}

/// Returns the partition and the offset of a letter's dead record.
pub fn source(letter: &ConsumerRecord) -> Option<(TopicPartition, i64)> {
    let tp = TopicPartition::new(header(letter, "topic")?, header(letter, "partition")?.parse().ok()?);
    Some((tp, header(letter, "offset")?.parse().ok()?))
}

/// Returns one of a letter's own headers.
pub fn header<'a>(letter: &'a ConsumerRecord, name: &str) -> Option<&'a str> {
    let found = letter
        .headers
        .iter()
        .find(|header| header.key.strip_prefix(HEADER_PREFIX.as_bytes()) == Some(name.as_bytes()))?;
    std::str::from_utf8(found.value.as_deref()?).ok()
}
