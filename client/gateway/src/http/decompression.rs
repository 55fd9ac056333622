//! Bounds the memory and the time for decompressing stored batches.
//!
//! [`ReadLimits`] decodes a large batch in parts, off the runtime's workers, and lets large records share
//! `http.max.decompressed.bytes`. A read that finds no free memory holds none, and this module repeats it.

use super::problem::Problem;
use crate::config::GatewayConfig;
use crate::reporter::{Reporter, without_owner};
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, ConsumerRecord, Error, ErrorKind, ReadLimits, Reason};
use strandline_limits::{Budget, Limit, offload};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

/// Interval between the repeated reads of all requests together.
const PAUSE: Duration = Duration::from_millis(40);
/// A read that waits so long disconnects the clients that have stopped reading.
const LONG_WAIT: Duration = Duration::from_secs(2);
/// A record with more memory is neither copied nor encoded on a worker.
pub(super) const LARGE_RECORD_BYTES: u64 = 2 << 20;
/// Memory of a record besides its bytes.
pub(super) const RECORD_OVERHEAD: u64 = size_of::<ConsumerRecord>() as u64;
const ADVICE: &str = "the record is intact; read it with `strandline consume`, the SDK or a Kafka client, or raise \
    http.max.decompressed.bytes";

/// The limits of one gateway.
#[derive(Clone, Debug)]
pub(crate) struct Decompression {
    pub(crate) limits: ReadLimits,
    /// The queue of the reads that are repeated.
    turn: Arc<Semaphore>,
    max_wait: Duration,
    /// A response keeps its large records until its client has read them.
    responses: Budget,
    reporter: Reporter,
}

impl Decompression {
    pub(crate) fn new(config: &GatewayConfig, responses: Budget, reporter: Reporter) -> Self {
        let limits = ReadLimits::new(config.max_decompressed_bytes, offload::block);
        Decompression {
            limits,
            turn: Arc::new(Semaphore::new(1)),
            max_wait: config.request_timeout,
            responses,
            reporter,
        }
    }

    /// Begins the reads of one request.
    pub(crate) fn reader(&self, client: &Client) -> Reader {
        Reader { client: client.clone(), shared: self.clone() }
    }
}

/// The reads of one request.
pub(crate) struct Reader {
    client: Client,
    shared: Decompression,
}

impl Reader {
    /// Also takes the memory for a copy of each large record.
    pub(crate) fn with_copy(mut self) -> Reader {
        self.shared.limits = self.shared.limits.with_copy();
        self
    }

    /// Calls `read` until it finds room or the request's time is over, and returns its last result.
    pub(crate) async fn read<T, F>(&self, read: impl Fn(Client) -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let Decompression { limits, turn, max_wait, responses, reporter } = &self.shared;
        let mut waits_since: Option<Instant> = None;
        loop {
            let error = match read(self.client.with_read_limits(limits.clone())).await {
                Err(error) if is_busy(&error) => error,
                result => {
                    if let Some(since) = waits_since {
                        reporter.waited(since.elapsed(), || without_owner(Limit::HttpDecompression));
                    }
                    return result;
                }
            };
            let pause = async {
                let _turn = turn.acquire().await;
                sleep(PAUSE).await;
            };
            let since = *waits_since.get_or_insert_with(Instant::now);
            if since.elapsed() >= LONG_WAIT {
                responses.reclaim();
            }
            if timeout_at(since + *max_wait, pause).await.is_err() {
                reporter.refused(|| without_owner(Limit::HttpDecompression));
                return Err(error);
            }
        }
    }
}

/// Whether a read has failed only because others hold the memory.
pub(super) fn is_busy(error: &Error) -> bool {
    error.reason() == Some(Reason::ReadMemoryInUse)
}

/// Approximate memory of a record, in bytes.
pub(super) fn weight(record: &ConsumerRecord) -> u64 {
    let length = |bytes: &Option<bytes::Bytes>| bytes.as_ref().map_or(0, bytes::Bytes::len);
    let headers =
        record.headers.iter().map(|header| size_of_val(header) + header.key.len() + length(&header.value));
    (length(&record.key) + length(&record.value) + headers.sum::<usize>()) as u64 + RECORD_OVERHEAD
}

/// Offloads the rest of the request if one of its records is large.
pub(super) async fn offload_if_large(records: &[ConsumerRecord]) {
    if records.iter().any(|record| weight(record) > LARGE_RECORD_BYTES) {
        offload::begin().await;
    }
}

/// Converts the error of a read.
pub(crate) fn problem(error: Error) -> Problem {
    match error.kind() {
        ErrorKind::RecordTooLarge => Problem::from(error).hint(ADVICE),
        _ => error.into(),
    }
}

/// Describes the error of a read in one sentence.
pub(crate) fn describe(error: &Error) -> String {
    match error.kind() {
        ErrorKind::RecordTooLarge => format!("{}; {ADVICE}", error.message()),
        _ => error.message().to_owned(),
    }
}
