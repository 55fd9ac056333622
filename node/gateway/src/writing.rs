//! Writes the records of one request, in batches that it shares with other requests if it can.
//!
//! A node refuses a batch as a whole, so another caller's invalid record may be the reason. Refused records are
//! therefore sent once more, by a producer that serves only their request.
//!
//! Invariants
//! - Records are sent again only if they were certainly not written, so none is stored twice.
//! - In a shared producer, a request's records for one partition are in one batch. So none of them is stored before an
//!   earlier one is sent again. A request that is too large for that gets its own producer at once.
//! - A request is admitted for as long as a producer holds its records, also if its client has gone.

use crate::app::{App, AppState};
use crate::draft::Draft;
use crate::http::admission::Permit;
use crate::http::problem::Problem;
use crate::lanes::Topics;
use futures::future::BoxFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use strandline_client::{Delivery, Error, ErrorCode, Producer, Record};

/// The reason why a record was not acknowledged.
#[derive(Debug)]
pub(crate) enum WriteFailure {
    /// The error of the SDK, which tells whether the record may have been written.
    Cluster(Error),
    /// Its shared batch was refused, and no producer became free to send it again. It was not written.
    NoProducer(Problem),
}

/// The outcome of one record.
pub(crate) type Written = Result<Delivery, WriteFailure>;

/// Returns the name under which writes to these topics are counted: the names with commas between them.
pub(crate) fn destination_of(topics: &Topics) -> Arc<str> {
    match topics.first() {
        Some(topic) if topics.len() == 1 => topic.clone(),
        _ => topics.iter().map(|topic| &**topic).collect::<Vec<_>>().join(",").into(),
    }
}

/// Writes records to `topics`, and returns their outcomes in the same order. The write continues if this is cancelled.
///
/// # Errors
/// 503 if no producer becomes free in time. Nothing was written then.
pub(crate) async fn write(
    app: &AppState,
    permit: Permit,
    topics: Topics,
    drafts: impl IntoIterator<Item = Draft>,
) -> Result<Vec<Written>, Problem> {
    let app = app.clone();
    let records: Vec<Record> = drafts.into_iter().map(Record::from).collect();
    let work = async move {
        let written = write_records(&app, topics, records).await;
        drop(permit);
        written
    };
    Uncancellable(Some(Box::pin(work))).await
}

async fn write_records(app: &App, topics: Topics, records: Vec<Record>) -> Result<Vec<Written>, Problem> {
    let producer = app.shared_producers.of(&destination_of(&topics))?;
    let Some(handles) = producer.try_send_together(&records) else {
        return write_alone(app, topics, records).await;
    };
    let mut written = Vec::with_capacity(handles.len());
    let mut refused_indexes = Vec::new();
    let mut refused_records = Vec::new();
    for (index, (handle, record)) in handles.into_iter().zip(records).enumerate() {
        let result = handle.await;
        if result.as_ref().is_err_and(may_concern_another_record) {
            refused_indexes.push(index);
            refused_records.push(record);
        }
        written.push(result.map_err(WriteFailure::Cluster));
    }
    if refused_records.is_empty() {
        return Ok(written);
    }

    match write_alone(app, topics, refused_records).await {
        Ok(again) => {
            for (index, result) in refused_indexes.into_iter().zip(again) {
                written[index] = result;
            }
        }
        Err(problem) if refused_indexes.len() == written.len() => return Err(problem),
        Err(problem) => {
            for index in refused_indexes {
                written[index] = Err(WriteFailure::NoProducer(problem.clone()));
            }
        }
    }
    Ok(written)
}

/// Whether a batch was certainly not written, for a reason that one of its records can cause. A large record shares a
/// batch only while the gateway has not seen a lower `max.message.bytes` yet.
fn may_concern_another_record(error: &Error) -> bool {
    matches!(error.code(), Some(ErrorCode::InvalidRecord | ErrorCode::RecordTooLarge))
        && !error.may_have_happened()
}

async fn write_alone(app: &App, topics: Topics, records: Vec<Record>) -> Result<Vec<Written>, Problem> {
    app.private_producers.lend(topics, |producer| send_all(producer, records)).await
}

/// Sends all records, and then waits for all of them.
async fn send_all(producer: Producer, records: Vec<Record>) -> Vec<Written> {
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
struct Uncancellable<T: Send + 'static>(Option<BoxFuture<'static, T>>);

impl<T: Send + 'static> Future for Uncancellable<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let work = self.0.as_mut().expect("a future is not polled after its end");
        let output = ready!(work.as_mut().poll(cx));
        self.0 = None;
        Poll::Ready(output)
    }
}

impl<T: Send + 'static> Drop for Uncancellable<T> {
    fn drop(&mut self) {
        if let Some(work) = self.0.take()
            && !std::thread::panicking()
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
        let cancelled = write(&app, permit, ["t".into()].into(), [Draft::to("t").value("x")]).now_or_never();
        assert!(cancelled.is_none());
        assert_eq!(app.admission.in_use().bytes, 100);
        sleep(2 * app.config.request_timeout).await;
        assert_eq!(app.admission.in_use().bytes, 0);
    }
}
