//! One request for records at one leader. It runs in a task, which gives back the records that nobody takes.

use super::source::{Source, stub};
use super::{LockedRecord, Outcome, Receipt, ReceiveOptions};
use crate::connection::Connection;
use crate::decoding::{DecodeError, decompressed_bytes};
use crate::error::{Error, ErrorCode, ErrorKind, Result};
use crate::read::damaged;
use crate::types::{ConsumerRecord, TopicId, TopicPartition, id_bytes, millis};
use futures::future::Shared;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use strandline_record::SharedBatchIter;
use strandline_wire::v1;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

/// Time for which records wait for a caller before they are given back.
const HOLD: Duration = Duration::from_millis(250);
/// Longest time for which a job that is too large stays locked, so that the jobs behind it are delivered.
const SET_ASIDE: Duration = Duration::from_secs(10);
/// Time that a broker gets to end the stream after its response.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// The partitions of a topic that one broker is asked for.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct Target {
    pub(super) topic_id: TopicId,
    pub(super) partitions: Vec<i32>,
}

/// A request in progress. Dropping it withdraws the request.
pub(super) struct Request {
    pub(super) target: Target,
    pub(super) began: Instant,
    /// Whether the broker waits for records.
    pub(super) waits: bool,
    pub(super) response: oneshot::Receiver<Response>,
    _wanted: oneshot::Sender<()>,
}

#[derive(Default)]
pub(super) struct Response {
    /// Shared with the task, which takes what is left.
    pub(super) records: Arc<Mutex<Vec<LockedRecord>>>,
    /// Whether the broker had records, also if none were asked for.
    pub(super) has_records: bool,
    pub(super) errors: Vec<(i32, Error)>,
}

crate::call::impl_call_response!(ReceiveResponse);

impl Request {
    pub(super) fn start(
        source: &Arc<Source>,
        address: Arc<str>,
        target: Target,
        options: ReceiveOptions,
    ) -> Self {
        let (respond, response) = oneshot::channel();
        let (_wanted, withdrawn) = oneshot::channel();
        source.spawn(run(source.clone(), address, target.clone(), options, respond, withdrawn.shared()));
        Request { target, began: Instant::now(), waits: !options.max_wait.is_zero(), response, _wanted }
    }
}

async fn run(
    source: Arc<Source>,
    address: Arc<str>,
    Target { topic_id, partitions }: Target,
    options: ReceiveOptions,
    respond: oneshot::Sender<Response>,
    withdrawn: Shared<oneshot::Receiver<()>>,
) {
    let request = v1::ReceiveRequest {
        group: source.group.clone(),
        topic_id: id_bytes(topic_id),
        partitions: partitions.clone(),
        max_records: u32::try_from(options.max_records).unwrap_or(u32::MAX),
        max_bytes: options.max_bytes,
        max_wait_ms: millis(options.max_wait),
        lock_ms: options.lock.map(millis),
    };
    let limit = options.max_wait + source.inner.options.request_timeout;
    let call = |connection| exchange(connection, request, withdrawn.clone()).boxed();
    let mut response = Response::default();
    let mut unused = Vec::new();
    let began = Instant::now();
    match source.inner.call_connection(&address, limit, call).await {
        Ok(received) => {
            if options.max_wait.is_zero() {
                let mut average = source.inner.queue_round_trip.lock();
                *average = (*average * 3 + began.elapsed()) / 4;
            }
            let lock = Duration::from_millis(received.lock_ms.into());
            let mut room = source.decoding.room();
            for part in received.partitions {
                let receipt = |wire: &v1::Receipt| Receipt::new(&source, topic_id, part.partition, *wire);
                let receipts: Vec<_> = part.receipts.iter().map(receipt).collect();
                match decode(&source, &part, &receipts, lock, &mut room) {
                    Ok(records) => {
                        let left = receipts.into_iter().skip(records.len());
                        unused.extend(left.map(|receipt| (receipt, Outcome::Return)));
                        response.has_records = true;
                        response.records.lock().extend(records);
                    }
                    Err(error) if *error.kind() == ErrorKind::RecordTooLarge => {
                        // Before the response, so that the caller's next attempt finds the jobs.
                        Box::pin(return_too_large(&source, receipts, lock)).await;
                        response.errors.push((part.partition, error));
                    }
                    Err(error) => {
                        // Another worker may have the codec or the memory that this one lacks. A damaged record must use
                        // up its deliveries, or it would stay first in its partition.
                        let is_intact = matches!(
                            error.kind(),
                            ErrorKind::Invalid | ErrorKind::Broker(ErrorCode::Throttled)
                        );
                        let outcome = if is_intact { Outcome::Return } else { Outcome::Release };
                        unused.extend(receipts.into_iter().map(|receipt| (receipt, outcome.clone())));
                        response.errors.push((part.partition, error));
                    }
                }
            }
        }
        Err(error) => response.errors.extend(partitions.iter().map(|partition| (*partition, error.clone()))),
    }
    let records = response.records.clone();
    if respond.send(response).is_ok() {
        let _ = timeout(HOLD, withdrawn).await;
    }
    unused.extend(
        std::mem::take(&mut *records.lock()).into_iter().map(|locked| (locked.receipt, Outcome::Return)),
    );
    if !unused.is_empty() {
        // If this fails, the locks expire.
        source.acknowledge(unused).await;
    }
}

