//! Validation of the records that HTTP clients write to other topics than the pipeline's.
//!
//! A record that does not match is not written. It is kept among the rejected events as a [`KeptRecord`], from which
//! it can be resubmitted. Unlike an event, it is a new one at each arrival.
//!
//! The kept record has its topic, key, headers and timestamp, and its reason begins with `record_mismatch`. The
//! response to a batch with such a record is `partly-written`; for OpenTelemetry it is 200 with `partialSuccess`.

use super::RejectionCause;
use super::rule::OWN_TOPICS;
use crate::normalise::EventId;
use crate::pipeline::{Ingest, Stage};
use crate::record;
use crate::submit::SubmitError;
use crate::tenant::{Tenant, TenantRules};
use axum::http::StatusCode;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use strandline_client::{AclOperation, ErrorKind, Header};
use strandline_gateway::extension::{Permission, RecordDraft, Rejections, Requester};
use strandline_gateway::http::problem::Problem;

/// Beginning of the reason of a rejected record. No event is rejected with it.
pub(crate) const RECORD_MISMATCH: &str = "record_mismatch: ";

/// The value of `ingest.rejected` for a record of another topic.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct KeptRecord {
    topic: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<Blob>,
    /// The JSON that was checked, if the record has any.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Box<RawValue>>,
    /// The record's value, unless it is exactly the text of `value`.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<Blob>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    headers: Vec<(Blob, Option<Blob>)>,
    /// Milliseconds since the Unix epoch: the sender's, or those of the arrival.
    timestamp: i64,
    /// A random name of the request, and the record's index in it.
    pub(crate) arrival: (String, usize),
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(untagged)]
enum Blob {
    Text(String),
    Binary { base64: String },
}

impl Blob {
    fn of(bytes: &Bytes) -> Blob {
        std::str::from_utf8(bytes)
            .map_or_else(|_| Blob::Binary { base64: BASE64.encode(bytes) }, |text| Blob::Text(text.into()))
    }

    fn bytes(&self) -> Result<Bytes, String> {
        match self {
            Blob::Text(text) => Ok(text.clone().into()),
            Blob::Binary { base64 } => {
                BASE64.decode(base64).map(Bytes::from).map_err(|error| error.to_string())
            }
        }
    }
}

impl KeptRecord {
    fn new(draft: &RecordDraft, wall_ms: i64, arrival: (String, usize)) -> KeptRecord {
        let json = draft.decoded.as_ref().or(draft.value.as_ref());
        let json = json.and_then(|json| serde_json::from_slice::<Option<Box<RawValue>>>(json).ok()).flatten();
        let is_json = |value: &&Bytes| json.as_ref().is_some_and(|json| json.get().as_bytes() == &value[..]);
        let header = |header: &Header| (Blob::of(&header.key), header.value.as_ref().map(Blob::of));
        KeptRecord {
            topic: draft.topic.to_string(),
            partition: draft.partition,
            key: draft.key.as_ref().map(Blob::of),
            bytes: draft.value.as_ref().filter(|value| !is_json(value)).map(Blob::of),
            value: json,
            headers: draft.headers.iter().map(header).collect(),
            timestamp: draft.timestamp_ms.unwrap_or(wall_ms),
            arrival,
        }
    }

    /// The record as it would have been written.
    pub(crate) fn draft(&self) -> Result<RecordDraft, String> {
        // No rule covers these. Another program has written the record, and must not borrow the resubmitter's
        // permissions.
        if self.topic.starts_with(OWN_TOPICS) {
            return Err("its topic belongs to the pipeline".into());
        }
        let bytes = |blob: &Option<Blob>| blob.as_ref().map(Blob::bytes).transpose();
        let json = self.value.as_ref().map(|json| Bytes::from(json.get().to_owned()));
        let headers = self.headers.iter().map(|(name, value)| Ok(Header::new(name.bytes()?, bytes(value)?)));
        Ok(RecordDraft {
            topic: self.topic.as_str().into(),
            partition: self.partition,
            key: bytes(&self.key)?,
            decoded: json.clone().filter(|_| self.bytes.is_some()),
            value: bytes(&self.bytes)?.or(json),
            headers: headers.collect::<Result<_, String>>()?,
            timestamp_ms: Some(self.timestamp),
        })
    }
}

impl Ingest {
    /// Finds the records that do not match the schemas of their topics, and keeps them for audit.
    pub(crate) async fn screen(&self, records: &[RecordDraft]) -> Result<Rejections, Problem> {
        // Topics without a schema do not depend on the topic of the rules.
        if self.cluster_rules.last_known().is_some_and(|known| !known.schema_checks.cover_any(records)) {
            return Ok(Rejections::new());
        }
        self.reject_mismatches(records).await.map_err(|problem| problem.may_have_happened(false))
    }

