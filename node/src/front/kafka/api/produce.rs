//! Produce: appends batches on the task that decoded them, and responds as they become durable.

use super::{NONE, Node, node_of, text, topic_name, topic_of, wire_id};
use crate::access::quota::{MAX_MUTE, QuotaDelay, Traffic};
use crate::context::meters::SentVolume;
use crate::error::ServeError;
use crate::front::kafka::call::{Call, DeferredResponse, Pause, PendingResponse, Refusal};
use crate::front::kafka::codes::{code, produce_code};
use crate::front::kafka::refused_batches::{BatchSequence, RefusedBatches};
use crate::front::spans;
use crate::partition::{Acks, ProduceCall, ProduceResult, TransactionFlow};
use crate::service::{Appends, Overdraft};
use bytes::Bytes;
use kafka_protocol::error::ResponseError::{
    InvalidRequiredAcks, TopicAuthorizationFailed, UnknownTopicId, UnsupportedCompressionType,
    UnsupportedForMessageFormat,
};
use kafka_protocol::messages::produce_response::{
    BatchIndexAndErrorMessage, LeaderIdAndEpoch, NodeEndpoint, PartitionProduceResponse, TopicProduceResponse,
};
use kafka_protocol::messages::{ProduceRequest, ProduceResponse, TopicName};
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_record::{BatchHeader, Compression, InvalidRecord, MAGIC, PartitionId, TopicPartition};
use tokio::sync::oneshot;
use tokio::time::Instant;
use uuid::Uuid;

/// Position of the magic byte, in batches of every format.
const MAGIC_AT: usize = 16;
/// From this version on, the response names the new leader after leadership has moved (KIP-951).
const NAMES_LEADER: i16 = 10;
/// From this version on, clients support zstd (KIP-110).
const KNOWS_ZSTD: i16 = 7;
/// From this version on, a transactional batch adds its partition to the transaction (KIP-890).
const IMPLICIT_FLOW: i16 = 12;
/// A frame of this size has a buffer of its own, without spare room.
const OWN_BUFFER_BYTES: usize = 128 << 10;
/// For a request without a timeout. Kafka waits only for followers, but here even one replica waits for its disk.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

/// A partition of the response.
struct ResponsePartition {
    topic: TopicName,
    id: Uuid,
    partition: i32,
    sent: SentVolume,
}

/// Result of one partition: an error code from before the append, or the result of the append.
type PartitionOutcome = Result<ProduceResult, i16>;

/// The front's decision about the batch for one partition.
enum Routing {
    /// The batch goes to this partition's log.
    Append(TopicPartition),
    /// The response has only this error code.
    Refuse(i16),
    /// No topic has the name. The response explains that in words too.
    UnknownTopic,
}

/// A batch on its way to a partition's log.
struct RoutedBatch {
    tp: TopicPartition,
    records: Bytes,
    sequence: Option<BatchSequence>,
}

pub async fn start(
    call: Call,
    overdraft: &mut Overdraft,
    refusals: &mut RefusedBatches,
    client_gone: impl Future<Output = ()>,
) -> Result<(PendingResponse, Pause), Refusal> {
    let began = Instant::now();
    let request: ProduceRequest = call.decode()?;
    let bytes: usize = request
        .topic_data
        .iter()
        .flat_map(|topic| &topic.partition_data)
        .map(|partition| partition.records.as_ref().map_or(0, Bytes::len))
        .sum();
    let mut quota_delay = overdraft.admit(&call, bytes);
    if quota_delay.is_err() && request.acks == 0 {
        quota_delay = Box::pin(admit_without_acks(&call, bytes, overdraft)).await;
    }
    let throttled = quota_delay.as_ref().map_or(MAX_MUTE, |quota_delay| quota_delay.throttle);
    let topic_ids = request.topic_data.iter().filter_map(|topic| {
        topic_of(&call.context().image(), &topic.name, topic.topic_id).map(|known| known.id)
    });
    call.report_quota(Traffic::Produced, quota_delay.is_ok().then_some(throttled), topic_ids);
    let partitions = request.topic_data.iter().map(|topic| topic.partition_data.len()).sum();
    let span = spans::Request::produce("kafka", partitions, bytes);
    span.record_topic(&call.service.broker, || {
        let topic = request.topic_data.first()?;
        let known = topic_of(&call.context().image(), &topic.name, topic.topic_id)?.id;
        let partition = PartitionId(topic.partition_data.first()?.index);
        Some(TopicPartition { topic: known, partition })
    });
    let (settled, settling) = oneshot::channel();
    let responds = request.acks != 0;
    call.context().meters.kafka.produce.throttle(throttled);
    let finish = move |call: &Call, places: Vec<ResponsePartition>, results: Vec<PartitionOutcome>| {
        count(call, &places, &results);
        span.produced(results.iter().filter_map(|settling| settling.as_ref().ok()));
        call.context().meters.kafka.produce.took.record(began.elapsed());
        let failed = results.iter().any(|result| !matches!(result, Ok(Ok(_))));
        let deferred = match (responds, failed) {
            (true, _) => {
                call.encode(&response(call, places, results, throttled)).map(DeferredResponse::Encoded).ok()
            }
            (false, true) => Some(DeferredResponse::Close),
            (false, false) => Some(DeferredResponse::Nothing),
        };
        // Without a response the connection ends. The client may be gone.
        let _ = deferred.map(|deferred| settled.send(deferred));
    };
    begin(call, request, quota_delay.err(), refusals, client_gone, finish).await;
    Ok((PendingResponse::Later(settling), Pause::for_quota(throttled)))
}

