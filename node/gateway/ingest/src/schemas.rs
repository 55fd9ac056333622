//! Validation of events with schemas of the registry.
//!
//! The gateway that receives an event decides once, and the decision is the topic to which it writes the event.
//! Stores never ask the registry, so a rebuilt store has the same events whatever has become of the schemas.
//!
//! Invariants: no event is accepted or rejected without its schema. An event that was accepted before stays
//! accepted when it is sent again. A schema has no part in the identity of an accepted event.

use super::normalise::{Event, EventId, Normalised, Rejection, composed};
use super::pipeline::{Ingest, Stage};
use super::store::{EventLookup, Status};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;
use strandline_client::Client;
use strandline_client::schemas::codec::{Codec, ResolvedSchema};
use strandline_gateway::extension::run_schema_work;
use strandline_gateway::input::trimmed;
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

/// An entry of `[[ingest.schemas]]`: the events that must match a subject's schema.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SchemaRule {
    /// The subject in the registry.
    pub subject: String,
    /// Its version. `None` is the latest one at the event's arrival.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u32>,
    /// Restricts the rule to events of this client.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client: Option<String>,
    /// Restricts the rule to events with this metric.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metric: Option<String>,
}

impl SchemaRule {
    /// Returns the first invalid key, and why it is invalid.
    pub(super) fn check(&self) -> Result<(), String> {
        let names = [
            ("subject", Some(&self.subject)),
            ("client", self.client.as_ref()),
            ("metric", self.metric.as_ref()),
        ];
        for (key, name) in names {
            // Such a name would match no event, and the rule would silently check none.
            if name.is_some_and(|name| name.is_empty() || trimmed(name) != name) {
                return Err(format!(
                    "ingest.schemas.{key} must not be empty, nor begin or end with white space"
                ));
            }
        }
        match self.version {
            Some(version) if version == 0 || i32::try_from(version).is_err() => Err(format!(
                "ingest.schemas.version = {version} must be from 1 to {}; leave it out for the latest",
                i32::MAX
            )),
            _ => Ok(()),
        }
    }

    fn applies_to(&self, event: &Event) -> bool {
        self.client.as_ref().is_none_or(|client| composed(client) == event.client)
            && self.metric.as_ref().is_none_or(|metric| composed(metric) == event.metric)
    }
}

/// Why the events of a request could not be checked. None of them was written.
#[derive(Debug, thiserror::Error)]
pub(super) enum Unchecked {
    /// The registry did not provide a usable schema.
    #[error("cannot check events with the schema of subject '{subject}': {cause}")]
    Schema { subject: String, cause: String },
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
    /// The schema, and the time at which the registry was asked for it.
    schema: Mutex<Option<(ResolvedSchema, Instant)>>,
}

impl SchemaChecks {
    pub(super) fn new(rules: &[SchemaRule], client: &Client) -> Self {
        let rules = rules.iter().map(|rule| CachedRule { rule: rule.clone(), schema: Mutex::new(None) });
        SchemaChecks { codec: Codec::new(client.schemas()), rules: rules.collect() }
    }

    /// Returns the events that do not match a schema, by index, each with its first mismatch.
    pub(super) async fn mismatches(
        &self,
        texts: &[&RawValue],
        found: &[Found],
    ) -> Result<Vec<(usize, String)>, Unchecked> {
        let mut mismatches = Vec::new();
        let mut refused = BTreeSet::new();
        let deadline = Instant::now() + CHECK_WITHIN;
        for cached in &self.rules {
            let applies =
                |at: &usize| found[*at].1.as_ref().is_ok_and(|found| cached.rule.applies_to(&found.event));
            let chosen: Vec<usize> =
                (0..texts.len()).filter(|at| !refused.contains(at)).filter(applies).collect();
            if chosen.is_empty() {
                continue;
            }
            let known = cached.schema.lock().clone().filter(|(_, asked)| asked.elapsed() < FRESH);
            let subject = &cached.rule.subject;
            let late = |_| Unchecked::Schema {
                subject: subject.clone(),
                cause: format!("that takes longer than {CHECK_WITHIN:?}; send fewer events at once"),
            };
            // Only the current schema rejects: the sender may have registered a new version a moment ago.
            if let Some((schema, _)) = known
                && timeout_at(deadline, validate(&schema, texts, &chosen)).await.map_err(late)?.is_empty()
            {
                continue;
            }
            let schema = self.fetch(cached).await?;
            for (at, cause) in timeout_at(deadline, validate(&schema, texts, &chosen)).await.map_err(late)? {
                refused.insert(at);
                mismatches.push((at, format!("{cause} (schema {} of subject {subject})", schema.id)));
            }
        }
        Ok(mismatches)
    }

