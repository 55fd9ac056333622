//! Validation of events, and of the [records] of other topics, with schemas of the rules or of the registry.
//!
//! The gateway that receives an event decides once, and the decision is the topic to which it writes the event.
//! Stores never ask the registry, so a rebuilt store has the same events whatever has become of the schemas.
//!
//! Invariants: no event is accepted or rejected without its schema. An event that was accepted before stays
//! accepted when it is sent again. A schema has no part in the identity of an accepted event.

mod records;
mod rule;

pub(crate) use records::{KeptRecord, RECORD_MISMATCH};
pub use rule::SchemaRule;

use super::normalise::{EventId, NormalisedEvent, Rejection};
use super::pipeline::{Ingest, Stage};
use super::store::{EventLookup, Status, Store};
use super::tenant::Tenant;
use parking_lot::Mutex;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::Client;
use strandline_client::schemas::codec::{Codec, ResolvedSchema};
use strandline_gateway::extension::{RecordDraft, run_schema_work};
use strandline_schema::Schema;
use tokio::time::{Instant, timeout_at};

/// Time for which a schema accepts events without another look at the registry.
const FRESH: Duration = Duration::from_secs(1);
/// Timeout for fetching a schema, and for finding out whether events were accepted before.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Timeout for validating the events of one request.
const CHECK_WITHIN: Duration = Duration::from_secs(30);
/// Time after which the validation of a request lets others have their turn.
const TURN: Duration = Duration::from_millis(2);
/// Interval between checks whether the store is open.
const OPEN_EVERY: Duration = Duration::from_millis(20);

/// Why the events of a request could not be checked. None of them was written.
#[derive(Debug, thiserror::Error)]
pub(super) enum SchemaCheckError {
    /// The registry did not provide a usable schema.
    #[error("cannot check events with the schema {of}: {cause}")]
    Schema { of: String, cause: String },
    /// The store did not say which events it has.
    #[error(
        "an event does not match its schema, and the store cannot tell whether it was accepted before: {0}"
    )]
    Store(String),
}

/// The rules with their schemas.
pub(super) struct SchemaChecks {
    codec: Codec,
    rules: Vec<CachedRule>,
}

struct CachedRule {
    rule: SchemaRule,
    /// The rule's own schema.
    inline: Option<Schema>,
    /// The subject's schema, and the time at which the registry was asked for it.
    schema: Mutex<Option<(ResolvedSchema, Instant)>>,
}

/// Texts that do not match a schema, by index, each with its first mismatch.
type Mismatches = Vec<(usize, String)>;

impl SchemaChecks {
    /// Compiles the rules' own schemas. The error says why one is not usable.
    pub(super) fn new(rules: &[SchemaRule], client: &Client) -> Result<Self, String> {
        let cached = |rule: &SchemaRule| {
            Ok(CachedRule { rule: rule.clone(), inline: rule.inline()?, schema: Mutex::new(None) })
        };
        let rules = rules.iter().map(cached).collect::<Result<_, String>>()?;
        Ok(SchemaChecks { codec: Codec::new(client.schemas()), rules })
    }

    /// Checks the events that could be normalised.
    pub(super) async fn mismatches(
        &self,
        texts: &[&RawValue],
        found: &[CheckedEvent],
    ) -> Result<Mismatches, SchemaCheckError> {
        if self.rules.is_empty() {
            return Ok(Vec::new());
        }
        let texts: Vec<&[u8]> = texts.iter().map(|text| text.get().as_bytes()).collect();
        self.check(&texts, &|rule, at| found[at].1.as_ref().is_ok_and(|found| rule.applies_to(found))).await
    }

    /// Whether a rule names the topic of one of these records.
    fn cover_any(&self, records: &[RecordDraft]) -> bool {
        let mut topics = self.rules.iter().filter_map(|cached| cached.rule.topic.as_deref());
        topics.any(|topic| records.iter().any(|record| *record.topic == *topic))
    }

    /// Checks the values of a tenant's records. A tombstone always passes.
    pub(super) async fn of_records(
        &self,
        records: &[RecordDraft],
        tenant: &Tenant,
    ) -> Result<Mismatches, SchemaCheckError> {
        let texts: Vec<&[u8]> = records
            .iter()
            .map(|record| record.decoded.as_deref().or(record.value.as_deref()).unwrap_or_default())
            .collect();
        let applies = |rule: &SchemaRule, at: usize| {
            records[at].value.is_some()
                && rule.topic.as_deref() == Some(&*records[at].topic)
                && rule.covers(tenant)
        };
        self.check(&texts, &applies).await
    }

