//! Strays: committed records that others wrote to the remote cluster after the cutover. The partition's leader reads
//! them, and appends them locally on an operator's order.
//!
//! An idle partition polls the remote log end every 5 s to notice them.

use super::{fetch, log_start, opened_at};
use crate::env::metadata::PROPOSE_DEADLINE;
use crate::error::ServeError;
use crate::link::Links;
use crate::link::remote::RemoteError;
use crate::partition::{Acks, Partition, ProduceCall, ProduceScope};
use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use std::time::Duration;
use strandline_core::link::push::{BatchFormat, Outgoing, strays_in};
use strandline_metadata::links::{LinkKind, LinkTopicChange, LinkedTopic};
use strandline_metadata::{Command, Image};
use strandline_record::{
    BatchHeader, Offset, ProducerEpoch, ProducerId, ProducerStamp, TopicPartition, committed_in_log,
};
use strandline_wire::v1;
use tokio::sync::oneshot;
use tokio::time::Instant;

/// Time after which a call returns that has only passed over the link's own records.
const SEARCH_TIME: Duration = Duration::from_secs(2);
/// Most batches of one call.
const BATCHES_MAX: usize = 200;
/// Time for which an added batch may wait for the replicas.
const APPEND_TIMEOUT_MS: u64 = 10_000;
/// Strays are appended by a producer whose id is this plus the offset of a call's first stray. No id this high is
/// allotted.
const STRAY_PRODUCER: i64 = 1 << 62;

/// The strays of one call.
struct StrayBatches {
    batches: Vec<(BatchHeader, Bytes)>,
    /// The remote offset at which to continue; `None` at the end.
    next: Option<Offset>,
}

/// Returns the next strays from `from` on. Without `from`, begins with the first that has not been added.
pub async fn read(
    links: &Links,
    image: &Image,
    tp: TopicPartition,
    from: Option<Offset>,
) -> Result<v1::LinkRecordsResponse, ServeError> {
    let found = find(links, image, tp, from, None).await?;
    let batches: Vec<Bytes> = found.batches.into_iter().map(|(_, batch)| batch).collect();
    Ok(v1::LinkRecordsResponse {
        error: None,
        batches: batches.concat().into(),
        next_offset: found.next.map(Offset::get),
    })
}

/// Returns the first of the remote `offsets` that has a stray which was not added, or an open transaction. Any node can
/// ask.
pub async fn first(
    links: &Links,
    image: &Image,
    tp: TopicPartition,
    offsets: std::ops::Range<Offset>,
) -> Result<Option<Offset>, ServeError> {
    let mut from = offsets.start;
    loop {
        let found = find(links, image, tp, Some(from), Some(offsets.end)).await?;
        match (found.batches.first(), found.next) {
            (Some((header, _)), _) => return Ok(Some(header.base_offset())),
            (None, Some(next)) if next > from => from = next,
            (None, blocked) => return Ok(blocked),
        }
    }
}

/// Appends the next strays locally, and records that. A call that is repeated after a failure sends the same batches
/// with the same sequence numbers, so none is stored twice.
pub async fn add(
    links: &Links,
    image: &Image,
    tp: TopicPartition,
) -> Result<v1::AddStraysResponse, ServeError> {
    let found = find(links, image, tp, None, None).await?;
    let (Some(next), Some(linked)) = (found.next, image.links.topic(tp.topic)) else {
        return Ok(v1::AddStraysResponse::default());
    };
    let partition = links.broker.partition_or_error(tp)?;
    let first = found.batches.first().map_or(0, |(header, _)| header.base_offset().get());
    let id = ProducerId(STRAY_PRODUCER | first);
    let epoch = ProducerEpoch(0);
    let mut records = 0;
    for (header, batch) in &found.batches {
        let mut from = header.base_offset();
        loop {
            let stamp = ProducerStamp { id, epoch, base_sequence: records };
            let count = match BatchFormat::default().next(
                &committed_in_log(batch, from, &[]).batches,
                stamp,
                false,
            ) {
                None => break,
                Some(Outgoing::Gap(count)) => count,
                Some(Outgoing::Records { batch, count }) => {
                    append(links, &partition, batch).await?;
                    records = records.saturating_add(count);
                    count.into()
                }
            };
            from = from.plus(count);
        }
    }
    // The entry may have changed meanwhile, by a call for another partition.
    let image = links.context.image();
    let mut linked = LinkedTopic::clone(image.links.topic(tp.topic).unwrap_or(linked));
    linked.strays_added.entry(tp.partition).and_modify(|added| *added = next.max(*added)).or_insert(next);
    let link = linked.link.clone();
    let changes = vec![LinkTopicChange::new(tp.topic, Some(linked))];
    links
        .context
        .metadata
        .propose(Command::SetLinkTopics { link, changes, seen: image.index }, PROPOSE_DEADLINE)
        .await?;
    Ok(v1::AddStraysResponse { error: None, records: records as u64, more: true })
}

