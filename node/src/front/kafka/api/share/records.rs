//! ShareFetch and ShareAcknowledge. Acknowledgements take effect first, so the fetch can use their locks.
//! It runs while they are saved, and the response waits for both.
//!
//! A client over its quota waits before it acquires. Unlike Fetch, the response names no throttle time: the
//! client would hold back its acknowledgements for as long, while its locks run.

use super::request::{AcknowledgementBatch, SessionRequest, ShareAcknowledgeRequest, ShareFetchRequest};
use super::response::{PartitionResponse, SessionResponse};
use super::sessions::{CLOSE_EPOCH, OPEN_EPOCH, SessionView};
use super::{Status, status};
use crate::access::Resource;
use crate::error::ServeError;
use crate::front::kafka::api::cluster::refused;
use crate::front::kafka::api::{Code, node_of, text};
use crate::front::kafka::call::Call;
use crate::front::kafka::codes::{code, share_fetch_code};
use crate::front::kafka::encoded_response::EncodedResponse;
use crate::group::check_share_ids;
use crate::share::{Acknowledgements, PendingAcknowledgements, Receive, ReceiveResult};
use futures::future::{join, join_all};
use kafka_protocol::error::ResponseError::{InvalidRequest, ShareSessionLimitReached, UnknownTopicId};
use std::ops::RangeInclusive;
use std::time::Duration;
use strandline_core::share::Outcome;
use strandline_metadata::AclOperation::Read;
use strandline_record::{Offset, TopicPartition};

/// Types of acknowledgements.
const GAP: u8 = 0;
const ACCEPT: u8 = 1;
const RELEASE: u8 = 2;
const REJECT: u8 = 3;
const RENEW: u8 = 4;
/// Longest delay of a refusal that is likely to recur. Java's client repeats a fetch at once.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

pub async fn fetch(call: &Call, request: ShareFetchRequest) -> EncodedResponse {
    serve(call, &request.0).await.encode(call, true)
}

pub async fn acknowledge(call: &Call, request: ShareAcknowledgeRequest) -> EncodedResponse {
    serve(call, &request.0).await.encode(call, false)
}

async fn serve(call: &Call, request: &SessionRequest) -> SessionResponse {
    let lock = Duration::from_millis(call.context().image().share_settings(&request.group).lock_ms);
    let view = match begin(call, request).await {
        Ok(view) => view,
        Err(status) => return SessionResponse { status, ..SessionResponse::default() },
    };
    let mut response = SessionResponse { lock, ..SessionResponse::default() };
    let mut saves = Vec::new();
    for (&tp, batches) in &request.partitions {
        response.partitions.entry(tp).or_default();
        if !batches.is_empty() {
            let applied = apply(call, request, tp, batches).await;
            saves.push(async move { (tp, async { applied?.saved().await }.await) });
        }
    }
    if request.epoch == CLOSE_EPOCH {
        call.front.share_sessions.close(request, &view, &call.service.shares);
    }
    if !saves.is_empty() && !view.partitions.is_empty() {
        // A fetch from the cache hardly waits, so the save would begin only after it.
        tokio::task::yield_now().await;
    }
    let (saves, received) = join(join_all(saves), receive(call, request, &view)).await;
    for (tp, saved) in saves {
        if let Err(error) = saved {
            let partition = response.partitions.entry(tp).or_default();
            partition.acknowledged = failure(call, tp, &error, code, partition);
        }
    }
    let deliveries = match received {
        None => Vec::new(),
        Some(Ok(ReceiveResult { partitions, lock, memory })) => {
            (response.lock, response.memory) = (lock, Some(memory));
            partitions
        }
        // An error of the whole response would report the acknowledgements as failed.
        Some(Err(error)) => view.partitions.iter().map(|tp| (*tp, Err(error.clone()))).collect(),
    };
    for (tp, delivery) in deliveries {
        let partition = response.partitions.entry(tp).or_default();
        match delivery {
            Ok(delivery) => {
                call.front.share_sessions.delivered(request, &delivery.acquired);
                partition.delivery = delivery;
            }
            Err(error) => partition.fetched = failure(call, tp, &error, share_fetch_code, partition),
        }
    }
    response
}

/// Checks the request as a whole, and enters its session.
async fn begin(call: &Call, request: &SessionRequest) -> Result<SessionView, Status> {
    let pause = || tokio::time::sleep(request.wait.min(REFUSAL_DELAY));
    let allowed = check_share_ids(&request.group, &request.member)
        .and_then(|()| call.may(Read, Resource::Group(&request.group)))
        .and_then(|()| call.service.queues_ready());
    if let Err(error) = allowed {
        pause().await;
        return Err(refused(&error));
    }
    if request.is_renewal && (request.max_records, request.max_bytes, request.wait) != Default::default() {
        return Err(status(
            InvalidRequest,
            "a ShareFetch that renews locks must have 0 for its wait and limits",
        ));
    }
    let begun =
        call.front.share_sessions.begin(&call.name(), request, call.connection.number, &call.service.shares);
    if begun.as_ref().is_err_and(|(code, _)| *code == ShareSessionLimitReached.code()) {
        pause().await;
    }
    begun
}