/// Waits until the quota admits records that their producer would not send again. If other requests need the memory,
/// or after a long time, the records overdraw the quota.
async fn admit_without_acks(
    call: &Call,
    bytes: usize,
    overdraft: &mut Overdraft,
) -> Result<QuotaDelay, ServeError> {
    let began = Instant::now();
    while began.elapsed() < Overdraft::MAX_DEBT {
        tokio::select! {
            biased;
            () = call.front.receiving.wanted() => break,
            () = call.front.building.wanted() => break,
            () = tokio::time::sleep(Overdraft::STEP) => {}
        }
        if let Ok(quota_delay) = overdraft.admit(call, bytes) {
            return Ok(quota_delay);
        }
    }
    overdraft.draw(call, bytes)
}

/// Appends all batches, and calls `finish` when the last one has its result. If the client goes while the request waits
/// for room, nothing is appended, and `finish` is dropped.
async fn begin(
    mut call: Call,
    request: ProduceRequest,
    over_quota: Option<ServeError>,
    refusals: &mut RefusedBatches,
    client_gone: impl Future<Output = ()>,
    finish: impl FnOnce(&Call, Vec<ResponsePartition>, Vec<PartitionOutcome>) + Send + 'static,
) {
    let acks = match request.acks {
        -1 => Ok(Acks::All),
        1 => Ok(Acks::Leader),
        0 => Ok(Acks::None),
        _ => Err(InvalidRequiredAcks.code()),
    };
    let refused = match (&request.transactional_id, &acks) {
        (_, Err(code)) => Some(*code),
        (Some(id), Ok(_)) => call.may_transact(id).err().map(|error| code(&error)),
        (None, Ok(_)) => None,
    };
    let refused = refused.or(over_quota.as_ref().map(code));
    let image = call.context().image();
    let version = call.version;
    let body_bytes = call.release_body();
    let mut places = Vec::new();
    let mut begun = Vec::new();
    let mut results = Vec::<Option<PartitionOutcome>>::new();
    for topic in request.topic_data {
        let known = topic_of(&image, &topic.name, topic.topic_id);
        let name = known.map_or(&**topic.name, |topic| &*topic.name);
        let may_write = name.is_empty() || call.permissions.may_write(&call.context().access, name);
        // A slice of the frame would keep all of it until the response.
        let response_name = topic_name(&topic.name);
        for data in topic.partition_data {
            let records = data.records.unwrap_or_default();
            let sequence = BatchSequence::of(&topic.name, topic.topic_id, data.index, &records);
            let held_back = refusals.take_preceding(sequence);
            let routing = match (refused.or(held_back), known) {
                (Some(code), _) => Routing::Refuse(code),
                (None, _) if !may_write => Routing::Refuse(TopicAuthorizationFailed.code()),
                (None, None) if !topic.topic_id.is_nil() => Routing::Refuse(UnknownTopicId.code()),
                (None, None) => Routing::UnknownTopic,
                (None, Some(known)) => match check(&records, call.version) {
                    Err(code) => Routing::Refuse(code),
                    Ok(()) => Routing::Append(TopicPartition {
                        topic: known.id,
                        partition: PartitionId(data.index),
                    }),
                },
            };
            places.push(ResponsePartition {
                topic: response_name.clone(),
                id: topic.topic_id,
                partition: data.index,
                sent: SentVolume::of(&records),
            });
            match routing {
                Routing::Refuse(code) => {
                    refusals.note(sequence, code);
                    results.push(Some(Err(code)));
                }
                Routing::UnknownTopic => {
                    refusals.note(sequence, code(&ServeError::UnknownPartition));
                    results.push(Some(Ok(Err(ServeError::UnknownPartition))));
                }
                Routing::Append(tp) => {
                    begun.push(RoutedBatch { tp, records, sequence });
                    results.push(None);
                }
            }
        }
    }
    if begun.is_empty() {
        return finish(&call, places, results.into_iter().flatten().collect());
    }
    let timeout = u64::try_from(request.timeout_ms)
        .ok()
        .filter(|ms| *ms > 0)
        .map_or(DEFAULT_TIMEOUT, Duration::from_millis);
    let service = call.service.clone();
    let client = call.name();
    let flow =
        if call.version >= IMPLICIT_FLOW { TransactionFlow::Implicit } else { TransactionFlow::Explicit };
    let is_java = call.connection.is_java.load(Ordering::Relaxed);
    let done = Box::new(move |appended: Vec<ProduceResult>| {
        let mut appended = appended.into_iter();
        let all = results.into_iter().map(|early| match early {
            Some(settling) => settling,
            None => Ok(appended.next().expect("a result for each batch that was begun")),
        });
        finish(&call, places, all.collect());
    });
    let results = ProduceCall::new(begun.len(), done);
    let mut appends = Appends::new(&service, acks.unwrap_or(Acks::All), timeout, results);
    if is_java {
        appends.expect_overtaking();
    }
    if let Some(id) = &request.transactional_id {
        // Boxed, so that requests without a transaction need no memory for it.
        Box::pin(appends.enlist(flow, id, begun.iter().map(with_borrowed_batch))).await;
    }
    let bytes = begun.iter().map(|batch| batch.records.len()).sum();
    if !appends.admit(client, bytes, Some(begun[0].tp), client_gone).await {
        return;
    }
    if let [RoutedBatch { records, .. }] = &begun[..]
        && records.len() >= OWN_BUFFER_BYTES.max(body_bytes / 8 * 7)
    {
        appends.give_up_buffer();
    }
    for RoutedBatch { tp, records, sequence } in begun {
        if let Some(refusal) = appends.append(Ok(tp), None, records).await {
            refusals.note(sequence, produce_code(&refusal, version));
        }
    }
}