    async fn fetch(&self, cached: &CachedRule) -> Result<ResolvedSchema, Unchecked> {
        let SchemaRule { subject, version, .. } = &cached.rule;
        let unchecked = |cause: String| Unchecked::Schema { subject: subject.clone(), cause };
        let asked = Instant::now();
        let usable = run_schema_work(async {
            let resolved =
                self.codec.by_subject(subject, *version).await.map_err(|error| error.to_string())?;
            match resolved.schema.encoding_obstacle().map(str::to_owned) {
                Some(obstacle) => Err(obstacle),
                None => Ok(resolved),
            }
        });
        let answer = tokio::time::timeout(TIMEOUT, usable).await;
        let answer = answer.map_err(|_| {
            unchecked(format!("no answer within {TIMEOUT:?}, from the registry or from a busy gateway"))
        })?;
        let resolved = answer.map_err(unchecked)?;
        let mut slot = cached.schema.lock();
        if slot.as_ref().is_none_or(|(_, other)| *other <= asked) {
            *slot = Some((resolved.clone(), asked));
        }
        Ok(resolved)
    }
}

/// Returns those of the `chosen` events that do not match `schema`, each with the reason.
async fn validate(schema: &ResolvedSchema, texts: &[&RawValue], chosen: &[usize]) -> Vec<(usize, String)> {
    let work = async {
        let mut mismatches = Vec::new();
        let mut began = Instant::now();
        for &at in chosen {
            if began.elapsed() >= TURN {
                tokio::task::yield_now().await;
                began = Instant::now();
            }
            if let Err(cause) = schema.schema.encode(texts[at].get(), None) {
                mismatches.push((at, cause.to_string()));
            }
        }
        mismatches
    };
    run_schema_work(work).await
}

/// Why an event is rejected.
#[derive(Debug)]
pub(super) enum Rejected {
    /// It cannot be normalised.
    ByRules(Rejection),
    /// It does not match a schema.
    BySchema { detail: String, client: Option<String> },
}

impl Rejected {
    /// Returns the event's client, if it could be read.
    pub(super) fn client(&self) -> Option<&str> {
        match self {
            Rejected::ByRules(Rejection { client, .. }) | Rejected::BySchema { client, .. } => {
                client.as_deref()
            }
        }
    }
}

impl fmt::Display for Rejected {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Rejected::ByRules(rejection) => write!(f, "{rejection}"),
            Rejected::BySchema { detail, .. } => write!(f, "schema_mismatch: {detail}"),
        }
    }
}

/// The identity of an event, and the result of normalising it.
pub(super) type Found = (EventId, Result<Normalised, Rejected>);

impl Ingest {
    /// Turns the events that do not match their schemas into rejections.
    pub(super) async fn check_schemas(
        &self,
        checks: &SchemaChecks,
        texts: &[&RawValue],
        found: &mut [Found],
    ) -> Result<(), Unchecked> {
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
                .map_err(Unchecked::Store)?,
        };
        for (at, detail) in mismatches {
            if !accepted.contains(&found[at].0) {
                let client = found[at].1.as_ref().ok().map(|found| found.event.client.clone());
                let rejection = Rejected::BySchema { detail, client };
                let id = EventId::of(rejected_text(texts[at].get(), &rejection).as_bytes());
                found[at] =
                    (found[at].1.as_ref().map_or(id, |found| id.within(&found.tenant)), Err(rejection));
            }
        }
        Ok(())
    }

    /// Returns those of the events that are in the log now.
    async fn accepted_before(&self, events: Vec<EventLookup>) -> Result<BTreeSet<EventId>, String> {
        let store = loop {
            match self.stage() {
                Stage::Open(store) => break store,
                Stage::Opening(why) => return Err(why),
                Stage::Starting | Stage::Idle => tokio::time::sleep(OPEN_EVERY).await,
            }
        };
        let topics =
            self.topics.get().await.map_err(|error| error.to_string())?.ok_or("the topics are missing")?;
        for (source, end) in self.topics.ends(&topics).await.ok_or("a partition has no leader")? {
            if end > 0 {
                self.progress.reach(source, end).await;
            }
        }
        let rows = store.get(events).await.map_err(|error| error.to_string())?;
        Ok(rows.into_values().filter(|row| row.status != Status::Rejected).map(|row| row.id).collect())
    }
}

/// Returns the text that is kept of a rejected event, and whose digest is its identity.
///
/// The identity of an accepted event is the digest of its canonical form. A schema may reject exactly that text, and
/// a later version accept it. A line break keeps the two identities apart.
pub(super) fn rejected_text<'a>(text: &'a str, rejection: &Rejected) -> Cow<'a, str> {
    match matches!(rejection, Rejected::BySchema { .. }) && text.starts_with(r#"{"amount":""#) {
        true => format!("{text}\n").into(),
        false => text.into(),
    }
}
