//! Fetch: waits for enough data, an error, or the time-out. Record batches are written next to the response
//! without copying.
//!
//! Fetch responses alone are encoded by hand, because `kafka-protocol` would copy the records.

use super::fetch_response::{FetchResponseFields, PartitionResponse, Records};
use super::{NONE, Node, epoch_of, node_of};
use crate::access::quota::{MAX_MUTE, Traffic};
use crate::error::ServeError;
use crate::front::kafka::call::{Call, Pause, Refusal};
use crate::front::kafka::codes::code;
use crate::front::kafka::encoded_response::EncodedResponse;
use crate::front::kafka::fetch_session::{FetchSessionRequest, NO_SESSION, SessionFetch};
use crate::front::kafka::fetch_set::{Entry, FetchPosition, FetchSet, Key, TopicKey};
use crate::front::kafka::quiet::QuietPoll;
use crate::front::kafka::repeated_fetch::RepeatedFetch;
use crate::front::spans;
use crate::link::catalog::tags;
use crate::partition::{Fetched, PartitionOffsets, ReadRequest};
use crate::remote::Load;
use crate::service::FetchWait;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::future::join_all;
use kafka_protocol::error::ResponseError::{
    ClusterAuthorizationFailed, TopicAuthorizationFailed, UnknownTopicId, UnsupportedCompressionType,
};
use kafka_protocol::messages::{FetchRequest, TopicName};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use strandline_limits::{RepeatLimit, Reservation};
use strandline_metadata::Image;
use strandline_record::{
    BatchBuilder, BatchHeader, BrokerId, Compression, Isolation, LeaderEpoch, Offset, PartitionId, TopicId,
    TopicPartition, filler_batch,
};
use tokio::time::Instant;
use uuid::Uuid;

/// From this version on, topics are named by id.
const TOPIC_IDS: i16 = 13;
/// From this version on, clients support zstd (KIP-110).
const KNOWS_ZSTD: i16 = 10;
/// From this version on, clients are told of offsets without records. kafka-go asks with version 10 at most, and
/// continues at offset 1 after a response whose only batch is empty.
const KNOWS_GAPS: i16 = 11;
const READ_COMMITTED: i8 = 1;
/// Key and value of the marker of a committed transaction (KIP-98): version and type; version and coordinator epoch.
const COMMIT_MARKER: (&[u8], &[u8]) = (&[0, 0, 0, 1], &[0; 6]);
/// Number of partitions that one request reads at the same time.
const READS_AT_ONCE: usize = 4;

/// Result of one partition.
struct Read {
    /// Number of the partition's [`Entry`].
    number: u64,
    key: Key,
    response: PartitionResponse,
    /// Whether the response must not wait for records.
    is_urgent: bool,
    /// Whether an incremental response must contain it.
    is_news: bool,
    /// Whether another read would have the same result until the partition wakes its waiters.
    is_lasting: bool,
    end: ReadEnd,
}

/// The way in which the read of one partition ended.
#[derive(Default)]
struct ReadEnd {
    /// More records are visible than the response has room for.
    is_cut_short: bool,
    /// The batches come from the bucket.
    is_remote: bool,
    /// The bucket has failed, or the range is damaged and its repair wakes the fetch.
    has_failed: bool,
    load: Option<Load>,
}

/// The last reads of a fetch, with the memory of their records.
struct WaitResult {
    read: Vec<Read>,
    memory: Reservation,
    quiet: Option<QuietPoll>,
}

impl Read {
    fn new(entry: &Entry, response: PartitionResponse, end: ReadEnd, request: &FetchRequest) -> Self {
        let is_urgent =
            response.code != NONE || response.diverging.is_some() || response.preferred_replica >= 0;
        let has_batches = !response.records.is_empty() || !response.skipped.is_empty();
        let is_news = is_urgent || has_batches || entry.sent != Some(response.offsets());
        // Here the result depends on no other field of the request, such as its isolation level. With a rack it also
        // depends on the other brokers, and may be that of a follower.
        let is_at_end = [response.high_watermark, response.stable_end] == [entry.wanted.offset; 2];
        let is_lasting = is_at_end && !is_urgent && request.rack_id.is_empty();
        // Clients may ask again at once after a storage error, and no other leader would serve them better.
        let is_urgent = is_urgent && !end.has_failed || end.is_remote;
        Read { number: entry.number, key: entry.key.clone(), response, is_urgent, is_news, is_lasting, end }
    }
}

