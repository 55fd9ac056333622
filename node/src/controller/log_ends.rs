//! The ends of a partition's logs on all nodes. The controller or an operator's command asks for them before an
//! election that compares logs, and to show how far a copy has got.

use crate::context::Context;
use crate::partition::broker::Broker;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;
use strandline_core::controller::{LogEnd, LogEndReport};
use strandline_metadata::Image;
use strandline_record::{BrokerEpoch, BrokerId, LeaderEpoch, Offset, PartitionId, TopicId, TopicPartition};
use strandline_wire::peer::{LogEnd as Wire, LogEndsReply, LogEndsRequest};
use uuid::Uuid;

const DEADLINE: Duration = Duration::from_secs(2);

/// Size of one replica's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogSize {
    pub bytes: u64,
    /// The high watermark that this replica knows.
    pub high_watermark: Offset,
}

/// Asks a broker for the ends of its logs of these partitions, as far as leaders can no longer change them.
pub async fn ask(
    context: &Context,
    id: BrokerId,
    endpoint: &str,
    partitions: &[TopicPartition],
) -> Result<Vec<(TopicPartition, LogEndReport)>, String> {
    let reply = request(context, id, endpoint, partitions, false).await?;
    let broker_epoch = BrokerEpoch(reply.broker_epoch);
    let report = |end: &Wire| {
        let log = LogEnd {
            last_epoch: (end.last_epoch >= 0).then_some(LeaderEpoch(end.last_epoch)),
            end: Offset(end.log_end),
        };
        let earlier = end.earlier_epochs.iter().zip(&end.earlier_ends);
        let earlier =
            earlier.map(|(epoch, end)| LogEnd { last_epoch: Some(LeaderEpoch(*epoch)), end: Offset(*end) });
        let report = LogEndReport {
            broker_epoch,
            leader_epoch: LeaderEpoch(end.leader_epoch),
            log,
            earlier: earlier.collect(),
            has_lost_end: end.has_lost_end,
            high_watermark: (Offset(end.high_watermark), LeaderEpoch(end.high_watermark_epoch)),
            received_ms: context.now_ms(),
            is_older_copy: reply.is_older_copy,
        };
        Some((named(end)?, report))
    };
    Ok(reply.partitions.iter().filter_map(report).collect())
}

/// Asks several brokers for the sizes of their logs. Those that do not respond, and nodes of earlier releases, are
/// missing in the result.
pub async fn ask_sizes(
    context: &Context,
    image: &Image,
    partitions: &BTreeMap<BrokerId, Vec<TopicPartition>>,
) -> BTreeMap<(TopicPartition, BrokerId), LogSize> {
    let asked = partitions.iter().filter_map(|(id, partitions)| {
        let broker = image.broker(*id).filter(|broker| !broker.fenced)?;
        Some(async move {
            match request(context, *id, &broker.endpoints.peer, partitions, true).await {
                Ok(reply) => Some((*id, reply)),
                Err(error) => {
                    tracing::debug!(node = %id, %error, "the sizes of a node's logs are unknown");
                    None
                }
            }
        })
    });
    let replies = futures::future::join_all(asked).await;
    let sizes = replies.iter().flatten().flat_map(|(id, reply)| {
        reply.partitions.iter().filter_map(move |end| Some(((named(end)?, *id), size(end))))
    });
    sizes.collect()
}

/// Asks a broker for the sizes of its logs of these partitions.
pub async fn ask_sizes_of(
    context: &Context,
    id: BrokerId,
    endpoint: &str,
    partitions: &[TopicPartition],
) -> Result<Vec<(TopicPartition, LogSize)>, String> {
    let reply = request(context, id, endpoint, partitions, true).await?;
    Ok(reply.partitions.iter().filter_map(|end| Some((named(end)?, size(end)))).collect())
}

async fn request(
    context: &Context,
    id: BrokerId,
    endpoint: &str,
    partitions: &[TopicPartition],
    live: bool,
) -> Result<LogEndsReply, String> {
    let partitions = partitions.iter().map(|tp| wire(*tp, LeaderEpoch(0), None)).collect();
    let call =
        async { context.peers.client(id, endpoint)?.log_ends(LogEndsRequest { partitions, live }).await };
    let reply = match tokio::time::timeout(DEADLINE, call).await {
        Ok(Ok(reply)) => reply.into_inner(),
        Ok(Err(status)) => {
            return Err(format!("node {id} did not report its log end offsets: {}", status.message()));
        }
        Err(_) => {
            context.peers.reconnect(endpoint);
            return Err(format!("node {id} did not report its log end offsets in time"));
        }
    };
    match reply.broker_id == id.0 {
        true => Ok(reply),
        false => Err(format!("node {} responds at {endpoint}, not node {id}", reply.broker_id)),
    }
}

/// Responds for this node.
pub fn respond(broker: &Broker, request: &LogEndsRequest) -> LogEndsReply {
    let context = broker.context();
    let end = |asked: &Wire| {
        let tp = named(asked)?;
        let partition = broker.partition(tp)?;
        let known = match partition.final_end() {
            Some(report) => Wire {
                high_watermark: report.high_watermark.0.get(),
                high_watermark_epoch: report.high_watermark.1.get(),
                has_lost_end: report.has_lost_end,
                earlier_epochs: report.earlier.iter().filter_map(|log| Some(log.last_epoch?.get())).collect(),
                earlier_ends: report.earlier.iter().map(|log| log.end.get()).collect(),
                ..wire(tp, report.leader_epoch, Some(report.log))
            },
            None if request.live => {
                let offsets = partition.offsets();
                let purges = partition.purges(LeaderEpoch(asked.last_epoch));
                Wire {
                    high_watermark: offsets.high_watermark.0,
                    purge_limit: Some(purges.limit.0),
                    asked_epoch_end: purges.epoch_end.map(|end| end.0),
                    ..wire(tp, purges.leader_epoch, Some(LogEnd { last_epoch: None, end: purges.log_end }))
                }
            }
            None => return None,
        };
        Some(Wire { log_bytes: partition.size_and_lag().0, ..known })
    };
    LogEndsReply {
        broker_id: context.id.0,
        broker_epoch: context.broker_epoch().map_or(0, |epoch| epoch.0),
        partitions: request.partitions.iter().filter_map(end).collect(),
        is_older_copy: context.identity.is_older_copy.load(Ordering::Acquire),
    }
}

fn size(wire: &Wire) -> LogSize {
    LogSize { bytes: wire.log_bytes, high_watermark: Offset(wire.high_watermark.min(wire.log_end)) }
}

fn named(wire: &Wire) -> Option<TopicPartition> {
    let topic = TopicId(Uuid::from_slice(&wire.topic_id).ok()?);
    Some(TopicPartition { topic, partition: PartitionId(wire.partition) })
}

fn wire(tp: TopicPartition, leader_epoch: LeaderEpoch, log: Option<LogEnd>) -> Wire {
    Wire {
        topic_id: tp.topic.0.as_bytes().to_vec().into(),
        partition: tp.partition.0,
        leader_epoch: leader_epoch.0,
        last_epoch: log.and_then(|log| log.last_epoch).map_or(-1, |epoch| epoch.0),
        log_end: log.map_or(0, |log| log.end.0),
        ..Wire::default()
    }
}
