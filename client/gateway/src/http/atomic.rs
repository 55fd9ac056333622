//! `?atomic=true`: the records of a request are written in one transaction of the gateway.
//!
//! The caller needs the permission on the topics only. The transactional ids belong to the gateway.

use super::problem::Problem;
use super::produce::failed;
use crate::app::App;
use crate::extension::Rejections;
use crate::private_producers::topics_of;
use axum::http::StatusCode;
use std::time::Duration;
use strandline_client::{Delivery, Error, ErrorCode, Transaction};
use strandline_operations::RecordDraft;

/// Retry delay after a transaction that a temporary failure has aborted.
const SOON: Duration = Duration::from_secs(1);

/// Writes all records or none. Returns their positions once the transaction is committed.
pub(super) async fn write(
    app: &App,
    topic: &str,
    records: Vec<RecordDraft>,
    mut rejections: Rejections,
) -> Result<Vec<Delivery>, Problem> {
    if let Some((index, rejection)) = rejections.pop_first() {
        return Err(rejection.with("event", index).may_have_happened(false));
    }
    let written = app
        .transactional_producers
        .transact(&app.own_client, topics_of(&records), |transaction| commit(transaction, records));
    written.await?.map_err(|error| problem(app, topic, error))
}

async fn commit(transaction: Transaction, records: Vec<RecordDraft>) -> Result<Vec<Delivery>, Error> {
    let mut handles = Vec::with_capacity(records.len());
    for record in records {
        handles.push(transaction.send_with_handle(record.into()).await?);
    }
    transaction.commit().await?;
    // Each handle has its result by now.
    let mut written = Vec::with_capacity(handles.len());
    for handle in handles {
        written.push(handle.await?);
    }
    Ok(written)
}

fn problem(app: &App, topic: &str, error: Error) -> Problem {
    if error.may_have_happened() {
        let detail = format!("the commit got no response: {error}");
        return Problem::new(StatusCode::GATEWAY_TIMEOUT, "outcome-unknown", detail)
            .hint("either all events were written or none; check before you repeat the request")
            .may_have_happened(true);
    }
    let cause = error.abort_cause().unwrap_or(&error);
    let problem = failed(app, topic, cause.clone());
    // These would tell the caller of a doubt or a conflict, although the request can simply be repeated.
    let is_of_transaction = (cause.code() == Some(ErrorCode::Rejected) && !cause.is_copied_topic())
        || matches!(problem.status(), StatusCode::GATEWAY_TIMEOUT | StatusCode::INTERNAL_SERVER_ERROR);
    match is_of_transaction {
        true => Problem::new(StatusCode::SERVICE_UNAVAILABLE, "transaction-aborted", error.message())
            .hint("nothing was written; send the request again")
            .retry_after(SOON),
        false => problem.may_have_happened(false),
    }
}
