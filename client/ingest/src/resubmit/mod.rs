//! Sends rejected events and records through the current rules again. `ops/docs/develop/ingest-rules.md` describes it.
//!
//! ```text
//!  record in the log ─► marked as done? ─► rules, schemas ─┬─ still rejected: nothing is written
//!                                                          └─ written ─► marked as done
//! ```
//!
//! An event gets the identity and time of its first arrival, which follow from its record alone. So it counts once,
//! whoever resubmits or resends it; the mark only keeps later rules from giving it a second identity. The record of
//! another topic has no identity, and is [claimed](records) before it is written. The rejection stays, for audit.
//!
//! An event and its rejection have the same identity if the event was sent byte for byte in its canonical form, and a
//! rule other than a schema rejected it. If a rebuilt store reads both in one transaction, it keeps only one of them.

mod marks;
mod records;
mod scan;

pub(crate) use marks::Marks;
pub use marks::RESUBMITTED;
pub use scan::{Scan, ScanError, Selection};

use crate::cluster_rules::ActiveRules;
use crate::normalise::{EventId, Sender};
use crate::pipeline::Ingest;
use crate::record::{self, DELIVERY, REASON, REJECTED, TENANT, header};
use crate::schemas::{CheckedEvent, KeptRecord, RECORD_MISMATCH, RejectionCause};
use crate::submit::{SubmitError, identify, identify_row};
use crate::tenant::Tenant;
use marks::{Entry, Mark};
use records::PendingRecord;
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use strandline_client::{AclOperation, ConsumerRecord, Delivery, Error};
use strandline_gateway::extension::Requester;
use utoipa::ToSchema;

/// Most rejected events in one step.
pub const STEP: usize = 500;

/// The result for one rejected event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// It was written now. An event has this identity.
    Resubmitted(Option<EventId>),
    /// It was resubmitted before, or its sender has sent it again.
    Already,
    /// The current rules reject it too, for this reason.
    Rejected(String),
    /// It could not be tried or written, for this reason. Another attempt is harmless.
    Failed(String),
}

impl Outcome {
    /// Name of the outcome in responses.
    pub fn name(&self) -> &'static str {
        match self {
            Outcome::Resubmitted(_) => "resubmitted",
            Outcome::Already => "already",
            Outcome::Rejected(_) => "rejected",
            Outcome::Failed(_) => "failed",
        }
    }

    /// The reason why the event was not written.
    pub fn reason(&self) -> Option<&str> {
        match self {
            Outcome::Rejected(reason) | Outcome::Failed(reason) => Some(reason),
            Outcome::Resubmitted(_) | Outcome::Already => None,
        }
    }

    fn of_write(written: Result<Delivery, Error>, event: Option<EventId>) -> Outcome {
        match written {
            Ok(delivery) if delivery.key_deduplicated() => Outcome::Already,
            Ok(_) => Outcome::Resubmitted(event),
            Err(error) => Outcome::Failed(error.to_string()),
        }
    }
}

/// Outcomes by the id of the rejected event.
pub type Outcomes = BTreeMap<EventId, Outcome>;

/// Numbers of rejected events by their [`Outcome`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = ResubmitCounts)]
pub struct Counts {
    /// Written now.
    pub resubmitted: u64,
    /// Written before.
    pub already: u64,
    /// Rejected by the current rules too.
    pub rejected: u64,
    /// Not tried or not written.
    pub failed: u64,
}

impl Counts {
    /// Counts an outcome.
    pub fn add(&mut self, outcome: &Outcome) {
        *match outcome {
            Outcome::Resubmitted(_) => &mut self.resubmitted,
            Outcome::Already => &mut self.already,
            Outcome::Rejected(_) => &mut self.rejected,
            Outcome::Failed(_) => &mut self.failed,
        } += 1;
    }
}

/// The first records of rejected events, by the events' ids.
pub(crate) type RejectedRecords = BTreeMap<EventId, ConsumerRecord>;

impl Ingest {
    /// Resubmits up to [`STEP`] rejected events of a tenant. `caller` needs the permission to write to the topics of
    /// records; without one, the permissions of the pipeline's client count. It may be cancelled at any point.
    ///
    /// # Errors
    /// If rules, schemas or marks are not available. Some events may have been written.
    pub(crate) async fn resubmit(
        &self,
        tenant: &Tenant,
        rejects: &RejectedRecords,
        caller: Option<&Requester>,
    ) -> Result<Outcomes, SubmitError> {
        let mut outcomes = Outcomes::new();
        if rejects.is_empty() {
            return Ok(outcomes);
        }
        let rules = self.rules().await?;
        let ids: Vec<EventId> = rejects.keys().copied().collect();
        let mut events = Vec::new();
        let mut records = Vec::new();
        let mut marked = Vec::new();
        for ((id, record), mark) in rejects.iter().zip(self.marks.of(&self.client, &ids).await?) {
            let is_record = &*record.topic == REJECTED
                && header(&record.headers, REASON).is_some_and(|reason| reason.starts_with(RECORD_MISMATCH));
            match mark {
                Some(Mark::Done) => marked.push(*id),
                Some(Mark::Claimed(claim)) if is_record => records.push((*id, record, Some(claim))),
                _ if is_record => records.push((*id, record, None)),
                _ => events.push((*id, record)),
            }
        }
        self.resubmit_events(&rules, tenant, &events, &mut outcomes).await?;
        let mut waiting = Vec::new();
        for (id, record, claim) in records {
            let kept = serde_json::from_slice::<KeptRecord>(record.value.as_deref().unwrap_or_default());
            match kept.map_err(|error| error.to_string()).and_then(|kept| Ok((kept.draft()?, kept.arrival))) {
                Ok((draft, arrival)) => {
                    waiting.push(((record.timestamp_ms, arrival), PendingRecord { id, draft, claim }))
                }
                Err(why) => {
                    drop(outcomes.insert(id, Outcome::Failed(format!("the kept record is damaged: {why}"))))
                }
            }
        }
        waiting.sort_by(|one, other| one.0.cmp(&other.0));
        let waiting = waiting.into_iter().map(|(_, record)| record).collect();
        self.resubmit_records(&rules, tenant, waiting, caller, &mut outcomes).await?;
        let done = outcomes.iter().filter(|(_, outcome)| outcome.reason().is_none());
        let done: Vec<String> = done.map(|(id, _)| id.to_string()).collect();
        if !done.is_empty() {
            self.marks.add(&self.client, &self.producer()?, &Entry::Done(done)).await?;
        }
        outcomes.extend(marked.into_iter().map(|id| (id, Outcome::Already)));
        Ok(outcomes)
    }

