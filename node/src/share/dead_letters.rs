//! Writes dead letters (KIP-1191) to a leader on this node or on another one.
//!
//! The caller finishes a dead record only after [`write()`] has succeeded, and repeats a failed call. So a letter may
//! be written twice, but with the same id, by which its topic's `dedup.key` can drop it. The id has the record's offset
//! and leader epoch, and the last reset, so no other letter is dropped.

use super::status::named;
use crate::context::Context;
use crate::context::journal_room::WriteClass;
use crate::error::ServeError;
use crate::partition::broker::Broker;
use crate::partition::{Acks, Partition, ProduceCall, ProduceScope};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::Owner;
use strandline_metadata::configs::{CLEANUP_POLICY, DEAD_LETTERS_ENABLE, DEDUP_KEY, DELIVERY_DELAY_MAX_MS};
use strandline_metadata::share::{DEAD_LETTER_COPY, ShareSettings};
use strandline_metadata::{Image, TopicSettings};
use strandline_record::{BatchBuilder, Offset, PartitionId, RecordHeader, TopicPartition};
use strandline_wire::letters::HEADER_PREFIX;
use strandline_wire::peer::{WriteLettersReply, WriteLettersRequest};
use tokio::sync::oneshot;
use tonic::Status;

/// The only `dedup.key` under which the letters of two records always differ.
const BY_ID: &str = "header:__dlq.errors.id";
/// Size at which a batch takes no further letter.
const BATCH_BYTES: usize = 1 << 20;
/// Time for one batch to become durable on all in-sync replicas.
const APPEND_MS: u64 = 5_000;
const CALL_DEADLINE: Duration = Duration::from_millis(APPEND_MS + 1_000);

/// A dead record.
#[derive(Clone, Debug)]
pub struct DeadLetter {
    pub offset: Offset,
    pub deliveries: u16,
    pub reason: Arc<str>,
    /// `None` if the log no longer has the record. Ignored if the group wants no copies.
    pub record: Option<RecordCopy>,
    /// Identifies the record if the letter gets no copy.
    pub checksum: Option<String>,
}

/// The parts of a record that its letter repeats.
#[derive(Clone, Debug, Default)]
pub struct RecordCopy {
    pub key: Option<Bytes>,
    pub value: Option<Bytes>,
    pub headers: Vec<RecordHeader>,
}

/// Writes the letters of records in `source`, and returns when all in-sync replicas have them. `reset` is the
/// Raft index of the last reset of the group's progress.
///
/// # Errors
/// The cause, for an operator. Some of the letters may have been written.
pub async fn write(
    broker: &Arc<Broker>,
    settings: &ShareSettings,
    group: &str,
    source: TopicPartition,
    reset: u64,
    letters: Vec<DeadLetter>,
) -> Result<(), String> {
    let context = broker.context();
    let image = broker.context().image();
    let Some(name) = &settings.dead_letter_topic else { return Ok(()) };
    let (target, mut max_bytes) = target(context, &image, name, source.partition)?;
    let partition = broker.partition_or_error(source).map_err(|error| error.to_string())?;
    let sender = DeadLetterSender { group, partition, reset, copies: settings.dead_letter_copy };
    let failed =
        |why: &str| format!("cannot write to partition {} of topic {name}: {why}", target.partition.0);
    let mut rest = &letters[..];
    while !rest.is_empty() {
        let batch = sender.batch(rest, max_bytes, context.clock.wall_ms());
        let count = batch.count() as usize;
        let reply = tokio::time::timeout(CALL_DEADLINE, send(broker, target, batch.build())).await;
        let reply = reply.map_err(|_| failed("its leader does not respond"))?;
        match reply.map_err(|status| failed(status.message()))?.max_batch_bytes {
            None => rest = &rest[count..],
            // The leader has another default than this node, or newer metadata.
            Some(max) if max < max_bytes as u64 => max_bytes = max as usize,
            Some(max) => {
                return Err(failed(&format!("a letter exceeds max.message.bytes ({max}); raise it")));
            }
        }
    }
    Ok(())
}

/// Returns the partition for the letters of partition `source`, and its limit for a batch in bytes.
fn target(
    context: &Context,
    image: &Image,
    name: &str,
    source: PartitionId,
) -> Result<(TopicPartition, usize), String> {
    let unfit = |why: &str, verb: &str, key: &str, value: &str| {
        Err(format!("topic {name} {why}; run `strandline topic {verb} {name} --config {key}={value}`"))
    };
    let Some(topic) = image.topic_by_name(name) else {
        return unfit("does not exist", "create", DEAD_LETTERS_ENABLE, "true");
    };
    let settings = TopicSettings::with_defaults(&topic.configs, &context.topic_defaults(image), 1);
    if settings.log.compaction.is_some() {
        return unfit("could drop letters because it is compacted", "alter", CLEANUP_POLICY, "delete");
    }
    if !settings.takes_dead_letters {
        return unfit("takes no dead letters", "alter", DEAD_LETTERS_ENABLE, "true");
    }
    if topic.configs.get(DEDUP_KEY).is_some_and(|key| !matches!(&**key, "none" | BY_ID)) {
        return unfit("could drop letters because of its dedup.key", "alter", DEDUP_KEY, BY_ID);
    }
    // Such a topic refuses some copies for their headers.
    if settings.log.delay_max_ms > 0 {
        return Err(format!(
            "topic {name} has {DELIVERY_DELAY_MAX_MS}; give the group another dead-letter topic"
        ));
    }
    let partition = PartitionId(source.0 % topic.partitions);
    Ok((TopicPartition { topic: topic.id, partition }, settings.log.max_message_bytes))
}

