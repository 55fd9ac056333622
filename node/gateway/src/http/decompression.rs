//! Bounds the memory and the time for decompressing stored batches.
//!
//! A read is first tried with a small limit. One that meets a larger batch waits for the gateway's one turn for those,
//! and is repeated off the runtime's workers, with `http.max.decompressed.bytes`.

use super::problem::Problem;
use crate::config::GatewayConfig;
use axum::http::StatusCode;
use std::sync::Arc;
use std::time::Duration;
use strandline_client::{Client, Error, ErrorKind, ReadLimits};
use strandline_limits::aside;
use tokio::sync::{OnceCell, OwnedSemaphorePermit, Semaphore};

/// The small limit is the large one divided by this.
const SMALL_DIVISOR: usize = 16;
/// Large batches that all group consumers together may keep between their polls.
const KEPT_BATCHES: usize = 2;
const ADVICE: &str = "the record is intact; read it with `strandline consume`, the SDK or a Kafka client, or raise \
    http.max.decompressed.bytes";

/// The limits of one gateway.
#[derive(Clone, Debug)]
pub(crate) struct Decompression {
    pub(crate) limits: ReadLimits,
    turn: Arc<Semaphore>,
    patience: Duration,
}

impl Decompression {
    pub(crate) fn new(config: &GatewayConfig) -> Self {
        let limits = ReadLimits {
            batch_bytes: config.max_decompressed_bytes,
            read_bytes: config.max_decompressed_bytes / SMALL_DIVISOR,
            large_batches: Arc::new(Semaphore::new(KEPT_BATCHES)),
        };
        Decompression { limits, turn: Arc::new(Semaphore::new(1)), patience: config.request_timeout }
    }

    /// Begins the reads of one request. Drop the result after their records.
    pub(crate) fn reader(&self, client: &Client) -> Reader {
        Reader { client: client.clone(), shared: self.clone(), turn: OnceCell::new() }
    }
}

/// The reads of one request. It keeps the turn once it has needed it.
pub(crate) struct Reader {
    client: Client,
    shared: Decompression,
    turn: OnceCell<OwnedSemaphorePermit>,
}

impl Reader {
    /// Calls `read` once or twice, and returns its last result.
    ///
    /// # Errors
    /// 429 if other requests keep the turn for too long.
    pub(crate) async fn read<T, F>(&self, read: impl Fn(Client) -> F) -> Result<Result<T, Error>, Problem>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let Decompression { limits, turn, patience } = &self.shared;
        if !self.turn.initialized() {
            let small = ReadLimits { batch_bytes: limits.read_bytes, ..limits.clone() };
            match read(self.client.with_read_limits(small)).await {
                Err(error) if *error.kind() == ErrorKind::RecordTooLarge => {}
                result => return Ok(result),
            }
            let taking = self.turn.get_or_try_init(|| turn.clone().acquire_owned());
            if tokio::time::timeout(*patience, taking).await.is_err() {
                let detail = "too many requests wait to decompress large batches";
                return Err(Problem::new(StatusCode::TOO_MANY_REQUESTS, "too-many-bytes-in-flight", detail)
                    .hint("try again in a moment, or use another gateway")
                    .retry_after(Duration::from_secs(1)));
            }
            aside::begin().await;
        }
        Ok(read(self.client.with_read_limits(limits.clone())).await)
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
