//! Format of the records in the pipeline's topics.
//!
//! ```text
//!  ingest.events    key: event id (64 hex digits)
//!                   value: {"amount","client","metric","timestamp","original"}
//!                   headers: ID (not if redriven), ingest-redrive (number of redrives), ingest-simulate-failure,
//!                            ingest-undated (if the id does not depend on the time)
//!  ingest.rejected  key: SHA-256 of the value
//!                   value: the event as it was sent
//!                   headers: ID, ingest-reason, ingest-client
//!  ingest.dlq       key: event id, or ID#n after the n-th redrive
//!                   value: as in ingest.events; none if the dead letter was redriven
//!                   headers: ID (the key), ingest-error, ingest-attempts, ingest-origin (TOPIC-PARTITION@OFFSET)
//! ```
//!
//! By the header ID the broker recognises duplicates (`dedup.key` of the topics). Its name tells the
//! [version](RulesVersion::header) of the rules: `ingest-id`, `ingest-id-2`.
//!
//! If another program wrote the failed record, the dead letter has its converted value, which includes the
//! time that the event was given.
//!
//! The keys put all records of one event into one partition, in an order that is the same for every reader:
//! the first record is the event, the others are duplicates. The key is the only source of the id for events
//! that have their own id or no time, because their id is not the digest of the members above. Records
//! that other programs write to `ingest.events` are normalised when they are read.

use super::normalise::{
    Amount, Event, EventId, Normalised, Reason, Rejection, Rules, RulesVersion, parse_bound,
};
use super::schemas::Rejected;
use super::store::{Source, Verdict, Write};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;
use strandline_client::{ConsumerRecord, Header, Record};

/// Topic of accepted events.
pub const EVENTS: &str = "ingest.events";
/// Topic of events that cannot be normalised.
pub const REJECTED: &str = "ingest.rejected";
/// Topic of events that the store rejected.
pub const DEAD_LETTERS: &str = "ingest.dlq";

const REDRIVE: &str = "ingest-redrive";
const SIMULATE_FAILURE: &str = "ingest-simulate-failure";
const UNDATED: &str = "ingest-undated";
const REASON: &str = "ingest-reason";
const CLIENT: &str = "ingest-client";
/// Header of a dead letter: the last error.
pub const ERROR: &str = "ingest-error";
/// Header of a dead letter: the number of attempts.
pub const ATTEMPTS: &str = "ingest-attempts";
/// Header of a dead letter: the position of the failed record.
pub const ORIGIN: &str = "ingest-origin";

/// Value of a record of [`EVENTS`].
#[derive(Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Value<'a> {
    #[serde(borrow)]
    amount: Cow<'a, str>,
    #[serde(borrow)]
    client: Cow<'a, str>,
    #[serde(borrow)]
    metric: Cow<'a, str>,
    #[serde(borrow)]
    timestamp: Cow<'a, str>,
    #[serde(borrow)]
    original: &'a RawValue,
}

fn value_of(event: &Event, original: &RawValue) -> Vec<u8> {
    let value = Value {
        amount: event.amount.to_string().into(),
        client: event.client.as_str().into(),
        metric: event.metric.as_str().into(),
        timestamp: super::normalise::format_time(event.time_ms).into(),
        original,
    };
    serde_json::to_vec(&value).expect("strings are JSON")
}

/// A value that yields the same event when it is redriven. A record of another program may have no time but
/// its own timestamp, and would become a different event.
pub(super) fn lasting_value(value: &Bytes, event: &Event) -> Bytes {
    let Ok(text) = std::str::from_utf8(value) else { return value.clone() };
    match serde_json::from_str::<&RawValue>(text) {
        Ok(original) if own(text).is_none() => value_of(event, original).into(),
        _ => value.clone(),
    }
}

/// The record of an accepted event.
pub(super) fn accepted(found: &Normalised, original: &RawValue, version: RulesVersion) -> Record {
    let value = value_of(&found.event, original);
    let id = found.id().to_string();
    let record = Record::to(EVENTS).key(id.clone()).value(value).header(version.header(), id);
    if found.is_undated { record.header(UNDATED, "true") } else { record }
}

/// Adds the request to simulate a failure.
pub(super) fn with_simulated_failure(record: Record) -> Record {
    record.header(SIMULATE_FAILURE, "true")
}

/// The record of a rejected event.
pub(super) fn rejected(original: &str, id: EventId, rejection: &Rejected, version: RulesVersion) -> Record {
    let (reason, client) = (rejection.to_string(), rejection.client());
    let record = Record::to(REJECTED)
        .key(id.to_string())
        .value(original.to_owned())
        .header(version.header(), id.to_string())
        .header(REASON, reason);
    match client {
        Some(client) => record.header(CLIENT, client.to_owned()),
        None => record,
    }
}

/// Whether the record asks for a simulated failure.
pub(super) fn simulates_failure(headers: &[Header]) -> bool {
    headers.iter().any(|header| header.key == SIMULATE_FAILURE.as_bytes())
}

