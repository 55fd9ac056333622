//! Single reads: some records of one partition, without a consumer.
//!
//! This is for programs such as gateways and record browsers, which serve separate requests for a log and
//! keep no position between them. A [`Consumer`](crate::Consumer) fetches ahead and is much faster at reading
//! continuously.

use crate::call::{CallResponse, Effect, Via};
use crate::client::Client;
use crate::connection::Wire;
use crate::deadline;
use crate::decoding::{DecodeError, Decoding, decompressed_bytes, verify};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::isolation::{AbortedTransactions, readable_end};
use crate::types::{ConsumerRecord, OffsetSpec, TopicPartition, bounded, id_bytes, millis};
use futures::StreamExt;
use futures::future::BoxFuture;
use std::time::Duration;
use strandline_record::{BatchError, SharedBatchIter};
use strandline_wire::v1;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Time that a broker gets to end the stream of a read after its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// Limits for [`Client::read`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReadOptions {
    /// Maximum number of records. Default: 500.
    pub max_records: usize,
    /// Approximate maximum number of bytes to fetch. A single batch may exceed it. Default: 1 MiB.
    pub max_bytes: u32,
    /// Maximum wait while there are no records. Default: zero.
    pub max_wait: Duration,
}

impl Default for ReadOptions {
    fn default() -> Self {
        ReadOptions { max_records: 500, max_bytes: 1 << 20, max_wait: Duration::ZERO }
    }
}

/// The result of [`Client::read`]: consecutive records of one partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Page {
    /// Records in the order of their offsets; empty if none arrived in time.
    pub records: Vec<ConsumerRecord>,
    /// Offset for the next read. It is past the last record, and past offsets without one (markers of
    /// transactions, aborted records, records that compaction removed).
    pub next_offset: i64,
    /// Offset up to which the partition could be read: the stable end or the high watermark, by the
    /// [isolation](Client::with_isolation). If `next_offset` has reached it, everything was read.
    pub high_watermark: i64,
    /// First offset in the log.
    pub log_start_offset: i64,
}

impl CallResponse for v1::FetchResponse {
    /// Requests name one partition. An offset outside of the log is not an error of the call, because the
    /// response has the log's bounds.
    fn error(&self) -> Option<&v1::Error> {
        let error = self.partitions.first()?.error.as_ref();
        error.filter(|error| error.code != ErrorCode::OffsetOutOfRange as i32)
    }
}

impl Client {
    /// Reads some records of a partition. They are on every in-sync replica and, unless the
    /// [isolation](Self::with_isolation) was changed, belong to no open or aborted transaction.
    ///
    /// This suits programs that read now and then and keep no position. To read continuously, use a
    /// [`Consumer`](crate::Consumer), which fetches ahead.
    ///
    /// # Errors
    /// * [`ErrorKind::OffsetOutOfRange`]: the offset is not in the log; the error has the log's bounds. A read from
    ///   [`OffsetSpec::Earliest`] or a timestamp follows a log start that moves meanwhile.
    /// * [`ErrorKind::Corrupt`]: a batch is damaged.
    /// * `UNKNOWN_TOPIC_OR_PARTITION`: the topic does not exist.
    /// * [`ErrorKind::Invalid`]: the topic has no such partition.
    /// * The last error, if the leader does not respond within the client's operation time-out.
    pub async fn read(
        &self,
        partition: &TopicPartition,
        from: OffsetSpec,
        options: ReadOptions,
    ) -> Result<Page> {
        let end = Instant::now() + bounded(options.max_wait);
        let timeout = self.inner.options.operation_timeout;
        let mut offset = self.inner.operation(self.offset_or_end(partition, from)).await?;
        loop {
            // The broker must respond before the client's own time-out.
            let left = end.saturating_duration_since(Instant::now());
            let wait = left.min(self.inner.options.request_timeout / 2);
            let fetch = self.fetch_batches(partition, offset, options.max_bytes, wait);
            let result = deadline::until(end + timeout, fetch).await?;
            // A producer may add aborted records as fast as they are skipped, and records may be deleted as fast. The last
            // fetch needs time, too.
            let is_late = Instant::now().saturating_duration_since(end) >= timeout / 2;
            if result.error.is_some() && from.begins_at_log_start(offset, result.log_start_offset) && !is_late
            {
                offset = result.log_start_offset;
                continue;
            }
            let page = page(partition, offset, options, result, &self.decoding)?;
            let progress = page.next_offset > offset;
            offset = page.next_offset;
            let is_over = wait == left && !progress || is_late;
            if !page.records.is_empty() || is_over || options.max_records == 0 {
                return Ok(page);
            }
        }
    }

    /// Fetches batches of one partition from its leader. An offset outside of the log is an error in the
    /// result.
    pub(crate) fn fetch_batches<'a>(
        &'a self,
        tp: &'a TopicPartition,
        offset: i64,
        max_bytes: u32,
        wait: Duration,
    ) -> BoxFuture<'a, Result<v1::FetchPartitionResult>> {
        Box::pin(async move {
            let response = self
                .inner
                .call(
                    format!("read {tp} from offset {offset}"),
                    Via::Leader(&tp.topic, tp.partition),
                    Effect::ReadOnly,
                    |wire, leader_epoch| {
                        let topic = self.inner.metadata.lock().topic(&tp.topic);
                        let request = v1::FetchRequest {
                            request_id: 0,
                            max_wait_ms: millis(wait),
                            min_bytes: 1,
                            max_bytes,
                            partitions: vec![v1::FetchPartition {
                                topic_id: topic.map(|t| id_bytes(t.id)).unwrap_or_default(),
                                partition: tp.partition,
                                leader_epoch,
                                offset,
                                last_fetched_epoch: -1,
                                max_bytes,
                            }],
                            isolation: self.isolation.wire(),
                        };
                        Box::pin(fetch_in_task(wire, request))
                    },
                )
                .await?;
            response.partitions.into_iter().next().ok_or_else(|| {
                Error::protocol(format!("the leader of {tp} left the partition out of its response"))
            })
        })
    }
}