async fn apply(
    call: &Call,
    request: &SessionRequest,
    tp: TopicPartition,
    batches: &[AcknowledgementBatch],
) -> Result<PendingAcknowledgements, ServeError> {
    let outcomes = outcomes(batches, request.is_renewal)?;
    call.acknowledge(&request.group, tp, Acknowledgements::ByMember(request.member.clone(), outcomes)).await
}

impl AcknowledgementBatch {
    /// The number of offsets that are not just renewed.
    pub(super) fn decided(&self) -> u64 {
        let each = if self.types.len() == 1 { self.last.abs_diff(self.first).saturating_add(1) } else { 1 };
        each * self.types.iter().filter(|kind| **kind != RENEW).count() as u64
    }
}

/// Converts the acknowledgements of one partition into ascending ranges.
fn outcomes(
    batches: &[AcknowledgementBatch],
    may_renew: bool,
) -> Result<Vec<(RangeInclusive<Offset>, Outcome)>, ServeError> {
    let mut outcomes = Vec::new();
    let mut next = 0;
    for &AcknowledgementBatch { first, last, ref types } in batches {
        let invalid = |why: &str| {
            Err(ServeError::InvalidRequest(format!("the acknowledgement of offsets {first} to {last} {why}")))
        };
        if first < next || last < first || last == i64::MAX {
            return invalid("is out of range, or not in ascending order");
        }
        if types.len() != 1 && types.len() as i64 != last - first + 1 {
            return invalid("needs one type, or one for each offset");
        }
        next = first;
        for run in types.chunk_by(|a, b| a == b) {
            let outcome = match run[0] {
                ACCEPT => Outcome::Accept,
                RELEASE => Outcome::Release { delay_ms: None },
                REJECT => Outcome::Reject { reason: "rejected by the consumer".into() },
                // Only records are acquired here, so this one must not vanish without a dead letter.
                GAP => Outcome::Reject { reason: "the consumer found no record at this offset".into() },
                RENEW if may_renew => Outcome::Renew,
                RENEW => return invalid("renews locks, which needs version 2 and IsRenewAck"),
                _ => return invalid("has an unknown type"),
            };
            let end = if types.len() == 1 { last + 1 } else { next + run.len() as i64 };
            outcomes.push((Offset(next)..=Offset(end - 1), outcome));
            next = end;
        }
    }
    Ok(outcomes)
}

/// Acquires records. Returns `None` if the request wants none, or if its session ends: its client has then
/// given it up, and the records would stay locked.
async fn receive(
    call: &Call,
    request: &SessionRequest,
    view: &SessionView,
) -> Option<Result<ReceiveResult, ServeError>> {
    if view.partitions.is_empty() {
        return None;
    }
    // As in Kafka, only a limit of at least 1 byte admits a larger first batch.
    if request.max_bytes == 0 {
        tokio::time::sleep(request.wait.min(REFUSAL_DELAY)).await;
        return None;
    }
    let receive = Receive {
        group: request.group.clone(),
        member: Some(request.member.clone()),
        is_new_session: request.epoch == OPEN_EPOCH,
        takes_turns: request.takes_turns,
        partitions: view.partitions.clone(),
        max_records: request.max_records,
        max_bytes: request.max_bytes,
        wait: view.wait,
        lock: None,
        recipient: call.connection.recipient.clone(),
    };
    tokio::select! {
        biased;
        () = view.ended.cancelled() => None,
        received = call.receive(receive) => Some(received),
    }
}

/// Returns the status for a partition's error, and names the leader in `response` if that is another broker.
fn failure(
    call: &Call,
    tp: TopicPartition,
    error: &ServeError,
    code: fn(&ServeError) -> Code,
    response: &mut PartitionResponse,
) -> Status {
    let image = call.context().image();
    if matches!(error, ServeError::NotLeader { .. } | ServeError::Deposed) {
        response.leader = image.partition(tp).and_then(|partition| {
            let leader = image.broker(partition.leader.filter(|id| *id != call.context().id)?)?;
            Some((node_of(call, &image, leader)?, partition.leader_epoch))
        });
    }
    let code = if image.topics.contains_key(&tp.topic) { code(error) } else { UnknownTopicId.code() };
    call.context().meters.kafka.count_code(code);
    // The message would reveal the name of a topic id.
    let is_denied = matches!(error, ServeError::Denied { .. });
    (code, (!is_denied).then(|| text(&error.to_string())))
}
