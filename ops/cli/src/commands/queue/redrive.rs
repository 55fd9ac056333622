//! `strandline queue redrive`: sends the records of dead letters to their topics again.
//!
//! The command is a worker of its own share group on the dead-letter topic. It accepts a letter only after
//! the record is in its topic, and gives all others back. Its locks keep two runs from sending one letter.
//!
//! Any writer of the dead-letter topic can make up a letter, so its headers alone do not choose a topic.

use super::create::{begin, owned};
use super::preview::positions;
use super::receive::{RECORDS_AT_ONCE, acknowledge};
use super::{DEAD_LETTER_TOPIC, existing, own_settings};
use crate::commands::group::chosen_partitions;
use crate::exit::{Exit, Failure};
use crate::output::Output;
use crate::signals::Signals;
use futures::FutureExt;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;
use strandline_client::queue::{LockedRecord, Outcome, Receipt, ReceiveOptions};
use strandline_client::{
    Admin, Client, Compression, ConsumerRecord, DeliveryHandle, Error, ErrorCode, ErrorKind, Isolation,
    OffsetSpec, Producer, ReadOptions, Reason, Record, TopicDescription, TopicPartition, shell,
};
use strandline_metadata::share::letter_checksum;

/// The beginning of the names of a letter's own headers.
const PREFIX: &[u8] = b"__dlq.errors.";
/// Time after which the number of waiting letters is left out of a description.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// Send the records of a group's dead letters to their topics again
///
/// Every group of such a topic gets them as new records. The letters stay in the dead-letter topic, and the
/// share group GROUP.redrive remembers those that were sent. If a letter has no copy, its record is read from
/// the topic. A run that is killed may leave up to 500 records to be sent twice.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
    strandline queue redrive senders --dry-run
    strandline queue redrive senders --topic mail
    strandline queue redrive payers --id-header payment --json | jq .not_sent

Exits with 8 if some letters were not sent. It lists the reasons, and the next run tries them again.")]
pub struct RedriveArgs {
    /// Name of the group
    group: String,
    /// Put a header with this name and the letter's id first, so that a topic with dedup.key=header:NAME does
    /// not drop the record as a duplicate
    #[arg(long, value_name = "NAME")]
    id_header: Option<String>,
    /// Send records only to this topic; may be repeated. The topics that the group reads if not given
    #[arg(long = "topic", value_name = "TOPIC")]
    topics: Vec<String>,
    /// Count the letters for each topic, and change nothing
    #[arg(long)]
    dry_run: bool,
}

/// Partition and offset of a letter.
type Place = (i32, i64);

struct Redrive<'a> {
    args: &'a RedriveArgs,
    client: &'a Client,
    producer: Producer,
    /// For records that fit their topic only when compressed. Every client can read gzip.
    compressing: Producer,
    /// The dead-letter topic.
    topic: &'a str,
    /// The share group that remembers the letters that were sent.
    memory: &'a str,
    /// The ends of the topic at the start. A record that dies again must not go round for ever.
    ends: BTreeMap<TopicPartition, i64>,
    /// The topics to which records may go.
    topics: Vec<TopicDescription>,
    /// Number of records by topic.
    sent: BTreeMap<String, u64>,
    /// Records of the topic that are no letters of this group.
    foreign: u64,
    not_sent: BTreeMap<Place, String>,
    /// Letters that are given back at the end.
    held: BTreeMap<Place, Receipt>,
}

/// Reason why a letter was not sent.
enum Obstacle {
    /// Other letters may succeed.
    Letter(String),
    /// The run ends, because each further letter could take as long to fail.
    Cluster(Failure),
}

impl From<Error> for Obstacle {
    fn from(error: Error) -> Self {
        if error.may_have_happened() || matches!(error.kind(), ErrorKind::TimedOut | ErrorKind::Connection) {
            return Obstacle::Cluster(error.into());
        }
        Obstacle::Letter(error.to_string())
    }
}