/// Serves a fetch that was read at `began`. A long poll ends early when `memory_wanted` completes.
pub async fn fetch(
    call: &Call,
    began: Instant,
    memory_wanted: BoxFuture<'_, ()>,
) -> Result<(EncodedResponse, Pause), Refusal> {
    let request: FetchRequest = call.decode()?;
    let wanted = wanted(call, &request);
    // Followers may not fetch on a listener for clients (CVE-2018-1288).
    if request.replica_id.0 >= 0 || request.replica_state.replica_id.0 >= 0 {
        let refused = ClusterAuthorizationFailed.code();
        let partitions: Vec<_> = wanted
            .into_iter()
            .map(|(key, _)| (key.topic, PartitionResponse::error(key.partition, refused)))
            .collect();
        return Ok((encode(call, &request, (refused, NO_SESSION), partitions, Duration::ZERO), Pause::None));
    }
    let context = call.context();
    let session_request = FetchSessionRequest {
        session: request.session_id,
        // Requests of versions without sessions decode with the epoch of a request without a session.
        epoch: request.session_epoch,
        by_id: call.version >= TOPIC_IDS,
        fresh_id: ((context.random_u64() & 0x7fff_ffff) as i32).max(1),
        now_ms: context.now_ms(),
    };
    let begun =
        call.front.sessions.lock().begin(&call.name(), session_request, wanted, &forgotten(call, &request));
    let mut begun = match begun {
        Ok(begun) => begun,
        Err(code) => {
            return Ok((encode(call, &request, (code, NO_SESSION), Vec::new(), Duration::ZERO), Pause::None));
        }
    };
    let span = spans::Request::fetch("kafka", begun.partitions.len());
    span.record_topic(&call.service.broker, || find(&context.image(), begun.partitions.first()?).ok());
    let WaitResult { mut read, memory, quiet } = wait(call, &request, &mut begun, began, memory_wanted).await;
    let quota_delay =
        call.admit(Traffic::Consumed, read.iter().map(|read| read.response.records.len()).sum(), MAX_MUTE);
    let with_records = read.iter().filter(|read| !read.response.records.is_empty());
    let topic_ids = with_records.filter_map(|read| Some(find(&context.image(), &read.key).ok()?.topic));
    call.report_quota(
        Traffic::Consumed,
        quota_delay.as_ref().ok().map(|quota_delay| quota_delay.throttle),
        topic_ids,
    );
    if quota_delay.is_err() {
        // Kafka also omits the partitions from the response to a throttled fetch (KIP-219).
        read.clear();
    }
    let SessionFetch { session, incremental, .. } = begun;
    let mut settled_for = None;
    if session != NO_SESSION {
        record(&mut begun.partitions, &read);
        settled_for = begun.partitions.settled_for();
        call.front.sessions.lock().finish(begun);
    }
    let bytes: usize = read.iter().map(|read| read.response.records.len()).sum();
    let throttled = quota_delay.map_or(MAX_MUTE, |quota_delay| quota_delay.throttle);
    count(call, &read);
    if span.is_traced() {
        let failed = read.iter().map(|read| read.response.code).find(|code| *code != NONE);
        span.fetched(bytes, failed.map(|code| format!("error {code}")));
    }
    let partitions: Vec<(TopicKey, PartitionResponse)> = read
        .into_iter()
        .filter(|read| read.is_news || !incremental)
        .map(|read| (read.key.topic, read.response))
        .collect();
    let is_repeatable = incremental && partitions.is_empty() && is_plain_poll(&request) && !span.is_traced();
    let response = encode(call, &request, (NONE, session), partitions, throttled).holding(memory.send());
    // A response without records is never throttled.
    let Some(mut quiet) = quiet else { return Ok((response, Pause::for_quota(throttled))) };
    if is_repeatable && let Some(access_changed_at) = settled_for {
        quiet.expect(RepeatedFetch::new(call, &response, session, access_changed_at));
    }
    Ok((response, Pause::Quiet(quiet)))
}

/// Whether a request leaves its session unchanged, and asks for nothing but the changes of its partitions.
fn is_plain_poll(request: &FetchRequest) -> bool {
    request.topics.is_empty()
        && request.forgotten_topics_data.is_empty()
        && request.rack_id.is_empty()
        && request.unknown_tagged_fields.is_empty()
}

