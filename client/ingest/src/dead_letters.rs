//! Reads the dead-letter topic and redrives its events.
//!
//! Every gateway with a private store writes a dead letter when it sees an event fail. These records have the
//! same key and are shown as one letter. (If the broker refuses a second record with the same key, there is
//! only one.) Redriving a letter marks it with a record without a value. If the event fails again, it becomes
//! another letter with another key.
//!
//! Memory is bounded: redriven letters are dropped to make room for open ones. Because marks follow their
//! letters, the topic is read a second time if open letters were left out and there is room for them
//! afterwards.

use super::cluster_rules::RulesTopic;
use super::normalise::EventId;
use super::record::{DEAD_LETTERS, DeadLetter};
use super::removal::{self, Removals};
use super::tenant::Tenant;
use bytes::Bytes;
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::time::Duration;
use strandline_client::{
    AutoOffsetReset, Client, ConsumerRecord, Error, ErrorCode, OffsetSpec, TopicPartition,
};
use tokio::time::Instant;

/// Maximum number of letters in memory. Open letters take precedence over redriven ones.
pub const MAX_LETTERS: usize = 10_000;

/// Maximum size of the events in memory. One event may exceed it.
const MAX_BYTES: usize = 64 << 20;

/// Maximum number of marks in memory. Beyond that, some redriven letters may be shown as open.
const MAX_MARKS: usize = 1_000_000;

/// Records per poll.
const RECORDS: usize = 1_000;

/// Time for which the [`SentLetters`] are not read again. The broker recognises the copy of a letter for a day.
const SENT_LETTERS_INTERVAL: Duration = Duration::from_secs(3_600);
/// Time for reading the [`SentLetters`], for which the processor waits.
const SENT_LETTERS_TIMEOUT: Duration = Duration::from_secs(10);

/// A dead letter, possibly reported by several gateways.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundLetter {
    /// The letter.
    pub letter: DeadLetter,
    /// Time at which its first record was appended, in milliseconds since the Unix epoch.
    pub failed_ms: i64,
    /// Number of records, one per gateway that saw the event fail.
    pub records: u64,
    /// Whether the event was redriven.
    pub redriven: bool,
}

/// The letters to read. By default, all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Selection {
    /// Only those of this tenant.
    pub tenant: Option<Tenant>,
    /// Only those of this event.
    pub event: Option<EventId>,
}

/// The selected dead letters of the topic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Letters {
    /// Letters by key, at most [`MAX_LETTERS`].
    pub found: BTreeMap<String, FoundLetter>,
    /// Whether there are more open letters.
    pub more: bool,
    selection: Selection,
    /// Size of the values in `found`.
    bytes: usize,
    /// Digests of the keys of redriven letters.
    done: BTreeSet<u64>,
    /// Keys of the redriven letters in `found`.
    redriven: BTreeSet<String>,
    /// The [`failure_digest`] of each letter, also of those that are left out.
    failures: BTreeSet<u64>,
}

/// The letters that the topic had a short time ago. It is read when an event fails.
#[derive(Debug, Default)]
pub(crate) struct SentLetters(tokio::sync::Mutex<Option<(Instant, BTreeSet<u64>)>>);

impl SentLetters {
    /// Whether the topic has a letter about the same failure. In doubt it has none, so that no letter is lost.
    pub(crate) async fn contains(&self, client: &Client, letter: &DeadLetter) -> bool {
        let mut known = self.0.lock().await;
        if known.as_ref().is_none_or(|(read_at, _)| read_at.elapsed() > SENT_LETTERS_INTERVAL) {
            let began = Instant::now();
            let removals = Removals::default();
            let read = read_without(client, &removals, Selection::default(), SENT_LETTERS_TIMEOUT);
            let failures = match tokio::time::timeout(2 * SENT_LETTERS_TIMEOUT, read).await {
                Ok(Ok(letters)) => letters.failures,
                Ok(Err(error)) if error.is_access_denied() => BTreeSet::new(),
                Ok(Err(_)) | Err(_) => return false,
            };
            *known = Some((began, failures));
        }
        known.as_ref().is_some_and(|(_, failures)| failures.contains(&failure_digest(letter)))
    }
}

/// Short digest of a letter's key and of the position of the record that has failed.
fn failure_digest(letter: &DeadLetter) -> u64 {
    digest(&format!("{} {}", letter.key(), letter.origin))
}

/// Short digest of a key. Keys are digests themselves, apart from the number of redrives.
fn digest(key: &str) -> u64 {
    let mut hasher = std::hash::DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}