pub async fn run(args: RedriveArgs, client: &Client, timeout: Duration, out: Output) -> Result<(), Failure> {
    let (admin, group, memory) = (client.admin(), &args.group, &format!("{}.redrive", args.group));
    let settings = own_settings(&admin, group).await?;
    let Some(topic) = settings.get(DEAD_LETTER_TOPIC).filter(|name| !name.is_empty()) else {
        existing(&admin, group).await?;
        return Err(Failure::new(Exit::NotFound, format_args!("group {group} has no {DEAD_LETTER_TOPIC}")));
    };
    let partitions = chosen_partitions(&admin, topic, Vec::new()).await?;
    let topics = targets(&admin, &args).await?;
    if args.dry_run {
        return preview(client, group, topic, &partitions, &topics, out).await;
    }
    let defaults = owned(&[
        ("share.auto.offset.reset", "earliest"),
        ("share.delivery.count.limit", "1000"),
        ("share.partition.max.record.locks", "10000"),
        ("share.record.lock.duration.ms", "300000"),
    ]);
    admin.create_queue(memory, defaults).await?;
    let waiting = begin(client, topic, memory, timeout).await?;
    let ends = admin.reset_targets(&partitions, OffsetSpec::Latest).await?;
    let builder = || client.producer().auto_create_topics(false).delivery_timeout(timeout);
    let producer = builder().build()?;
    let compressing = builder().compression(Compression::Gzip).build()?;
    let (sent, foreign, not_sent, held) = Default::default();
    let mut redrive = Redrive {
        args: &args,
        client,
        producer,
        compressing,
        topic,
        memory,
        ends,
        topics,
        sent,
        foreign,
        not_sent,
        held,
    };

    let ended = redrive.send_all().await;
    let Redrive { sent: by_topic, foreign, not_sent, held, .. } = redrive;
    let sent: u64 = by_topic.values().sum();
    let returned = acknowledge(client, topic, memory, held.into_values().collect(), &Outcome::Return).await;
    let missed = waiting.saturating_sub(sent + foreign + not_sent.len() as u64);
    let listed = not_sent.iter().map(|(at, why)| json!({ "partition": at.0, "offset": at.1, "reason": why }));
    let document = json!({
        "group": group, "dead_letter_topic": topic, "sent": sent, "of_other_groups": foreign,
        "not_sent": Value::from_iter(listed), "not_reached": missed, "topics": by_topic,
    });
    out.show(&document, || {
        let mut lines = vec![format!("sent {sent} records of {topic} again")];
        lines.extend(by_topic.iter().map(|(name, count)| format!("{count} to topic {name}")));
        lines.extend(not_sent.iter().map(|(at, why)| format!("offset {} of {topic}-{}: {why}", at.1, at.0)));
        lines.join("\n")
    })?;
    ended.and(returned)?;
    if missed > 0 {
        let message = format!("{missed} letters were not reached");
        let hint = "another run holds them for up to 5 minutes, or 10 000 earlier ones cannot be sent";
        return Err(Failure::new(Exit::Warning, message).hint(hint));
    }
    if !not_sent.is_empty() {
        let message = format!("{} letters were not sent; the next run tries them again", not_sent.len());
        let hint =
            format!("`strandline queue receive {topic} {}` takes one off the list", shell::operand(memory));
        return Err(Failure::new(Exit::Warning, message).hint(hint));
    }
    check_letters(client, group).await
}

/// Returns the topics to which records may go.
async fn targets(admin: &Admin, args: &RedriveArgs) -> Result<Vec<TopicDescription>, Failure> {
    let mut topics = admin.list_topics().await?;
    let mut names = args.topics.clone();
    if names.is_empty() {
        match admin.describe_queue(&args.group).await {
            Ok(queue) => names.extend(queue.partitions.iter().map(|it| it.partition.topic.to_string())),
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => {}
            // Sending needs no permission to describe the group.
            Err(error) if error.is_access_denied() => {
                let what = "warning: without --topic, records go to any topic that a letter names";
                Output { json: false }.remark(&format!("{what}: {error}"));
                return Ok(topics);
            }
            Err(error) => return Err(error.into()),
        }
    }
    topics.retain(|topic| names.iter().any(|name| **name == *topic.name));
    Ok(topics)
}