fn with_borrowed_batch(batch: &RoutedBatch) -> (TopicPartition, &Bytes) {
    (batch.tp, &batch.records)
}

fn count(call: &Call, places: &[ResponsePartition], results: &[PartitionOutcome]) {
    let meters = &call.context().meters.kafka;
    for (place, settling) in places.iter().zip(results) {
        match settling {
            Ok(result) => {
                if let Ok(produced) = result
                    && !produced.duplicate
                {
                    meters.produce.produced(place.sent, produced.repeats.len());
                }
                meters.count_code(
                    result.as_ref().err().map_or(NONE, |error| produce_code(error, call.version)),
                );
            }
            Err(code) => meters.count_code(*code),
        }
    }
}

/// Checks for errors with a specific code here. Everything else is checked by the append.
fn check(records: &Bytes, version: i16) -> Result<(), i16> {
    match records.get(MAGIC_AT) {
        Some(magic) if *magic as i8 != MAGIC => return Err(UnsupportedForMessageFormat.code()),
        _ => {}
    }
    let Ok(header) = BatchHeader::parse(records) else { return Ok(()) };
    if header.compression() == Compression::Zstd && version < KNOWS_ZSTD {
        return Err(UnsupportedCompressionType.code());
    }
    Ok(())
}

fn response(
    call: &Call,
    places: Vec<ResponsePartition>,
    results: Vec<PartitionOutcome>,
    throttled: Duration,
) -> ProduceResponse {
    let mut topics: Vec<TopicProduceResponse> = Vec::new();
    let mut endpoints = BTreeMap::new();
    for (place, result) in places.into_iter().zip(results) {
        let log_start = log_start_of_refusal(call, &place, &result);
        let mut partition = of_partition(call, place.partition, result, &mut endpoints);
        partition.log_start_offset = log_start.unwrap_or(partition.log_start_offset);
        match topics.last_mut().filter(|last| last.name == place.topic && last.topic_id == place.id) {
            Some(last) => last.partition_responses.push(partition),
            None => topics.push(
                TopicProduceResponse::default()
                    .with_name(place.topic)
                    .with_topic_id(place.id)
                    .with_partition_responses(vec![partition]),
            ),
        }
    }
    ProduceResponse::default()
        .with_responses(topics)
        .with_throttle_time_ms(throttled.as_millis() as i32)
        .with_node_endpoints(endpoints.into_values().collect())
}

