//! The fetch stream. Each request waits separately until it has enough bytes, an error, or its time is up, so
//! that a quiet partition does not delay others.

use super::fetch_body::Outgoing;
use super::login::{Login, login_ended};
use super::produce::MAX_THROTTLE;
use super::stream_permissions::StreamPermissions;
use super::{LONG_LIST, MAX_LISTED, convert};
use crate::access::quota::Traffic;
use crate::error::ServeError;
use crate::front::spans;
use crate::partition::broker::Broker;
use crate::partition::{Fetched, ReadRequest};
use crate::remote::{Load, Miss};
use crate::service::{Caller, FetchWait, Service};
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{Disconnect, Recipient, RepeatLimit, Reservation, offload};
use strandline_metadata::AclOperation;
use strandline_record::{Isolation, LeaderEpoch, Offset};
use strandline_wire::v1;
use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::Instant;
use tonic::Streaming;

/// Maximum requests of one stream that wait at the same time.
const MAX_IN_FLIGHT: usize = 64;
pub(super) const DEFAULT_MAX_BYTES: usize = 4 << 20;
/// Maximum record bytes in a response, whatever the client and `fetch.max.bytes` allow: as much as the largest
/// batch. The SDK refuses messages of more than 128 MiB, and would fetch the same records again and again.
pub(super) const MAX_BYTES: usize = 60 << 20;

/// Serves one stream until the client ends it. The receiver yields the responses.
pub fn serve(
    login: Login,
    connection: Disconnect,
    mut requests: Streaming<v1::FetchRequest>,
) -> mpsc::Receiver<Outgoing> {
    let recipient = Recipient::new(connection);
    recipient.set_client(login.caller.name());
    // Small, so that a response is built only when the client has taken the previous ones.
    let (tx, rx) = mpsc::channel(2);
    crate::env::spawn(async move {
        let in_flight = Arc::new(Semaphore::new(MAX_IN_FLIGHT));
        let stopping = login.caller.context().stopping.clone();
        let expired = login.expired();
        let mut permissions = StreamPermissions::new(login, AclOperation::Read);
        tokio::pin!(expired);
        loop {
            let next = std::pin::pin!(requests.message());
            let request = tokio::select! {
                biased;
                () = stopping.cancelled() => break,
                () = tx.closed() => break,
                () = &mut expired => {
                    let _ = tx.send(Err(login_ended())).await;
                    break;
                }
                request = offload::on_demand(next) => request,
            };
            let Ok(Some(mut request)) = request else { break };
            if let Err(status) = permissions.renew().await {
                let _ = tx.send(Err(status)).await;
                break;
            }
            let is_long = request.partitions.len() > LONG_LIST;
            let denied =
                offload::run_if(is_long, async { take_denied(&mut permissions, &mut request) }).await;
            let Ok(slot) = in_flight.clone().acquire_owned().await else { break };
            let tx = tx.clone();
            let caller = permissions.login.caller.clone();
            let recipient = recipient.clone();
            let began = Instant::now();
            let span = spans::Request::fetch("grpc", request.partitions.len());
            span.record_topic(&caller.service.broker, || {
                request
                    .partitions
                    .first()
                    .and_then(|p| convert::topic_partition(&p.topic_id, p.partition).ok())
            });
            let serving = Box::pin(async move {
                let closed = tx.clone();
                let broker = &*caller.service.broker;
                tokio::select! {
                    biased;
                    () = closed.closed() => {}
                    () = async {
                        throttle(&caller, &mut request).await;
                        let (mut response, memory) = wait_for_response(&caller.service, &request, &recipient).await;
                        response.partitions.extend(denied.iter().cloned());
                        broker.context().meters.grpc.fetch.took.record(began.elapsed());
                        if span.is_traced() {
                            let error = response.partitions.iter().find_map(|result| result.error.as_ref());
                            let bytes = response.partitions.iter().map(|result| result.batches.len()).sum();
                            span.fetched(bytes, error.map(|error| error.message.clone()));
                        }
                        match tx.try_reserve() {
                            Ok(place) => place.send(Ok((counted(broker, &caller, response), memory.send()))),
                            Err(TrySendError::Closed(())) => {}
                            // Drops the records, so that no memory is held for a client that does not take
                            // its responses, and reads them again when there is room.
                            Err(TrySendError::Full(())) => {
                                drop((response, memory));
                                if let Ok(place) = tx.reserve().await {
                                    let memory = broker.context().responses.reservation(&recipient);
                                    let read = read_all(broker, &request, &memory).await;
                                    let mut response = read.finish(broker);
                                    response.partitions.extend(denied);
                                    place.send(Ok((counted(broker, &caller, response), memory.send())));
                                }
                            }
                        }
                    } => {}
                }
                drop(slot);
            });
            crate::env::spawn(offload::run_if(is_long, serving));
        }
    });
    rx
}