/// Counts the records of a dead-letter topic that no run for this group has finished, if the user may know.
pub async fn count_waiting(admin: &Admin, group: &str, topic: &str) -> Option<u64> {
    let count = async {
        let memory = match admin.describe_queue(&format!("{group}.redrive")).await {
            Err(error) if error.code() == Some(ErrorCode::GroupNotFound) => Vec::new(),
            described => described.ok()?.partitions,
        };
        let read: Vec<_> = memory.into_iter().filter(|it| *it.partition.topic == *topic).collect();
        if !read.is_empty() {
            return read.into_iter().map(|it| it.status.map(|status| status.lag)).sum::<Option<u64>>();
        }
        // The SDK would wait for an unknown topic to appear.
        admin.list_topics().await.ok()?.iter().find(|it| *it.name == *topic)?;
        let partitions = chosen_partitions(admin, topic, Vec::new()).await.ok()?;
        let starts = admin.reset_targets(&partitions, OffsetSpec::Earliest).await.ok()?;
        let ends = admin.reset_targets(&partitions, OffsetSpec::Latest).await.ok()?;
        Some(starts.values().zip(ends.values()).map(|(start, end)| end.abs_diff(*start)).sum::<u64>())
    };
    tokio::time::timeout(COUNT_TIMEOUT, count).await.ok()?
}

/// Counts the letters that a run would try to send. It reads as a consumer, because a worker leaves progress.
async fn preview(
    client: &Client,
    group: &str,
    topic: &str,
    partitions: &[TopicPartition],
    targets: &[TopicDescription],
    out: Output,
) -> Result<(), Failure> {
    let admin = client.admin();
    let mut by_topic = BTreeMap::<String, u64>::new();
    let mut refused = 0_u64;
    let memory = positions(&admin, &format!("{group}.redrive")).await?;
    let starts = admin.reset_targets(partitions, OffsetSpec::Earliest).await?;
    let ends = admin.reset_targets(partitions, OffsetSpec::Latest).await?;
    for ((tp, start), end) in starts.into_iter().zip(ends.into_values()) {
        let position = memory.get(&tp);
        let is_left = |offset: i64| {
            position.is_none_or(|it| {
                offset >= it.cursor.next.0
                    || it.open.iter().any(|(at, _)| (at.start.0..at.end.0).contains(&offset))
            })
        };
        let mut next = start.max(position.map_or(0, |it| it.start_offset().0));
        while next < end {
            let letters = client.read(&tp, OffsetSpec::Offset(next), ReadOptions::default()).await?.records;
            next = letters.last().map_or(end, |last| last.offset + 1);
            for letter in letters.iter().filter(|it| is_left(it.offset) && header(it, "group") == Some(group))
            {
                match source(letter).filter(|(to, _)| targets.iter().any(|it| it.name == to.topic)) {
                    Some((to, _)) => *by_topic.entry(to.topic.to_string()).or_default() += 1,
                    None => refused += 1,
                }
            }
        }
    }
    let document = json!({
        "group": group, "dead_letter_topic": topic, "topics": by_topic, "for_other_topics": refused,
        "dry_run": true,
    });
    out.show(&document, || {
        let mut lines =
            vec![format!("would send {} records of {topic} again", by_topic.values().sum::<u64>())];
        lines.extend(by_topic.iter().map(|(name, count)| format!("{count} to topic {name}")));
        lines.extend((refused > 0).then(|| format!("{refused} letters name other topics, and would stay")));
        lines.join("\n")
    })
}