/// Gives back jobs of which the first is too large for this client. They use up no delivery, because another worker may
/// have the memory.
async fn return_too_large(source: &Arc<Source>, receipts: Vec<Receipt>, lock: Duration) {
    let mut returns = receipts.into_iter().map(|receipt| (receipt, Outcome::Return));
    let later = Vec::from_iter(returns.next());
    let now = Vec::from_iter(returns);
    if !later.is_empty() {
        let holder = source.clone();
        source.spawn(async move {
            tokio::time::sleep(SET_ASIDE.min(lock / 2)).await;
            holder.acknowledge(later).await;
        });
    }
    if !now.is_empty() {
        source.acknowledge(now).await;
    }
}

/// Sends the request, and keeps its stream open until the response arrives or the request is withdrawn.
async fn exchange(
    connection: Connection,
    request: v1::ReceiveRequest,
    withdrawn: Shared<oneshot::Receiver<()>>,
) -> Result<tonic::Response<v1::ReceiveResponse>, tonic::Status> {
    let (open, closed) = oneshot::channel::<()>();
    let open = (request.max_wait_ms > 0).then_some(open);
    let requests = stream::iter([request]).chain(stream::pending().take_until(closed).take_until(withdrawn));
    let mut responses = stub(connection.channel).receive(requests).await?.into_inner();
    let response = responses.message().await?;
    drop(open);
    // Lets the broker end its half, so that the stream is not reset.
    tokio::spawn(async move { timeout(CLOSE_TIMEOUT, responses.message()).await.is_ok() });
    let ended = || tonic::Status::unavailable("the stream ended without a response");
    response.map(tonic::Response::new).ok_or_else(ended)
}

/// Returns the record of each receipt, until their memory has used up `room`.
fn decode(
    source: &Source,
    part: &v1::ReceivedPartition,
    receipts: &[Receipt],
    lock: Duration,
    room: &mut usize,
) -> Result<Vec<LockedRecord>> {
    if let Some(error) = Error::from_wire(part.error.as_ref()) {
        return Err(error);
    }
    let tp = TopicPartition::new(source.topic.clone(), part.partition);
    let mut records = Vec::with_capacity(receipts.len());
    let mut batches = SharedBatchIter::new(part.batches.clone());
    while let Some(offset) = receipts.get(records.len()).map(Receipt::offset).filter(|_| *room > 0) {
        let missing =
            || Error::protocol(format!("the leader of {tp} locked offset {offset} without sending it"));
        let unreadable = |error| damaged(&tp, offset, &error);
        let (header, bytes) = batches.next().ok_or_else(missing)?.map_err(unreadable)?;
        let batch = match source.decoding.decode(bytes, offset, records.is_empty()) {
            Err(DecodeError::Busy | DecodeError::TooLarge { .. }) if !records.is_empty() => break,
            batch => batch.map_err(|why| why.into_error(&tp, offset))?,
        };
        for record in batch.iter() {
            let Some(receipt) = receipts.get(records.len()).filter(|_| *room > 0) else { break };
            let record = record.map_err(unreadable)?;
            if record.offset.get() == receipt.offset() {
                *room = room.saturating_sub(size_of_val(&*record.headers));
                let record = ConsumerRecord::new(&tp, header.leader_epoch().get(), record);
                let deliveries = receipt.wire.deliveries;
                records.push(LockedRecord { record, receipt: receipt.clone(), deliveries, lock });
            }
        }
        *room = room.saturating_sub(decompressed_bytes(&batch));
        if batch.header().next_offset() < header.next_offset() {
            break;
        }
    }
    Ok(records)
}