/// Converts the isolation level of a Fetch or ListOffsets request.
pub fn isolation_of(level: i8) -> Isolation {
    if level == READ_COMMITTED { Isolation::Committed } else { Isolation::Uncommitted }
}

/// Counts the response for metrics.
fn count(call: &Call, read: &[Read]) {
    let meters = &call.context().meters.kafka;
    for Read { key, response, .. } in read {
        meters.count_code(response.code);
        if !response.records.is_empty() {
            let tp = find(&call.context().image(), key).ok();
            call.service.broker.count_fetched(
                &meters.fetch,
                tp,
                response.records.count(),
                response.records.len(),
            );
        }
    }
}

fn topic_key(call: &Call, name: &TopicName, id: Uuid) -> TopicKey {
    match call.version >= TOPIC_IDS {
        true => TopicKey::Id(id),
        false => TopicKey::Name(Arc::from(&***name)),
    }
}

fn wanted(call: &Call, request: &FetchRequest) -> Vec<(Key, FetchPosition)> {
    let mut wanted: Vec<(Key, FetchPosition)> = Vec::new();
    for topic in &request.topics {
        let key = topic_key(call, &topic.topic, topic.topic_id);
        wanted.extend(topic.partitions.iter().map(|partition| {
            let wanted = FetchPosition {
                offset: partition.fetch_offset,
                leader_epoch: partition.current_leader_epoch,
                last_fetched_epoch: partition.last_fetched_epoch,
                max_bytes: partition.partition_max_bytes,
            };
            (Key { topic: key.clone(), partition: partition.partition }, wanted)
        }));
    }
    if wanted.len() > FetchWait::UNCOUNTED_PARTITIONS {
        let mut mentions = RepeatLimit::default();
        wanted.retain(|(key, _)| mentions.count(key.clone()).is_ok());
    }
    wanted
}

fn forgotten(call: &Call, request: &FetchRequest) -> Vec<Key> {
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        let key = topic_key(call, &topic.topic, topic.topic_id);
        forgotten.extend(topic.partitions.iter().map(|n| Key { topic: key.clone(), partition: *n }));
    }
    forgotten
}

/// Stores in the session what the client is sent.
fn record(partitions: &mut FetchSet, read: &[Read]) {
    for Read { number, response, is_lasting, .. } in read {
        partitions.record(
            *number,
            (response.code == NONE).then_some(response.offsets()),
            !response.records.is_empty(),
        );
        if *is_lasting {
            partitions.settle(*number);
        }
    }
}

/// Reads whenever something changes, until there is enough data for a response.
async fn wait(
    call: &Call,
    request: &FetchRequest,
    begun: &mut SessionFetch,
    began: Instant,
    memory_wanted: BoxFuture<'_, ()>,
) -> WaitResult {
    let mut memory_wanted = memory_wanted.fuse();
    let context = call.context();
    let partitions = &mut *begun.partitions;
    let max_wait = Duration::from_millis(u64::try_from(request.max_wait_ms).unwrap_or(0));
    let min_bytes = usize::try_from(request.min_bytes).unwrap_or(0);
    let mut wait = FetchWait::with_waiter(&call.service, began, max_wait, partitions.waiter().clone());
    if !request.rack_id.is_empty() {
        partitions.unsettle();
    }
    loop {
        let image = context.image();
        partitions.collect_changes(&call.permissions, image.access_changed_at);
        let memory = context.responses.reservation(&call.connection.recipient);
        let due = partitions.due();
        let read = match due.is_empty() {
            true => Vec::new(),
            // Boxed, so that a waiting fetch needs no memory for its reads.
            false => Box::pin(read_all(call, request, &due, &image, &memory)).await,
        };
        drop((due, image));
        let bytes: usize = read.iter().map(|read| read.response.records.len()).sum();
        let loads = read.iter().filter_map(|read| read.end.load.clone()).collect();
        let is_full = bytes > 0 && read.iter().any(|read| read.end.is_cut_short);
        let has_bytes = !wait.missed(loads, bytes == 0) && (bytes >= min_bytes || is_full);
        let is_enough = partitions.is_empty() || has_bytes || read.iter().any(|read| read.is_urgent);
        if is_enough || memory.is_short() || wait.is_over() {
            return WaitResult { read, memory, quiet: None };
        }
        for unchanged in read.iter().filter(|read| begun.incremental && read.is_lasting && !read.is_news) {
            partitions.settle(unchanged.number);
        }
        if bytes > 0 {
            drop((read, memory));
            wait.changed_or_cut_short(&mut memory_wanted).await;
            continue;
        }
        wait.changed_or_cut_short(&mut memory_wanted).await;
        // No partition has changed, so the result still holds. This is how most fetches of a quiet consumer end.
        if wait.has_timed_out() {
            return WaitResult { read, memory, quiet: QuietPoll::new(max_wait, partitions.waiter()) };
        }
    }
}

