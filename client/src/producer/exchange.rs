//! Requests and responses of the Produce stream, and what a response means for a batch.
//!
//! Known limitation: when the outcome of a record stays unknown for good, the batches after it in that partition are
//! reported as unknown too (`ended_unacknowledged`). Sending them again under their old numbers could settle them,
//! since a leader that calls them out of order has none of them.

use super::accumulator::Slot;
use super::call;
use super::delivery::BatchReceipt;
use super::window::{Outcome, Ticket, Verdict};
use crate::connection::Connection;
use crate::error::{Error, ErrorCode, ErrorKind};
use crate::stream::Kind;
use crate::types::{TopicId, id_from};
use futures::future::BoxFuture;
use std::time::Duration;
use strandline_wire::produce::BATCH_BYTES_MAX;
use strandline_wire::v1;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

/// A batch in a request that was sent.
#[derive(Debug)]
pub(super) struct SentBatch {
    /// Number of the batch in its producer.
    pub(super) number: u64,
    pub(super) slot: Slot,
    pub(super) ticket: Ticket,
    pub(super) topic_id: TopicId,
    pub(super) partition: i32,
}

/// The Produce stream.
pub(super) struct Produce;

impl Kind for Produce {
    type Request = v1::ProduceRequest;
    type Response = v1::ProduceResponse;
    type Ticket = Vec<SentBatch>;

    fn open(
        connection: Connection,
        requests: ReceiverStream<v1::ProduceRequest>,
    ) -> BoxFuture<'static, Result<Response<Streaming<v1::ProduceResponse>>, Status>> {
        Box::pin(call::open(connection.channel, requests))
    }

    fn request_id(request: &v1::ProduceRequest) -> u64 {
        request.request_id
    }

    fn response_id(response: &v1::ProduceResponse) -> u64 {
        response.request_id
    }

    fn partitions(batches: &Vec<SentBatch>) -> impl Iterator<Item = (TopicId, i32)> {
        batches.iter().map(|sent| (sent.topic_id, sent.partition))
    }

    fn throttled(response: &v1::ProduceResponse) -> Duration {
        Duration::from_millis(response.throttle_ms.into())
    }

    fn fits(sent_batches: &Vec<SentBatch>, response: &v1::ProduceResponse) -> bool {
        sent_batches.len() == response.partitions.len()
            && sent_batches.iter().zip(&response.partitions).all(|(sent, result)| {
                sent.partition == result.partition && id_from(&result.topic_id) == Some(sent.topic_id)
            })
    }
}

/// The error for a batch that is too large to be sent.
pub(super) fn too_large(bytes: usize) -> Error {
    Error::new(
        ErrorKind::RecordTooLarge,
        format!(
            "the record needs a batch of {bytes} bytes, and the largest that can be sent has {BATCH_BYTES_MAX}"
        ),
    )
}

/// The error for a batch that reached the delivery time-out. `last` is the last error on its way.
pub(super) fn expired(timeout: Duration, verdict: Verdict, last: Option<Error>) -> Error {
    let error = match verdict {
        Verdict::Indeterminate => {
            Error::indeterminate(format!("not acknowledged within {timeout:?}; the record may be in the log"))
        }
        _ => Error::timed_out(format!("not written within {timeout:?}; the record is not in the log")),
    };
    match last {
        Some(last) => error.caused_by(&last),
        None => error,
    }
}

/// The error for a batch that cannot be sent again, because its window got a new identity or its partition is
/// gone.
pub(super) fn ended_unacknowledged(verdict: Verdict, last: Option<Error>) -> Error {
    let error = match verdict {
        Verdict::Indeterminate => Error::indeterminate(
            "the outcome of an earlier attempt is unknown, and sending the batch again could write it twice; the record \
             may be in the log",
        ),
        _ => Error::timed_out("the record was not written"),
    };
    match last {
        Some(last) => error.caused_by(&last),
        None => error,
    }
}