/// Takes the partitions of unknown topics and of those that the client may not read out of the request, also
/// often repeated ones, and returns their results.
fn take_denied(
    permissions: &mut StreamPermissions,
    request: &mut v1::FetchRequest,
) -> Vec<v1::FetchPartitionResult> {
    let mut denied = Vec::new();
    let is_counted = (FetchWait::UNCOUNTED_PARTITIONS + 1..=MAX_LISTED).contains(&request.partitions.len());
    let mut mentions = RepeatLimit::default();
    request.partitions.retain(|wanted| {
        let count =
            |tp| if is_counted { mentions.count(tp).map_err(ServeError::InvalidRequest) } else { Ok(()) };
        let Err(error) = permissions.partition(&wanted.topic_id, wanted.partition).and_then(count) else {
            return true;
        };
        let error = Some(convert::error(permissions.login.caller.context(), &error));
        denied.push(v1::FetchPartitionResult { error, ..blank(wanted) });
        false
    });
    if !denied.is_empty() {
        // An error is reported at once, without waiting for records of the others.
        request.max_wait_ms = 0;
    }
    denied
}

/// The result of a partition before anything is read.
fn blank(wanted: &v1::FetchPartition) -> v1::FetchPartitionResult {
    v1::FetchPartitionResult {
        topic_id: wanted.topic_id.clone(),
        partition: wanted.partition,
        high_watermark: -1,
        log_start_offset: -1,
        ..Default::default()
    }
}

/// Holds a request back while its client is over its quota.
async fn throttle(caller: &Caller, request: &mut v1::FetchRequest) {
    let waited = caller.paid(Traffic::Consumed, MAX_THROTTLE).await;
    let read = request.partitions.iter().flat_map(|p| convert::topic_partition(&p.topic_id, p.partition));
    caller.report_quota(Traffic::Consumed, Some(waited), read.map(|tp| tp.topic));
    // The client expects the response in time all the same.
    request.max_wait_ms = request.max_wait_ms.saturating_sub(waited.as_millis() as u32);
    if let Some(most) = caller.max_consumed() {
        let wanted = if request.max_bytes == 0 { DEFAULT_MAX_BYTES as u32 } else { request.max_bytes };
        request.max_bytes = u32::try_from(most).unwrap_or(u32::MAX).min(wanted);
        request.min_bytes = request.min_bytes.min(request.max_bytes);
    }
}

/// Counts a response that is sent, and adds the addresses of the leaders that it names.
fn counted(broker: &Broker, caller: &Caller, mut response: v1::FetchResponse) -> v1::FetchResponse {
    let errors = response.partitions.iter_mut().filter_map(|result| result.error.as_mut());
    errors.for_each(|error| convert::add_address(&caller.service, error));
    let bytes = response.partitions.iter().map(|result| result.batches.len()).sum();
    // The wait may not have paid the debt, and other fetches of the user may have ended at the same time.
    if let Err(error) = caller.admit(Traffic::Consumed, bytes, MAX_THROTTLE) {
        for result in response.partitions.iter_mut().filter(|result| !result.batches.is_empty()) {
            result.batches = Default::default();
            result.error = Some(convert::error(broker.context(), &error));
        }
    }
    for result in response.partitions.iter().filter(|result| !result.batches.is_empty()) {
        let tp = convert::topic_partition(&result.topic_id, result.partition).ok();
        broker.fetched(&broker.context().meters.grpc.fetch, tp, &result.batches);
    }
    response
}

/// Waits until there is enough data for a response, or the request's time is up.
async fn wait_for_response(
    service: &Service,
    request: &v1::FetchRequest,
    recipient: &Recipient,
) -> (v1::FetchResponse, Reservation) {
    let reservation = || service.context().responses.reservation(recipient);
    if request.partitions.len() > MAX_LISTED {
        let problem = ServeError::InvalidRequest(format!("a fetch may name at most {MAX_LISTED} partitions"));
        let error = Some(convert::error(service.context(), &problem));
        let failed = |wanted: &_| v1::FetchPartitionResult { error: error.clone(), ..blank(wanted) };
        let partitions = request.partitions.iter().map(failed).collect();
        return (v1::FetchResponse { request_id: request.request_id, partitions }, reservation());
    }
    let mut wait = FetchWait::new(service, Duration::from_millis(request.max_wait_ms.into()));
    loop {
        wait.watch(
            request.partitions.iter().flat_map(|p| convert::topic_partition(&p.topic_id, p.partition)),
        );
        let memory = reservation();
        let read = read_all(&service.broker, request, &memory).await;
        wait.missed(read.loads.iter().map(|(_, load)| load.clone()).collect(), read.bytes == 0);
        if read.is_enough || memory.is_short() || wait.is_over() {
            let mut response = read.finish(&service.broker);
            if request.max_wait_ms > 0 {
                send_away_if_cut_off(&service.broker, &mut response);
            }
            return (response, memory);
        }
        drop((read, memory));
        wait.changed().await;
    }
}

/// A node that is cut off still serves the records that it has, but new ones may only arrive elsewhere.
fn send_away_if_cut_off(broker: &Broker, response: &mut v1::FetchResponse) {
    if broker.context().contacts.left_behind().is_none() {
        return;
    }
    for result in response.partitions.iter_mut().filter(|it| it.batches.is_empty() && it.error.is_none()) {
        if let Ok(tp) = convert::topic_partition(&result.topic_id, result.partition) {
            result.error =
                broker.check_contact(tp).err().map(|error| convert::error(broker.context(), &error));
        }
    }
}