/// Reads the partitions in order, within the size limits of the request.
async fn read_all(
    call: &Call,
    request: &FetchRequest,
    due: &[&Entry],
    image: &Image,
    memory: &Reservation,
) -> Vec<Read> {
    let limit =
        usize::try_from(request.max_bytes).unwrap_or(0).min(call.context().config.fetch_max_bytes as usize);
    let read = |at: usize, room| async move {
        let mut end = ReadEnd::default();
        let response = read_one(call, image, request, due[at], room, memory, &mut end).await;
        Read::new(due[at], response.unwrap_or_else(|failed| failed), end, request)
    };
    let most = |at: usize| usize::try_from(due[at].wanted.max_bytes).unwrap_or(0);
    let mut total = 0;
    let mut all = Vec::with_capacity(due.len());
    while all.len() < due.len() {
        let next = all.len();
        let room = limit.saturating_sub(total);
        let together = next..due.len().min(next + READS_AT_ONCE);
        if total > 0 && together.clone().map(most).fold(0, usize::saturating_add) <= room {
            all.extend(join_all(together.map(|at| read(at, (room, false)))).await);
        } else {
            // The first batch of the response is returned whole, or a large record would block its consumer
            // forever.
            all.push(read(next, (room, total == 0)).await);
        }
        total += all[next..].iter().map(|read: &Read| read.response.records.len()).sum::<usize>();
    }
    all
}

fn find(image: &Image, key: &Key) -> Result<TopicPartition, i16> {
    let unknown = || code(&ServeError::UnknownPartition);
    let topic = match &key.topic {
        TopicKey::Name(name) => image.topic_by_name(name).ok_or_else(unknown)?,
        TopicKey::Id(id) => image.topics.get(&TopicId(*id)).ok_or(UnknownTopicId.code())?,
    };
    Ok(TopicPartition { topic: topic.id, partition: PartitionId(key.partition) })
}

/// Returns an in-sync replica in the client's rack, if this node leads and is in another rack (KIP-392).
fn near_replica(call: &Call, image: &Image, tp: TopicPartition, rack: &str) -> Option<i32> {
    if rack.is_empty() {
        return None;
    }
    let own = call.context().id;
    let agreed = image.partition(tp)?;
    let stands_there = |id: &BrokerId| {
        image.broker(*id).is_some_and(|broker| {
            !broker.fenced && broker.rack.as_deref() == Some(rack) && node_of(call, image, broker).is_some()
        })
    };
    if agreed.leader != Some(own) || stands_there(&own) {
        return None;
    }
    let near: Vec<&BrokerId> = agreed.isr.iter().filter(|id| stands_there(id)).collect();
    // Distributes the partitions over several such replicas.
    let share = usize::try_from(tp.partition.0).unwrap_or(0) % near.len().max(1);
    near.get(share).and_then(|id| i32::try_from(id.0).ok())
}

