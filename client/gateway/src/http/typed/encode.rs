//! Encodes the keys and values of one request, before any of its records is written.

use super::{YieldTimer, call_codec};
use crate::app::App;
use crate::http::access;
use crate::http::problem::Problem;
use axum::http::StatusCode;
use std::collections::BTreeMap;
use strandline_client::schemas::codec::{Codec, CodecError, ResolvedSchema};
use strandline_limits::offload;
use strandline_operations::RecordDraft;
use strandline_operations::event::{SchemaLookup, UnencodedPart, part_name, with_part};
use tokio::time::Instant;

/// Different schemas in one request. Each may be a request to the cluster.
const MAX_SCHEMAS: usize = 1_000;

/// Completes records with their encoded parts. `parts` has the index of each part's record, in ascending
/// order. Errors name that index, unless the request has a `single` event.
///
/// # Errors
/// 400 if a part does not match its schema, 403 or 404 for a schema that cannot be read, 413 if the parts become too large, 503
/// if the cluster fails. Nothing was written.
pub(crate) async fn encode(
    app: &App,
    records: Vec<RecordDraft>,
    parts: Vec<(usize, UnencodedPart)>,
    single: bool,
) -> Result<Vec<RecordDraft>, Problem> {
    if parts.is_empty() {
        return Ok(records);
    }
    let mut encoder = Encoder {
        app,
        codec: access::codec(app),
        schemas: BTreeMap::new(),
        bytes: 0,
        deadline: Instant::now() + app.config.request_timeout,
        yield_timer: YieldTimer::new(),
    };
    let mut parts = parts.into_iter().peekable();
    let mut complete = Vec::with_capacity(records.len());
    for (index, mut record) in records.into_iter().enumerate() {
        while let Some((_, part)) = parts.next_if(|(of, _)| *of == index) {
            record = encoder.add(record, part, (!single).then_some(index)).await?;
        }
        complete.push(record);
    }
    Ok(complete)
}

struct Encoder<'a> {
    app: &'a App,
    codec: Codec,
    /// All events of a request get the same latest version.
    schemas: BTreeMap<SchemaLookup, ResolvedSchema>,
    bytes: usize,
    deadline: Instant,
    yield_timer: YieldTimer,
}

impl Encoder<'_> {
    async fn add(
        &mut self,
        record: RecordDraft,
        part: UnencodedPart,
        index: Option<usize>,
    ) -> Result<RecordDraft, Problem> {
        self.yield_timer.yield_if_due().await;
        if Instant::now() >= self.deadline {
            return Err(self.timed_out());
        }
        let UnencodedPart { part, json, lookup, message } = part;
        let place = |suffix: &str| {
            let event = index.map(|index| format!("event {index}: ")).unwrap_or_default();
            format!("{event}\"{}{suffix}\"", part_name(part))
        };
        let schema = self.schema(&lookup, || place("Schema")).await?;
        let decoded = json.clone();
        let json = String::from_utf8_lossy(&json);
        let encoding = offload::run(async { schema.encode(&json, message.as_deref()) });
        let encoded = tokio::time::timeout_at(self.deadline, encoding).await.map_err(|_| self.timed_out())?;
        let framed = encoded.map_err(|error| {
            Problem::invalid(format!("{}: {error}", place(""))).hint(match &*json {
                "null" => "nothing was written; to write a record without this part, leave out its schema",
                _ => "nothing was written",
            })
        })?;
        // Defaults of a schema can make a record much larger than its JSON.
        self.bytes += framed.len();
        let limit = self.app.config.max_body_bytes;
        if self.bytes > limit {
            let detail = format!("the encoded keys and values exceed {limit} bytes (http.max.body.bytes)");
            return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, "body-too-large", detail)
                .hint("nothing was written; split the batch"));
        }
        Ok(with_part(record, part, &lookup, &schema, framed, decoded))
    }

    fn timed_out(&self) -> Problem {
        let detail = format!("the events were not encoded within {:?}", self.app.config.request_timeout);
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "timed-out", detail)
            .hint("nothing was written; split the batch")
    }

    async fn schema(
        &mut self,
        lookup: &SchemaLookup,
        place: impl Fn() -> String,
    ) -> Result<ResolvedSchema, Problem> {
        if let Some(schema) = self.schemas.get(lookup) {
            return Ok(schema.clone());
        }
        if self.schemas.len() == MAX_SCHEMAS {
            return Err(Problem::invalid(format!("a request can use at most {MAX_SCHEMAS} schemas"))
                .hint("nothing was written; split the batch"));
        }
        let found = match lookup {
            SchemaLookup::Id(id) => call_codec(self.codec.by_id(*id)).await?,
            SchemaLookup::Guid(guid, _) => call_codec(self.codec.by_guid(*guid)).await?,
            SchemaLookup::Subject(subject, version) => {
                call_codec(self.codec.by_subject(subject, *version)).await?
            }
        };
        let schema = found.map_err(|error| {
            let detail = format!("{}: {error}", place());
            match error {
                CodecError::UnknownSchema(_) => Problem::new(StatusCode::NOT_FOUND, "unknown-schema", detail)
                    .hint("nothing was written; GET /subjects lists the subjects that you may read"),
                _ => Problem::invalid(detail).hint("nothing was written"),
            }
        })?;
        if let SchemaLookup::Guid(guid, Some(id)) = lookup
            && *id != schema.id
        {
            let detail = format!("{}: the schema {guid} has the id {}, not {id}", place(), schema.id);
            return Err(Problem::invalid(detail).hint("nothing was written; leave out one of the two"));
        }
        if let SchemaLookup::Subject(subject, _) = lookup
            && !schema.in_default_context
        {
            let why = "is an alias into another context, whose ids mean other schemas to readers";
            return Err(Problem::invalid(format!("{}: subject {subject:?} {why}", place()))
                .hint("nothing was written; name the schema by its \"guid\""));
        }
        self.schemas.insert(lookup.clone(), schema.clone());
        Ok(schema)
    }
}