/// Sends one fetch. A task receives the response, because unread responses would use up the flow-control window of the
/// connection while their callers are not polled. Dropping the future withdraws the request.
async fn fetch_in_task(
    mut wire: Wire,
    request: v1::FetchRequest,
) -> Result<tonic::Response<v1::FetchResponse>, tonic::Status> {
    let (mut respond, response) = oneshot::channel();
    tokio::spawn(async move {
        // The stream of requests must stay open until the response has arrived, and must end then or when the call is
        // dropped: a connection has a limited number of streams.
        let (open, closed) = oneshot::channel::<()>();
        let requests = futures::stream::once(std::future::ready(request));
        let requests = requests.chain(futures::stream::pending()).take_until(closed);
        let exchange = async {
            let mut responses = wire.fetch(requests).await?.into_inner();
            let first = responses.message().await?;
            Ok::<_, tonic::Status>((first, responses))
        };
        let exchanged = tokio::select! {
            biased;
            () = respond.closed() => return,
            exchanged = exchange => exchanged,
        };
        drop(open);
        match exchanged {
            Err(status) => drop(respond.send(Err(status))),
            Ok((first, mut responses)) => {
                drop(respond.send(Ok(first)));
                // Lets the broker end its half, so that the stream is not reset.
                let _ = tokio::time::timeout(CLOSE_TIMEOUT, responses.message()).await;
            }
        }
    });
    let first = response.await.unwrap_or(Ok(None))?;
    first
        .map(tonic::Response::new)
        .ok_or_else(|| tonic::Status::unavailable("the stream ended without a response"))
}

/// Returns the error of a fetch result, if it has one. All other errors than an offset outside of the log
/// were returned by the call already.
pub(crate) fn out_of_range(
    tp: &TopicPartition,
    offset: i64,
    result: &v1::FetchPartitionResult,
) -> Option<Error> {
    result.error.as_ref()?;
    let log_start_offset = result.log_start_offset;
    let high_watermark = result.high_watermark;
    let kind = ErrorKind::OffsetOutOfRange {
        partition: tp.clone(),
        position: offset,
        log_start_offset,
        high_watermark,
    };
    Some(Error::new(
        kind,
        format!(
            "offset {offset} is not in the log of {tp}, which starts at {log_start_offset} and ends before {high_watermark}"
        ),
    ))
}

/// Decodes the response to a fetch.
pub(crate) fn page(
    tp: &TopicPartition,
    offset: i64,
    options: ReadOptions,
    result: v1::FetchPartitionResult,
    decoding: &Decoding,
) -> Result<Page> {
    if let Some(error) = out_of_range(tp, offset, &result) {
        return Err(error);
    }
    let mut page = Page {
        records: Vec::new(),
        next_offset: offset,
        high_watermark: readable_end(&result),
        log_start_offset: result.log_start_offset,
    };
    let aborted = AbortedTransactions::new(result.aborted);
    let mut room = decoding.room();
    for batch in SharedBatchIter::new(result.batches) {
        let (header, bytes) = batch.map_err(|error| damaged(tp, page.next_offset, &error))?;
        if aborted.hides(&header) || header.next_offset().get() <= page.next_offset {
            verify(&bytes).map_err(|error| damaged(tp, page.next_offset, &error))?;
            page.next_offset = page.next_offset.max(header.next_offset().get());
            continue;
        }
        let decoded = match decoding.decode(bytes, page.next_offset, page.records.is_empty()) {
            Ok(decoded) => decoded,
            // The next read begins with this batch.
            Err(DecodeError::Busy | DecodeError::TooLarge { .. }) if !page.records.is_empty() => break,
            Err(why) => return Err(why.into_error(tp, page.next_offset)),
        };
        for record in decoded.iter() {
            let record = record.map_err(|error| damaged(tp, page.next_offset, &error))?;
            if record.offset.get() < page.next_offset {
                continue;
            }
            if page.records.len() >= options.max_records || room == 0 {
                return Ok(page);
            }
            room = room.saturating_sub(size_of_val(&*record.headers));
            page.next_offset = record.offset.get() + 1;
            page.records.push(ConsumerRecord::new(tp, header.leader_epoch().get(), record));
        }
        page.next_offset = decoded.header().next_offset().get();
        room = room.saturating_sub(decompressed_bytes(&decoded));
        if room == 0 || page.next_offset < header.next_offset().get() {
            break;
        }
    }
    Ok(page)
}

pub(crate) fn damaged(tp: &TopicPartition, offset: i64, error: &BatchError) -> Error {
    if matches!(error, BatchError::CodecUnavailable { .. }) {
        return Error::invalid(format!("cannot read {tp} at offset {offset}: {error}"));
    }
    let message = format!("the batch of {tp} at offset {offset} is damaged: {error}; continue after it");
    Error::new(ErrorKind::Corrupt(tp.clone()), message)
}

#[cfg(test)]
mod tests;
