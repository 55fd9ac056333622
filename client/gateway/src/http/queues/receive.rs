//! `POST /v1/queues/{topic}/{group}/receive`: locks records, and returns them with their receipts.

use super::{MAX_RECORDS, QueueName};
use crate::app::{App, AppState};
use crate::http::consume::{at_most, page_bytes, wait};
use crate::http::decompression;
use crate::http::document::RecordDocument;
use crate::http::extract::{PathParams, QueryParams, ReadRequest};
use crate::http::problem::Problem;
use crate::http::records_body::{EncodedJson, json, records_response};
use crate::http::typed::Decoder;
use axum::body::{Body, to_bytes};
use axum::extract::State;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use strandline_client::queue::{LockedRecord, Outcome, ReceiveOptions};
use strandline_client::{Client, ConsumerRecord};
use strandline_limits::Position;
use tokio::time::{Instant, timeout, timeout_at};
use utoipa::{IntoParams, ToSchema};

/// Time for records that were given back to become available again.
const RETURN_WAIT: Duration = Duration::from_millis(250);

#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub(super) struct ReceiveParams {
    /// Maximum number of events to return; 1 by default. Their locks all begin now.
    #[param(minimum = 1, maximum = 1000)]
    max: Option<usize>,
    /// Milliseconds to wait for an event if none is available; 0 by default.
    #[param(maximum = 30000)]
    wait_ms: Option<u64>,
    /// Milliseconds until the locks expire; the group's `share.record.lock.duration.ms` by default.
    #[param(minimum = 1000, maximum = 43200000)]
    lock_ms: Option<u32>,
    /// Returns keys and values that name a schema of the registry as JSON.
    #[serde(default)]
    decode: bool,
}

#[derive(Serialize, ToSchema)]
struct LockedEvents<'a> {
    /// Events as from `/consume`, with `topic`, `partition`, `receipt`, `deliveryCount` and `lockMs`.
    events: Vec<LockedEvent<'a>>,
}

#[derive(Serialize, ToSchema)]
#[serde(rename_all = "camelCase")]
struct LockedEvent<'a> {
    #[serde(flatten)]
    record: RecordDocument<'a>,
    /// Names this delivery in an acknowledgement.
    receipt: String,
    /// 1 for the first delivery.
    delivery_count: u32,
    /// Duration of the lock, from the delivery and from each renewal.
    lock_ms: u64,
}

/// Receive events from a work queue
///
/// Each event is locked for the caller. It is delivered again unless it is acknowledged before its lock
/// expires. A group that does not exist is created, and begins with the oldest record.
///
/// With `decode=true`, an event that cannot be decoded is delivered as it is stored, so that the worker can reject
/// it.
#[utoipa::path(
    post,
    path = "/v1/queues/{topic}/{group}/receive",
    tag = "queues",
    params(QueueName, ReceiveParams),
    responses((status = 200, description = "Locked events; none if the wait is over", body = LockedEvents))
)]
pub(super) async fn receive(
    State(app): State<AppState>,
    PathParams(queue): PathParams<QueueName>,
    QueryParams(params): QueryParams<ReceiveParams>,
    ReadRequest(permit): ReadRequest,
    body: Body,
) -> Result<Response, Problem> {
    refuse_parameters_in(body, app.config.request_timeout).await?;
    let max = at_most("max", params.max.unwrap_or(1), MAX_RECORDS)?;
    let wait = wait(params.wait_ms)?;
    queue.check(&app).await?;
    let memory = app.admission.reservation(&permit);
    let max_bytes = page_bytes(&app, &memory);
    let mut options = ReceiveOptions::default().max_records(max).max_bytes(max_bytes).max_wait(wait);
    if let Some(lock_ms) = params.lock_ms {
        options = options.lock(Duration::from_millis(lock_ms.into()));
    }
    let deadline = Instant::now() + wait + app.config.request_timeout;
    // As for `/consume`, the first attempt holds no memory. No lock runs while the request waits for some.
    let client = app.client();
    let mut taken = None;
    let body = loop {
        let reader = app.decompression.reader(&client);
        let name = &queue;
        let read =
            reader.read(move |client| async move { client.receive(&name.topic, &name.group, options).await });
        let records = read.await.map_err(decompression::problem)?;
        let mut unsent = UnsentRecords { client: &client, queue: &queue, records };
        let (count, body) = encode(&app, &unsent.records, params.decode, max_bytes as usize).await?;
        if count == 0 {
            break body;
        }
        let bytes = body.len();
        let position = if bytes < max_bytes as usize { Position::Tail } else { Position::Behind };
        if taken.take().or_else(|| memory.try_take(bytes, position)).is_some_and(|part| part.keep(bytes)) {
            unsent.records.drain(..count);
            app.meters.read(count);
            break body;
        }
        drop((unsent, body));
        options = options.max_records(count).max_wait(RETURN_WAIT);
        let part = timeout_at(deadline, memory.take(bytes, position)).await.ok();
        taken = Some(part.filter(|_| Instant::now() < deadline).ok_or_else(|| app.admission.no_memory())?);
    };
    drop(taken);
    Ok(records_response(body, memory, permit))
}