    async fn check(
        &self,
        texts: &[&[u8]],
        applies: &(dyn Fn(&SchemaRule, usize) -> bool + Sync),
    ) -> Result<Mismatches, SchemaCheckError> {
        let mut mismatches = BTreeMap::new();
        let deadline = Instant::now() + CHECK_WITHIN;
        for cached in &self.rules {
            let rule = &cached.rule;
            let chosen: Vec<usize> =
                (0..texts.len()).filter(|at| !mismatches.contains_key(at) && applies(rule, *at)).collect();
            if chosen.is_empty() {
                continue;
            }
            let late = |_| SchemaCheckError::Schema {
                of: origin(rule),
                cause: format!("that takes longer than {CHECK_WITHIN:?}; send fewer events at once"),
            };
            let known = cached.schema.lock().clone().filter(|(_, asked)| asked.elapsed() < FRESH);
            // Only the current schema rejects: the sender may have registered a new version a moment ago.
            if let Some((known, _)) = known
                && timeout_at(deadline, validate(&known.schema, texts, &chosen))
                    .await
                    .map_err(late)?
                    .is_empty()
            {
                continue;
            }
            let (schema, name) = match &cached.inline {
                Some(schema) => (schema.clone(), format!("schema for {}", rule.selection())),
                None => {
                    let resolved = self.fetch(cached).await?;
                    (resolved.schema.clone(), format!("schema {} of subject {}", resolved.id, rule.subject))
                }
            };
            let found = timeout_at(deadline, validate(&schema, texts, &chosen)).await.map_err(late)?;
            mismatches.extend(found.into_iter().map(|(at, cause)| (at, format!("{cause} ({name})"))));
        }
        Ok(mismatches.into_iter().collect())
    }

    async fn fetch(&self, cached: &CachedRule) -> Result<ResolvedSchema, SchemaCheckError> {
        let SchemaRule { subject, version, .. } = &cached.rule;
        let unchecked = |cause: String| SchemaCheckError::Schema { of: origin(&cached.rule), cause };
        let asked = Instant::now();
        let usable = run_schema_work(async {
            let resolved =
                self.codec.by_subject(subject, *version).await.map_err(|error| error.to_string())?;
            match resolved.schema.encoding_obstacle().map(str::to_owned) {
                Some(obstacle) => Err(obstacle),
                None => Ok(resolved),
            }
        });
        let response = tokio::time::timeout(TIMEOUT, usable).await;
        let response = response.map_err(|_| {
            unchecked(format!("no response within {TIMEOUT:?}, from the registry or from a busy gateway"))
        })?;
        let resolved = response.map_err(unchecked)?;
        let mut slot = cached.schema.lock();
        if slot.as_ref().is_none_or(|(_, other)| *other <= asked) {
            *slot = Some((resolved.clone(), asked));
        }
        Ok(resolved)
    }
}

/// Completes "the schema".
fn origin(rule: &SchemaRule) -> String {
    match rule.schema {
        Some(_) => format!("for {}", rule.selection()),
        None => format!("of subject '{}'", rule.subject),
    }
}

/// Returns those of the `chosen` events that do not match `schema`, each with the reason.
async fn validate(schema: &Schema, texts: &[&[u8]], chosen: &[usize]) -> Mismatches {
    let work = async {
        let mut mismatches = Vec::new();
        let mut began = Instant::now();
        for &at in chosen {
            if began.elapsed() >= TURN {
                tokio::task::yield_now().await;
                began = Instant::now();
            }
            let text =
                std::str::from_utf8(texts[at]).map_err(|_| "the value is not JSON in UTF-8".to_owned());
            if let Err(cause) =
                text.and_then(|text| schema.encode(text, None).map_err(|cause| cause.to_string()))
            {
                mismatches.push((at, cause));
            }
        }
        mismatches
    };
    run_schema_work(work).await
}

/// Why an event is rejected.
#[derive(Debug)]
pub(super) enum RejectionCause {
    /// It cannot be normalised.
    ByRules(Rejection),
    /// It does not match a schema.
    BySchema { detail: String, client: Option<String> },
    /// It is a record of another topic, and does not match a schema.
    Record(String),
}