impl Letters {
    fn add(&mut self, record: &ConsumerRecord) {
        let Some(key) = record.key.as_deref().and_then(|key| std::str::from_utf8(key).ok()) else { return };
        if self.selection.event.is_some_and(|event| key.get(..64).and_then(EventId::parse) != Some(event)) {
            return;
        }
        match DeadLetter::read(record) {
            None if record.value.is_none() => {
                // The mark may precede records of other gateways, and applies to them as well.
                if self.done.len() < MAX_MARKS {
                    self.done.insert(digest(key));
                }
                if let Some(found) = self.found.get_mut(key) {
                    found.redriven = true;
                    self.redriven.insert(key.to_owned());
                }
            }
            None => {
                tracing::warn!(partition = %record.topic_partition(), record.offset, "skipping a record that is not a dead letter")
            }
            Some(letter) if self.selection.tenant.as_ref().is_some_and(|tenant| *tenant != letter.tenant) => {
            }
            Some(letter) => self.add_letter(key, letter, record.timestamp_ms),
        }
    }

    fn add_letter(&mut self, key: &str, mut letter: DeadLetter, failed_ms: i64) {
        if self.failures.len() < MAX_MARKS {
            self.failures.insert(failure_digest(&letter));
        }
        if let Some(found) = self.found.get_mut(key) {
            found.records += 1;
            return;
        }
        let redriven = self.done.contains(&digest(key));
        while self.found.len() >= MAX_LETTERS || self.bytes >= MAX_BYTES {
            if redriven {
                return;
            }
            match self.redriven.pop_first() {
                Some(other) => {
                    self.bytes -= self.found.remove(&other).map_or(0, |found| found.letter.value.len())
                }
                None => {
                    self.more = true;
                    return;
                }
            }
        }
        if redriven {
            self.redriven.insert(key.to_owned());
        }
        // The value shares its memory with the records that were fetched with it.
        letter.value = Bytes::copy_from_slice(&letter.value);
        self.bytes += letter.value.len();
        self.found.insert(key.to_owned(), FoundLetter { letter, failed_ms, records: 1, redriven });
    }

    /// Whether open letters were left out although there is room for them now.
    fn needs_second_pass(&self) -> bool {
        self.more && !self.redriven.is_empty()
    }

    /// Initial state for reading the topic again.
    fn for_second_pass(self) -> Letters {
        Letters { selection: self.selection, done: self.done, ..Letters::default() }
    }
}

/// Reads the topic up to its current end, for at most `time_limit`.
///
/// # Errors
/// If the cluster cannot be reached. A topic that does not exist has no letters.
#[inline(never)]
pub fn read_letters(
    client: &Client,
    selection: Selection,
    time_limit: Duration,
) -> BoxFuture<'_, Result<Letters, Error>> {
    Box::pin(async move {
        let removals = removal::read(&mut RulesTopic::new(client.clone())).await?;
        read_without(client, &removals, selection, time_limit).await
    })
}

/// Like [`read_letters`], for a caller that knows the removals. A redrive would bring their events back.
pub(crate) fn read_without<'a>(
    client: &'a Client,
    removals: &'a Removals,
    selection: Selection,
    time_limit: Duration,
) -> BoxFuture<'a, Result<Letters, Error>> {
    Box::pin(async move {
        let deadline = Instant::now() + time_limit;
        let mut letters = Letters { selection, ..Letters::default() };
        let admin = client.admin();
        let topic = match admin.describe_topic(DEAD_LETTERS).await {
            Ok(topic) => topic,
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(letters),
            Err(error) => return Err(error),
        };
        let partitions: Vec<TopicPartition> = topic
            .partitions
            .iter()
            .map(|partition| TopicPartition::new(DEAD_LETTERS, partition.partition))
            .collect();
        let ends = admin
            .list_offsets(partitions.iter().map(|tp| (tp.clone(), OffsetSpec::Latest)).collect::<Vec<_>>());
        let mut all: BTreeMap<TopicPartition, i64> =
            ends.await?.into_iter().map(|(tp, listed)| (tp, listed.offset.unwrap_or(0))).collect();
        all.retain(|_, end| *end > 0);
        letters = read_to(client, removals, all.clone(), letters, deadline).await?;
        if letters.needs_second_pass() {
            letters = read_to(client, removals, all, letters.for_second_pass(), deadline).await?;
        }
        Ok(letters)
    })
}

async fn read_to(
    client: &Client,
    removals: &Removals,
    mut ends: BTreeMap<TopicPartition, i64>,
    mut letters: Letters,
    deadline: Instant,
) -> Result<Letters, Error> {
    let mut consumer = client.consumer().auto_offset_reset(AutoOffsetReset::Earliest).build()?;
    consumer.assign(ends.keys().cloned())?;
    while !ends.is_empty() {
        let left = deadline.saturating_duration_since(Instant::now());
        let records = consumer.poll(RECORDS, left.min(Duration::from_millis(100))).await?;
        for record in &records {
            if DeadLetter::read(record)
                .is_none_or(|letter| !removals.cover_letter(&letter, record.timestamp_ms))
            {
                letters.add(record);
            }
        }
        // Offsets without a record, because of compaction or control batches, count as read.
        ends.retain(|partition, end| consumer.position(partition).is_none_or(|at| at < *end));
        if left.is_zero() && !ends.is_empty() {
            letters.more = true;
            break;
        }
    }
    consumer.close().await?;
    Ok(letters)
}