/// The facts that all letters of one call have in common.
struct DeadLetterSender<'a> {
    group: &'a str,
    partition: Arc<Partition>,
    reset: u64,
    copies: bool,
}

impl DeadLetterSender<'_> {
    /// Returns a batch with the first letter, and with the following ones as far as they fit.
    fn batch(&self, letters: &[DeadLetter], max_bytes: usize, wall_ms: i64) -> BatchBuilder {
        let mut batch = BatchBuilder::default();
        for letter in letters {
            let mut record = match &letter.record {
                _ if !self.copies => self.record(letter, Err(format!("{DEAD_LETTER_COPY} is false"))),
                None => self.record(letter, Err("the record was deleted".to_owned())),
                Some(copy) => self.record(letter, Ok(copy)),
            };
            let size = batch.size_if_appended(
                wall_ms,
                record.key.as_deref(),
                record.value.as_deref(),
                &record.headers,
            );
            if !batch.is_empty() && size > max_bytes.min(BATCH_BYTES) {
                break;
            }
            if size > max_bytes {
                let why = format!("the letter would have {size} bytes, max.message.bytes is {max_bytes}");
                record = self.record(letter, Err(why));
            }
            batch.append(wall_ms, record.key.as_deref(), record.value.as_deref(), &record.headers);
        }
        batch
    }

    /// Returns a letter as a record: with the copy, or with the reason why it has none.
    fn record(&self, letter: &DeadLetter, copy: Result<&RecordCopy, String>) -> RecordCopy {
        let group = self.group;
        let reset = self.reset;
        let offset = letter.offset.0;
        let topic_id = self.partition.tp().topic.0;
        let number = self.partition.tp().partition.0;
        // After an unclean election, the offset may have another record, whose letter is no repetition.
        let epoch = self.partition.epoch_at(letter.offset).map_or(-1, |epoch| epoch.0);
        let own = [
            ("topic", self.partition.topic().to_string()),
            ("partition", number.to_string()),
            ("offset", offset.to_string()),
            ("group", group.to_owned()),
            ("delivery.count", letter.deliveries.to_string()),
            ("message", letter.reason.to_string()),
            ("id", format!("{topic_id}/{number}/{offset}/{epoch}/{reset}/{group}")),
        ];
        let (mut record, missing) = match copy {
            Ok(copy) => (copy.clone(), None),
            Err(why) => (RecordCopy::default(), Some(("no.copy", why))),
        };
        // A letter that was sent again with its headers must not lend its id to the next one.
        record.headers.retain(|header| !header.key.starts_with(HEADER_PREFIX.as_bytes()));
        let header = |(name, value): (&str, String)| {
            RecordHeader::new(format!("{HEADER_PREFIX}{name}"), Some(value.into()))
        };
        let checksum = letter.checksum.clone().filter(|_| missing.is_some()).map(|it| ("checksum", it));
        record.headers.extend(own.into_iter().chain(checksum).chain(missing).map(header));
        record
    }
}

/// Gives a batch to the leader of `target`.
async fn send(broker: &Broker, target: TopicPartition, batch: Bytes) -> Result<WriteLettersReply, Status> {
    let context = broker.context();
    let image = broker.context().image();
    let topic_id = target.topic.0.as_bytes().to_vec().into();
    let request = WriteLettersRequest { topic_id, partition: target.partition.0, batch };
    match image.partition(target).and_then(|agreed| image.broker(agreed.leader?)) {
        Some(leader) if leader.id != context.id => Ok(context
            .peers
            .client(leader.id, &leader.endpoints.peer)?
            .write_letters(request)
            .await?
            .into_inner()),
        _ => append(broker, request).await,
    }
}

/// Appends a batch of letters as the leader, with `acks=all`. Schema ids are not checked, because they belong
/// to the subjects of another topic.
pub async fn append(broker: &Broker, request: WriteLettersRequest) -> Result<WriteLettersReply, Status> {
    let appended = async {
        let tp = named(&request.topic_id, request.partition).ok_or(ServeError::UnknownPartition)?;
        let partition = broker.partition_or_error(tp)?;
        let context = broker.context();
        let bytes = request.batch.len();
        let mut room =
            context.journal_room.ask(WriteClass::of_request(bytes), Owner::Node(context.id.0), bytes);
        let granted = tokio::time::timeout(Duration::from_millis(APPEND_MS), room.granted()).await;
        granted.map_err(|_| ServeError::JournalFull)?;
        let (sender, results) = oneshot::channel();
        let done = ProduceCall::new(1, Box::new(move |results| drop(sender.send(results)))).completion(0);
        let deadline_ms = context.now_ms() + APPEND_MS;
        let mut scope = ProduceScope::for_dead_letters();
        partition.produce(request.batch, Acks::All, None, deadline_ms, &mut scope, done).await;
        drop(room);
        results.await.ok().and_then(|mut results| results.pop()).unwrap_or(Err(ServeError::Deposed))
    };
    match appended.await {
        Ok(_) => Ok(WriteLettersReply::default()),
        Err(ServeError::RecordTooLarge { max, .. }) => {
            Ok(WriteLettersReply { max_batch_bytes: Some(max as u64) })
        }
        Err(error) => Err(Status::unavailable(error.to_string())),
    }
}