/// Converts a record of [`EVENTS`] or [`REJECTED`] to a write for the store.
pub(super) fn read(record: &ConsumerRecord, rules: &Rules) -> Write {
    let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    let reason = header(&record.headers, REASON);
    let mut undated = header(&record.headers, UNDATED).is_some();
    let (id, verdict, original) = if &*record.topic == REJECTED {
        let reason = reason.unwrap_or_else(|| "rejected".into());
        let client = header(&record.headers, CLIENT);
        (EventId::of(value.as_bytes()), Verdict::Rejected { client, reason }, value.into_owned())
    } else {
        // Invalid UTF-8 loses characters when it is decoded, and two names could become one.
        let is_damaged = matches!(value, Cow::Owned(_));
        let still_readable = |found: Normalised| {
            let names = [
                (Reason::InvalidClient, Some(&found.event.client)),
                (Reason::InvalidMetric, Some(&found.event.metric)),
                (Reason::InvalidId, found.own_id.as_ref()),
            ];
            let is_lost = |name: &String| is_damaged && name.contains(char::REPLACEMENT_CHARACTER);
            let damaged = names.into_iter().find(|(_, name)| name.is_some_and(is_lost));
            match damaged.map(|(reason, _)| reason) {
                Some(reason) => Err(Rejection {
                    reason,
                    detail: "the event is not UTF-8; save the text as UTF-8".into(),
                    client: None,
                }),
                None => Ok(found),
            }
        };
        // If a gateway wrote the record, its key is the event's id, which may depend on more than the value.
        let id_in_key = || EventId::parse(std::str::from_utf8(record.key.as_deref()?).ok()?);
        let found = match own(&value) {
            Some((event, original)) => {
                Ok((id_in_key().unwrap_or_else(|| event.id()), event, original.to_owned()))
            }
            None => rules.identify(&value, record.timestamp_ms).and_then(still_readable).map(|found| {
                let found = found.or_named(|| format!("{}@{}", record.partition, record.offset));
                undated = found.is_undated;
                let known = header(&record.headers, REDRIVE).and_then(|_| id_in_key());
                (known.unwrap_or_else(|| found.id()), found.event, value.clone().into_owned())
            }),
        };
        match found {
            Ok((id, event, original)) => (id, Verdict::Processed(event), original),
            Err(rejection) => {
                let reason = without_nul(&rejection.to_string());
                let verdict = Verdict::Rejected { reason, client: rejection.client };
                let id = EventId::of(record.value.as_deref().unwrap_or_default());
                (id, verdict, value.into_owned())
            }
        }
    };
    Write {
        offset: record.offset,
        id,
        tenant: Default::default(),
        received_ms: record.timestamp_ms,
        redriven: header(&record.headers, REDRIVE).is_some(),
        undated,
        verdict,
        original: Some(without_nul(&original)),
    }
}

/// Parses a value that [`accepted`] wrote, into the event and its original text.
fn own(value: &str) -> Option<(Event, &str)> {
    let value: Value<'_> = serde_json::from_str(value).ok()?;
    let amount = Amount::from_event(&value.amount).ok()?;
    let (time_ms, _) = parse_bound(&value.timestamp)?;
    let (client, metric) = (value.client.into_owned(), value.metric.into_owned());
    let event = Event { client, metric, amount, time_ms };
    // The same limits as in the rules, so that no store has to cope with other names.
    let usable = |name: &str| !name.is_empty() && name.len() <= 1024 && !name.chars().any(char::is_control);
    (usable(&event.client) && usable(&event.metric)).then(|| (event, value.original.get()))
}

pub(super) fn header(headers: &[Header], name: &str) -> Option<String> {
    let found = headers.iter().find(|header| header.key == name.as_bytes())?;
    let text = String::from_utf8_lossy(found.value.as_deref().unwrap_or_default());
    Some(without_nul(&text))
}

/// Replaces NUL characters, which PostgreSQL cannot store in text. Valid JSON does not contain them, so no
/// valid event is changed.
fn without_nul(text: &str) -> String {
    text.replace('\0', "\u{fffd}")
}

/// Number of times that the event of a record was redriven.
pub(super) fn redrives(headers: &[Header]) -> u32 {
    header(headers, REDRIVE).and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// An event that the store rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeadLetter {
    /// Id of the event.
    pub id: EventId,
    /// Number of earlier redrives.
    pub redrives: u32,
    /// Value of the record that redrives the event (see [`EVENTS`]).
    pub value: Bytes,
    /// Last error.
    pub error: String,
    /// Number of attempts.
    pub attempts: u32,
    /// Position of the failed record, as `TOPIC-PARTITION@OFFSET`.
    pub origin: String,
}

impl DeadLetter {
    /// Record key. Several gateways may report the same failure; their letters have the same key.
    pub fn key(&self) -> String {
        match self.redrives {
            0 => self.id.to_string(),
            n => format!("{}#{n}", self.id),
        }
    }