/// Redrives the events of `letters` and marks the letters. Returns once everything is durable.
///
/// # Errors
/// If writing failed. Repeating the call is harmless, because an event counts once.
#[inline(never)]
pub fn redrive<'a>(client: &'a Client, letters: &'a [&'a DeadLetter]) -> BoxFuture<'a, Result<(), Error>> {
    Box::pin(async move {
        let producer = client.producer().build()?;
        // A letter is marked only after its event is durable.
        for record in [DeadLetter::again, DeadLetter::done] {
            let mut sent = Vec::with_capacity(letters.len());
            for letter in letters {
                sent.push(producer.send(record(letter)).await?);
            }
            for delivery in sent {
                delivery.await?;
            }
        }
        producer.close().await
    })
}

#[cfg(test)]
mod tests {
    use super::super::record::{ATTEMPTS, ERROR, ORIGIN, TENANT};
    use super::*;
    use strandline_client::Header;

    fn record(offset: i64, key: &str, value: Option<&'static str>) -> ConsumerRecord {
        let header = |key: &'static str, value: &'static str| Header::new(key, Some(Bytes::from(value)));
        ConsumerRecord {
            topic: DEAD_LETTERS.into(),
            partition: 0,
            offset,
            timestamp_ms: 100 + offset,
            leader_epoch: 0,
            key: Some(Bytes::from(key.to_owned())),
            value: value.map(Bytes::from),
            headers: vec![header(ERROR, "full"), header(ATTEMPTS, "5"), header(ORIGIN, "ingest.events-1@7")],
        }
    }

    #[test]
    fn letters_with_the_same_key_are_merged_and_marked_together() {
        let one = EventId::of(b"1").to_string();
        let two = EventId::of(b"2").to_string();
        let again = format!("{two}#1");
        let mut letters = Letters::default();
        for record in [
            record(0, &one, Some("v1")),
            record(1, &one, Some("v1")),
            record(2, &two, None),
            record(3, &two, Some("v2")),
            record(4, &again, Some("v2")),
            record(5, "no letter", Some("v")),
        ] {
            letters.add(&record);
        }
        let shown = |key: &str| {
            let found = &letters.found[key];
            (found.records, found.redriven, found.failed_ms, found.letter.redrives)
        };
        assert_eq!(letters.found.len(), 3);
        assert_eq!(shown(&one), (2, false, 100, 0));
        assert_eq!(shown(&two), (1, true, 103, 0));
        assert_eq!(shown(&again), (1, false, 104, 1));
        let letter = &letters.found[&again].letter;
        assert_eq!((letter.key(), letter.attempts, letter.origin.as_str()), (again, 5, "ingest.events-1@7"));
    }

    #[test]
    fn the_letters_of_other_tenants_take_no_room() {
        let selection = Selection { tenant: Some("acme".parse().unwrap()), event: None };
        let mut letters = Letters { selection, ..Letters::default() };
        for number in 0..=MAX_LETTERS {
            letters.add(&record(0, &EventId::of(&number.to_le_bytes()).to_string(), Some("v")));
        }
        let mut own = record(0, &EventId::of(b"own").to_string(), Some("v"));
        own.headers.push(Header::new(TENANT, Some(Bytes::from("acme"))));
        letters.add(&own);
        assert_eq!((letters.found.len(), letters.more), (1, false));
    }

    #[test]
    fn open_letters_are_found_however_many_were_redriven() {
        let keys: Vec<String> =
            (0..2 * MAX_LETTERS + 5).map(|n| EventId::of(&n.to_le_bytes()).to_string()).collect();
        let written = keys.iter().map(|key| record(0, key, Some("v")));
        // All but the last letters were redriven after all events had failed.
        let marks = keys[..2 * MAX_LETTERS].iter().map(|key| record(0, key, None));
        let topic: Vec<ConsumerRecord> = written.chain(marks).collect();
        let mut letters = Letters::default();
        topic.iter().for_each(|record| letters.add(record));
        assert!(letters.needs_second_pass());
        letters = letters.for_second_pass();
        topic.iter().for_each(|record| letters.add(record));
        let open: BTreeSet<&String> =
            letters.found.iter().filter(|(_, found)| !found.redriven).map(|(key, _)| key).collect();
        assert_eq!(open, keys[2 * MAX_LETTERS..].iter().collect());
        assert!(!letters.more && letters.found.len() <= MAX_LETTERS);
    }
}