#[expect(clippy::result_large_err, reason = "both variants have the same type")]
async fn read_one(
    call: &Call,
    image: &Image,
    request: &FetchRequest,
    entry: &Entry,
    (room, first): (usize, bool),
    memory: &Reservation,
    end: &mut ReadEnd,
) -> Result<PartitionResponse, PartitionResponse> {
    let Entry { key, wanted, waiter, .. } = entry;
    let failed = |code| PartitionResponse::error(key.partition, code);
    let found = find(image, key);
    let name = match (&key.topic, &found) {
        (TopicKey::Name(name), _) => Some(name),
        (TopicKey::Id(_), Ok(tp)) => image.topics.get(&tp.topic).map(|topic| &topic.name),
        (TopicKey::Id(_), Err(_)) => None,
    };
    if name.is_some_and(|name| !call.permissions.may_read(&call.context().access, name)) {
        return Err(failed(TopicAuthorizationFailed.code()));
    }
    let tp = found.map_err(failed)?;
    let whole = ReadRequest {
        from: Offset(wanted.offset),
        leader_epoch: epoch_of(wanted.leader_epoch),
        last_fetched_epoch: epoch_of(wanted.last_fetched_epoch),
        max_bytes: usize::try_from(wanted.max_bytes).unwrap_or(0).min(room),
        min_one_batch: first,
        only_records: true,
        may_pin: call.connection.is_plain,
        isolation: isolation_of(request.isolation_level),
    };
    let rack: &str = &request.rack_id;
    let redirects = &call.connection.redirects;
    let partition =
        call.service.broker.check_contact(tp).and_then(|()| call.service.broker.partition_or_error(tp));
    // Only the leader reads the bucket.
    let is_remote = || partition.as_ref().is_ok_and(|partition| partition.is_remote(whole.from));
    let near = near_replica(call, image, tp, rack)
        .filter(|_| !is_remote() && !redirects.has_returned(tp, whole.from));
    // If another replica serves the records, only errors and offsets are needed here.
    let asked = match near {
        Some(_) => ReadRequest { max_bytes: 0, min_one_batch: false, ..whole },
        None => whole,
    };
    // Before the read, so that a change in between is not missed.
    let read = match partition.inspect(|partition| partition.wake_on_change(waiter)) {
        Ok(partition) => match partition.read(&asked, memory).await {
            Err(ServeError::NotLeader { .. }) if !rack.is_empty() => {
                partition.read_following(&whole, memory).await
            }
            read => nothing_new(read, whole.from, || partition.offsets_with_stable_end()),
        },
        Err(error) => Err(error),
    };
    if near.is_some() && read.is_ok() {
        redirects.note(tp, whole.from);
    }
    match &read {
        Ok(fetched) => {
            (end.is_remote, end.load) = (fetched.is_remote(), fetched.load());
            end.is_cut_short = fetched.is_cut_short(whole.isolation);
        }
        Err(error) => end.has_failed = matches!(error, ServeError::Bucket(_) | ServeError::DamagedRange(_)),
    }
    match read {
        Ok(fetched) if call.version < KNOWS_ZSTD && has_zstd(&fetched) => {
            let log_start = fetched.log_start.0;
            Err(PartitionResponse { log_start, ..failed(UnsupportedCompressionType.code()) })
        }
        Ok(fetched) => Ok(PartitionResponse {
            number: key.partition,
            code: NONE,
            high_watermark: fetched.high_watermark.0,
            stable_end: fetched.stable_end.0,
            log_start: fetched.log_start.0,
            diverging: fetched.diverging.map(|(epoch, end)| (epoch.map_or(-1, LeaderEpoch::get), end.0)),
            leader: None,
            preferred_replica: near.unwrap_or(-1),
            skipped: match last_skipped(whole.from, &fetched).filter(|_| call.version >= KNOWS_GAPS) {
                Some(last) => {
                    let epoch = call.service.broker.partition(tp).and_then(|log| log.epoch_at(last));
                    end_of_gap(last, epoch, request.isolation_level == READ_COMMITTED)
                }
                None => Bytes::new(),
            },
            records: fetched.pinned.map_or(Records::Memory(fetched.batches), Records::Pinned),
            aborted: fetched.aborted,
        }),
        Err(error) => {
            let log_start = match &error {
                ServeError::OffsetOutOfRange { log_start, .. } => log_start.0,
                _ => -1,
            };
            let leader = match &error {
                ServeError::NotLeader { leader: Some(leader), epoch } => {
                    i32::try_from(leader.0).ok().map(|id| (id, epoch.0))
                }
                _ => None,
            };
            Err(PartitionResponse { log_start, leader, ..failed(code(&error)) })
        }
    }
}