    async fn resubmit_events(
        &self,
        rules: &ActiveRules,
        tenant: &Tenant,
        events: &[(EventId, &ConsumerRecord)],
        outcomes: &mut Outcomes,
    ) -> Result<(), SubmitError> {
        // Resubmitting never moves an event to another tenant.
        let sender = Sender { tenant: tenant.clone(), may_name_tenant: false };
        let mut ids = Vec::new();
        let mut texts = Vec::<&RawValue>::new();
        let mut found = Vec::<CheckedEvent>::new();
        for (id, record) in events {
            let Ok(text) = serde_json::from_slice::<&RawValue>(record.value.as_deref().unwrap_or_default())
            else {
                outcomes.insert(*id, Outcome::Rejected("the event is not JSON in UTF-8".into()));
                continue;
            };
            // Its owner is unknown under any rules, and is not the tenant that lists the rejection.
            if let Err(why) = record::tenant_in(&record.headers) {
                outcomes
                    .insert(*id, Outcome::Rejected(format!("invalid_tenant: the header {TENANT}: {why}")));
                continue;
            }
            let is_own = &*record.topic == REJECTED;
            let delivery = header(&record.headers, DELIVERY).filter(|_| is_own);
            let name = || if is_own { id.to_string() } else { record::name_of_foreign(record) };
            let (_, event) = match record::row_in(&record.headers) {
                Some(number) => identify_row(rules, text.get(), record.timestamp_ms, &sender, number, name),
                None => identify(rules, text.get(), record.timestamp_ms, &sender, delivery, name),
            };
            found.push(event);
            texts.push(text);
            ids.push((*id, record::upload_in(&record.headers)));
        }
        for (at, detail) in rules.in_force.schema_checks.mismatches(&texts, &found).await? {
            found[at].1 = Err(RejectionCause::BySchema { detail, client: None });
        }
        let mut accepted = Vec::new();
        let mut records = Vec::new();
        for (((id, upload), text), (event_id, found)) in ids.into_iter().zip(texts).zip(found) {
            match found {
                Ok(found) => {
                    records.push((found, text, upload));
                    accepted.push((id, event_id));
                }
                Err(why) => drop(outcomes.insert(id, Outcome::Rejected(why.to_string()))),
            }
        }
        let record = |at: usize, suffix: &str| {
            let (found, text, upload) = &records[at];
            rules.stamp(record::with_upload(
                record::accepted(found, text, rules.version(), suffix),
                upload.clone(),
            ))
        };
        let owned: Vec<_> = accepted.iter().map(|(_, event_id)| (tenant, *event_id)).collect();
        for ((id, event_id), written) in accepted.into_iter().zip(self.write_events(&owned, &record).await?) {
            outcomes.insert(id, Outcome::of_write(written, Some(event_id)));
        }
        Ok(())
    }

    async fn resubmit_records(
        &self,
        rules: &ActiveRules,
        tenant: &Tenant,
        mut records: Vec<PendingRecord>,
        caller: Option<&Requester>,
        outcomes: &mut Outcomes,
    ) -> Result<(), SubmitError> {
        let mut refusals = BTreeMap::new();
        for record in &records {
            let topic = &record.draft.topic;
            if let Some(caller) = caller
                && !refusals.contains_key(topic)
            {
                refusals
                    .insert(topic.clone(), caller.require_on_topic(AclOperation::Write, topic).await.err());
            }
            if let Some(Some(refusal)) = refusals.get(topic) {
                let why = refusal.to_value()["detail"].as_str().unwrap_or_default().to_owned();
                outcomes.insert(record.id, Outcome::Failed(why));
            }
        }
        records.retain(|record| !outcomes.contains_key(&record.id));
        let drafts: Vec<_> = records.iter().map(|record| record.draft.clone()).collect();
        for (at, detail) in rules.in_force.schema_checks.of_records(&drafts, tenant).await? {
            outcomes.insert(records[at].id, Outcome::Rejected(RejectionCause::Record(detail).to_string()));
        }
        records.retain(|record| !outcomes.contains_key(&record.id));
        Ok(self.write_once(records, outcomes).await?)
    }
}
