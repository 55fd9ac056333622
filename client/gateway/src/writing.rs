//! Writes the records of one request, in batches that it shares with other requests if it can.
//!
//! A node refuses a batch as a whole, so another caller's invalid record may be the reason. Refused records are
//! therefore sent once more, by a producer that serves only their request. The records of each topic are written
//! apart, so that a topic that does not respond holds up no producer of another.
//!
//! Invariants
//! - Records are sent again only if they were certainly not written, so none is stored twice.
//! - In a shared producer, a request's records for one partition are in one batch. So none of them is stored before an
//!   earlier one is sent again. A request that is too large for that gets its own producer at once.
//! - A request is admitted for as long as a producer holds its records, also if its client has gone.

use crate::app::{App, AppState};
use crate::http::admission::Permit;
use crate::http::problem::Problem;
use axum::http::StatusCode;
use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use strandline_client::{Delivery, Error, ErrorCode, Producer, Record};
use strandline_operations::RecordDraft;

/// The reason why a record was not acknowledged.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// The error of the SDK, which tells whether the record may have been written.
    Cluster(Error),
    /// It needed a producer of its own, and none became free. It was not written.
    NoProducer(Problem),
}

/// The outcome of one record.
pub(crate) type WriteResult = Result<Delivery, WriteFailure>;

/// Time by which a request may outlast its timeout, so that the producers can report their own first.
const TIMEOUT_GRACE: Duration = Duration::from_secs(1);

/// Writes records, and returns their outcomes in the same order. The write continues if this is cancelled.
///
/// # Errors
/// 503 if no producer becomes free in time. Nothing was written then. 504 if the waits for producers and for the
/// cluster together exceed the request's timeout.
pub(crate) async fn write(
    app: &AppState,
    permit: Permit,
    drafts: Vec<RecordDraft>,
) -> Result<Vec<WriteResult>, Problem> {
    let timeout = app.config.request_timeout + TIMEOUT_GRACE;
    let app = app.clone();
    let work = async move { write_drafts(&app, permit, drafts).await };
    let Ok(written) = tokio::time::timeout(timeout, SpawnOnDrop(Some(Box::pin(work)))).await else {
        return Err(too_late());
    };
    let has_no_producer = |written: &WriteResult| matches!(written, Err(WriteFailure::NoProducer(_)));
    match written.first() {
        Some(Err(WriteFailure::NoProducer(problem))) if written.iter().all(has_no_producer) => {
            Err(problem.clone())
        }
        _ => Ok(written),
    }
}

fn too_late() -> Problem {
    let detail = "the cluster did not acknowledge the records in time";
    Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", detail)
        .hint("they may still be written; check before you send them again")
        .may_have_happened(true)
}

/// The records of a request for one topic, with their positions in the request.
#[derive(Default)]
struct TopicRecords {
    indexes: Vec<usize>,
    records: Vec<Record>,
}

async fn write_drafts(app: &App, mut permit: Permit, drafts: Vec<RecordDraft>) -> Vec<WriteResult> {
    let mut by_topic: BTreeMap<Arc<str>, TopicRecords> = BTreeMap::new();
    for (index, draft) in drafts.into_iter().enumerate() {
        let of_topic = by_topic.entry(draft.topic.clone()).or_default();
        of_topic.indexes.push(index);
        of_topic.records.push(draft.into());
    }
    let writes = by_topic.into_iter().map(|(topic, TopicRecords { indexes, records })| async move {
        let results = write_topic(app, &topic, records).await;
        (topic, indexes.into_iter().zip(results))
    });
    let mut writes: FuturesUnordered<_> = writes.collect();
    let mut written: Vec<(usize, WriteResult)> = Vec::new();
    while let Some((topic, results)) = writes.next().await {
        written.extend(results);
        if !writes.is_empty() {
            permit.finish_topic(&topic);
        }
    }
    written.sort_by_key(|(index, _)| *index);
    written.into_iter().map(|(_, result)| result).collect()
}

async fn write_topic(app: &App, topic: &Arc<str>, records: Vec<Record>) -> Vec<WriteResult> {
    let producer = match app.shared_producers.of(topic) {
        Ok(producer) => producer,
        Err(error) => return without_producer(&error.into(), records.len()),
    };
    let Some(handles) = producer.try_send_together(&records) else {
        return write_alone(app, topic, records).await;
    };
    let mut written = Vec::with_capacity(handles.len());
    let mut refused = TopicRecords::default();
    for (index, (handle, record)) in handles.into_iter().zip(records).enumerate() {
        let result = handle.await;
        if result.as_ref().is_err_and(may_concern_another_record) {
            refused.indexes.push(index);
            refused.records.push(record);
        }
        written.push(result.map_err(WriteFailure::Cluster));
    }
    if !refused.records.is_empty() {
        let again = write_alone(app, topic, refused.records).await;
        for (index, result) in refused.indexes.into_iter().zip(again) {
            written[index] = result;
        }
    }
    written
}

/// Whether a batch was certainly not written, for a reason that one of its records can cause. A large record shares a
/// batch only while the gateway has not seen a lower `max.message.bytes` yet.
fn may_concern_another_record(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::InvalidRecord | ErrorCode::RecordTooLarge))
        && !error.may_have_happened()
}

async fn write_alone(app: &App, topic: &Arc<str>, records: Vec<Record>) -> Vec<WriteResult> {
    let count = records.len();
    let lent =
        app.private_producers.lend([topic.clone()].into(), |producer| send_all(producer, records)).await;
    lent.unwrap_or_else(|problem| without_producer(&problem, count))
}

fn without_producer(problem: &Problem, records: usize) -> Vec<WriteResult> {
    (0..records).map(|_| Err(WriteFailure::NoProducer(problem.clone()))).collect()
}

/// Sends all records, and then waits for all of them.
async fn send_all(producer: Producer, records: Vec<Record>) -> Vec<WriteResult> {
    let mut sent = Vec::with_capacity(records.len());
    for record in records {
        sent.push(producer.send(record).await);
    }
    let mut written = Vec::with_capacity(sent.len());
    for handle in sent {
        let result = match handle {
            Ok(handle) => handle.await,
            Err(error) => Err(error),
        };
        written.push(result.map_err(WriteFailure::Cluster));
    }
    written
}

/// A future that continues as a task if it is dropped. That is cheaper than a task for each request.
struct SpawnOnDrop<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Future for SpawnOnDrop<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        // Work that ends or panics is not put back, and so is not continued.
        let mut work = self.0.take().expect("a future is not polled after its end");
        let polled = work.as_mut().poll(cx);
        if polled.is_pending() {
            self.0 = Some(work);
        }
        polled
    }
}

impl<T: Send + 'static> Drop for SpawnOnDrop<T> {
    fn drop(&mut self) {
        if let Some(work) = self.0.take()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            runtime.spawn(work);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::admission::Class;
    use futures::FutureExt;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn a_write_whose_client_has_gone_stays_admitted_until_its_records_have_results() {
        let app = App::without_cluster();
        let (parts, ()) = axum::http::Request::new(()).into_parts();
        let permit = app.admission.admit(&parts, Class::Write, 100).unwrap();
        let cancelled = write(&app, permit, vec![RecordDraft::to("t").value("x")]).now_or_never();
        assert!(cancelled.is_none());
        assert_eq!(app.admission.in_use().bytes, 100);
        sleep(2 * app.config.request_timeout).await;
        assert_eq!(app.admission.in_use().bytes, 0);
    }
}