    /// The record for the dead-letter topic.
    pub(super) fn record(&self, version: RulesVersion) -> Record {
        Record::to(DEAD_LETTERS)
            .key(self.key())
            .value(self.value.clone())
            .header(version.header(), self.key())
            .header(ERROR, self.error.clone())
            .header(ATTEMPTS, self.attempts.to_string())
            .header(ORIGIN, self.origin.clone())
    }

    /// Parses a record of [`DEAD_LETTERS`]; `None` if it is not a dead letter.
    pub fn read(record: &ConsumerRecord) -> Option<DeadLetter> {
        let (id, redrives) = parse_key(record.key.as_deref()?)?;
        Some(DeadLetter {
            id,
            redrives,
            value: record.value.clone()?,
            error: header(&record.headers, ERROR).unwrap_or_default(),
            attempts: header(&record.headers, ATTEMPTS).and_then(|n| n.parse().ok()).unwrap_or(0),
            origin: header(&record.headers, ORIGIN).unwrap_or_default(),
        })
    }

    /// The record that redrives the event. It has the event's key, so it follows the failed record in the
    /// same partition.
    pub fn again(&self) -> Record {
        Record::to(EVENTS)
            .key(self.id.to_string())
            .value(self.value.clone())
            .header(REDRIVE, (self.redrives + 1).to_string())
    }

    /// The record that marks the letter as redriven.
    pub fn done(&self) -> Record {
        Record::to(DEAD_LETTERS).key(self.key())
    }
}

fn parse_key(key: &[u8]) -> Option<(EventId, u32)> {
    let key = std::str::from_utf8(key).ok()?;
    match key.split_once('#') {
        Some((id, redrives)) => Some((EventId::parse(id)?, redrives.parse().ok()?)),
        None => Some((EventId::parse(key)?, 0)),
    }
}

/// `TOPIC-PARTITION@OFFSET`.
pub(super) fn origin(topic: &str, source: Source, offset: i64) -> String {
    format!("{topic}-{}@{offset}", source.partition)
}

#[cfg(test)]
mod tests {
    use super::super::normalise::RulesConfig;
    use super::*;

    fn record(value: Bytes, timestamp_ms: i64) -> ConsumerRecord {
        ConsumerRecord {
            topic: EVENTS.into(),
            partition: 0,
            offset: 0,
            timestamp_ms,
            leader_epoch: 0,
            key: None,
            value: Some(value),
            headers: Vec::new(),
        }
    }

    #[test]
    fn a_redriven_event_without_a_time_keeps_its_identity() {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let raw = Bytes::from_static(br#"{ "client": "a", "amount": 7 }"#);
        let first = read(&record(raw.clone(), 1_000), &rules);
        let Verdict::Processed(event) = &first.verdict else { panic!("{first:?}") };
        let letter = lasting_value(&raw, event);
        let key = Some(first.id.to_string().into());
        let again = read(&ConsumerRecord { key, offset: 7, ..record(letter.clone(), 9_000_000) }, &rules);
        assert_eq!((again.id, &again.verdict, &again.original), (first.id, &first.verdict, &first.original));
        assert_eq!(lasting_value(&letter, event), letter);
        assert_ne!(
            read(&record(raw, 9_000_000), &rules).id,
            first.id,
            "the id of the raw record depends on its time"
        );
    }

    #[test]
    fn records_with_a_damaged_name_are_rejected_and_not_merged() {
        let rules = RulesConfig { id_fields: Some(vec!["id".into()]), ..RulesConfig::default() };
        let rules = Rules::compile(rules).unwrap();
        for field in ["client", "metric", "id"] {
            let [one, other] = [b'\xe9', b'\xe8'].map(|letter| {
                let value = [format!("{{\"ts\":0,\"{field}\":\"caf").as_bytes(), &[letter], b"\"}"].concat();
                read(&record(value.into(), 0), &rules)
            });
            assert!(matches!(one.verdict, Verdict::Rejected { .. }), "{field}: {one:?}");
            assert_ne!(one.id, other.id, "{field}");
        }
        let elsewhere = Bytes::from_static(b"{\"client\":\"a\",\"note\":\"caf\xe9\"}");
        assert!(matches!(read(&record(elsewhere, 0), &rules).verdict, Verdict::Processed(_)));
    }

    #[test]
    fn foreign_records_with_a_time_are_deduplicated_and_others_are_not() {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let id = |value: &'static str, offset| {
            read(&ConsumerRecord { offset, ..record(Bytes::from_static(value.as_bytes()), 1_000) }, &rules).id
        };
        assert_ne!(id(r#"{"type":"signup"}"#, 0), id(r#"{"type":"signup"}"#, 1));
        assert_eq!(id(r#"{"type":"signup"}"#, 0), id(r#"{"type":"signup"}"#, 0), "in every store");
        assert_eq!(id(r#"{"type":"signup","ts":0}"#, 0), id(r#"{"type":"signup","ts":0}"#, 1));
    }
}