/// Fails unless the leaders confirm that they can write the group's letters.
async fn check_letters(client: &Client, group: &str) -> Result<(), Failure> {
    const UNKNOWN: &str = "cannot check whether dead records wait for their letters";
    let partitions = match client.admin().describe_queue(group).await {
        Ok(queue) => queue.partitions,
        // Sending needs no permission to describe the group. The note is for runs with --json too.
        Err(error) if error.is_access_denied() => {
            Output { json: false }.remark(&format!("{UNKNOWN}: {error}"));
            return Ok(());
        }
        Err(error) => return Err(Failure::new(Exit::Warning, format!("{UNKNOWN}: {error}"))),
    };
    let problem = partitions.into_iter().find_map(|it| match it.status {
        Some(status) => Some(format!("some dead records have no letter yet: {}", status.letters_problem?)),
        None => Some(format!("{UNKNOWN}: no leader of {} responds", it.partition)),
    });
    problem.map_or(Ok(()), |message| Err(Failure::new(Exit::Warning, message)))
}

impl Redrive<'_> {
    /// Sends letters until none is available. A signal ends that between two batches, so it repeats nothing.
    async fn send_all(&mut self) -> Result<(), Failure> {
        let mut signals = Signals::listen()?;
        let options = ReceiveOptions::default().max_records(RECORDS_AT_ONCE);
        loop {
            match self.client.receive(self.topic, self.memory, options).await {
                Err(error) if error.reason() == Some(Reason::QueueFull) => return Ok(()),
                Ok(letters) if letters.is_empty() => return Ok(()),
                letters => self.send_batch(letters?).await?,
            }
            if let Some(stop) = signals.next().now_or_never() {
                return Err(Failure::interrupted(format_args!(
                    "interrupted by {stop}; run it again for the rest"
                )));
            }
        }
    }

    async fn send_batch(&mut self, letters: Vec<LockedRecord>) -> Result<(), Failure> {
        let mut started = Vec::new();
        let mut finished = Vec::new();
        let mut ended = Ok(());
        for LockedRecord { record: letter, receipt, .. } in letters {
            let place = (letter.partition, letter.offset);
            let is_again = self.held.insert(place, receipt).is_some();
            let is_new = self.ends.get(&letter.topic_partition()).is_none_or(|end| letter.offset >= *end);
            if is_again || is_new || matches!(started.last(), Some((_, Err(Obstacle::Cluster(_))))) {
                continue;
            }
            if header(&letter, "group") == Some(self.args.group.as_str()) {
                let sending = self.start(&letter).await;
                started.push((place, sending));
            } else {
                self.foreign += 1;
                finished.extend(self.held.remove(&place));
            }
        }
        for (place, sending) in started {
            match async { self.finish(sending?).await }.await {
                Ok(topic) => {
                    *self.sent.entry(topic).or_default() += 1;
                    finished.extend(self.held.remove(&place));
                }
                Err(Obstacle::Letter(why)) => drop(self.not_sent.insert(place, why)),
                Err(Obstacle::Cluster(failure)) => {
                    self.not_sent.insert(place, failure.message.clone());
                    if ended.is_ok() || failure.exit == Exit::OutcomeUnknown {
                        ended = Err(failure);
                    }
                }
            }
        }
        acknowledge(self.client, self.topic, self.memory, finished, &Outcome::Accept).await.and(ended)
    }

    /// Gives a letter's record to the producer.
    async fn start(&self, letter: &ConsumerRecord) -> Result<Sending, Obstacle> {
        let unfit = || Obstacle::Letter("its headers do not name a record".to_owned());
        let (tp, offset) = source(letter).ok_or_else(unfit)?;
        let unknown = || {
            Obstacle::Letter(format!(
                "it names topic {:?}, which is missing, hidden from this user, or not among the group's topics; \
                 --topic chooses the topics",
                tp.topic
            ))
        };
        let topic = self.topics.iter().find(|topic| topic.name == tp.topic).ok_or_else(unknown)?;
        let id = header(letter, "id");
        let mut copy = letter.clone();
        // Kafka's letters have no id, and do not say whether they have a copy.
        let is_bare = id.is_none() && letter.key.is_none() && letter.value.is_none();
        if let Some(why) = header(letter, "no.copy").or(is_bare.then_some("no key and no value")) {
            let gone =
                || Obstacle::Letter(format!("it has no copy ({why}), and {tp} no longer has the record"));
            copy = self.read(&tp, offset).await?.ok_or_else(gone)?;
            // The offset has another record if the topic was created again, or after an unclean election.
            let expected = format!("{}/{}/{offset}/{}/", topic.id.0, tp.partition, copy.leader_epoch);
            let checksum = letter_checksum(copy.timestamp_ms, copy.key.as_deref(), copy.value.as_deref());
            if id.is_none_or(|id| !id.starts_with(&expected))
                && header(letter, "checksum") != Some(checksum.as_str())
            {
                return Err(Obstacle::Letter(format!(
                    "it has no copy ({why}), and offset {offset} of {tp} may have another record by now; look at it \
                     with `strandline consume`"
                )));
            }
        }
        let mut record = Record::to(tp.topic).partition(tp.partition % topic.partitions.len() as i32);
        if let Some(name) = self.args.id_header.clone() {
            let place = || format!("{}/{}/{}", letter.topic, letter.partition, letter.offset);
            record = record.header(name, id.map_or_else(place, str::to_owned));
        }
        record = copy.key.into_iter().fold(record, Record::key);
        record = copy.value.into_iter().fold(record, Record::value);
        record = copy
            .headers
            .into_iter()
            .filter(|it| !it.key.starts_with(PREFIX))
            .fold(record, Record::with_header);
        Ok(Sending { handle: self.producer.send(record.clone()).await?, record })
    }

    /// Waits until a record is in its topic, and returns the topic's name.
    async fn finish(&self, sending: Sending) -> Result<String, Obstacle> {
        let delivery = match sending.handle.await {
            // The fault may be that of another record in the batch.
            Err(error) if error.code() == Some(ErrorCode::InvalidRecord) && !error.may_have_happened() => {
                self.producer.send(sending.record).await?.await?
            }
            Err(error) if is_too_large(&error) && !error.may_have_happened() => {
                self.compressing.send(sending.record).await?.await?
            }
            delivery => delivery?,
        };
        if delivery.key_deduplicated() && !self.compares_ids(&delivery.topic).await? {
            return Err(Obstacle::Letter(format!(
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
        let Some(name) = &self.args.id_header else { return Ok(false) };
        let configs = self.client.admin().topic_configs(topic).await?;
        Ok(configs
            .iter()
            .any(|it| it.name == "dedup.key" && it.value.strip_prefix("header:") == Some(name.as_str())))
    }

    /// Reads the record at an offset, if the log still has it.
    async fn read(&self, tp: &TopicPartition, offset: i64) -> Result<Option<ConsumerRecord>, Error> {
        let one = ReadOptions { max_records: 1, max_bytes: 1, max_wait: Duration::ZERO };
        match self
            .client
            .with_isolation(Isolation::Uncommitted)
            .read(tp, OffsetSpec::Offset(offset), one)
            .await
        {
            Err(error) if matches!(error.kind(), ErrorKind::OffsetOutOfRange { .. }) => Ok(None),
            page => Ok(page?.records.iter().find(|it| it.offset == offset).map(ConsumerRecord::detached)),
        }
    }
}

/// A record that the producer has taken.
struct Sending {
    handle: DeliveryHandle,
    record: Record,
}

fn is_too_large(error: &Error) -> bool {
    *error.kind() == ErrorKind::RecordTooLarge || error.code() == Some(ErrorCode::RecordTooLarge)
}

/// Returns the partition and the offset of a letter's dead record.
fn source(letter: &ConsumerRecord) -> Option<(TopicPartition, i64)> {
    let tp = TopicPartition::new(header(letter, "topic")?, header(letter, "partition")?.parse().ok()?);
    Some((tp, header(letter, "offset")?.parse().ok()?))
}

/// Returns one of a letter's own headers.
fn header<'a>(letter: &'a ConsumerRecord, name: &str) -> Option<&'a str> {
    let found =
        letter.headers.iter().find(|header| header.key.strip_prefix(PREFIX) == Some(name.as_bytes()))?;
    std::str::from_utf8(found.value.as_deref()?).ok()
}