/// Refuses a body other than `{}`. Ignoring it could give a worker a shorter lock than it has asked for.
async fn refuse_parameters_in(body: Body, within: Duration) -> Result<(), Problem> {
    match timeout(within, to_bytes(body, 4096)).await {
        Ok(Ok(body)) if matches!(body.trim_ascii(), b"" | b"{}") => Ok(()),
        _ => Err(Problem::invalid("this request takes no body")
            .hint("put the parameters into the query, as in ?max=10&wait_ms=5000&lock_ms=60000")),
    }
}

/// Encodes the first records that fit into a response, at least one, and returns their number too.
async fn encode(
    app: &App,
    records: &[LockedRecord],
    decode: bool,
    max_bytes: usize,
) -> Result<(usize, EncodedJson), Problem> {
    let mut decoder = decode.then(|| Decoder::new(app));
    let mut fitting = Vec::new();
    let mut bytes = 0;
    for locked in records {
        // The leader has counted compressed bytes.
        if bytes >= max_bytes || decoder.as_ref().is_some_and(Decoder::is_full) {
            break;
        }
        bytes += size(&locked.record);
        decompression::offload_if_large(std::slice::from_ref(&locked.record)).await;
        let decoded = match &mut decoder {
            Some(decoder) => Some(decoder.record(&locked.record).await?),
            None => None,
        };
        fitting.push((locked, decoded));
    }
    let events = fitting.iter().map(|(locked, decoded)| LockedEvent {
        record: RecordDocument { record: &locked.record, decoded: decoded.as_ref(), place: true },
        receipt: locked.receipt.to_string(),
        delivery_count: locked.deliveries,
        lock_ms: locked.lock.as_millis() as u64,
    });
    Ok((fitting.len(), json(&LockedEvents { events: events.collect() })))
}

fn size(record: &ConsumerRecord) -> usize {
    let length = |part: &Option<Bytes>| part.as_ref().map_or(0, Bytes::len);
    let headers = record.headers.iter().map(|header| header.key.len() + length(&header.value));
    length(&record.key) + length(&record.value) + headers.sum::<usize>()
}

/// Locked records that are in no response. Dropping them gives them back, without counting a delivery.
struct UnsentRecords<'a> {
    client: &'a Client,
    queue: &'a QueueName,
    records: Vec<LockedRecord>,
}

impl Drop for UnsentRecords<'_> {
    fn drop(&mut self) {
        if !self.records.is_empty()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let outcomes = self.records.drain(..).map(|locked| (locked.receipt, Outcome::Return)).collect();
            let client = self.client.clone();
            let queue = self.queue.clone();
            // If this fails, the locks expire.
            runtime.spawn(async move { client.acknowledge(&queue.topic, &queue.group, outcomes).await });
        }
    }
}