/// Returns the log start if the log has refused the batch. A producer can tell by it whether retention has removed its
/// earlier batches (KIP-360).
fn log_start_of_refusal(call: &Call, place: &ResponsePartition, result: &PartitionOutcome) -> Option<i64> {
    use ServeError::{InvalidRecords, InvalidTimestamp, OutOfOrderSequence, ProducerFenced};
    let Ok(Err(OutOfOrderSequence(_) | ProducerFenced(_) | InvalidRecords(_) | InvalidTimestamp(_))) = result
    else {
        return None;
    };
    let topic = topic_of(&call.context().image(), &place.topic, place.id)?.id;
    let partition =
        call.service.broker.partition(TopicPartition { topic, partition: PartitionId(place.partition) })?;
    Some(partition.offsets().log_start.0)
}

fn of_partition(
    call: &Call,
    number: i32,
    result: PartitionOutcome,
    endpoints: &mut BTreeMap<i32, NodeEndpoint>,
) -> PartitionProduceResponse {
    let blank = PartitionProduceResponse::default().with_index(number).with_base_offset(-1);
    let error = match result {
        Ok(Ok(produced)) => {
            return blank
                .with_error_code(NONE)
                .with_base_offset(produced.base_offset.0)
                .with_log_append_time_ms(produced.log_append_time_ms.unwrap_or(-1))
                .with_log_start_offset(produced.log_start.0);
        }
        Ok(Err(error)) => error,
        Err(code) => return blank.with_error_code(code),
    };
    let response = blank
        .with_error_code(produce_code(&error, call.version))
        .with_error_message(Some(text(&error.to_string())));
    match error {
        ServeError::NotLeader { leader: Some(leader), epoch } if call.version >= NAMES_LEADER => {
            let image = call.context().image();
            if let Some(Node { id, host, port, rack }) =
                image.broker(leader).and_then(|b| node_of(call, &image, b))
            {
                let endpoint = NodeEndpoint::default();
                endpoints
                    .insert(id.0, endpoint.with_node_id(id).with_host(host).with_port(port).with_rack(rack));
            }
            let leader = LeaderIdAndEpoch::default().with_leader_id(wire_id(leader));
            response.with_current_leader(leader.with_leader_epoch(epoch.0))
        }
        // Clients report the other records as part of a batch with invalid records, so that an application
        // can send them again.
        ServeError::InvalidRecords(records) | ServeError::InvalidTimestamp(records) => {
            response.with_record_errors(records.iter().map(record_error).collect())
        }
        _ => response,
    }
}

/// Describes an invalid record (KIP-467).
fn record_error(record: &InvalidRecord) -> BatchIndexAndErrorMessage {
    BatchIndexAndErrorMessage::default()
        .with_batch_index(record.index as i32)
        .with_batch_index_error_message(Some(text(&format!("the record {}", record.reason))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use strandline_record::BatchBuilder;

    #[test]
    fn old_message_formats_and_unsupported_compression_have_specific_codes() {
        let mut old = vec![0; 100];
        for magic in [0, 1] {
            old[MAGIC_AT] = magic;
            let refused = check(&Bytes::from(old.clone()), 9);
            assert_eq!(refused, Err(UnsupportedForMessageFormat.code()));
        }
        let mut built = BatchBuilder::new(Compression::Zstd);
        built.append(1, None, Some(b"value"), &[]);
        let batch = built.build();
        assert_eq!(check(&batch, KNOWS_ZSTD - 1), Err(UnsupportedCompressionType.code()));
        assert_eq!(check(&batch, KNOWS_ZSTD), Ok(()));
        assert_eq!(
            check(&batch.slice(..20), KNOWS_ZSTD),
            Ok(()),
            "what is cut off is refused where it is appended"
        );
    }
}