/// The response to one attempt to send a batch.
pub(super) enum BatchResponse<'a> {
    /// The broker's result.
    Result(&'a v1::ProducePartitionResult),
    /// No response arrived, for this reason.
    Lost(&'a Error),
}

/// Index and first offset of each record whose key the log had already, ascending. Invalid and repeated
/// indexes are dropped.
fn key_duplicates(reported: &[v1::RepeatedRecord]) -> Box<[(u32, i64)]> {
    let entry = |record: &v1::RepeatedRecord| Some((u32::try_from(record.index).ok()?, record.first_offset));
    let mut duplicates: Vec<_> = reported.iter().filter_map(entry).collect();
    duplicates.sort_unstable();
    duplicates.dedup_by_key(|(index, _)| *index);
    duplicates.into()
}

/// Derives the outcome of the attempt from its response.
pub(super) fn interpret(response: &BatchResponse<'_>) -> (Outcome, Option<BatchReceipt>, Option<Error>) {
    let result = match response {
        BatchResponse::Lost(error) => return (Outcome::Unknown, None, Some((*error).clone())),
        BatchResponse::Result(result) => result,
    };
    let Some(error) = Error::from_wire(result.error.as_ref()) else {
        let receipt = BatchReceipt {
            base_offset: (result.base_offset >= 0).then_some(result.base_offset),
            log_append_time_ms: (result.log_append_time_ms >= 0).then_some(result.log_append_time_ms),
            retry_deduplicated: result.duplicate,
            key_duplicates: key_duplicates(&result.repeats),
        };
        return (Outcome::Appended, Some(receipt), None);
    };
    let code = error.code().expect("from a broker");
    let outcome = match code {
        // Appended by an earlier attempt, but the broker no longer remembers the offset.
        ErrorCode::DuplicateSequence => {
            let receipt = BatchReceipt { retry_deduplicated: true, ..BatchReceipt::default() };
            return (Outcome::Appended, Some(receipt), None);
        }
        ErrorCode::OutOfOrderSequence => Outcome::OutOfOrder,
        ErrorCode::UnknownProducerId | ErrorCode::ProducerFenced => Outcome::IdentityLost,
        _ if error.may_have_happened() => Outcome::Unknown,
        _ if error.is_retriable() => Outcome::NotAppended,
        _ => Outcome::Rejected,
    };
    (outcome, None, Some(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome(code: ErrorCode) -> Outcome {
        let error = Some(v1::Error { code: code as i32, ..Default::default() });
        interpret(&BatchResponse::Result(&v1::ProducePartitionResult { error, ..Default::default() })).0
    }

    #[test]
    fn a_response_that_leaves_the_outcome_open_is_never_taken_for_a_refusal() {
        for number in 1..=45 {
            let code = ErrorCode::try_from(number).unwrap();
            let open = crate::error::code_may_have_happened(code);
            assert_eq!(outcome(code) == Outcome::Unknown, open, "{code:?}");
        }
        assert_eq!(outcome(ErrorCode::NotLeader), Outcome::NotAppended);
        assert_eq!(outcome(ErrorCode::NotEnoughReplicas), Outcome::NotAppended);
        assert_eq!(outcome(ErrorCode::RecordTooLarge), Outcome::Rejected);
        assert_eq!(outcome(ErrorCode::OutOfOrderSequence), Outcome::OutOfOrder);
        assert_eq!(outcome(ErrorCode::UnknownProducerId), Outcome::IdentityLost);
    }

    #[test]
    fn a_duplicate_older_than_the_brokers_window_counts_as_appended_without_an_offset() {
        let error = Some(v1::Error { code: ErrorCode::DuplicateSequence as i32, ..Default::default() });
        let result = v1::ProducePartitionResult { error, ..Default::default() };
        let (outcome, receipt, error) = interpret(&BatchResponse::Result(&result));
        assert_eq!(outcome, Outcome::Appended);
        assert_eq!(receipt, Some(BatchReceipt { retry_deduplicated: true, ..BatchReceipt::default() }));
        assert!(error.is_none());
    }
}