impl RejectionCause {
    /// Returns the event's client, if it could be read.
    pub(super) fn client(&self) -> Option<&str> {
        match self {
            RejectionCause::ByRules(Rejection { client, .. }) | RejectionCause::BySchema { client, .. } => {
                client.as_deref()
            }
            RejectionCause::Record(_) => None,
        }
    }
}

impl fmt::Display for RejectionCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RejectionCause::ByRules(rejection) => write!(f, "{rejection}"),
            RejectionCause::BySchema { detail, .. } => write!(f, "schema_mismatch: {detail}"),
            RejectionCause::Record(detail) => write!(f, "{RECORD_MISMATCH}{detail}"),
        }
    }
}

/// The identity of an event, and the result of normalising it.
pub(super) type CheckedEvent = (EventId, Result<NormalisedEvent, RejectionCause>);

impl Ingest {
    /// Turns the events that do not match their schemas into rejections.
    pub(super) async fn check_schemas(
        &self,
        checks: &SchemaChecks,
        texts: &[&RawValue],
        found: &mut [CheckedEvent],
    ) -> Result<(), SchemaCheckError> {
        let mismatches = checks.mismatches(texts, found).await?;
        let lookups = mismatches.iter().filter_map(|(at, _)| {
            // An event without a time and an id is a new one each time.
            let event = found[*at].1.as_ref().ok().filter(|event| event.has_time || event.is_undated)?;
            Some(EventLookup {
                tenant: event.tenant.clone(),
                id: found[*at].0,
                time_ms: (!event.is_undated).then_some(event.event.time_ms),
            })
        });
        let lookups: Vec<EventLookup> = lookups.collect();
        let accepted = match lookups.is_empty() {
            true => BTreeSet::new(),
            false => tokio::time::timeout(TIMEOUT, self.accepted_before(lookups))
                .await
                .unwrap_or_else(|_| Err(format!("it did not reach the end of the log within {TIMEOUT:?}")))
                .map_err(SchemaCheckError::Store)?,
        };
        for (at, detail) in mismatches {
            if !accepted.contains(&found[at].0) {
                let client = found[at].1.as_ref().ok().map(|found| found.event.client.clone());
                let rejection = RejectionCause::BySchema { detail, client };
                let id = EventId::of(rejected_text(texts[at].get(), &rejection).as_bytes());
                found[at] =
                    (found[at].1.as_ref().map_or(id, |found| id.within(&found.tenant)), Err(rejection));
            }
        }
        Ok(())
    }

    /// Returns those of the events that are in the log now.
    async fn accepted_before(&self, events: Vec<EventLookup>) -> Result<BTreeSet<EventId>, String> {
        let rows = self.store_at_end().await?.get(events).await.map_err(|error| error.to_string())?;
        Ok(rows.into_values().filter(|row| row.status != Status::Rejected).map(|row| row.id).collect())
    }

    /// Returns the store once it has every record that is in the log now. The caller sets the deadline.
    pub(super) async fn store_at_end(&self) -> Result<Arc<dyn Store>, String> {
        let topics =
            self.topics.get().await.map_err(|error| error.to_string())?.ok_or("the topics are missing")?;
        let store = loop {
            match self.stage() {
                Stage::Open(store) => break store,
                Stage::Opening(why) => return Err(why),
                Stage::Starting | Stage::Idle | Stage::Waiting(_) => tokio::time::sleep(OPEN_EVERY).await,
            }
        };
        for (source, end) in self.topics.ends(&topics).await.ok_or("a partition has no leader")? {
            if end > 0 {
                self.progress.reach(source, end).await;
            }
        }
        Ok(store)
    }
}

/// Returns the text that is kept of a rejected event, and whose digest is its identity.
///
/// The identity of an accepted event is the digest of its canonical form. A schema may reject exactly that text, and
/// a later version accept it. A line break keeps the two identities apart.
pub(super) fn rejected_text<'a>(text: &'a str, rejection: &RejectionCause) -> Cow<'a, str> {
    match matches!(rejection, RejectionCause::BySchema { .. }) && text.starts_with(r#"{"amount":""#) {
        true => format!("{text}\n").into(),
        false => text.into(),
    }
}