/// Replaces "offset not available" by an empty result. A new leader does not know at first that records which
/// its clients have read are visible. Kafka has no error for that in a fetch.
fn nothing_new(
    read: Result<Fetched, ServeError>,
    from: Offset,
    marks: impl FnOnce() -> (PartitionOffsets, Offset),
) -> Result<Fetched, ServeError> {
    let Err(ServeError::OffsetNotAvailable) = read else { return read };
    let (PartitionOffsets { high_watermark, log_start, .. }, stable_end) = marks();
    Ok(Fetched { stable_end, ..Fetched::empty(from, log_start, high_watermark, LeaderEpoch(0)) })
}

/// Returns the last offset that a read has skipped without finding a record.
fn last_skipped(from: Offset, fetched: &Fetched) -> Option<Offset> {
    (fetched.headers().next().is_none() && fetched.next_offset > from).then(|| fetched.next_offset.plus(-1))
}

/// Returns a batch that moves a client past `last`, and gives its application no record. Clients that read up to the
/// log end need it. It never completes a response early: a client that ignores it would ask again at once.
///
/// It is a control batch, or librdkafka would raise its fetch size. With `read_committed`, aiokafka fails on a control
/// batch without a marker, so those clients get one. Others may not know markers, and would deliver it.
fn end_of_gap(last: Offset, epoch: Option<LeaderEpoch>, read_committed: bool) -> Bytes {
    let epoch = epoch.unwrap_or(LeaderEpoch(-1));
    let mut builder = if read_committed {
        let mut builder = BatchBuilder::new(Compression::None);
        builder.set_base_offset(last).set_leader_epoch(epoch);
        builder.append(-1, Some(COMMIT_MARKER.0), Some(COMMIT_MARKER.1), &[]);
        builder
    } else {
        let header = BatchHeader::parse(&filler_batch(last, last, epoch)).expect("it was just built");
        BatchBuilder::rewrite(&header)
    };
    builder.set_control(true);
    builder.build()
}

fn has_zstd(fetched: &Fetched) -> bool {
    fetched.headers().any(|header| header.compression() == Compression::Zstd)
}

fn encode(
    call: &Call,
    request: &FetchRequest,
    (code, session): (i16, i32),
    partitions: Vec<(TopicKey, PartitionResponse)>,
    throttled: Duration,
) -> EncodedResponse {
    // A session leaves out the partitions that are served and have no news.
    if code == NONE && session != 0 && partitions.is_empty() {
        call.connection.referrals.note_codes([NONE]);
    }
    call.connection.referrals.note_codes(partitions.iter().map(|(_, partition)| partition.code));
    let leaders = partitions.iter().filter_map(|(_, partition)| partition.leader);
    let endpoints: BTreeMap<i32, Node> = leaders
        .filter_map(|(id, _)| {
            let image = call.context().image();
            let broker = image.broker(BrokerId(u64::try_from(id).ok()?))?;
            Some((id, node_of(call, &image, broker)?))
        })
        .collect();
    let endpoints: Vec<Node> = endpoints.into_values().collect();
    FetchResponseFields {
        version: call.version,
        correlation: call.correlation(),
        throttle_ms: throttled.as_millis() as i32,
        code,
        session,
        read_committed: request.isolation_level == READ_COMMITTED,
        endpoints: &endpoints,
        registry_mark: request
            .unknown_tagged_fields
            .get(&tags::STATE_TAG)
            .and_then(|_| tags::registry_mark(&call.context().image())),
    }
    .encode(partitions)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::partition::ReplicaRole;

    #[test]
    fn an_unavailable_offset_is_an_empty_result() {
        let offsets = || PartitionOffsets {
            tp: TopicPartition { topic: TopicId(Uuid::nil()), partition: PartitionId(0) },
            role: ReplicaRole::Leader { epoch: LeaderEpoch(2) },
            log_start: Offset(1),
            local_start: Offset(1),
            log_end: Offset(9),
            flushed_end: Offset(9),
            high_watermark: Offset(5),
            maximal_isr: Vec::new(),
            damaged: false,
            damaged_ranges: Vec::new(),
        };
        let marks = || (offsets(), Offset(3));
        let told = nothing_new(Err(ServeError::OffsetNotAvailable), Offset(5), marks).unwrap();
        assert_eq!((told.batches.len(), told.high_watermark, told.log_start), (0, Offset(5), Offset(1)));
        assert_eq!(told.stable_end, Offset(3));
        let other = nothing_new(Err(ServeError::UnknownPartition), Offset(5), marks);
        assert!(matches!(other, Err(ServeError::UnknownPartition)));
    }
}
