//! Format of the records in the pipeline's topics.
//!
//! ```text
//!  ingest.events    key: event id (64 hex digits)
//!                   value: {"amount","client","metric","timestamp","original"}; [TENANT, {…}] unless that is `default`
//!                   headers: ID (not if redriven), ingest-redrive (number of redrives), ingest-simulate-failure,
//!                            ingest-undated (if the id does not depend on the time)
//!  ingest.rejected  key: SHA-256 of the value, within the tenant
//!                   value: the event as it was sent
//!                   headers: ID, ingest-reason, ingest-client, ingest-tenant, ingest-delivery
//!  ingest.dlq       key: event id, or ID#n after the n-th redrive
//!                   value: as in ingest.events; none if the dead letter was redriven
//!                   headers: ID (the key), ingest-error, ingest-attempts, ingest-origin (TOPIC-PARTITION@OFFSET),
//!                            ingest-tenant
//! ```
//!
//! The event of a tenant is in an array because gateways that know no tenants reject that. They would count an object
//! with one more member. Records of the default tenant have no header `ingest-tenant`.
//!
//! If the cluster has rules, gateways add the header `ingest-revision` with the revision that they have used.
//!
//! By the header ID the broker recognises duplicates (`dedup.key` of the topics). Its name tells the
//! [version](RulesVersion::header) of the rules: `ingest-id`, `ingest-id-2` and so on. Its value is the event's
//! id, with a suffix if the record replaces one that has failed or was removed.
//!
//! The records of an upload have its id in the header `ingest-upload`. A row that is normalised later, because
//! `strandline produce` wrote it or the rules rejected it, has the header `ingest-row-4`. That header decides about
//! its identity, and the version of the topics does not, so a change of the version leaves stored rows as they are.
//!
//! If another program wrote the failed record, the dead letter has its converted value, which includes the
//! time that the event was given.
//!
//! The keys put all records of one event into one partition, in an order that is the same for every reader:
//! the first record is the event, the others are duplicates. The key is the only source of the id for events
//! that have their own id or no time, because their id is not the digest of the members above. Records
//! that other programs write to `ingest.events` are normalised when they are read.

use super::normalise::{
    Amount, Event, EventId, NormalisedEvent, Reason, Rejection, Rules, RulesVersion, Sender, parse_bound,
};
use super::schemas::RejectionCause;
use super::store::{Source, Verdict, Write};
use super::tenant::Tenant;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;
use strandline_client::{Client, ConsumerRecord, Header, Record};

/// Topic of accepted events.
pub const EVENTS: &str = "ingest.events";
/// Topic of events that cannot be normalised.
pub const REJECTED: &str = "ingest.rejected";
/// Topic of events that the store rejected.
pub const DEAD_LETTERS: &str = "ingest.dlq";

const REDRIVE: &str = "ingest-redrive";
const SIMULATE_FAILURE: &str = "ingest-simulate-failure";
const UNDATED: &str = "ingest-undated";
pub(super) const REASON: &str = "ingest-reason";
/// Header of a rejected event: the id of its delivery, which is part of its identity if it is resubmitted.
pub(super) const DELIVERY: &str = "ingest-delivery";
const CLIENT: &str = "ingest-client";
/// Header with the tenant of a record whose value does not have it.
pub const TENANT: &str = "ingest-tenant";
/// Header with the id of the upload that a record belongs to.
pub const UPLOAD: &str = "ingest-upload";
/// Header of a record of another program: the number of equal lines before it in its file.
pub const REPEAT: &str = "ingest-repeat";
/// Header of a row that was written with version 4 of the rules or later: its number among equal rows. Any other
/// value says that the record is no row. The name has the version, because programs that are older than it may write
/// an `ingest-row` of their own.
pub const ROW: &str = "ingest-row-4";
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

fn value_of(tenant: &Tenant, event: &Event, original: &RawValue) -> Vec<u8> {
    let value = Value {
        amount: event.amount.to_string().into(),
        client: event.client.as_str().into(),
        metric: event.metric.as_str().into(),
        timestamp: super::normalise::format_time(event.time_ms).into(),
        original,
    };
    let text =
        if tenant.is_default() { serde_json::to_vec(&value) } else { serde_json::to_vec(&(tenant, value)) };
    text.expect("strings are JSON")
}

fn with_tenant(record: Record, tenant: &Tenant) -> Record {
    if tenant.is_default() { record } else { record.header(TENANT, tenant.to_string()) }
}