async fn append(links: &Links, partition: &Partition, batch: Bytes) -> Result<(), ServeError> {
    let (sender, receiver) = oneshot::channel();
    let call = ProduceCall::new(1, Box::new(move |mut results| drop(sender.send(results.pop()))));
    let deadline_ms = links.context.now_ms() + APPEND_TIMEOUT_MS;
    partition.prepare_append().await;
    partition
        .produce(
            batch,
            Acks::All,
            None,
            deadline_ms,
            &mut ProduceScope::for_accepted_records(),
            call.completion(0),
        )
        .await;
    match receiver.await.ok().flatten().unwrap_or(Err(ServeError::Deposed)) {
        // An earlier call has got further than the log remembers its batches.
        Ok(_) | Err(ServeError::OutOfOrderSequence(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// With `until`, the search ends at that offset, and an open transaction before it is the place to continue.
async fn find(
    links: &Links,
    image: &Image,
    tp: TopicPartition,
    from: Option<Offset>,
    until: Option<Offset>,
) -> Result<StrayBatches, ServeError> {
    let (Some((link, linked)), Some(topic), Some(agreed)) =
        (image.links.of_topic(tp.topic), image.topics.get(&tp.topic), image.partition(tp))
    else {
        return Err(ServeError::UnknownPartition);
    };
    if link.kind != LinkKind::Kafka || linked.state.pulls() {
        return Ok(StrayBatches { batches: Vec::new(), next: None });
    }
    let equal_to = links.tracker.progress(tp, agreed.leader_epoch, linked.state).remote_end;
    let known = [from, equal_to, linked.strays_added.get(&tp.partition).copied()];
    let first = known.into_iter().flatten().fold(opened_at(linked, tp), Offset::max);
    let remote = links.remotes.get(link);
    let remote_partition = (&*topic.name, tp.partition.0);
    let writer = link.producer.map_or(ProducerId(-1), |producer| producer.id);
    let search = async {
        let mut from = first;
        let deadline = Instant::now() + SEARCH_TIME;
        while Instant::now() < deadline {
            if until.is_some_and(|until| from >= until) {
                return Ok(StrayBatches { batches: Vec::new(), next: None });
            }
            let (fetched, committed) = match fetch(links, &remote, remote_partition, from).await {
                Err(RemoteError::Code(ResponseError::OffsetOutOfRange)) => {
                    match log_start(&remote, remote_partition).await? {
                        start if start > from => {
                            from = start;
                            continue;
                        }
                        _ => return Ok(StrayBatches { batches: Vec::new(), next: None }),
                    }
                }
                fetched => fetched?,
            };
            if committed.is_empty() {
                return Ok(StrayBatches { batches: Vec::new(), next: until.and(Some(from)) });
            }
            let batches: Vec<_> = strays_in(&fetched, &committed, writer).take(BATCHES_MAX).collect();
            if let Some(next) = batches.last().map(|(header, _)| header.next_offset()) {
                return Ok(StrayBatches { batches, next: Some(next) });
            }
            from = committed.end();
        }
        Ok::<_, RemoteError>(StrayBatches { batches: Vec::new(), next: Some(from) })
    };
    search.await.map_err(|error| ServeError::OtherCluster(error.to_string()))
}