    async fn reject_mismatches(&self, records: &[RecordDraft]) -> Result<Rejections, Problem> {
        let in_force = self.in_force().await?;
        if !in_force.schema_checks.cover_any(records) {
            return Ok(Rejections::new());
        }
        let tenant = tenant_of_caller(&in_force.document.tenants).await?;
        let mismatches =
            in_force.schema_checks.of_records(records, &tenant).await.map_err(SubmitError::from)?;
        if mismatches.is_empty() {
            return Ok(Rejections::new());
        }
        let store = match self.stage() {
            Stage::Open(store) => Some(store),
            _ => self.topics.ensure().await.map(|_| None)?,
        };
        let version = self.topics.version().await?;
        let wall_ms = self.client.now_ms();
        let owners = vec![tenant.clone(); mismatches.len()];
        let admitted = self
            .quotas
            .admit(&in_force.document.tenants, &owners, store.as_deref(), || self.client.now_ms())
            .await;
        admitted.map_err(SubmitError::from)?;
        let request = format!("{:016x}", self.client.fork_seed());
        let mut kept = Vec::new();
        let mut rejected = Vec::new();
        for (at, detail) in mismatches {
            let record = KeptRecord::new(&records[at], wall_ms, (request.clone(), at));
            let text = serde_json::to_string(&record).expect("strings are JSON");
            let id = EventId::of(text.as_bytes()).within(&tenant);
            let why = RejectionCause::Record(detail);
            kept.push(record::rejected(&tenant, &text, id, &why, version, "").timestamp_ms(wall_ms));
            rejected.push((at, id, why));
        }
        let mut rejections = Rejections::new();
        for ((at, id, why), written) in rejected.into_iter().zip(self.write(kept.into_iter()).await?) {
            let problem = Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "record-rejected", why.to_string());
            let problem = match written {
                Ok(_) => problem.with("id", id.to_string()).hint(
                    "the record is kept for audit; correct and resend it, or change the rule and use POST /api/events/resubmit",
                ),
                Err(error) if *error.kind() == ErrorKind::RecordTooLarge => {
                    problem.hint("the record is too large to be kept for audit; correct and resend it")
                }
                Err(error) => return Err(Problem::from(error).hint("no record was written to its topic")),
            };
            rejections.insert(at, problem);
        }
        Ok(rejections)
    }
}

/// The tenant that owns the rejected records of the caller, who needs no permission on events.
async fn tenant_of_caller(rules: &TenantRules) -> Result<Tenant, Problem> {
    if !rules.are_on() {
        return Ok(Tenant::default());
    }
    let caller = Requester::current()?;
    Ok(match caller.has(Permission::Topic(AclOperation::Write, record::EVENTS)).await? {
        true => caller.user().and_then(|user| rules.listing(user)).cloned().unwrap_or_default(),
        false => rules.of_user(caller.user()).unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kept_record_comes_back_byte_for_byte() {
        let bytes = |bytes: &'static [u8]| Some(Bytes::from_static(bytes));
        let plain = RecordDraft { topic: "t".into(), timestamp_ms: Some(5), ..RecordDraft::default() };
        let headers = vec![Header::new("a", bytes(b"\xff")), Header::new("a", None)];
        for draft in [
            RecordDraft {
                value: bytes(br#"{ "a": 1.50 }"#),
                key: bytes(b"\0\xfe"),
                partition: Some(2),
                headers,
                ..plain.clone()
            },
            RecordDraft { value: bytes(b"\0\0\0\0\x07\x80"), decoded: bytes(b"{}"), ..plain.clone() },
            RecordDraft { value: bytes(b"a line"), ..plain.clone() },
            RecordDraft { value: bytes(b"null"), ..plain.clone() },
            RecordDraft { value: bytes(b" 1\n"), decoded: bytes(b"1"), ..plain.clone() },
        ] {
            let text = serde_json::to_string(&KeptRecord::new(&draft, 9, ("r".into(), 0))).unwrap();
            assert_eq!(serde_json::from_str::<KeptRecord>(&text).unwrap().draft(), Ok(draft), "{text}");
        }
    }

    #[test]
    fn a_kept_record_never_goes_to_a_topic_of_the_pipeline() {
        let forged = RecordDraft { topic: "ingest.rules".into(), ..RecordDraft::default() };
        assert!(KeptRecord::new(&forged, 9, ("r".into(), 0)).draft().is_err());
    }
}