/// The result of reading all partitions once.
struct Read {
    response: v1::FetchResponse,
    bytes: usize,
    /// Whether to send the response now.
    is_enough: bool,
    /// The loads from the bucket that were missed, each with the index of its partition.
    loads: Vec<(usize, Load)>,
}

impl Read {
    /// Returns the response. If it would say nothing at all, the partitions that still load get an error.
    fn finish(mut self, broker: &Broker) -> v1::FetchResponse {
        if self.bytes == 0 && !self.is_enough {
            for (index, load) in self.loads {
                let error = ServeError::Bucket(Miss::Loading(load).to_string());
                self.response.partitions[index].error = Some(convert::error(broker.context(), &error));
            }
        }
        self.response
    }
}

async fn read_all(broker: &Broker, request: &v1::FetchRequest, memory: &Reservation) -> Read {
    let limit = match request.max_bytes {
        0 => DEFAULT_MAX_BYTES,
        bytes => (bytes as usize).min(broker.context().config.fetch_max_bytes as usize).min(MAX_BYTES),
    };
    let mut total = 0;
    let mut is_enough = request.partitions.is_empty();
    let mut loads = Vec::new();
    let mut partitions = Vec::with_capacity(request.partitions.len());
    // The SDK names its partitions in the same order each time. While memory is short, they take turns at being first.
    let is_short = memory.room() < limit && request.partitions.len() > 1;
    let first = if is_short { broker.context().random_u64() as usize % request.partitions.len() } else { 0 };
    let (later, sooner) = request.partitions.split_at(first);
    for wanted in sooner.iter().chain(later) {
        let room = limit.saturating_sub(total);
        let isolation = convert::isolation(request.isolation);
        let result = match read_one(broker, wanted, isolation, room, total == 0, memory).await {
            Ok(fetched) => {
                let index = (first + partitions.len()) % request.partitions.len();
                loads.extend(fetched.load().map(|load| (index, load)));
                is_enough |= fetched.is_remote();
                is_enough |= total + fetched.batches.len() > 0 && fetched.is_cut_short(isolation);
                filled(blank(wanted), fetched, isolation)
            }
            Err(error) => failed(broker, blank(wanted), &error),
        };
        is_enough |= result.error.is_some() || result.diverging.is_some();
        total += result.batches.len();
        partitions.push(result);
    }
    partitions.rotate_right(first);
    is_enough |= total >= request.min_bytes.max(1) as usize;
    let response = v1::FetchResponse { request_id: request.request_id, partitions };
    Read { response, bytes: total, is_enough, loads }
}

async fn read_one(
    broker: &Broker,
    wanted: &v1::FetchPartition,
    isolation: Isolation,
    room: usize,
    first: bool,
    memory: &Reservation,
) -> Result<Fetched, ServeError> {
    let asked = ReadRequest {
        from: Offset(wanted.offset),
        leader_epoch: convert::epoch_of(wanted.leader_epoch),
        last_fetched_epoch: convert::epoch_of(wanted.last_fetched_epoch),
        max_bytes: (wanted.max_bytes as usize).min(room),
        // The first batch of the response is returned whole, or a large record would block its consumer
        // forever.
        min_one_batch: first,
        // The SDK knows batches without records.
        only_records: false,
        may_pin: false,
        isolation,
    };
    let partition =
        broker.partition_or_error(convert::topic_partition(&wanted.topic_id, wanted.partition)?)?;
    partition.read(&asked, memory).await
}

fn failed(
    broker: &Broker,
    mut response: v1::FetchPartitionResult,
    error: &ServeError,
) -> v1::FetchPartitionResult {
    if let ServeError::OffsetOutOfRange { log_start, end } = error {
        response.log_start_offset = log_start.0;
        response.high_watermark = end.0;
    }
    response.error = Some(convert::error(broker.context(), error));
    response
}

fn filled(
    mut response: v1::FetchPartitionResult,
    fetched: Fetched,
    isolation: Isolation,
) -> v1::FetchPartitionResult {
    response.high_watermark = fetched.high_watermark.0;
    let is_held = isolation == Isolation::Committed && fetched.stable_end < fetched.high_watermark;
    response.stable_end = is_held.then_some(fetched.stable_end.0);
    response.aborted.extend(fetched.aborted.iter().map(|aborted| v1::AbortedTransaction {
        producer_id: aborted.producer.get(),
        first_offset: aborted.first_offset.0,
        marker_offset: aborted.marker_offset.0,
    }));
    response.log_start_offset = fetched.log_start.0;
    response.leader_epoch = fetched.leader_epoch.0;
    response.batches = fetched.batches;
    response.diverging = fetched
        .diverging
        .map(|(epoch, end)| v1::EpochEnd { epoch: epoch.unwrap_or(LeaderEpoch(-1)).0, end_offset: end.0 });
    response
}