/// The tenant in the header of a record, or why it is invalid.
pub(super) fn tenant_in(headers: &[Header]) -> Result<Option<Tenant>, String> {
    header(headers, TENANT).map(|name| Tenant::parse(&name)).transpose()
}

/// A value that yields the same event when it is redriven. A record of another program may have no time but
/// its own timestamp, and would become a different event.
pub(super) fn lasting_value(value: &Bytes, tenant: &Tenant, event: &Event) -> Bytes {
    let Ok(text) = std::str::from_utf8(value) else { return value.clone() };
    match serde_json::from_str::<&RawValue>(text) {
        Ok(original) if own(text).is_none() => value_of(tenant, event, original).into(),
        _ => value.clone(),
    }
}

/// A new id for an upload. Later ones sort after it.
pub fn upload_id(client: &Client) -> String {
    format!("{:011x}{:09x}", client.now_ms(), client.fork_seed() >> 28)
}

/// The upload in the header of a record, if its id is usable.
pub(super) fn upload_in(headers: &[Header]) -> Option<String> {
    header(headers, UPLOAD)
        .filter(|id| (1..=64).contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// The number of a row among equal rows; `None` if the record is not identified as a row.
pub(super) fn row_in(headers: &[Header]) -> Option<u64> {
    header(headers, ROW)?.parse().ok()
}

/// The identity of the rejected event in a record. Equal rows stay apart, so that each can be resubmitted.
pub(super) fn rejection_id(value: &[u8], headers: &[Header], tenant: &Tenant) -> EventId {
    EventId::of(value).within(tenant).of_row(row_in(headers).unwrap_or(0))
}

/// Adds the upload that a record belongs to.
pub(super) fn with_upload(record: Record, upload: Option<String>) -> Record {
    upload.into_iter().fold(record, |record, upload| record.header(UPLOAD, upload))
}

/// The record of an accepted event. The broker compares its id together with `suffix`.
pub(super) fn accepted(
    found: &NormalisedEvent,
    original: &RawValue,
    version: RulesVersion,
    suffix: &str,
) -> Record {
    let value = value_of(&found.tenant, &found.event, original);
    let id = found.id().to_string();
    let record = Record::to(EVENTS).key(id.clone()).value(value).header(version.header(), id + suffix);
    if found.is_undated { record.header(UNDATED, "true") } else { record }
}

/// Adds the request to simulate a failure.
pub(super) fn with_simulated_failure(record: Record) -> Record {
    record.header(SIMULATE_FAILURE, "true")
}

/// The record of a rejected event.
pub(super) fn rejected(
    tenant: &Tenant,
    original: &str,
    id: EventId,
    rejection: &RejectionCause,
    version: RulesVersion,
    suffix: &str,
) -> Record {
    let reason = rejection.to_string();
    let client = rejection.client();
    let record = with_tenant(Record::to(REJECTED), tenant)
        .key(id.to_string())
        .value(original.to_owned())
        .header(version.header(), id.to_string() + suffix)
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
    read_with(record, Some(rules)).expect("the rules are given")
}

/// Like [`read`]. Only a record of another program needs rules; without them, the result is `None`.
pub(super) fn read_with(record: &ConsumerRecord, rules: Option<&Rules>) -> Option<Write> {
    let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    let redriven = header(&record.headers, REDRIVE).is_some();
    let mut undated = header(&record.headers, UNDATED).is_some();
    // If a gateway wrote the record, its key is the event's id, which may depend on more than the value.
    let id_in_key = || EventId::parse(std::str::from_utf8(record.key.as_deref()?).ok()?);
    let (tenant, id, verdict, original) = if &*record.topic == REJECTED {
        let tenant = tenant_in(&record.headers).ok().flatten().unwrap_or_default();
        let reason = header(&record.headers, REASON).unwrap_or_else(|| "rejected".into());
        let verdict = Verdict::Rejected { client: header(&record.headers, CLIENT), reason };
        let id = rejection_id(value.as_bytes(), &record.headers, &tenant);
        (tenant, id, verdict, &*value)
    } else if let Some((tenant, event, original)) = own(&value) {
        let tenant = tenant.or_else(|| tenant_in(&record.headers).ok()?).unwrap_or_default();
        let id = id_in_key().unwrap_or_else(|| event.id().within(&tenant));
        (tenant, id, Verdict::Processed(event), original)
    } else {
        match foreign(record, &value, matches!(value, Cow::Owned(_)), rules?) {
            (tenant, Ok(found)) => {
                undated = found.is_undated;
                let id = redriven.then(id_in_key).flatten().unwrap_or_else(|| found.id());
                (tenant, id, Verdict::Processed(found.event), &*value)
            }
            (tenant, Err(rejection)) => {
                let reason = without_nul(&rejection.to_string());
                let id = rejection_id(record.value.as_deref().unwrap_or_default(), &record.headers, &tenant);
                (tenant, id, Verdict::Rejected { reason, client: rejection.client }, &*value)
            }
        }
    };
    Some(Write {
        tenant,
        offset: record.offset,
        id,
        received_ms: record.timestamp_ms,
        redriven,
        undated,
        upload: upload_in(&record.headers),
        rules: None,
        verdict,
        original: Some(without_nul(original)),
    })
}

/// Whether [`read_with`] needs rules for this record.
pub(super) fn needs_rules(record: &ConsumerRecord) -> bool {
    let value = String::from_utf8_lossy(record.value.as_deref().unwrap_or_default());
    &*record.topic != REJECTED && own(&value).is_none()
}

/// Normalises the `value` of a record that another program wrote. `is_damaged` is true if it was not UTF-8.
fn foreign(
    record: &ConsumerRecord,
    value: &str,
    is_damaged: bool,
    rules: &Rules,
) -> (Tenant, Result<NormalisedEvent, Rejection>) {
    // Invalid UTF-8 loses characters when it is decoded, and two names could become one.
    let still_readable = |found: NormalisedEvent| {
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
            None => Ok(found.or_named(|| name_of_foreign(record))),
        }
    };
    let earlier = header(&record.headers, REPEAT).filter(|_| rules.version() >= RulesVersion::V3);
    let earlier = earlier.and_then(|count| count.parse().ok()).unwrap_or(0);
    let found = match row_in(&record.headers) {
        Some(number) => {
            rules.identify_row(value, record.timestamp_ms).map(|found| found.after_equal_ones(number))
        }
        None => rules.identify(value, record.timestamp_ms).map(|found| found.after_equal_ones(earlier)),
    };
    let found = found.and_then(still_readable);
    match tenant_in(&record.headers) {
        Err(why) => {
            let detail = format!("the header {TENANT}: {why}");
            (Tenant::default(), Err(Rejection { reason: Reason::InvalidTenant, detail, client: None }))
        }
        // The event keeps its tenant, whatever the rules have become since it failed.
        Ok(tenant) if header(&record.headers, REDRIVE).is_some() => (tenant.unwrap_or_default(), found),
        Ok(tenant) => {
            let sender = Sender { may_name_tenant: tenant.is_none(), tenant: tenant.unwrap_or_default() };
            rules.with_owner(value, &sender, found)
        }
    }
}

/// The name that tells a record of another program from equal ones, if it has neither a time nor an id.
pub(super) fn name_of_foreign(record: &ConsumerRecord) -> String {
    format!("{}@{}", record.partition, record.offset)
}

/// Parses a value that [`accepted`] wrote, into its tenant if it has one, the event and its original text.
pub(super) fn own(value: &str) -> Option<(Option<Tenant>, Event, &str)> {
    let (tenant, value): (Option<Tenant>, Value<'_>) = match value.starts_with("[\"") {
        true => serde_json::from_str(value).ok()?,
        false => (None, serde_json::from_str(value).ok()?),
    };
    let amount = Amount::from_event(&value.amount).ok()?;
    let (time_ms, _) = parse_bound(&value.timestamp)?;
    let client = value.client.into_owned();
    let metric = value.metric.into_owned();
    let event = Event { client, metric, amount, time_ms };
    // The same limits as in the rules, so that no store has to cope with other names.
    let usable = |name: &str| !name.is_empty() && name.len() <= 1024 && !name.chars().any(char::is_control);
    (usable(&event.client) && usable(&event.metric)).then(|| (tenant, event, value.original.get()))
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
    /// The owner of the event.
    pub tenant: Tenant,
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

    /// The event as it was sent.
    pub fn original(&self) -> String {
        let value = String::from_utf8_lossy(&self.value);
        own(&value).map_or(&*value, |(.., original)| original).to_owned()
    }

    /// The record for the dead-letter topic.
    pub(super) fn record(&self, version: RulesVersion) -> Record {
        with_tenant(Record::to(DEAD_LETTERS), &self.tenant)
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
            tenant: tenant_in(&record.headers).ok()?.unwrap_or_default(),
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
        with_tenant(Record::to(EVENTS), &self.tenant)
            .key(self.id.to_string())
            .value(self.value.clone())
            .header(REDRIVE, (self.redrives + 1).to_string())
    }

    /// The record that marks the letter as redriven.
    pub fn done(&self) -> Record {
        Record::to(DEAD_LETTERS).key(self.key())
    }
}

/// The record that closes the first dead letter of an event that its sender has retried.
pub(super) fn letter_done(id: EventId) -> Record {
    Record::to(DEAD_LETTERS).key(id.to_string())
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
        let letter = lasting_value(&raw, &first.tenant, event);
        let key = Some(first.id.to_string().into());
        let again = read(&ConsumerRecord { key, offset: 7, ..record(letter.clone(), 9_000_000) }, &rules);
        assert_eq!((again.id, &again.verdict, &again.original), (first.id, &first.verdict, &first.original));
        assert_eq!(lasting_value(&letter, &first.tenant, event), letter);
        assert_ne!(
            read(&record(raw, 9_000_000), &rules).id,
            first.id,
            "the id of the raw record depends on its time"
        );
    }

    #[test]
    fn a_foreign_record_keeps_its_tenant_through_a_dead_letter_and_a_change_of_the_rules() {
        let plain = Rules::compile(RulesConfig::default()).unwrap();
        let rules = plain.clone().with_tenant_field(Some("org".into()));
        for raw in [&br#"{"org":"acme","amount":7}"#[..], b"{\"org\":\"acme\",\"note\":\"caf\xe9\"}"] {
            let raw = Bytes::from_static(raw);
            let first = read(&record(raw.clone(), 1_000), &rules);
            let Verdict::Processed(event) = &first.verdict else { panic!("{first:?}") };
            assert_eq!(first.tenant.as_str(), "acme");
            assert_ne!(first.id, read(&record(raw.clone(), 1_000), &plain).id);
            let again = ConsumerRecord {
                key: Some(first.id.to_string().into()),
                headers: [(REDRIVE, "1"), (TENANT, "acme")]
                    .map(|(key, value)| Header::new(key, Some(Bytes::from(value))))
                    .into(),
                ..record(lasting_value(&raw, &first.tenant, event), 9_000)
            };
            let again = read(&again, &plain);
            assert_eq!((again.tenant, again.id), (first.tenant, first.id));
        }
    }

    #[test]
    fn a_gateway_without_tenants_rejects_the_event_of_a_tenant() {
        let rules = Rules::compile(RulesConfig::default()).unwrap();
        let original = RawValue::from_string(r#"{"amount":7,"ts":0}"#.into()).unwrap();
        let event = rules.identify(original.get(), 0).unwrap().event;
        let acme = Tenant::parse("acme").unwrap();
        let value = String::from_utf8(value_of(&acme, &event, &original)).unwrap();
        assert!(serde_json::from_str::<Value<'_>>(&value).is_err());
        assert_eq!(rules.identify(&value, 0).unwrap_err().reason, Reason::NotAnObject);
        let write = read(&record(value.into(), 0), &rules);
        assert_eq!((write.id, write.tenant), (event.id().within(&acme), acme));
    }

    #[test]
    fn records_with_a_damaged_name_are_rejected_and_not_merged() {
        let rules = RulesConfig { id_fields: Some(vec!["id".into()]), ..RulesConfig::default() };
        let rules = Rules::compile(rules).unwrap();
        for field in ["client", "metric", "id"] {
            let [one, other] = b"\xe9\xe8".map(|letter| {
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
    fn a_stored_row_has_the_same_identity_before_and_after_a_change_of_the_version() {
        let row = record(Bytes::from_static(br#"{"Date":"2024-03-15","Text":"Tea","Amount":"-4.50"}"#), 0);
        let marked =
            ConsumerRecord { headers: vec![Header::new(ROW, Some(Bytes::from("0")))], ..row.clone() };
        let id = |record: &ConsumerRecord, version| {
            read(record, &Rules::of_version(RulesConfig::default(), version).unwrap()).id
        };
        assert_eq!(id(&row, RulesVersion::V3), id(&row, RulesVersion::V4));
        assert_eq!(id(&marked, RulesVersion::V3), id(&marked, RulesVersion::V4));
        assert_ne!(id(&row, RulesVersion::V4), id(&marked, RulesVersion::V4));

        let own_header = Header::new("ingest-row", Some(Bytes::from("7")));
        let of_older_program = ConsumerRecord { headers: vec![own_header], ..row.clone() };
        assert_eq!(id(&of_older_program, RulesVersion::V3), id(&row, RulesVersion::V3));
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
